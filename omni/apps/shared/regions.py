"""Operations on the regions of masks and label images that several applications need."""

import cv2
import numpy as np

from omni.geometry.labels import label_components

__all__ = ["DETAIL_SIDE_PX", "extend_values", "keep_connected", "list_labels", "measure_distance"]

DETAIL_SIDE_PX = 480
"""Side of the frames for which the lengths of soft edges and thin parts are given."""


def list_labels(labels: np.ndarray) -> list[int]:
    """Return the values other than 0 of a uint8 array."""
    return (np.flatnonzero(np.bincount(labels.ravel())[1:]) + 1).tolist()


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
