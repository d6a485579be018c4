"""Ordinary footage in which the images show the motion, but a shortcut can discard it.

Each clip has one such trait: a faint or dark surface, changing light, a jump, or a layer that is
fixed in the image. They are regression clips: omni was tuned on them, so they show only that a
fault stays fixed. Never train on them.

The camera looks straight at a plane, on which a scene unit is 64 pixels.

Shapes: N points, T frames, H x W pixels.
"""

from collections.abc import Callable
from dataclasses import dataclass

import cv2
import numpy as np

from omni.geometry.coords import inside, locate_pixels, pixel_centers
from scripts.synthetic import textures
from scripts.synthetic.clip import SyntheticClip, render
from scripts.synthetic.scene import CLAY, CREAM, GOLD, NAVY, PLUM, RED, ROCK, TEAL, WOOD, Scene
from scripts.synthetic.subtle_motion import DEPTH, GAP
from scripts.synthetic.surfaces import Camera, Motion, Sheet

__all__ = ["CLIPS", "JudgedClip", "make_judged_clip"]

NUM_FRAMES = 16
"""Length T of every clip."""
SIZE = 192, 256
"""Frame size (H, W) of every clip."""
GRID_SPACING_PX = 9
"""Distance between the points that are judged."""
NUM_CONTROLS = 30
"""Number of corners that serve as controls."""
MARGIN_PX = 4
"""Distance from the border within which no position counts."""

_X, _Y = np.moveaxis(pixel_centers(SIZE), -1, 0)
_TIMES = np.arange(NUM_FRAMES)
_EVERYWHERE = np.ones(SIZE, bool)


@dataclass(frozen=True)
class JudgedClip:
    """A video with the exact tracks of points of its first frame.

    Attributes:
        video: (T, H, W, 3) uint8 RGB.
        tracks: (N, T, 2) positions (x, y) in pixels.
        counts: (N, T) mask of the positions that are scored.
        is_control: (N,) mask of the strong corners. The other points are those that are judged.
    """

    video: np.ndarray
    tracks: np.ndarray
    counts: np.ndarray
    is_control: np.ndarray

    @property
    def query_points(self) -> np.ndarray:
        """(N, 3) float32 queries (t, y, x)."""
        return np.insert(self.tracks[:, 0, ::-1], 0, 0, axis=1).astype(np.float32)


def make_judged_clip(name: str) -> JudgedClip:
    """Render the clip that is a key of `CLIPS`, deterministically."""
    return CLIPS[name](np.random.default_rng(list(name.encode())))


def _make_faint_belt(rng: np.random.Generator) -> JudgedClip:
    """Run a gray belt with a grain of 1 gray level obliquely over boards, at 1.3 px per frame."""
    angle = 0.35
    rubber = textures.noise(rng, [np.full(3, 0.42), np.full(3, 0.436)], roughness=0.7)
    travel = Motion((0.2, 0, DEPTH - GAP), rate=(-0.02 * np.sin(angle), 0.02 * np.cos(angle), 0))
    belt = Sheet(rubber, travel, Motion((0, 0, angle)), 0.125, lambda xy: np.abs(xy[:, 0]) < 0.75)
    clip = _film(textures.planks(rng, WOOD, count=14), Camera(SIZE), belt)
    on_belt = clip.segmentation[0] > 0
    return _annotate(clip, _record(clip.video, 1.0, rng), _shrink(on_belt, 6), _shrink(~on_belt, 8))


def _make_dark_wall(rng: np.random.Generator) -> JudgedClip:
    """Raise the camera along a dark wall at the right border, which has a bright, plain trim."""
    paint = textures.plain(rng, (0.07, 0.085, 0.11), contrast=0.003)
    wall = Sheet(paint, Motion((0, 0, DEPTH - GAP)), repeats=0.2, covers=lambda xy: xy[:, 0] > 1)
    trim = Sheet(
        textures.plain(rng, CREAM, contrast=0),
        Motion((1, 0, DEPTH - 2 * GAP)),
        covers=lambda xy: np.abs(xy[:, 0]) < 0.04,
    )
    camera = Camera(SIZE, Motion(rate=(0, -0.026, 0)))
    clip = _film(textures.bricks(rng, CLAY, CREAM, rows=16), camera, wall, trim)
    labels = clip.segmentation[0]
    video = _record(clip.video, 0.7, rng)
    return _annotate(clip, video, _shrink(labels == 1, 4), _shrink(labels == 0, 8))


def _make_sweeping_shadow(rng: np.random.Generator) -> JudgedClip:
    """Cover over half of a lawn with a bluish shadow from above within one frame, in a pan."""
    onset = 8
    lawn = textures.grass(rng, [(0.25, 0.36, 0.14), (0.45, 0.58, 0.25), (0.7, 0.72, 0.42)])
    clip = _film(lawn, Camera(SIZE, Motion(rate=(-0.012, 0.018, 0)), Motion(rate=(0, 0, 0.003))))
    reach = np.interp(_TIMES, (onset - 1, onset, NUM_FRAMES), (-80, 105, 135))
    outline = _Y - 0.25 * (_X - 128) + 8 * np.sin(_X / 23)
    shade = ((reach[:, None, None] - outline) / 9).clip(0, 1)
    video = _record(clip.video * (1 - shade[..., None] * (0.76, 0.73, 0.66)), 1.5, rng)
    return _annotate(clip, video, first_frame=onset)


def _make_dappled_light(rng: np.random.Generator) -> JudgedClip:
    """Sway patches of sun, four times as bright as the shade, over static paving."""
    clip = _film(textures.stones(rng, ROCK, count=260), Camera(SIZE))
    foliage = _blur(rng.normal(size=(2 * SIZE[0], 2 * SIZE[1])), 6.5)
    sun = (0.5 + foliage / foliage.std()).clip(0, 1)
    sway = Motion((256, 192, 0), rate=(1.2, -1.9, 0), waves=(((5, 2, 0), 13, 0),))
    light = [cv2.getRectSubPix(sun, SIZE[::-1], sway(t)[:2].tolist()) for t in range(NUM_FRAMES)]
    video = clip.video * (0.3 + 0.9 * np.stack(light)[..., None])
    return _annotate(clip, _record(video, 1.5, rng))


def _make_shutter_freeze(rng: np.random.Generator) -> JudgedClip:
    """Hold one frame of a soft, gray pan that also rolls, and resume it about 50 px further on."""
    held = 6
    resumed = 10
    clock = np.where(_TIMES < resumed, np.minimum(_TIMES, held), _TIMES + 9)
    camera = Camera(SIZE, Motion(rate=(-0.045, 0.04, 0)), Motion(rate=(0, 0, -0.004)))
    clip = _film(textures.stones(rng, ROCK, count=160), camera, num_frames=clock[-1] + 1)
    soft = np.stack([_blur(frame, 1.2) for frame in _to_gray(clip.video)])
    video = _record(soft[..., None], 1.5, rng)[clock]
    return _annotate(clip, video, first_frame=resumed, clock=clock)


def _make_fine_fence(rng: np.random.Generator) -> JudgedClip:
    """Pan obliquely behind a dark, tilted, square mesh, which leaves the left of the frame free."""
    pitch_px = 10
    mural = textures.blobs(rng, CREAM, [RED, TEAL, GOLD, NAVY, PLUM], count=260)
    clip = _film(mural, Camera(SIZE, Motion(rate=(-0.022, -0.014, 0))))
    turned = (_X + 1j * _Y) * np.exp(0.2j)
    distance = np.abs(np.stack([turned.real, turned.imag]) % pitch_px - pitch_px / 2).min(0)
    distance[_X < 80] = np.inf
    cover = (1.1 - distance).clip(0, 1)[..., None]
    soft = np.stack([_blur(frame, 0.8) for frame in clip.video])
    video = _record(soft + cover * ((35, 45, 40) - soft), 1.5, rng)
    return _annotate(clip, video, (_X > 88) & (distance > 2.5), _X < 50, covered=distance < 1.5)


def _make_projector_dots(rng: np.random.Generator) -> JudgedClip:
    """Move and roll an infrared camera, whose projector keeps random dots fixed in the image."""
    camera = Camera(SIZE, Motion(rate=(0.016, -0.026, 0)), Motion(rate=(0, 0, 0.004)))
    clip = _film(textures.noise(rng, [NAVY, TEAL, CREAM], roughness=1.5), camera)
    dots = (5 * _blur(rng.random(SIZE) < 0.018, 0.9)).clip(max=1)
    video = (15 + 0.7 * _to_gray(clip.video)) * (1 + 1.1 * dots)
    return _annotate(clip, _record(video[..., None], 1.5, rng), dots < 0.1)


CLIPS: dict[str, Callable[[np.random.Generator], JudgedClip]] = {
    "faint_belt": _make_faint_belt,
    "dark_wall": _make_dark_wall,
    "sweeping_shadow": _make_sweeping_shadow,
    "dappled_light": _make_dappled_light,
    "shutter_freeze": _make_shutter_freeze,
    "fine_fence": _make_fine_fence,
    "projector_dots": _make_projector_dots,
}
"""The generator of each clip."""


def _film(
    texture: textures.Texture, camera: Camera, *objects: Sheet, num_frames: int = NUM_FRAMES
) -> SyntheticClip:
    """Render an evenly lit plane without noise. Its texture repeats only every 512 pixels."""
    plane = Sheet(texture, Motion((0, 0, DEPTH)), repeats=0.125)
    return render(Scene(camera, (plane,), objects, shading=0), num_frames)


def _record(frames: np.ndarray, noise: float, rng: np.random.Generator) -> np.ndarray:
    """Add noise, in gray levels, to frames (T, H, W, 1 or 3), and return them as uint8 RGB."""
    noisy = (frames + rng.normal(0, noise, frames.shape)).round().clip(0, 255)
    return np.broadcast_to(noisy, (*frames.shape[:3], 3)).astype(np.uint8)


def _annotate(
    clip: SyntheticClip,
    video: np.ndarray,
    judged: np.ndarray = _EVERYWHERE,
    textured: np.ndarray = _EVERYWHERE,
    covered: np.ndarray = ~_EVERYWHERE,
    first_frame: int = 1,
    clock: np.ndarray = _TIMES,
) -> JudgedClip:
    """Choose the points of a clip, and compute their tracks.

    Args:
        clip: Clean rendering.
        video: (T, H, W, 3) frames with the trait.
        judged: (H, W) mask of the first frame, in which a grid of points is judged.
        textured: (H, W) mask of the first frame, whose strongest corners are the controls.
        covered: (H, W) mask of the pixels that a fixed layer hides in every frame.
        first_frame: Index of the first frame that counts.
        clock: (T,) index of the frame of `clip` that each frame of `video` shows.
    """
    grid = pixel_centers(SIZE, GRID_SPACING_PX).reshape(-1, 2)
    grid = grid[judged[locate_pixels(grid, SIZE)]]
    allowed = textured & _is_in_view(pixel_centers(SIZE), 2 * MARGIN_PX)
    corners = cv2.goodFeaturesToTrack(
        _to_gray(clip.video[0]), NUM_CONTROLS, 0.01, 7, mask=allowed.astype(np.uint8), blockSize=7
    )
    xy = np.r_[grid, corners[:, 0] + 0.5]
    tracks, visible = (part[:, clock] for part in clip.track(np.insert(xy[:, ::-1], 0, 0, axis=1)))
    is_shown = visible & _is_in_view(tracks, MARGIN_PX) & ~covered[locate_pixels(tracks, SIZE)]
    is_control = np.arange(len(xy)) >= len(grid)
    return JudgedClip(video, tracks, is_shown & (_TIMES >= first_frame), is_control)


def _is_in_view(xy: np.ndarray, margin_px: int) -> np.ndarray:
    return inside(xy - margin_px, SIZE) & inside(xy + margin_px, SIZE)


def _shrink(mask: np.ndarray, radius_px: int) -> np.ndarray:
    return cv2.erode(mask.astype(np.uint8), np.ones((2 * radius_px + 1,) * 2, np.uint8)) > 0


def _blur(image: np.ndarray, sigma_px: float) -> np.ndarray:
    return cv2.GaussianBlur(image.astype(np.float32), (0, 0), sigma_px)


def _to_gray(colors: np.ndarray) -> np.ndarray:
    return colors.mean(-1, dtype=np.float32)
