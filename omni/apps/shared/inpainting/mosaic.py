"""Build a mosaic of views that fills a hole.

Each view also predicts the surroundings of the hole, which are known. That estimates its error
inside. A cell comes from the best view that the others confirm, and from those that agree with it.
Views that are misaligned there are left out, because blending them would double its structures.

Shapes: K candidates, R x C cells around a hole.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import cv2
import numpy as np

from omni.apps.shared.inpainting.known_objects import Hole, KnownObjects
from omni.apps.shared.regions import measure_distance, spread
from omni.apps.shared.views.view import View, mean_channels

__all__ = ["Mosaic"]

MIN_GAIN_FRACTION = 0.15
"""Fraction of the wanted cells that a view must add, unless it is needed for some."""

ERROR_PER_FRAME = 0.004
"""Squared color error that is expected for each frame of distance, relative to the contrast."""

MAX_ERROR = 0.3
"""Limit on a cell's squared error. Beyond it, a post in front would favor views that show it."""

AGREEMENT_ERROR = 0.05
"""Squared difference from a cell's best candidate at which the weight of another falls to 1/4."""

MIN_WEIGHT = 0.05
"""Weight, relative to the best candidate, that is subtracted so that poor ones leave no ghosts."""

CROSS_FADE_CELLS = 0.7
"""Standard deviation of the transition between candidates, which hides the steps of the cells."""

FEATHER_CELLS = 3.0
"""Distance from its masks at which a view has half its weight. Soft shadows reach beyond them."""

FLOW_PENALTY = 3.0
"""Factor on the error of flow, which knows nothing of the boundaries inside the hole."""


class _Candidate(NamedTuple):
    """A view with its errors (R, C), which are infinite where it is not offered."""

    view: View
    error: np.ndarray
    is_painted: bool


class Mosaic:
    """Collects candidates for the content of a hole, and renders it.

    Attributes:
        error: (R, C) lowest squared error of a candidate, which is infinite without any.
    """

    def __init__(self, hole: Hole, objects: Sequence[KnownObjects] = ()):
        self.hole = hole
        self._objects = objects
        self.error = np.full(hole.cells.shape, np.inf, np.float32)
        self._candidates: list[_Candidate] = []

    @property
    def missing(self) -> np.ndarray:
        """Mask (R, C) of the cells of the hole that have no candidate."""
        return self.hole.cells & np.isinf(self.error)

    def add_sources(self, views: Iterable[View], wanted: np.ndarray) -> None:
        """Take the views that show much of the cells `wanted` (R, C), or any that are missing."""
        least = MIN_GAIN_FRACTION * wanted.sum()
        for view in views if wanted.any() else ():
            shown = view.valid & wanted
            if shown.sum() > least or (shown & self.missing).any():
                wanted = wanted & ~self.add(view, needed=wanted)
            if wanted.sum() <= least and not (wanted & self.missing).any():
                return

    def add(
        self,
        view: View,
        offered: np.ndarray | bool = True,
        needed: np.ndarray | bool = True,
        is_painted: bool = False,
    ) -> np.ndarray:
        """Add a view for the cells `offered` (R, C), unless it shows none that are `needed`.

        What `is_painted` takes precedence. Returns the mask (R, C) of the cells that it fills.
        """
        hole = self.hole
        valid = view.valid
        for objects in self._objects:
            valid = valid & ~objects.find_misplaced(hole, view)
        if not (valid & offered & needed & hole.cells).any():
            return np.zeros_like(valid)
        view = view.refine()
        offered = valid & view.valid & offered
        compared = valid & view.valid & hole.known
        # Only half of the shading is forgiven, because a strong one suggests another surface.
        # Cells that cannot be compared count a little as mismatches, or no evidence would win.
        error = self._compare(hole.colors, cv2.addWeighted(view.sampled, 0.5, view.colors, 0.5, 0))
        error = np.where(compared, error.clip(max=MAX_ERROR), 1)
        error = spread(error, compared + np.float32(1e-3) * hole.known, 2)
        error[~offered] = np.inf
        np.minimum(self.error, error, out=self.error)
        gap = max(1, abs(view.source - hole.t))
        error = (error + ERROR_PER_FRAME * gap) * gap**0.5 * (1 if view.is_static else FLOW_PENALTY)
        clearance = measure_distance(~view.valid, exact=False)
        error *= 1 + (FEATHER_CELLS / np.maximum(clearance, 1)) ** 2
        self._candidates.append(_Candidate(view, error, is_painted))
        return offered

    def render(self) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Return the hole's box in float32, its pixels with a value, and those mostly from flow."""
        hole = self.hole
        by_flow = np.zeros_like(self.error)
        total = np.zeros(hole.pixel_grid.shape[:2], np.float32)
        image = np.zeros((*total.shape, 3), np.float32)
        offered = np.zeros_like(hole.cells)
        for (view, error, _), weight in zip(self._candidates, self._weigh(), strict=True):
            if weight[hole.cells].any():
                by_flow += (not view.is_static) * weight
                offered |= weight > 0
                weight = cv2.GaussianBlur(weight, (0, 0), CROSS_FADE_CELLS)
                weight = hole.to_pixels(weight) * hole.to_pixels(np.isfinite(error))
                cv2.accumulateProduct(view.render(), cv2.merge([weight] * 3), image)
                total += weight
        rendered = hole.to_pixels(offered) & (total > 1e-9)
        return image / np.maximum(total, 1e-9)[..., None], rendered, hole.to_pixels(by_flow > 0.5)

    def _weigh(self) -> np.ndarray:
        """Return weights (K, R, C) that add up to 1 in the cells that have a candidate."""
        if not self._candidates:
            return np.zeros(0)
        views, errors, is_painted = zip(*self._candidates, strict=True)
        priors = 1 / np.stack(errors)
        weights = priors
        for _ in range(2):  # mean shift, toward the colors that most views have
            shares = weights / (weights.sum(0) + 1e-30)
            mean = np.zeros_like(self.hole.colors)
            for view, share in zip(views, shares, strict=True):
                cv2.accumulateProduct(view.colors, cv2.merge([share] * 3), mean)
            weights = priors * self._measure_agreement(mean)
        colors = np.stack([view.colors for view in views])
        best = np.take_along_axis(colors, weights.argmax(0)[None, ..., None], 0)[0]
        weights = priors * self._measure_agreement(best) ** 2
        weights = np.maximum(weights - MIN_WEIGHT * weights.max(0), 0)
        if any(is_painted):  # plates fade into each other over time
            gaps = np.array([abs(view.source - self.hole.t) for view in views], np.float32)
            painted = (priors > 0) * (is_painted / (gaps + 1e-6))[:, None, None]
            weights = np.where(painted.any(0), painted, weights)
        return weights / (weights.sum(0) + 1e-30)

    def _measure_agreement(self, colors: np.ndarray) -> np.ndarray:
        """Return how well each candidate matches colors (R, C, 3) near each cell, from 0 to 1."""
        agreement = []
        for view, error, _ in self._candidates:
            offered = np.isfinite(error).astype(np.float32)
            difference = cv2.GaussianBlur(self._compare(view.colors, colors) * offered, (5, 5), 0)
            difference /= cv2.GaussianBlur(offered, (5, 5), 0) + 1e-6
            agreement.append(1 / (1 + difference / AGREEMENT_ERROR))
        return np.array(agreement)

    def _compare(self, first: np.ndarray, second: np.ndarray) -> np.ndarray:
        """Return the squared differences (R, C) of colors (R, C, 3), relative to the contrast."""
        return mean_channels(np.square(first - second)) / self.hole.contrast**2
