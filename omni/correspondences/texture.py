"""Test whether a path keeps the texture of its query, which then wins against any assumption.

Shapes: N points, T frames, P samples of a patch. Positions are in processing pixels.
"""

import numpy as np

from omni.correspondences.interface import FrameQueries
from omni.geometry.bilinear import sample_image
from omni.geometry.coords import pixel_centers
from omni.geometry.labels import erode_square
from omni.preprocess.flow.texture import MIN_CORRELATION, correlate_moments, extract_texture

__all__ = ["MaskedTexture"]

PATCH_OFFSETS = pixel_centers((21, 21), 3).reshape(-1, 2) - 10.5
"""(P, 2) samples at which the texture around a point is compared."""

MIN_MATCHING_FRACTION = 0.4
"""Part of these samples that must match along a path. Texture fills its patch, whereas a thin
shadow only crosses it."""


class MaskedTexture:
    """The fine texture within some masks. That of their surroundings must not speak for them.

    Args:
        frames: (T, h, w, 3) uint8 frames.
        masks: (T, h, w) bool masks of the surfaces or objects.
    """

    def __init__(self, frames: np.ndarray, masks: np.ndarray):
        pairs = zip(frames, masks, strict=True)
        self._textures = [extract_texture(image) * erode_square(mask, 2) for image, mask in pairs]

    def is_followed(
        self, queries: FrameQueries, paths: np.ndarray, weight: np.ndarray
    ) -> np.ndarray:
        """Return which (N,) paths (N, T, 2) keep their query's texture, given weights (N, T)."""
        templates = np.empty((len(queries), len(PATCH_OFFSETS)), np.float32)
        for t in np.unique(queries.frames).tolist():
            rows = queries.frames == t
            templates[rows] = self._sample(t, queries.xy[rows])

        weight = weight / (weight.sum(1, keepdims=True) + 1e-9)
        correlation = np.zeros_like(templates)
        for t in range(len(self._textures)):
            patches = self._sample(t, paths[:, t])
            energy = templates**2 + patches**2
            correlation += weight[:, t, None] * correlate_moments(templates * patches, energy)
        return (correlation > MIN_CORRELATION).mean(1) > MIN_MATCHING_FRACTION

    def _sample(self, t: int, xy: np.ndarray) -> np.ndarray:
        """Return the patches (N, P) of a frame's texture around positions (N, 2)."""
        return sample_image(self._textures[t], xy[:, None] + PATCH_OFFSETS)
