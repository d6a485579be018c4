"""Digital image correlation (DIC): locate image subsets to about 0.01 px.

Shapes: N subsets, P pixels per subset, H x W image size.

Source: inverse compositional Lucas-Kanade (Baker and Matthews, 2004) with affine subsets and
zero-mean normalized differences (Pan et al., Experimental Mechanics, 2013).
"""

import numpy as np
from scipy.ndimage import map_coordinates, spline_filter

from omni.geometry.coords import pixel_centers

__all__ = ["SubsetMatcher"]

MAX_ITERATIONS = 15
"""Maximum number of Gauss-Newton steps."""

CONVERGENCE_PX = 0.002
"""Step length below which a subset has converged."""

MAX_SHIFT_PX = 3.0
"""A subset that moves farther from its initial position counts as lost."""

MIN_INSIDE_FRACTION = 0.5
"""Fraction of a subset that must lie inside the image. Less constrains its center poorly."""

BORDER_TOLERANCE_PX = 0.25
"""Distance by which a sample may lie beyond the outermost pixel centers, to allow for noise."""

SUBSETS_PER_BATCH = 1000
"""Batch size that bounds memory use."""


class SubsetMatcher:
    """Matcher that locates square subsets of a reference image in other images.

    Args:
        reference: (H, W) grayscale reference image.
        points: (N, 2) subset centers, at pixel centers. Each subset must lie inside the image.
        side: Odd side length of a subset in pixels.
    """

    def __init__(self, reference: np.ndarray, points: np.ndarray, side: int):
        self.reference, self.points, self.side = reference, points, side
        self._image_gradients = _compute_gradients(reference)

    def find(
        self, image: np.ndarray, start: np.ndarray, gradient: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Refine the positions of the subsets in a deformed image.

        Args:
            image: (H, W) grayscale image.
            start: (N, 2) initial positions in pixels.
            gradient: (N, 2, 2) initial deformation gradients.

        Returns:
            Positions (N, 2) and their zero-mean normalized cross-correlation (N,). Only the part of
            a subset inside the image is compared. A subset that is lost, or of which less than half
            is inside, keeps its start position and has correlation 0.
        """
        spline = _fit_spline(image)
        positions, zncc = start.astype(np.float32), np.zeros(len(start), np.float32)
        for first in range(0, len(start), SUBSETS_PER_BATCH):
            batch = slice(first, first + SUBSETS_PER_BATCH)
            subsets = _SubsetBatch(
                self.reference, self._image_gradients, self.points[batch], self.side
            )
            positions[batch], zncc[batch] = subsets.align(spline, start[batch], gradient[batch])
        return positions, zncc


class _SubsetBatch:
    """Reference subsets with precomputed Jacobians.

    Args:
        reference: (H, W) grayscale reference image.
        image_gradients: (H, W, 2) gradients of the reference image.
        points: (N, 2) subset centers.
        side: Side length of a subset in pixels.
    """

    def __init__(
        self, reference: np.ndarray, image_gradients: np.ndarray, points: np.ndarray, side: int
    ):
        axis_offsets = np.arange(side, dtype=np.float32) - side // 2
        self.offsets = np.stack(np.meshgrid(axis_offsets, axis_offsets), -1).reshape(-1, 2)
        column, row = np.moveaxis((points[:, None] + self.offsets).astype(int), -1, 0)
        basis = np.column_stack([np.ones(len(axis_offsets) ** 2), self.offsets]).astype(np.float32)
        # Jacobian (N, P, 6): three affine parameters for x, then three for y.
        jacobian = image_gradients[row, column][..., None] * basis[:, None]
        self.jacobian = jacobian.reshape(*row.shape, 6)
        self.values = reference[row, column].astype(np.float32)

    def align(
        self, spline: np.ndarray, start: np.ndarray, gradient: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Align the subsets to an image spline; return positions (N, 2) and correlations (N,)."""
        warps = np.tile(np.eye(3), (len(start), 1, 1))
        warps[:, :2, 0] = gradient[..., 0]
        warps[:, :2, 1] = gradient[..., 1]
        warps[:, :2, 2] = start
        zncc, active = np.zeros(len(start), np.float32), np.arange(len(start))
        inside = np.ones(self.values.shape, bool)
        last_center = np.subtract(spline.shape[::-1], 0.5)
        for _ in range(MAX_ITERATIONS):
            linear, center = warps[active, :2, :2], warps[active, :2, 2]
            samples = self.offsets @ linear.mT + center[:, None]
            # Samples beyond the border are mirrored. They still correlate well, but bias the
            # position. They stay excluded, because a mask that alternates prevents convergence.
            beyond = np.maximum(0.5 - samples, samples - last_center) > BORDER_TOLERANCE_PX
            inside[active] &= ~(beyond[..., 0] | beyond[..., 1])
            values = _sample_spline(spline, *np.moveaxis(samples.astype(np.float32), -1, 0))
            step, zncc[active] = self._solve_step(active, values, inside[active])
            # A step is (u, du/dx, du/dy, v, dv/dx, dv/dy) for the translation (u, v) in pixels.
            increment = np.tile(np.eye(3), (len(active), 1, 1))
            increment[:, :2] += step.reshape(-1, 2, 3)[..., [1, 2, 0]]
            warps[active] = warps[active] @ np.linalg.inv(increment)
            active = active[np.hypot(step[:, 0], step[:, 3]) > CONVERGENCE_PX]
            if not len(active):
                break
        xy = warps[:, :2, 2]
        lost = ~(np.hypot(*(xy - start).T) < MAX_SHIFT_PX)
        lost |= inside.mean(1) < MIN_INSIDE_FRACTION
        return np.where(lost[:, None], start, xy), np.where(lost, 0, zncc)

    def _solve_step(
        self, active: np.ndarray, values: np.ndarray, inside: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Return the Gauss-Newton steps (N, 6) and the correlations (N,) of some subsets.

        Args:
            active: (N,) indices of the subsets.
            values: (N, P) samples of the deformed image.
            inside: (N, P) bool mask of the samples to compare.
        """
        reference, contrast = _normalize_subsets(self.values[active], inside)
        values, _ = _normalize_subsets(values, inside)
        jacobian = _subtract_mean(self.jacobian[active], inside)
        residuals = (values - reference) * contrast[:, None]
        hessian = (jacobian.mT @ jacobian).astype(np.float64)
        step = np.linalg.pinv(hessian, hermitian=True) @ (jacobian.mT @ residuals[..., None])
        return step[..., 0], (values * reference).sum(-1)


def _fit_spline(image: np.ndarray) -> np.ndarray:
    """Return the (H, W) coefficients of the cubic spline that interpolates an image."""
    return spline_filter(image.astype(np.float64), mode="mirror").astype(np.float32)


def _compute_gradients(image: np.ndarray) -> np.ndarray:
    """Return the (H, W, 2) image gradients along x and y."""
    spline, centers = _fit_spline(image), pixel_centers(image.shape[:2])
    steps = np.eye(2, dtype=np.float32) / 2
    ends = [
        [_sample_spline(spline, *np.moveaxis(centers + sign * step, -1, 0)) for sign in (-1, 1)]
        for step in steps
    ]
    return np.stack([after - before for before, after in ends], -1)


def _sample_spline(spline: np.ndarray, x: np.ndarray, y: np.ndarray) -> np.ndarray:
    """Evaluate an image spline at positions in pixels, with pixel centers at half-integers."""
    indices = np.stack([y, x]) - np.float32(0.5)
    return map_coordinates(spline, indices, np.float32, order=3, mode="mirror", prefilter=False)


def _subtract_mean(values: np.ndarray, inside: np.ndarray) -> np.ndarray:
    """Center (N, P, C) values on their mean over the (N, P) mask, and set the others to 0."""
    weights = inside[..., None].astype(np.float32)
    return (values - weights.mT @ values / np.maximum(weights.sum(1, keepdims=True), 1)) * weights


def _normalize_subsets(values: np.ndarray, inside: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Normalize the masked part of (N, P) subsets to zero mean and unit norm; return (N,) norms."""
    values = _subtract_mean(values[..., None], inside)[..., 0]
    contrast = np.sqrt((values**2).sum(1)) + np.float32(1e-3)
    return values / contrast[:, None], contrast
