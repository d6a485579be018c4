"""A small generated clip for trying omni and checking an installation."""

import cv2
import numpy as np

from omni.evaluation.truth import Truth
from omni.geometry.coords import inside, length, pixel_centers

__all__ = ["mask_example", "render_example", "track_example"]

PAN_PX = (1.5, 0.4)
"""Motion (x, y) of the camera per frame."""

ROTATION_DEGREES = 3.0
"""Rotation of the disk per frame."""

TEXTURE_SCALES_PX = (1.0, 2.5, 6.0)
"""Standard deviations of the Gaussian filters that shape the noise of a texture."""


def render_example(frames: int = 12, size: tuple[int, int] = (96, 128)) -> np.ndarray:
    """Render an orange disk that rolls to the right, in front of a blue background that pans.

    Args:
        frames: Number of frames.
        size: Frame size (H, W).

    Returns:
        Frames (T, H, W, 3) as uint8 RGB, which are the same in every call.

    >>> render_example(2, (32, 48)).shape
    (2, 32, 48, 3)
    """
    height, width = size
    rng = np.random.default_rng(0)
    background = _make_texture(rng, size, (90, 130, 170))
    disk = _make_texture(rng, size, (200, 130, 70))
    center, radius = _place_disk(size)
    distance = np.linalg.norm(np.indices(size)[::-1] - center[:, None, None], axis=0)
    disk = np.dstack([disk, np.clip(radius + 0.5 - distance, 0, 1)])
    video = np.empty((frames, height, width, 3), np.uint8)
    for t, (pan, roll) in enumerate(zip(*_move_layers(frames, size)[:, :, :2], strict=True)):
        behind = cv2.warpAffine(background, pan, (width, height), borderMode=cv2.BORDER_REFLECT)
        color, alpha = np.dsplit(cv2.warpAffine(disk, roll, (width, height)), [3])
        video[t] = (alpha * color + (1 - alpha) * behind).clip(0, 255).round()
    return video


def mask_example(frames: int, size: tuple[int, int]) -> np.ndarray:
    """Return the true masks (T, H, W) of the disk in `render_example(frames, size)`."""
    center, radius = _place_disk(size)
    centers = (_move_layers(frames, size)[1] @ [*center, 1])[:, None, None, :2] + 0.5
    return length(pixel_centers(size) - centers) < radius


def track_example(queries: np.ndarray, frames: int, size: tuple[int, int]) -> Truth:
    """Return the true tracks of queries (N, 3) as (t, y, x) in `render_example(frames, size)`."""
    pans, rolls = _move_layers(frames, size)
    center, radius = _place_disk(size)
    centers = (rolls @ [*center, 1])[:, :2] + 0.5
    start = queries[:, 0].astype(int)
    xy = queries[:, :0:-1]
    on_disk = length(xy - centers[start]) < radius
    motion = np.stack([pans, rolls])[on_disk.astype(int)]
    points = np.column_stack([xy - 0.5, np.ones(len(xy))])[..., None]
    origins = np.linalg.solve(motion[np.arange(len(xy)), start], points)
    tracks = (motion @ origins[:, None])[..., :2, 0] + 0.5
    visible = inside(tracks, size) & (on_disk[:, None] | (length(tracks - centers) >= radius))
    return Truth(tracks.astype(np.float32), visible, np.ones_like(visible), queries, size)


def _place_disk(size: tuple[int, int]) -> tuple[np.ndarray, float]:
    """Return the disk's first center (x, y), with pixel centers at integers, and its radius."""
    return np.array([0.3 * size[1], 0.5 * size[0]]), min(size) / 5 - 0.5


def _move_layers(frames: int, size: tuple[int, int]) -> np.ndarray:
    """Return the affine maps (2, T, 3, 3) of the background and the disk from the first frame."""
    maps = np.tile(np.eye(3), (2, frames, 1, 1))
    center = _place_disk(size)[0].tolist()
    for t in range(frames):
        maps[0, t, :2, 2] = -t * np.array(PAN_PX)
        maps[1, t, :2] = cv2.getRotationMatrix2D(center, -t * ROTATION_DEGREES, 1.0)
        maps[1, t, 0, 2] += 0.4 * size[1] * t / frames
    return maps


def _make_texture(
    rng: np.random.Generator, size: tuple[int, int], color: tuple[int, int, int]
) -> np.ndarray:
    """Generate an image (H, W, 3) whose brightness varies around a color, at several scales."""
    noise = [cv2.GaussianBlur(rng.normal(size=size), (0, 0), scale) for scale in TEXTURE_SCALES_PX]
    brightness = 1 + 0.14 * np.sum([layer / layer.std() for layer in noise], axis=0)
    return brightness[..., None] * color
