"""Look up the scene behind an object's outline in the frames that reveal it."""

from typing import NamedTuple

import numpy as np

from omni.apps.shared.matting.scene_motion import SceneMotion
from omni.geometry.bilinear import sample_color
from omni.runtime.kernels import as_input, inline_kernel, kernel

__all__ = ["Backdrop", "find_backdrop", "normalize_colors"]

MAX_SAMPLES = 5
"""Number of the nearest frames whose median is a pixel's color."""

MAX_BRIGHTNESS = 8.0
"""Value relative to white at which highlights are clipped, lest they outweigh all else."""


class Backdrop(NamedTuple):
    """The scene without the objects.

    Attributes:
        colors: (h, w, 3) float32 colors, relative to white.
        variance: (h, w) float32 variance of a channel among the frames.
        is_seen: (h, w) bool mask of the pixels that a frame shows. The others are 0.
    """

    colors: np.ndarray
    variance: np.ndarray
    is_seen: np.ndarray


def find_backdrop(
    frames: np.ndarray,
    covered: np.ndarray,
    motion: SceneMotion,
    wanted: np.ndarray,
    box: tuple[slice, slice],
    white: float,
) -> Backdrop:
    """Collect the background of a crop from other frames.

    Args:
        frames: (T, H, W, 3) frames.
        covered: (T, H, W) bool masks of the objects with a margin.
        motion: Motion of the background from the crop's frame.
        wanted: (h, w) bool mask of the pixels to look up.
        box: Rows and columns of the crop in its frame.
        white: Value of the brightest colors.
    """
    colors = np.full((*wanted.shape, 3), np.nan, np.float32)
    variance = np.zeros(wanted.shape, np.float32)
    arrays = as_input(frames), as_input(covered), motion.sources, motion.matrices, as_input(wanted)
    _collect(*arrays, box[0].start, box[1].start, colors, variance)
    is_seen = np.isfinite(colors.sum(-1) + variance)
    variance = np.where(is_seen, variance / white**2, 0).clip(max=MAX_BRIGHTNESS**2)
    return Backdrop(normalize_colors(colors, white), variance, is_seen)


def normalize_colors(image: np.ndarray, white: float) -> np.ndarray:
    """Convert native values to finite float32 colors relative to `white`."""
    return np.nan_to_num(image.astype(np.float32) / white).clip(-1, MAX_BRIGHTNESS)


@inline_kernel
def _sample_scene(
    frames: np.ndarray,
    covered: np.ndarray,
    s: int,
    matrix: np.ndarray,
    row: int,
    column: int,
    color: np.ndarray,
) -> bool:
    """Return whether frame `s` shows the scene at a pixel, and if so, write its color (3,)."""
    depth = matrix[2, 0] * column + matrix[2, 1] * row + matrix[2, 2]
    x = (matrix[0, 0] * column + matrix[0, 1] * row + matrix[0, 2]) / depth
    y = (matrix[1, 0] * column + matrix[1, 1] * row + matrix[1, 2]) / depth
    if not (0 <= x < frames.shape[2] - 1 and 0 <= y < frames.shape[1] - 1):
        return False
    if covered[s, int(y), int(x)]:
        return False
    color[0], color[1], color[2] = sample_color(frames[s], x + 0.5, y + 0.5)
    return True


@kernel
def _collect(
    frames: np.ndarray,
    covered: np.ndarray,
    sources: np.ndarray,
    matrices: np.ndarray,
    wanted: np.ndarray,
    top: int,
    left: int,
    colors: np.ndarray,
    variance: np.ndarray,
) -> None:
    color = np.empty(3, np.float32)
    ranked = np.empty((3, MAX_SAMPLES), np.float32)
    for i in range(wanted.shape[0]):
        for j in range(wanted.shape[1]):
            count = 0
            for k in range(len(sources) if wanted[i, j] else 0):
                if not _sample_scene(
                    frames, covered, sources[k], matrices[k], top + i, left + j, color
                ):
                    continue
                for c in range(3):
                    n = count
                    while n and ranked[c, n - 1] > color[c]:
                        ranked[c, n] = ranked[c, n - 1]
                        n -= 1
                    ranked[c, n] = color[c]
                count += 1
                if count == MAX_SAMPLES:
                    break
            for c in range(3 if count else 0):
                colors[i, j, c] = (ranked[c, (count - 1) // 2] + ranked[c, count // 2]) / 2
                spread = ranked[c, count - 1 - count // 4] - ranked[c, count // 4]
                variance[i, j] += spread * spread / 12
