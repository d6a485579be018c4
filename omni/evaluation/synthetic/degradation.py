"""A clip as a film shows it: in moving light, through a rolling shutter, faded, and behind bars,
logos, or the round border of an endoscope.

`camera_effects` changes colours alone. Most of what is here moves points or hides them, so the
ground truth changes with the picture; shadows and highlights move over points that do not.

Letters: N points, T frames, H x W pixels.
"""

from dataclasses import dataclass

import cv2
import numpy as np

from omni.evaluation.synthetic.camera_effects import filmed_frames
from omni.evaluation.synthetic.clip import SyntheticClip
from omni.evaluation.synthetic.scene import Scene
from omni.evaluation.synthetic.textures import blobs
from omni.geometry.coords import inside, pixel_centers

__all__ = ["DegradedClip", "degrade_clip"]

DARK = 0.08
"""Brightness, as a share of the scene's, below which nothing is seen."""

SUBJECT_DEPTH = 4.0
"""Distance from the camera of the points whose motion the rolling shutter skews the picture by."""


@dataclass(frozen=True)
class DegradedClip:
    """A filmed clip and its exact tracks.

    Attributes:
        clip: what was filmed.
        video: (T, H, W, 3) uint8 RGB.
        skew: (T, 2) pixels by which the last row is shifted against the first, x y.
        graphics: (H, W) bool; bars and logos, which are fixed to the picture.
        brightness: (T,) share of the light that a fade leaves.
    """

    clip: SyntheticClip
    video: np.ndarray
    skew: np.ndarray
    graphics: np.ndarray
    brightness: np.ndarray

    def track(self, query_points: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Exact tracks, as `SyntheticClip.track`; a point on bars or logos stays where it is.

        Args:
            query_points: (N, 3) t, y, x; whole frames.
        """
        points = np.asarray(query_points, np.float64)
        xy, frames = points[:, :0:-1], points[:, 0].astype(int)
        fixed = self._on_graphics(xy)
        queries = np.column_stack([frames, _unskewed(xy, self.skew[frames], self._height)[:, ::-1]])
        tracks, visible = self.clip.track(queries)
        tracks = _skewed(tracks, self.skew, self._height)
        visible &= inside(tracks, self.graphics.shape) & ~self._on_graphics(tracks)
        visible &= self.brightness > DARK
        tracks[fixed], visible[fixed] = xy[fixed, None], True
        return tracks, visible

    def queries(self, count: int) -> np.ndarray:
        """At most (count, 3) float32 points that are seen: half on objects, a few on graphics."""
        rng = np.random.default_rng((self.clip.seed, 2))
        points = self.clip.queries(count).astype(np.float64)
        frames = points[:, 0].astype(int)
        xy = _skewed(points[:, None, :0:-1], self.skew[frames][:, None], self._height)[:, 0]
        seen = inside(xy, self.graphics.shape) & (self.brightness[frames] > 3 * DARK)
        seen &= ~self._on_graphics(xy)
        points[:, :0:-1] = xy
        where = np.argwhere(self.graphics)
        some = rng.integers(len(where), size=count // 25) if len(where) else np.zeros(0, int)
        on_graphics = np.column_stack(
            [rng.integers(len(self.video), size=len(some)), where[some] + 0.5]
        )
        return np.concatenate([points[seen][: count - len(some)], on_graphics]).astype(np.float32)

    @property
    def _height(self) -> int:
        return self.graphics.shape[0]

    def _on_graphics(self, xy: np.ndarray) -> np.ndarray:
        """Whether points (..., 2) lie on graphics; False outside the picture."""
        height, width = self.graphics.shape
        column, row = np.moveaxis(np.nan_to_num(xy, nan=-1.0), -1, 0)
        column, row = column.clip(0, width - 1).astype(int), row.clip(0, height - 1).astype(int)
        return self.graphics[row, column] & inside(xy, self.graphics.shape)


def degrade_clip(clip: SyntheticClip, seed: int) -> DegradedClip:
    """Film a clip; `seed` decides which effects it goes through, and how strong they are."""
    rng = np.random.default_rng((seed, 3))
    readout = rng.uniform(0.2, 0.9) * (rng.random() < 0.5)
    frames, size = len(clip.video), clip.size
    skew = readout * np.stack([_velocity(clip.scene, t) for t in range(frames)])
    brightness = _fade(frames, rng) if rng.random() < 0.12 else np.ones(frames)
    video = _lit(clip.video, rng)
    rows = [_skewed_picture(image, one) for image, one in zip(video, skew, strict=True)]
    video = filmed_frames(np.stack(rows), seed) * brightness[:, None, None, None]
    graphics, colors = _graphics(size, rng)
    video = np.where(graphics[..., None], colors, video.round()).astype(np.uint8)
    return DegradedClip(clip, video, skew, graphics, brightness)


def _lit(video: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    """Frames (T, H, W, 3) uint8 over which a shadow moves, or highlights that are fixed to lamps
    and not to what they lie on.
    """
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
        for place in rng.uniform(0, video.shape[2:0:-1], (rng.integers(3, 15), 2)):
            drift = rng.normal(0, 0.003 * side, 2) * times[..., None]
            squared = ((centers - place - drift) ** 2).sum(-1)
            width = rng.uniform(0.004, 0.02) * side
            glare += rng.uniform(60, 400) * np.exp(-0.5 * squared / width**2)
    lit = video * light[..., None] + glare[..., None]
    return lit.clip(0, 255).round().astype(np.uint8)


def _velocity(scene: Scene, t: float) -> np.ndarray:
    """Pixels (2,) per frame by which the camera's motion moves the middle of the picture."""
    height, width = scene.camera.size
    origin, ahead = scene.camera.rays(np.array([[width / 2, height / 2]]), t)
    point = origin + SUBJECT_DEPTH * ahead
    before, after = (scene.camera.project(point, t + half)[0][0] for half in (-0.5, 0.5))
    return np.clip(np.nan_to_num(after - before), -0.2 * height, 0.2 * height)


def _skewed(xy: np.ndarray, skew: np.ndarray, height: int) -> np.ndarray:
    """Points (N, T, 2) of a scene as they are read out, `skew` (..., T, 2).

    The readout lasts from -1/2 to 1/2: `x' = x + skew (y' / height - 1/2)`, and y' alike.
    """
    down = skew[..., 1]
    y = (xy[..., 1] - down / 2) / (1 - down / height)
    return np.stack([xy[..., 0] + skew[..., 0] * (y / height - 0.5), y], axis=-1)


def _unskewed(xy: np.ndarray, skew: np.ndarray, height: int) -> np.ndarray:
    """Inverse of `_skewed`, for points (N, 2) with a skew (N, 2) each."""
    return xy - skew * (xy[..., 1:] / height - 0.5)


def _skewed_picture(image: np.ndarray, skew: np.ndarray) -> np.ndarray:
    if not skew.any():
        return image
    centers = pixel_centers(image.shape[:2])
    source = (_unskewed(centers, skew, image.shape[0]) - 0.5).astype(np.float32)
    return cv2.remap(image, source, None, cv2.INTER_CUBIC, borderMode=cv2.BORDER_REPLICATE)  # type: ignore[call-overload]


def _fade(frames: int, rng: np.random.Generator) -> np.ndarray:
    """Brightness (T,) of a fade to black and back, which may begin or end outside the clip."""
    middle, length, black = rng.uniform(0, frames - 1), rng.uniform(2, 8), rng.uniform(0, 4)
    return np.clip((np.abs(np.arange(frames) - middle) - black) / length, 0, 1)


def _graphics(size: tuple[int, int], rng: np.random.Generator) -> tuple[np.ndarray, np.ndarray]:
    """Which pixels (H, W) are bars or a logo, and colours (H, W, 3) for them."""
    height, width = size
    mask, colors = np.zeros(size, bool), np.zeros((*size, 3))
    if rng.random() < 0.2:
        bar = int(rng.uniform(0.05, 0.16) * height)
        mask[:bar] = mask[height - bar :] = True
    elif rng.random() < 0.08:
        bar = int(rng.uniform(0.08, 0.2) * width)
        mask[:, :bar] = mask[:, width - bar :] = True
    elif rng.random() < 0.15:
        away = np.linalg.norm(pixel_centers(size) - np.divide(size[::-1], 2), axis=-1)
        mask |= away > rng.uniform(0.46, 0.6) * min(size)
    if rng.random() < 0.2:
        high, wide = (rng.uniform(0.05, 0.14, 2) * size).astype(int) + 2
        top, left = rng.choice((4, height - high - 4)), rng.choice((4, width - wide - 4))
        picture = blobs(rng, tuple(rng.random(3)), [tuple(rng.random(3)) for _ in range(3)], 30)
        place = slice(top, top + high), slice(left, left + wide)
        mask[place], colors[place] = True, 255 * picture.levels[2][:high, :wide]
    return mask, colors
