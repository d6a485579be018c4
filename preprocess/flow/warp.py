"""Warping and composition of flows: pure functions on arrays.

Flows are `(h, w, 2)` float32 `(dx, dy)` in pixels of the processing resolution, from a source to
a target frame. Displacements need no half-pixel; array index + flow is the target's array index.
"""

from functools import lru_cache

import cv2
import numpy as np

__all__ = ["compose", "median_filter_flow", "pixel_grid", "resize_flow", "sample"]


def sample(
    image: np.ndarray, flow: np.ndarray, interpolation: int = cv2.INTER_LINEAR
) -> np.ndarray:
    """`image` `(h, w[, C])` at the targets of `flow`; outside, its border pixels are repeated."""
    # OpenCV takes None, against its stubs.
    return cv2.remap(  # type: ignore[call-overload]
        image,
        flow + pixel_grid(flow.shape[:2]),
        None,
        interpolation,
        borderMode=cv2.BORDER_REPLICATE,
    )


def compose(first: np.ndarray, second: np.ndarray) -> np.ndarray:
    """Flow a -> c from a -> b (`first`) and b -> c (`second`), bilinear at the targets of `first`.

    A point that leaves the frame in b is extrapolated with the motion of the nearest border pixel.

    >>> shift = np.ones((4, 4, 2), np.float32)
    >>> compose(shift, shift)[0, 0].tolist()
    [2.0, 2.0]
    """
    return first + sample(second, first)


def resize_flow(flow: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """A copy of `flow` at `size` (h, w), with its lengths scaled along.

    >>> resize_flow(np.ones((4, 4, 2), np.float32), (8, 8))[0, 0].tolist()
    [2.0, 2.0]
    """
    before = flow.shape[:2]
    if size == before:
        return flow.copy()
    method = cv2.INTER_AREA if size[1] < before[1] else cv2.INTER_LINEAR
    resized = cv2.resize(flow, size[::-1], interpolation=method)
    for axis, (new, old) in enumerate(zip(size[::-1], before[::-1], strict=True)):
        part = resized[..., axis]
        np.multiply(part, np.float32(new / old), out=part)
    return resized


@lru_cache(2)
def pixel_grid(size: tuple[int, int]) -> np.ndarray:
    """Array columns and rows of the pixels of an image of `size` (h, w), `(h, w, 2)` float32."""
    rows, columns = np.indices(size, np.float32)
    pixels = np.stack([columns, rows], axis=-1)
    pixels.setflags(write=False)
    return pixels


def median_filter_flow(flow: np.ndarray, window: int) -> np.ndarray:
    """Flow `(h, w, 2)` float32 without its outliers: the median of each axis in 3 or 5 pixels."""
    return cv2.merge([cv2.medianBlur(axis, window) for axis in cv2.split(flow)])
