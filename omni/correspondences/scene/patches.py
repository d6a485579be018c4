"""Remove the patches from the mask of a static surface that may be objects instead of shadows.

Colors alone cannot tell a pale object from a shadow, so the mask includes both. But a shadow is
darker than its surface, and either has a soft edge or reaches to the object that casts it.

Brightness is the natural logarithm of a gray level. Lengths are in processing pixels.
"""

import cv2
import numpy as np

from omni.geometry.labels import dilate_square, erode_square, label_components
from omni.preprocess.surfaces.trimming import to_logarithm
from omni.storage.store import Store

__all__ = ["read_bare_surfaces"]

MIN_EDGE = np.log(1.04)
"""Change of brightness across three pixels at which an even area ends."""

MIN_EVEN_AREA = 0.25
"""Area from which an even region is the surface itself, relative to the largest one."""

MIN_STEEPNESS = 0.75
"""Part of the change within five pixels of a sharp edge that lies within two."""

RIM = 2
"""Distance up to which a patch touches something, and half of its least width."""


def read_bare_surfaces(store: Store, t: int) -> np.ndarray:
    """Return the labels (h, w) of a frame's static surfaces, with 0 on the objects within them."""
    labels = store.read_static_surfaces(t)
    objects = store.tracked_objects
    on_objects = np.zeros(labels.shape, bool) if objects is None else objects[t] > 0
    for label in store.static_surface_labels:
        mask = labels == label
        if mask.any():
            labels[_find_sharp_patches(store.frames[t], mask, on_objects)] = 0
    return labels


def _find_sharp_patches(image: np.ndarray, mask: np.ndarray, objects: np.ndarray) -> np.ndarray:
    """Return the pixels (h, w) of a surface that lie in sharp patches which are no shadows.

    Args:
        image: (h, w, 3) uint8 RGB frame.
        mask: (h, w) bool mask of the surface.
        objects: (h, w) bool mask of the moving objects.
    """
    gray = cv2.cvtColor(np.asarray(image, np.float32), cv2.COLOR_RGB2GRAY)
    brightness = to_logarithm(cv2.GaussianBlur(gray, (3, 3), 0))
    surface = _select_large_regions(mask & (_measure_change(brightness, 1) < MIN_EDGE))
    is_sharp = _measure_change(brightness, 2) > MIN_STEEPNESS * _measure_change(brightness, 5)
    is_sharp = dilate_square(is_sharp & ~surface, 1)

    # An object beyond the border of the frame can cast a shadow too.
    casters = np.pad(objects[1:-1, 1:-1], 1, constant_values=True)
    near_casters = dilate_square(casters, 2 * RIM)

    uneven = dilate_square(erode_square(mask & ~surface, RIM), RIM)
    count, labels = label_components(uneven)
    found = np.zeros_like(mask)
    for label in range(1, count):
        patch = labels == label
        rim = dilate_square(patch, 1) & surface
        if not rim.any() or is_sharp[rim].mean() < 0.5:
            continue
        is_darker = np.median(brightness[patch]) < np.median(brightness[rim])
        if not (is_darker and near_casters[patch].any()):
            found |= patch
    return found


def _measure_change(brightness: np.ndarray, radius: int) -> np.ndarray:
    """Return the range (h, w) of the brightness within a radius of each pixel."""
    kernel = np.ones((2 * radius + 1,) * 2, np.uint8)
    return cv2.morphologyEx(brightness, cv2.MORPH_GRADIENT, kernel)


def _select_large_regions(mask: np.ndarray) -> np.ndarray:
    """Return the connected regions of a mask (h, w) that are not far smaller than its largest."""
    _, labels = label_components(mask, connectivity=4)
    areas = np.bincount(labels[mask], minlength=labels.max() + 1)
    return mask & (areas >= MIN_EVEN_AREA * areas.max())[labels]
