"""Operations on the regions of masks and label images that several applications need."""

import cv2
import numpy as np

from omni.geometry.labels import dilate, label_components

__all__ = [
    "DETAIL_SIDE_PX",
    "close_gaps",
    "drop_slivers",
    "erode",
    "extend_values",
    "find_center",
    "keep_connected",
    "list_labels",
    "measure_distance",
    "spread",
]

DETAIL_SIDE_PX = 480
"""Side of the frames for which the lengths of soft edges and thin parts are given."""

COARSE_WEIGHT = 0.05
"""Weight of each pyramid level of `spread` relative to the next finer one."""


def list_labels(labels: np.ndarray) -> list[int]:
    """Return the values other than 0 of a uint8 array."""
    return (np.flatnonzero(np.bincount(labels.ravel())[1:]) + 1).tolist()


def erode(mask: np.ndarray, radius: float) -> np.ndarray:
    """Shrink an (H, W) bool mask by a disk."""
    return ~dilate(~mask, radius)


def drop_slivers(mask: np.ndarray, radius: float = 2) -> np.ndarray:
    """Remove the parts of an (H, W) bool mask that are too thin for a disk (opening)."""
    return dilate(erode(mask, radius), radius)


def close_gaps(mask: np.ndarray, radius: float) -> np.ndarray:
    """Fill the gaps of an (H, W) bool mask that are too thin for a disk (closing)."""
    return erode(dilate(mask, radius), radius)


def measure_distance(mask: np.ndarray, exact: bool = True) -> np.ndarray:
    """Return the (H, W) float32 distance of each pixel from the nearest one in a bool mask.

    Unless it is `exact`, it is up to 5% off, and several times as fast.
    """
    size = cv2.DIST_MASK_PRECISE if exact else cv2.DIST_MASK_3
    distance = cv2.distanceTransform((~mask).view(np.uint8), cv2.DIST_L2, size)
    return distance if mask.any() else np.full_like(distance, np.inf)


def extend_values(values: np.ndarray, known: np.ndarray) -> np.ndarray:
    """Give each pixel of (H, W, ...) the value of the nearest one in the (H, W) mask `known`."""
    from scipy.ndimage import distance_transform_edt  # commands check their inputs without SciPy

    return values[*distance_transform_edt(~known, return_distances=False, return_indices=True)]


def spread(values: np.ndarray, weight: np.ndarray, smoothing: int = 0) -> np.ndarray:
    """Average weighted values with a heavy-tailed kernel, which also fills the gaps between them.

    The float32 values are (H, W) or (H, W, C). If the nonnegative (H, W) weights are all zero, so
    is the result. `smoothing` is the number of the finest pyramid levels to leave out.
    """
    weight = weight.astype(np.float32)
    levels = [cv2.merge([*(channel * weight for channel in cv2.split(values)), weight])]
    while max(levels[-1].shape[:2]) > 3:
        levels.append(cv2.pyrDown(levels[-1]))
    total = levels.pop()
    for index, level in reversed(list(enumerate(levels))):
        total = cv2.pyrUp(total, dstsize=level.shape[1::-1])
        if index >= smoothing:
            total = cv2.scaleAdd(total, COARSE_WEIGHT, level)
    *sums, norm = cv2.split(total)
    norm = norm + 1e-30
    return cv2.merge([channel / norm for channel in sums])


def find_center(mask: np.ndarray) -> np.ndarray:
    """Return the centroid (x, y) of an (H, W) bool mask, or NaN if it is empty."""
    moments = cv2.moments(mask.view(np.uint8))
    return np.array([moments["m10"], moments["m01"]]) / (moments["m00"] or np.nan) + 0.5


def keep_connected(
    region: np.ndarray, seeds: np.ndarray, min_area: float = 0, min_fraction: float = 0
) -> np.ndarray:
    """Return the components of an (H, W) bool mask that contain some of the (H, W) `seeds`.

    These must cover more than `min_area` pixels, and more than `min_fraction` of the component.
    """
    count, parts = label_components(region)
    limit = min_fraction * np.bincount(parts[region], minlength=count) if min_fraction else 0
    found = np.bincount(parts[seeds & region], minlength=count)
    return (found > np.maximum(min_area, limit))[parts]
