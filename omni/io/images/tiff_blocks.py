"""Tell color images from blocks of 3 or 4 gray frames, which tifffile stores in the same way.

Without `axes`, it writes the same bytes for an array (3, H, W) by default and with
`photometric="rgb"`, so only the pixels can show which was meant.
"""

import json
from collections.abc import Callable, Sequence
from pathlib import Path

import numpy as np
from tifffile import PHOTOMETRIC, TiffPage

from omni.errors import OmniError

__all__ = ["BLOCK_DOUBT", "may_hold_frames", "require_colors"]

BLOCK_DOUBT = (
    "stores arrays of 3 or 4 planes as color images: if they are gray frames, write them with "
    'photometric="minisblack", and if they are colors, with metadata={"axes": "SYX"}'
)
"""Warning about a possible misreading, to follow a file's name."""
_SAMPLED_PAIRS = 5
"""Largest number of pairs of consecutive images that are compared."""
_MAX_RATIO = 0.7
"""Below this ratio, a squared difference is clearly smaller than another. Noise stays above it."""


def may_hold_frames(page: TiffPage) -> bool:
    """Return whether tifffile has made color planes of the first axis of an unlabeled array."""
    if page.axes != "SYX" or page.photometric != PHOTOMETRIC.RGB:
        return False
    if (text := page.shaped_description or "").startswith("{"):
        array = json.loads(text)
        return "axes" not in array and len(array["shape"]) == 3
    return page.software.startswith("tifffile") and not page.description


def require_colors[T](path: Path, images: Sequence[T], read: Callable[[T], np.ndarray]) -> None:
    """Raise `OmniError` unless the planes of images that `may_hold_frames` are clearly colors.

    Args:
        path: The input, for the message.
        images: Its images in order.
        read: Decodes one of them to (H, W, planes).
    """
    starts = range(len(images) - 1)
    votes = []
    for start in starts[:: max(1, -(-len(starts) // _SAMPLED_PAIRS))]:
        first, second = (read(image).astype(np.float32) for image in images[start : start + 2])
        if first.shape == second.shape and not np.array_equal(first, second):
            votes.append(_are_colors(first, second))
    if starts and 2 * sum(votes) <= len(votes):
        raise OmniError(f"{path} {BLOCK_DOUBT}")


def _are_colors(first: np.ndarray, second: np.ndarray) -> bool:
    """Return whether the planes of two images (H, W, n) cannot be frames that follow each other.

    Frames differ from the next one about equally, also across the images, and no less from later
    ones. Colors change less between images than between planes, or else less within an image.
    """
    count = first.shape[2]
    planes = np.dstack([first, second])
    steps = np.square(np.diff(planes, axis=2)).mean(axis=(0, 1))
    across = steps[count - 1]
    within = np.delete(steps, count - 1).max()
    change = np.square(second - first).mean()
    return bool(change < _MAX_RATIO * steps.mean() or within < _MAX_RATIO * across)
