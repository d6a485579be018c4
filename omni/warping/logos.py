"""Recognize a mask over a logo, caption or watermark that is fixed to the screen.

The edges of such an overlay survive in the temporal median of the image gradients, while those of
a moving scene cancel (Dekel et al., "On the Effectiveness of Visible Watermarks", CVPR 2017).
"""

from collections.abc import Iterable

import cv2
import numpy as np

__all__ = ["covers_static_logo"]

MAX_SIDE_PX = 960
MIN_GRADIENT = 5.0
"""Weakest edge, in 8-bit levels per pixel."""
MIN_EDGE_PIXELS = 12
MIN_FIXED_ENERGY = 0.15
"""Fraction of the squared gradients under the mask that must belong to fixed edges."""


def covers_static_logo(mask: np.ndarray, frames: Iterable[np.ndarray]) -> bool:
    """Test whether the edges under a mask stay in place while the rest of the scene moves.

    Args:
        mask: (H, W) bool.
        frames: about a dozen (H, W, 3) uint8 frames, spread over the video.
    """
    scale = min(1.0, MAX_SIDE_PX / max(mask.shape))

    def shrink(image: np.ndarray) -> np.ndarray:
        return cv2.resize(image.astype(np.float32), None, None, scale, scale, cv2.INTER_AREA)

    inside = cv2.dilate(shrink(mask), np.ones((3, 3), np.uint8)) > 0
    gradients = np.stack([np.dstack(np.gradient(shrink(frame).mean(-1))) for frame in frames])
    median = np.median(gradients, axis=0)
    strength, magnitudes = np.linalg.norm(median, axis=-1), np.linalg.norm(gradients, axis=-1)
    deviation = np.linalg.norm(gradients - median, axis=-1).mean(0)
    fixed = (strength > MIN_GRADIENT) & (deviation < 0.4 * strength)
    logo = median[fixed & inside]
    if len(logo) < MIN_EDGE_PIXELS:
        return False
    edges = (magnitudes > MIN_GRADIENT).mean(0)
    scene_moves = fixed[~inside].sum() < 0.25 * edges[~inside].sum()
    weaker, stronger = np.linalg.eigvalsh(logo.T @ logo)
    has_corners = weaker > 0.1 * stronger  # lines along a pan also stay in place
    energy = weaker + stronger
    dominates = energy > MIN_FIXED_ENERGY * np.square(magnitudes[:, inside]).mean(0).sum()
    always_present = (gradients[:, fixed & inside] * logo).sum((1, 2)).min() > 0.4 * energy
    return bool(scene_moves and has_corners and dominates and always_present)
