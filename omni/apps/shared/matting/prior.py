"""Learn from a frame which alpha to expect at each distance from the outline of its mask.

The pixels with a clear color show how blurred the edge is nearby, and how far the mask is off.
Those without follow them, which is what keeps noise out of the matte.

Shapes: N pixels of the band, K levels of alpha.
"""

import cv2
import numpy as np
from scipy import sparse
from scipy.special import ndtr

from omni.apps.shared.matting.band import INNER_PX, OUTER_PX, Band
from omni.apps.shared.matting.color_models import LEVELS

__all__ = ["AlphaPrior"]

NUM_BINS = 20
"""Number of distances that are told apart. They are closest near the outline."""

CELL_PX = 10
"""Spacing of the places along the outline that have their own distributions."""

MASK_ERRORS_PX = {1.5: 0.9, 4.0: 0.1}
"""Standard deviations of the outline's position that are assumed at first, and their weights."""

INITIAL_WEIGHT = 0.4
"""Weight that this assumption keeps."""

FRAME_WEIGHT = 3.0
"""Number of pixels for which the distribution of the whole outline counts in each cell."""

NUM_STEPS = 3
"""Number of steps of expectation maximization in one update."""


class AlphaPrior:
    """Distributions of alpha on a grid over the position and the depth in a band."""

    def __init__(self, band: Band, scale: float):
        edges = np.linspace(np.arcsinh(-OUTER_PX), np.arcsinh(INNER_PX), NUM_BINS + 1)
        depth = cv2.GaussianBlur(band.depth, (0, 0), 0.7)[band.pixels]  # rounds off the steps
        bins = np.digitize(np.arcsinh(depth), edges[1:-1])
        centers = np.sinh((edges[:-1] + edges[1:]) / 2)[:, None]
        bounds = np.r_[-np.inf, np.linspace(-0.5, 0.5, len(LEVELS) - 1), np.inf]
        initial = [w * np.diff(ndtr(bounds - centers / px)) for px, w in MASK_ERRORS_PX.items()]
        self._initial = np.array(sum(initial), np.float32)
        self._probabilities = self._initial[bins]
        self._frame_weight = FRAME_WEIGHT * scale**2

        (i, v), (j, u) = (np.divmod(index / (CELL_PX * scale), 1) for index in band.pixels)
        width = int(j.max()) + 2
        cells = (i * width + j).astype(int)[:, None] + [0, 1, width, width + 1]
        bilinear = [(1 - v) * (1 - u), (1 - v) * u, v * (1 - u), v * u]
        weights = np.stack(bilinear, 1, dtype=np.float32)
        nodes, columns = np.unique(cells * NUM_BINS + bins[:, None], return_inverse=True)
        starts = 4 * np.arange(len(bins) + 1)
        self._interpolation = sparse.csr_array((weights.ravel(), columns.ravel(), starts))
        self._bins = nodes % NUM_BINS
        self._in_bin = np.equal.outer(np.arange(NUM_BINS), self._bins).astype(np.float32)

    def update(self, likelihood: np.ndarray) -> np.ndarray:
        """Adapt to an (N, K) positive likelihood, and return the (N, K) posterior."""
        for _ in range(NUM_STEPS):
            counts = self._interpolation.T @ _normalize(likelihood * self._probabilities)
            overall = _normalize(self._in_bin @ counts)
            overall += INITIAL_WEIGHT * (self._initial - overall)
            local = _normalize(counts + self._frame_weight * overall[self._bins])
            self._probabilities = self._interpolation @ local
        return _normalize(likelihood * self._probabilities)


def _normalize(weights: np.ndarray) -> np.ndarray:
    # A product sums a short last axis much faster than `sum`.
    return weights / (weights @ np.ones_like(LEVELS) + 1e-30)[:, None]
