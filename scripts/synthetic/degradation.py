"""Add moving light, rolling shutter, fades and static overlays to a synthetic clip.

Unlike the effects in `camera_effects`, most of these move or occlude points, so the ground truth is
updated along with the frames.

Shapes: N points, T frames, H x W pixels.
"""

from dataclasses import dataclass

import cv2
import numpy as np

from omni.geometry.coords import inside, pixel_centers
from scripts.synthetic.camera_effects import degrade_frames
from scripts.synthetic.clip import SyntheticClip
from scripts.synthetic.scene import Scene
from scripts.synthetic.textures import blobs

__all__ = ["DegradedClip", "degrade_clip"]

MIN_VISIBLE_BRIGHTNESS = 0.08
"""Relative brightness below which no point counts as visible."""

SUBJECT_DEPTH = 4.0
"""Depth, in scene units, at which image motion is measured for the rolling shutter."""


@dataclass(frozen=True)
class DegradedClip:
    """A degraded synthetic clip with exact ground truth.

    Attributes:
        clip: Original clip.
        video: (T, H, W, 3) degraded uint8 RGB frames.
        skew: (T, 2) rolling shutter shift (x, y) of the last row relative to the first, in pixels.
        graphics: (H, W) mask of static overlays, such as letterbox bars and logos.
        brightness: (T,) brightness factor of a fade.
    """

    clip: SyntheticClip
    video: np.ndarray
    skew: np.ndarray
    graphics: np.ndarray
    brightness: np.ndarray

    def track(self, query_points: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Compute ground-truth tracks like `SyntheticClip.track`. Points on overlays are static.

        Args:
            query_points: (N, 3) t, y, x, with integer times.
        """
        points = np.asarray(query_points, np.float64)
        xy, frames = points[:, :0:-1], points[:, 0].astype(int)
        fixed = self._on_graphics(xy)
        queries = np.column_stack(
            [frames, _unskew_points(xy, self.skew[frames], self._height)[:, ::-1]]
        )
        tracks, visible = self.clip.track(queries)
        tracks = _skew_points(tracks, self.skew, self._height)
        visible &= inside(tracks, self.graphics.shape) & ~self._on_graphics(tracks)
        visible &= self.brightness > MIN_VISIBLE_BRIGHTNESS
        tracks[fixed], visible[fixed] = xy[fixed, None], True
        return tracks, visible

    def queries(self, count: int) -> np.ndarray:
        """Sample up to `count` visible queries (t, y, x): half on objects and a few on overlays."""
        rng = np.random.default_rng((self.clip.seed, 2))
        points = self.clip.queries(count).astype(np.float64)
        frames = points[:, 0].astype(int)
        xy = _skew_points(points[:, None, :0:-1], self.skew[frames][:, None], self._height)[:, 0]
        visible = inside(xy, self.graphics.shape) & (
            self.brightness[frames] > 3 * MIN_VISIBLE_BRIGHTNESS
        )
        visible &= ~self._on_graphics(xy)
        points[:, :0:-1] = xy
        overlay_pixels = np.argwhere(self.graphics)
        indices = (
            rng.integers(len(overlay_pixels), size=count // 25)
            if len(overlay_pixels)
            else np.zeros(0, int)
        )
        on_graphics = np.column_stack(
            [rng.integers(len(self.video), size=len(indices)), overlay_pixels[indices] + 0.5]
        )
        return np.concatenate([points[visible][: count - len(indices)], on_graphics]).astype(
            np.float32
        )

    @property
    def _height(self) -> int:
        return self.graphics.shape[0]

    def _on_graphics(self, xy: np.ndarray) -> np.ndarray:
        """Return whether points (..., 2) lie on an overlay; False outside the frame."""
        height, width = self.graphics.shape
        column, row = np.moveaxis(np.nan_to_num(xy, nan=-1.0), -1, 0)
        column, row = column.clip(0, width - 1).astype(int), row.clip(0, height - 1).astype(int)
        return self.graphics[row, column] & inside(xy, self.graphics.shape)


def degrade_clip(clip: SyntheticClip, seed: int) -> DegradedClip:
    """Apply a random combination of degradations, determined by `seed`."""
    rng = np.random.default_rng((seed, 3))
    readout = rng.uniform(0.2, 0.9) * (rng.random() < 0.5)
    frames, size = len(clip.video), clip.size
    skew = readout * np.stack([_image_velocity(clip.scene, t) for t in range(frames)])
    brightness = _sample_fade(frames, rng) if rng.random() < 0.12 else np.ones(frames)
    video = _add_moving_light(clip.video, rng)
    skewed = [_skew_image(image, shift) for image, shift in zip(video, skew, strict=True)]
    video = degrade_frames(np.stack(skewed), seed) * brightness[:, None, None, None]
    graphics, colors = _sample_overlays(size, rng)
    video = np.where(graphics[..., None], colors, video.round()).astype(np.uint8)
    return DegradedClip(clip, video, skew, graphics, brightness)


def _add_moving_light(video: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    """Randomly add a moving shadow and specular highlights to uint8 frames (T, H, W, 3)."""
    centers, light = pixel_centers(video.shape[1:3]), np.ones(video.shape[:3])
    glare, times = np.zeros(video.shape[:3]), np.arange(len(video))[:, None, None]
    side = min(video.shape[1:3])
    if rng.random() < 0.35:
        angle, speed = rng.uniform(0, 2 * np.pi), rng.uniform(0.002, 0.04) * side
        across = centers @ (np.cos(angle), np.sin(angle))
        edge = rng.uniform(across.min(), across.max()) + speed * (times - len(video) / 2)
        within = np.minimum(across - edge, edge + rng.uniform(0.2, 1.0) * side - across)
        light -= rng.uniform(0.25, 0.65) * np.clip(within / rng.uniform(1, 8) + 0.5, 0, 1)
    if rng.random() < 0.2:
        for position in rng.uniform(0, video.shape[2:0:-1], (rng.integers(3, 15), 2)):
            drift = rng.normal(0, 0.003 * side, 2) * times[..., None]
            squared = ((centers - position - drift) ** 2).sum(-1)
            width = rng.uniform(0.004, 0.02) * side
            glare += rng.uniform(60, 400) * np.exp(-0.5 * squared / width**2)
    lit = video * light[..., None] + glare[..., None]
    return lit.clip(0, 255).round().astype(np.uint8)


def _image_velocity(scene: Scene, t: float) -> np.ndarray:
    """Return the image velocity (2,) that camera motion causes at the center, in pixels/frame."""
    height, width = scene.camera.size
    origin, direction = scene.camera.rays(np.array([[width / 2, height / 2]]), t)
    point = origin + SUBJECT_DEPTH * direction
    before, after = (scene.camera.project(point, t + half)[0][0] for half in (-0.5, 0.5))
    return np.clip(np.nan_to_num(after - before), -0.2 * height, 0.2 * height)


def _skew_points(xy: np.ndarray, skew: np.ndarray, height: int) -> np.ndarray:
    """Apply a rolling shutter with `skew` (..., T, 2) to points (N, T, 2).

    The result p' solves `p' = p + skew * (y' / height - 0.5)`.
    """
    skew_y = skew[..., 1]
    y = (xy[..., 1] - skew_y / 2) / (1 - skew_y / height)
    return np.stack([xy[..., 0] + skew[..., 0] * (y / height - 0.5), y], axis=-1)


def _unskew_points(xy: np.ndarray, skew: np.ndarray, height: int) -> np.ndarray:
    """Invert `_skew_points` for points (N, 2) and their skews (N, 2)."""
    return xy - skew * (xy[..., 1:] / height - 0.5)


def _skew_image(image: np.ndarray, skew: np.ndarray) -> np.ndarray:
    """Apply a rolling shutter with `skew` (2,) to an image."""
    if not skew.any():
        return image
    centers = pixel_centers(image.shape[:2])
    source = (_unskew_points(centers, skew, image.shape[0]) - 0.5).astype(np.float32)
    return cv2.remap(image, source, None, cv2.INTER_CUBIC, borderMode=cv2.BORDER_REPLICATE)  # type: ignore[call-overload]


def _sample_fade(frames: int, rng: np.random.Generator) -> np.ndarray:
    """Sample the brightness (T,) of a fade to black and back, which may extend beyond the clip."""
    middle, length, black = rng.uniform(0, frames - 1), rng.uniform(2, 8), rng.uniform(0, 4)
    return np.clip((np.abs(np.arange(frames) - middle) - black) / length, 0, 1)


def _sample_overlays(
    size: tuple[int, int], rng: np.random.Generator
) -> tuple[np.ndarray, np.ndarray]:
    """Sample bars, a circular border and a logo, as a mask (H, W) and colors (H, W, 3)."""
    height, width = size
    mask, colors = np.zeros(size, bool), np.zeros((*size, 3))
    if rng.random() < 0.2:
        bar = int(rng.uniform(0.05, 0.16) * height)
        mask[:bar] = mask[height - bar :] = True
    elif rng.random() < 0.08:
        bar = int(rng.uniform(0.08, 0.2) * width)
        mask[:, :bar] = mask[:, width - bar :] = True
    elif rng.random() < 0.15:
        radius = np.linalg.norm(pixel_centers(size) - np.divide(size[::-1], 2), axis=-1)
        mask |= radius > rng.uniform(0.46, 0.6) * min(size)
    if rng.random() < 0.2:
        logo_height, logo_width = (rng.uniform(0.05, 0.14, 2) * size).astype(int) + 2
        top, left = (
            rng.choice((4, height - logo_height - 4)),
            rng.choice((4, width - logo_width - 4)),
        )
        logo = blobs(rng, tuple(rng.random(3)), [tuple(rng.random(3)) for _ in range(3)], 30)
        box = slice(top, top + logo_height), slice(left, left + logo_width)
        mask[box], colors[box] = True, 255 * logo.levels[2][:logo_height, :logo_width]
    return mask, colors
