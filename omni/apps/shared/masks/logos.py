"""Recognize a mask over a logo, caption or watermark that is fixed to the screen.

The edges of such an overlay survive in the temporal average of the image gradients, while those of
a moving scene cancel (Dekel et al., "On the Effectiveness of Visible Watermarks", CVPR 2017).
"""

from collections.abc import Iterable

import cv2
import numpy as np

__all__ = ["covers_static_logo"]

MAX_SIDE_PX = 960
"""Long side to which larger frames are reduced."""

MIN_GRADIENT = 5.0
"""Weakest edge, in 8-bit levels per pixel."""

MIN_EDGE_PIXELS = 12
"""Number of fixed edge pixels that a logo needs."""

MIN_AGREEMENT = 0.8
"""Length of the temporal mean of the unit gradients at a fixed edge."""
MIN_FIXED_FRACTION = 0.06
"""Fraction of the edge pixels under the mask that must be fixed."""
OPPONENT_COLORS = np.array([[0.3, 0.59, 0.11], [0.5, -0.5, 0], [0.25, 0.25, -0.5]])
"""Luma, red-green and yellow-blue: a colored logo can be as bright as the scene."""

ZERO_SHIFT = 4
"""Index of the center among the 3 x 3 one-pixel shifts."""


def covers_static_logo(mask: np.ndarray, frames: Iterable[np.ndarray]) -> bool:
    """Test whether the edges under an (H, W) bool mask stay in place while the scene moves.

    It needs about a dozen (H, W, 3) uint8 frames, spread over the video.
    """
    scale = min(1.0, MAX_SIDE_PX / max(mask.shape))

    def shrink(image: np.ndarray) -> np.ndarray:
        return cv2.resize(image.astype(np.float32), None, None, scale, scale, cv2.INTER_AREA)

    inside = cv2.dilate(shrink(mask), np.ones((3, 3), np.uint8)) > 0
    images = np.stack([cv2.transform(shrink(frame), OPPONENT_COLORS) for frame in frames])
    # In few frames, many directions agree by chance.
    min_fraction = max(MIN_FIXED_FRACTION, 8 / len(images) ** 2)
    for channel in range(3):
        gradients = np.stack(np.gradient(images[..., channel], axis=(1, 2)), -1)
        magnitudes = np.hypot(gradients[..., 0], gradients[..., 1])
        edges = (magnitudes > MIN_GRADIENT).mean(0)
        # The contrast of an overlay varies with the scene behind it, so only directions count.
        mean = (gradients / (magnitudes[..., None] + 1e-3)).mean(0)
        agreement = np.linalg.norm(mean, axis=-1)
        fixed = (edges > 0.5) & (agreement > MIN_AGREEMENT)
        if channel == 0 and fixed[~inside].sum() >= 0.5 * edges[~inside].sum():
            return False  # the scene does not move
        logo = fixed & inside
        if logo.sum() < max(MIN_EDGE_PIXELS, min_fraction * edges[inside].sum()):
            continue
        directions = mean[logo] / agreement[logo, None]
        weaker, stronger = np.linalg.eigvalsh(directions.T @ directions)
        has_corners = weaker > 0.1 * stronger  # lines along a pan also stay in place
        if has_corners and _stays_aligned(gradients, logo, directions):
            return True
    return False


def _stays_aligned(gradients: np.ndarray, logo: np.ndarray, directions: np.ndarray) -> bool:
    """Test whether each half of a pattern is at the very same pixels whenever it is visible.

    An object that the camera follows drifts, rotates or changes in size.

    `gradients` (T, H, W, 2) are those of the images. The (H, W) bool mask `logo` marks N edge
    pixels, whose unit gradients are the `directions` (N, 2).
    """
    y, x = np.nonzero(logo)
    padded = np.pad(gradients, ((0, 0), (1, 1), (1, 1), (0, 0)))
    shifted = np.stack([padded[:, y + dy, x + dx] for dy, dx in np.ndindex(3, 3)])
    # Saturation keeps strong edges of the scene from outweighing a faint logo.
    shifted /= np.linalg.norm(shifted, axis=-1, keepdims=True) + MIN_GRADIENT
    matches = (shifted * directions).sum(-1)
    strengths = np.linalg.norm(shifted[ZERO_SHIFT], axis=-1)
    for half in np.array_split(np.argsort(x if np.ptp(x) > np.ptp(y) else y), 2):
        scores = matches[..., half].mean(-1)
        unshifted = scores[ZERO_SHIFT]
        # White on white leaves no edges at all, which is no evidence of motion.
        contrast = strengths[:, half].mean(-1)
        visible = contrast > 0.6 * np.median(contrast)
        # The edges moved if a shift matches better, or if their directions no longer match.
        moved = (unshifted < scores.max(0)) | (unshifted < 0.4 * contrast)
        if (moved & visible).any():
            return False
    return True
