"""Estimate an alpha matte for hair and blurred edges from a binary mask.

Source: Levin et al., "A Closed-Form Solution to Natural Image Matting", 2008.
"""

import numpy as np

from omni.geometry.labels import dilate, find_bounding_box

__all__ = ["estimate_matte"]

TRIMAP_BAND_FRACTION = 0.012
"""Half-width of the unknown band of the trimap, as a fraction of the image height."""


def estimate_matte(image: np.ndarray, mask: np.ndarray) -> np.ndarray:
    """Solve for alpha in a band around the outline of a mask.

    Args:
        image: (H, W, 3) uint8 RGB image.
        mask: (H, W) bool foreground mask.

    Returns:
        (H, W) float32 alpha in [0, 1].

    Raises:
        ImportError: pymatting is not installed.
    """
    from pymatting import estimate_alpha_cf

    radius = max(1, round(TRIMAP_BAND_FRACTION * len(mask)))
    eroded = ~dilate(~mask, radius)
    dilated = dilate(mask, radius)
    alpha = mask.astype(np.float32)
    if eroded.any() and not dilated.all():
        box = find_bounding_box(dilated, radius)
        alpha[box] = estimate_alpha_cf(image[box] / 255, np.where(eroded, 1.0, dilated / 2)[box])
    return alpha
