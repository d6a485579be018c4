"""Build a mosaic of aligned frames that fills a hole.

Each alignment also predicts the surroundings of the hole, which are known. The difference corrects
its position and illumination, and what remains of it estimates its error inside the hole.

Shapes: K candidates, R x C cells around a hole.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import cv2
import numpy as np

from omni.apps.shared.inpainting.footage import Hole, HoleAlignment
from omni.apps.shared.inpainting.known_objects import KnownObjects
from omni.apps.shared.inpainting.spatial import spread
from omni.geometry.coords import inside, length, remap_image
from omni.geometry.labels import dilate

__all__ = ["Mosaic"]

MIN_GAIN_FRACTION = 0.15
"""Fraction of a hole that a frame must add, unless it is needed for some cell."""

MAX_BLENDED = 16
"""Number of candidates that are blended. Others only fill the cells that these leave."""

DAMPING = 0.003
"""Squared gradient below which refinement moves little. Colors are relative to the contrast."""

OUTLIER_ERROR = 0.1
"""Squared color difference that suggests another surface."""

ERROR_PER_FRAME = 0.001
"""Squared color error that is expected for each frame of temporal distance."""

SELECTIVITY = 1.5
"""Power of the inverse error by which candidates are weighted. Higher values blur less."""

MIN_WEIGHT = 0.1
"""Weight, relative to the best candidate, that is subtracted so that poor ones leave no ghosts."""

CROSS_FADE_CELLS = 0.7
"""Standard deviation of the transition between candidates, which hides the steps of the cells."""

FLOW_PENALTY = 1.5
"""Factor on the error of flow, which knows nothing of the boundaries inside the hole."""


@dataclass(frozen=True)
class _Candidate:
    """A frame (H, W, 3) with positions (R, C, 2), color offsets (R, C, 3) and errors (R, C).

    The error is infinite where the candidate is not offered. It may still fade out there, in the
    cells (R, C) that are `clean` of the masked object.
    """

    frame: np.ndarray
    xy: np.ndarray
    offset: np.ndarray
    error: np.ndarray
    clean: np.ndarray
    by_flow: bool


class Mosaic:
    """Collects candidates for the content of a hole, and renders their weighted mean.

    Attributes:
        covered: (R, C) mask of the cells that have a candidate.
    """

    def __init__(self, hole: Hole, objects: Sequence[KnownObjects] = ()):
        self.hole = hole
        self.footage = hole.footage
        self._objects = objects
        self.covered = np.zeros_like(hole.cells)
        self._candidates: list[_Candidate] = []
        self._skipped: list[tuple[HoleAlignment, np.ndarray]] = []
        colors = self.footage.get_colors(hole.t)
        unmasked = ~self.footage.get_masked(hole.t)
        self._contrast = (
            float(cv2.meanStdDev(colors, mask=unmasked.view(np.uint8))[1].mean()) or 1.0
        )
        self._target = colors[hole.box] / self._contrast
        self._known = unmasked[hole.box]

    @property
    def missing(self) -> np.ndarray:
        """Mask (R, C) of the cells of the hole that have no candidate."""
        return self.hole.cells & ~self.covered

    def add_sources(self, alignments: Iterable[HoleAlignment], wanted: np.ndarray) -> None:
        """Take alignments until they have shown most of the cells `wanted` (R, C)."""
        min_gain = MIN_GAIN_FRACTION * wanted.sum()
        for alignment in alignments:
            valid = alignment.visible & self.footage.is_unmasked(alignment.source, alignment.xy)
            if (valid & self.hole.cells).any():
                valid = self._drop_misplaced(alignment, valid)
            if (valid & wanted).sum() > min_gain:
                self._add_source(alignment, valid)
                wanted = wanted & ~valid
            else:
                self._skipped.append((alignment, valid))
            if wanted.sum() <= min_gain and not (wanted & self.missing).any():
                return

    def add_skipped(self) -> None:
        """Cover the missing cells with as few as possible of the alignments that added little."""
        while self._skipped:
            missing = self.missing
            gains = [np.count_nonzero(valid & missing) for _, valid in self._skipped]
            if not any(gains):
                return
            self._add_source(*self._skipped.pop(np.argmax(gains)))

    def add_completed(
        self, alignment: HoleAlignment, frame: np.ndarray, wanted: np.ndarray
    ) -> None:
        """Offer an inpainted frame (H, W, 3) for the cells `wanted` (R, C)."""
        valid = alignment.visible & inside(alignment.xy, self.footage.size)
        valid = self._drop_misplaced(alignment, valid, inpainted=True)
        if (valid & wanted).any():
            colors = self.footage.to_cells(frame)
            xy = self._refine(colors, alignment.xy, valid)
            self._add(alignment, frame, colors, xy, valid, valid & wanted)

    def render(self) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Render the pixels of the hole's box.

        Returns:
            The float32 image, the mask of the pixels that have a value, and the mask of those
            that flow contributes most of.
        """
        hole = self.hole
        by_flow = np.zeros(self.covered.shape, np.float32)
        total = hole.to_pixels(by_flow).copy()
        image = np.zeros((*total.shape, 3), np.float32)
        offered = np.zeros_like(self.covered)
        for candidate, weight in zip(self._candidates, self._compute_weights(), strict=True):
            if weight[hole.cells].any():
                by_flow += candidate.by_flow * weight
                offered |= np.isfinite(candidate.error)
                weight = cv2.GaussianBlur(weight, (0, 0), CROSS_FADE_CELLS)
                weight = hole.to_pixels(weight) * hole.to_pixels(candidate.clean)
                cv2.accumulateProduct(self._fetch(candidate), cv2.merge([weight] * 3), image)
                total += weight
        rendered = hole.to_pixels(offered) & (total > 1e-9)
        return image / np.maximum(total, 1e-9)[..., None], rendered, hole.to_pixels(by_flow > 0.5)

    def _drop_misplaced(
        self, alignment: HoleAlignment, valid: np.ndarray, inpainted: bool = False
    ) -> np.ndarray:
        """Remove from a mask (R, C) the cells that would show another surface than theirs."""
        for objects in self._objects:
            valid = valid & ~objects.find_misplaced(self.hole, alignment, inpainted)
        return valid

    def _compute_weights(self) -> np.ndarray:
        """Return weights (K, R, C) that add up to 1 in the covered cells of the hole."""
        if not self._candidates:
            return np.zeros(0)
        errors = np.stack([candidate.error for candidate in self._candidates])
        weights = errors**-SELECTIVITY
        shares = weights[:, self.hole.cells]
        shares /= shares.sum(0) + 1e-30
        needed = self.hole.cells.copy()
        for rank, k in enumerate(np.argsort(-shares.sum(1), kind="stable")):
            if rank >= MAX_BLENDED:
                weights[k] *= needed
            needed &= weights[k] == 0
        weights = np.maximum(weights - MIN_WEIGHT * weights.max(0), 0)
        return weights / (weights.sum(0) + 1e-30)

    def _add_source(self, alignment: HoleAlignment, valid: np.ndarray) -> None:
        s = alignment.source
        xy = alignment.xy
        colors = self.footage.get_colors(s)
        if alignment.by_flow:  # flow drifts, whereas the field was fitted to the colors
            xy = self._refine(colors, xy, valid)
            valid = valid & self.footage.is_unmasked(s, xy)
        self._add(alignment, self.footage.frames[s], colors, xy, valid, valid)

    def _refine(self, colors: np.ndarray, xy: np.ndarray, valid: np.ndarray) -> np.ndarray:
        """Correct positions (R, C, 2) in the cells `colors` by one smooth Lucas-Kanade step."""
        usable = ~dilate(~(valid & self._known), 1)
        target = _mean_channels(self._target)
        dx = cv2.Sobel(target, -1, 1, 0, ksize=1, scale=0.5)
        dy = cv2.Sobel(target, -1, 0, 1, ksize=1, scale=0.5)
        change = target - _mean_channels(remap_image(colors, xy)) / self._contrast
        products = cv2.merge([dx * dx, dx * dy, dy * dy, dx * change, dy * change])
        a, b, c, u, v = cv2.split(spread(products, usable / (1 + change**2 / OUTLIER_ERROR), 3))
        # The factor keeps straight edges solvable.
        a = 1.01 * a + DAMPING
        c = 1.01 * c + DAMPING
        determinant = a * c - b * b
        step = cv2.merge([(c * u - b * v) / determinant, (a * v - b * u) / determinant])
        return xy + step.clip(-1, 1)

    def _add(
        self,
        alignment: HoleAlignment,
        frame: np.ndarray,
        colors: np.ndarray,
        xy: np.ndarray,
        valid: np.ndarray,
        offered: np.ndarray,
    ) -> None:
        """Judge a frame by its cells that are `valid` and known, and add those `offered`."""
        difference = self._target - remap_image(colors, xy) / self._contrast
        compared = valid & self._known
        gap = max(1, abs(alignment.source - self.hole.t))
        offset = spread(
            difference, compared / (1 + _mean_square(difference) / OUTLIER_ERROR) ** 2, 3
        )
        # Only half of the offset is forgiven, because a large one suggests another surface.
        # Cells that cannot be compared count a little as mismatches, or no evidence would win.
        error = np.where(compared, _mean_square(difference - 0.5 * offset), 1)
        error = spread(error, compared + np.float32(1e-3) * self._known, 2)
        error = (
            (error + ERROR_PER_FRAME * gap) * gap**0.5 * (FLOW_PENALTY if alignment.by_flow else 1)
        )
        error[~offered] = np.inf
        clean = offered | self.footage.is_unmasked(alignment.source, xy)
        self._candidates.append(
            _Candidate(frame, xy, offset * self._contrast, error, clean, alignment.by_flow)
        )
        self.covered |= offered

    def _fetch(self, candidate: _Candidate) -> np.ndarray:
        """Sample a candidate at full resolution."""
        hole = self.hole
        cell = self.footage.cell_px
        motion = candidate.xy - hole.grid
        # Motion that is interpolated between two surfaces would point at neither.
        jumps = length(cv2.morphologyEx(motion, cv2.MORPH_GRADIENT, np.ones((3, 3)))) > 1
        motion = cv2.copyTo(
            hole.to_pixels(motion, cv2.INTER_NEAREST),
            hole.to_pixels(jumps).view(np.uint8),
            hole.to_pixels(motion).copy(),
        )
        xy = hole.pixel_grid + cell * motion
        frame = candidate.frame
        frame = frame.astype(np.float32) if frame.dtype == np.float16 else frame
        image = remap_image(frame, xy, None, cv2.INTER_CUBIC).astype(np.float32)
        image[~np.isfinite(image)] = 0
        return image + hole.to_pixels(candidate.offset)


def _mean_channels(image: np.ndarray) -> np.ndarray:
    return cv2.transform(image, np.full((1, 3), 1 / 3))


def _mean_square(image: np.ndarray) -> np.ndarray:
    return _mean_channels(image * image)
