"""Exhaustive block matching for small, fast objects.

Coarse-to-fine search misses objects that move farther than their own size, because they vanish at
the pyramid level where their motion is small. Block matching locates them to within one pixel of a
downscaled image, which is close enough to initialize variational refinement.
"""

import cv2
import numpy as np

from omni.geometry.coords import rescale
from omni.preprocess.flow.frame import matching_features
from omni.preprocess.flow.matching import find_best_displacements

__all__ = ["block_match"]

_SHORT_SIDE_PX = 128
"""Approximate short side of the downscaled images."""

_MAX_UNSCALED_SIDE_PX = 144
"""Long side above which images are at least halved, even narrow crops of an object."""

_SEARCH_RADIUS_PX = 16
"""Largest displacement along each axis, in the downscaled images."""

_SHIFTS = np.arange(-_SEARCH_RADIUS_PX, _SEARCH_RADIUS_PX + 1)
_OFFSETS = np.stack(np.meshgrid(_SHIFTS, _SHIFTS), -1).reshape(-1, 2)
_ORDER = np.argsort((_OFFSETS**2).sum(-1), kind="stable")
_DISPLACEMENTS = _OFFSETS[_ORDER]
"""Candidate (dx, dy), sorted by length so that ties in textureless areas favor small motion."""


def block_match(image1: np.ndarray, image2: np.ndarray) -> np.ndarray:
    """Estimate coarse flow by testing all displacements up to about 1/8 of the short side.

    Args:
        image1: `(h, w, 3)` uint8 RGB source frame, at least 2 x 2 pixels.
        image2: Target frame of the same shape.

    Returns:
        `(h, w, 2)` float32 flow in pixels.
    """
    size = image1.shape[1], image1.shape[0]
    factor = max(2 if max(size) > _MAX_UNSCALED_SIDE_PX else 1, round(min(size) / _SHORT_SIDE_PX))
    small_size = -(-size[0] // factor), -(-size[1] // factor)
    source = matching_features(cv2.resize(image1, small_size, interpolation=cv2.INTER_AREA))
    target = matching_features(cv2.resize(image2, small_size, interpolation=cv2.INTER_AREA))
    indices = find_best_displacements(source, target, _DISPLACEMENTS)
    flow = rescale(_DISPLACEMENTS[indices].astype(np.float32), source.shape[:2], image1.shape[:2])
    return cv2.resize(flow, size, interpolation=cv2.INTER_NEAREST)
