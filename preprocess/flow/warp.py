"""Warp images by flow, resize and filter flows, and estimate a rough one.

Flows are `(h, w, 2)` float32 displacements `(dx, dy)` in pixels, from a source to a target frame.
Adding the flow to a source array index gives the target array index, with no half-pixel offset.
"""

from functools import lru_cache

import cv2
import numpy as np

__all__ = ["estimate_rough_flow", "median_filter_flow", "pixel_grid", "resize_flow", "sample"]


def estimate_rough_flow(first: np.ndarray, second: np.ndarray, finest_scale: int = 1) -> np.ndarray:
    """Return the flow of OpenCV's fastest DIS between uint8 gray images `(h, w)`.

    The search ends in images that are halved `finest_scale` times.
    """
    search = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_ULTRAFAST)
    search.setFinestScale(finest_scale)
    # OpenCV accepts None, although its type stubs do not.
    return np.nan_to_num(search.calc(first, second, None))  # type: ignore[call-overload]


def sample(
    image: np.ndarray, flow: np.ndarray, interpolation: int = cv2.INTER_LINEAR
) -> np.ndarray:
    """Backward-warp an `(h, w)` or `(h, w, C)` image by `flow`, replicating its border."""
    return cv2.remap(
        image,
        flow + pixel_grid(flow.shape[:2]),
        None,
        interpolation,
        borderMode=cv2.BORDER_REPLICATE,
    )


def resize_flow(flow: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Return a copy of `flow` resized to `size` (h, w), with its vectors scaled accordingly.

    >>> resize_flow(np.ones((4, 4, 2), np.float32), (8, 8))[0, 0].tolist()
    [2.0, 2.0]
    """
    old_size = flow.shape[:2]
    if size == old_size:
        return flow.copy()
    method = cv2.INTER_AREA if size[1] < old_size[1] else cv2.INTER_LINEAR
    resized = cv2.resize(flow, size[::-1], interpolation=method)
    for axis, (new, old) in enumerate(zip(size[::-1], old_size[::-1], strict=True)):
        component = resized[..., axis]
        np.multiply(component, np.float32(new / old), out=component)
    return resized


@lru_cache(2)
def pixel_grid(size: tuple[int, int]) -> np.ndarray:
    """Return the read-only `(h, w, 2)` float32 grid of (column, row) indices for `size` (h, w)."""
    rows, columns = np.indices(size, np.float32)
    pixels = np.stack([columns, rows], axis=-1)
    pixels.setflags(write=False)
    return pixels


def median_filter_flow(flow: np.ndarray, window: int) -> np.ndarray:
    """Median-filter each component of an `(h, w, 2)` float32 flow; `window` must be 3 or 5."""
    return cv2.merge([cv2.medianBlur(axis, window) for axis in cv2.split(flow)])
