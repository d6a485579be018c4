"""Digital image correlation: where small parts of a picture lie in another one, to a hundredth of a
pixel.

Letters: N parts, P pixels of each, H x W the size of a picture.

Source: the inverse compositional method (Baker and Matthews, Lucas-Kanade 20 years on, 2004), with
affine parts and zero-mean normalised differences (Pan et al., Experimental Mechanics, 2013).
"""

import numpy as np
from scipy.ndimage import map_coordinates, spline_filter

from omni.geometry.coords import pixel_centers

__all__ = ["SubsetMatcher"]

MAX_ITERATIONS, CONVERGENCE_PX = 15, 0.002
"""Of improvements at most, and their length in pixels from which there are no more."""

MAX_SHIFT_PX = 3.0
"""Pixels from its start beyond which a part was lost."""

BORDER_TOLERANCE_PX = 0.25
"""Distance by which a subset may extend beyond the outermost pixel centers, to allow for noise."""

SUBSETS_PER_BATCH = 1000
"""Parts at once, which bounds memory."""


class SubsetMatcher:
    """Parts of a reference that are looked for in other pictures.

    Args:
        reference: (H, W) grey values.
        points: (N, 2) its pixel centres, whose parts lie within it.
        side: of the square parts, odd, pixels.
    """

    def __init__(self, reference: np.ndarray, points: np.ndarray, side: int):
        self.reference, self.points, self.side = reference, points, side
        self._slopes = _compute_gradients(reference)

    def find(
        self, picture: np.ndarray, start: np.ndarray, gradient: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Where the parts lie in another picture, from where they nearly do.

        Args:
            picture: (H, W) grey values.
            start: (N, 2) their places in it, pixels.
            gradient: (N, 2, 2) of those places by those of the reference.

        Returns:
            Positions (N, 2) and their zero-mean normalized cross-correlation (N,). A subset that
            is lost or extends beyond the image keeps its start position and has correlation 0.
        """
        smooth = _fit_spline(picture)
        found, alike = start.astype(np.float32), np.zeros(len(start), np.float32)
        for first in range(0, len(start), SUBSETS_PER_BATCH):
            some = slice(first, first + SUBSETS_PER_BATCH)
            parts = _SubsetBatch(self.reference, self._slopes, self.points[some], self.side)
            found[some], alike[some] = parts.found(smooth, start[some], gradient[some])
        return found, alike


class _SubsetBatch:
    """Square parts of a reference, ready to be looked for.

    Args:
        reference: (H, W).
        slopes: (H, W, 2) of it.
        points: (N, 2) pixel centres.
        side: of the parts.
    """

    def __init__(self, reference: np.ndarray, slopes: np.ndarray, points: np.ndarray, side: int):
        reach = np.arange(side, dtype=np.float32) - side // 2
        self.offsets = np.stack(np.meshgrid(reach, reach), -1).reshape(-1, 2)
        column, row = np.moveaxis((points[:, None] + self.offsets).astype(int), -1, 0)
        shape = np.column_stack([np.ones(len(reach) ** 2), self.offsets]).astype(np.float32)
        # By the affine map of x, then by that of y: (N, P, 6).
        moved = slopes[row, column][..., None] * shape[:, None]
        self.slopes = moved.reshape(*row.shape, 6)
        self.slopes -= self.slopes.mean(1, keepdims=True)
        self.values, self.contrast = _normalize_subsets(reference[row, column].astype(np.float32))
        square = (self.slopes.mT @ self.slopes).astype(np.float64)
        self.inverse = np.linalg.pinv(square, hermitian=True)

    def found(
        self, smooth: np.ndarray, start: np.ndarray, gradient: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Places (N, 2) in a picture, and how alike (N,) both are there."""
        maps = np.tile(np.eye(3), (len(start), 1, 1))
        maps[:, :2, 0], maps[:, :2, 1], maps[:, :2, 2] = gradient[..., 0], gradient[..., 1], start
        alike, moving = np.zeros(len(start), np.float32), np.arange(len(start))
        for _ in range(MAX_ITERATIONS):
            linear, place = maps[moving, :2, :2], maps[moving, :2, 2]
            x, y = np.moveaxis(self.offsets @ linear.mT + place[:, None], -1, 0)
            values, _ = _normalize_subsets(
                _sample_spline(smooth, x.astype(np.float32), y.astype(np.float32))
            )
            alike[moving] = (values * self.values[moving]).sum(-1)
            away = (values - self.values[moving]) * self.contrast[moving, None]
            right = (away[:, None] @ self.slopes[moving])[:, 0].astype(np.float64)
            step = (self.inverse[moving] @ right[..., None])[..., 0]
            change = np.tile(np.eye(3), (len(moving), 1, 1))
            change[:, :2] += step.reshape(-1, 2, 3)[..., [1, 2, 0]]
            maps[moving] = maps[moving] @ np.linalg.inv(change)
            moving = moving[np.hypot(step[:, 0], step[:, 3]) > CONVERGENCE_PX]
            if not len(moving):
                break
        places = maps[:, :2, 2]
        lost = ~(np.hypot(*(places - start).T) < MAX_SHIFT_PX)
        # Samples beyond the border are mirrored. They still correlate well, but bias the position.
        extent = np.abs(maps[:, :2, :2]).sum(-1) * self.offsets.max() + 0.5 - BORDER_TOLERANCE_PX
        lost |= ((places < extent) | (places + extent > smooth.shape[::-1])).any(-1)
        return np.where(lost[:, None], start, places), np.where(lost, 0, alike)


def _fit_spline(picture: np.ndarray) -> np.ndarray:
    """Coefficients (H, W) of the cubic spline through a picture."""
    return spline_filter(picture.astype(np.float64), mode="mirror").astype(np.float32)


def _compute_gradients(picture: np.ndarray) -> np.ndarray:
    """Slopes (H, W, 2) of a picture along x and y."""
    smooth, centers = _fit_spline(picture), pixel_centers(picture.shape[:2])
    steps = np.eye(2, dtype=np.float32) / 2
    ends = [
        [_sample_spline(smooth, *np.moveaxis(centers + sign * step, -1, 0)) for sign in (-1, 1)]
        for step in steps
    ]
    return np.stack([after - before for before, after in ends], -1)


def _sample_spline(smooth: np.ndarray, x: np.ndarray, y: np.ndarray) -> np.ndarray:
    """Values (...) of a cubic spline at places in pixels, whose centres are half integers."""
    places = np.stack([y, x]) - np.float32(0.5)
    return map_coordinates(smooth, places, np.float32, order=3, mode="mirror", prefilter=False)


def _normalize_subsets(values: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Values (N, P) with mean 0 and length 1, and the length (N,) that they had."""
    values = values - values.mean(1, keepdims=True)
    contrast = np.sqrt((values**2).sum(1)) + np.float32(1e-3)
    return values / contrast[:, None], contrast
