"""Give regions of one color the motion of their outlines.

Optical flow does not know which side of an edge moves. It fills a textureless object with a blend
of its own motion and the background's, and lets it slide along straight edges. Here, the whole
outline is registered at once, with the simplest motion model that explains it.

Source: Chen and Medioni, "Object Modelling by Registration of Multiple Range Images", 1992.

Shapes: M outline points, B basis functions. Positions are in processing pixels.
"""

from collections.abc import Sequence
from functools import lru_cache

import numpy as np
from scipy.spatial import cKDTree

from omni.geometry.coords import length
from omni.geometry.robust import geman_mcclure
from omni.preprocess.flat_regions import FlatRegion, find_flat_regions

__all__ = ["OutlineMotion"]

MAX_COLOR_CHANGE_GRAY_LEVELS = 16
"""Largest change of a region's color between two frames."""

SEARCH_SCALES_PX = (10, 10, 6, 4, 3, 2, 1.5, 1, 0.7, 0.7)
"""Scale of the robust kernel in each iteration."""

INLIER_DISTANCE_PX = 0.7
"""Distance from the target's outline up to which a point is explained."""

NORMAL_WEIGHT_PX = 6.0
"""Weight of the normals in the search for the nearest point, which keeps opposite edges apart."""

COMPLETE_FRACTION = 0.9
"""Explained fraction of the outline at which no other start or more flexible model is tried."""

MIN_FRACTION = 0.6
"""Explained fraction below which the flow is left as it is. The rest may be an occluder's edge."""

MIN_GAIN_FRACTION = 0.05
"""Additional fraction that a later start must explain, so that the flow decides between repeats."""

MAX_AREA_CHANGE = 0.03
"""Relative change of area up to which a region can have bent, rather than been covered."""

NUM_BENDING_CENTERS = 12
"""Number of radial basis functions of a region that bends."""

RIGID, AFFINE = 3, 6
"""Numbers of leading basis functions of the simpler models; see `_Registration.basis`."""

RIDGE = 0.3
"""Weight of the prior, in outline points. What the outline does not show, such as the spin of a
disk, is zero."""

_MAX_CACHED_FRAMES = 48


class OutlineMotion:
    """Corrects the flow of the flat regions in `(T, h, w, 3)` uint8 RGB frames."""

    def __init__(self, frames: np.ndarray):
        self._find_regions = lru_cache(_MAX_CACHED_FRAMES)(lambda t: find_flat_regions(frames[t]))

    def has_regions(self, frame: int) -> bool:
        """Return whether the frame with this index has any flat region."""
        return bool(self._find_regions(frame))

    def fill_flat_regions(
        self, source: int, target: int, flow: np.ndarray, guess: np.ndarray
    ) -> np.ndarray:
        """Return a copy of `flow` in which flat regions move with their outlines.

        A region whose outline is not found again keeps its flow.

        Args:
            source: Index of the source frame.
            target: Index of the target frame.
            flow: `(h, w, 2)` flow between these frames, in pixels.
            guess: Flow of the same shape from which the search starts.
        """
        flow = flow.copy()
        for region in self._find_regions(source):
            matches = [
                other
                for other in self._find_regions(target)
                if np.abs(other.color - region.color).max() <= MAX_COLOR_CHANGE_GRAY_LEVELS
            ]
            x, y = region.pixels.T
            if matches and (motion := _register(region, matches, guess[y, x])) is not None:
                flow[y, x] = motion
        return flow


def _register(
    region: FlatRegion, matches: Sequence[FlatRegion], guess: np.ndarray
) -> np.ndarray | None:
    """Return the (P, 2) motion of a region's pixels, or None if its outline is not found.

    Args:
        region: Region in the source frame.
        matches: Regions of its color in the target frame. An occluder may have split it.
        guess: (P, 2) approximate motion.
    """
    registration = _Registration(region, matches)
    start = registration.approximate(guess)
    shifts = np.array([other.pixels.mean(0) for other in matches]) - registration.center
    nearest = int(length(shifts - start[:2]).argmin())
    best, explained = registration.fit(start, RIGID)
    for shift in (np.zeros(2), shifts[nearest]):
        if explained < COMPLETE_FRACTION:
            other, fraction = registration.fit(np.r_[shift, np.zeros(len(start) - 2)], RIGID)
            if fraction > explained + MIN_GAIN_FRACTION:
                best, explained = other, fraction
    keeps_area = abs(len(matches[nearest].pixels) / len(region.pixels) - 1) < MAX_AREA_CHANGE
    # A flexible model could also follow an occluder's edge, so it must explain nearly everything.
    for count in (AFFINE, len(start)) if keeps_area else (AFFINE,):
        if explained < COMPLETE_FRACTION:
            other, fraction = registration.fit(best, count)
            if fraction >= COMPLETE_FRACTION:
                best, explained = other, fraction
    return registration.basis(region.pixels) @ best if explained >= MIN_FRACTION else None


class _Registration:
    """Robust point-to-line registration of a region's outline with those of other regions."""

    def __init__(self, region: FlatRegion, matches: Sequence[FlatRegion]):
        self._region, self.center = region, region.pixels.mean(0)
        self._radius = np.sqrt(((region.outline - self.center) ** 2).sum(1).mean())
        self._centers = region.outline[
            np.linspace(0, len(region.outline), NUM_BENDING_CENTERS, endpoint=False, dtype=int)
        ]
        self._basis = self.basis(region.outline)
        self._points = np.concatenate([other.outline for other in matches])
        self._normals = np.concatenate([other.normals for other in matches])
        self._tree = cKDTree(np.c_[self._points, NORMAL_WEIGHT_PX * self._normals])

    def basis(self, xy: np.ndarray) -> np.ndarray:
        """Evaluate (N, 2, B) motions at (N, 2): shifts, rotation, scale, shears and local turns."""
        x, y = ((xy - self.center) / self._radius).T
        one, zero = np.ones_like(x), np.zeros_like(x)
        fields = [(one, zero), (zero, one), (-y, x), (x, y), (x, -y), (y, x)]
        for center in self._centers:
            u, v = ((xy - center) / self._radius).T
            weight = np.exp(-2 * (u * u + v * v))
            fields += [(weight, zero), (zero, weight), (-v * weight, u * weight)]
        return np.array(fields).T

    def approximate(self, motion: np.ndarray) -> np.ndarray:
        """Return the (B,) rigid parameters that are closest to the (P, 2) motion of the pixels."""
        x, y = (self._region.pixels - self.center).T
        turn = (x * motion[:, 1] - y * motion[:, 0]).sum() / (x * x + y * y).sum()
        return np.r_[motion.mean(0), turn * self._radius, np.zeros(self._basis.shape[2] - RIGID)]

    def fit(self, start: np.ndarray, count: int) -> tuple[np.ndarray, float]:
        """Fit the first `count` of (B,) parameters; return all, and the explained fraction."""
        parameters, prior = start.copy(), np.r_[0, 0, np.full(count - 2, RIDGE)]
        for scale in SEARCH_SCALES_PX:
            if count == RIGID:  # a finite rotation by this sine also has a cosine
                sine = np.clip(parameters[2] / self._radius, -1, 1)
                parameters[3] = (np.sqrt(1 - sine**2) - 1) * self._radius
            residual, normals, distance = self._match(parameters)
            design = np.einsum("md,mdb->mb", normals, self._basis[..., :count])
            weighted = design * geman_mcclure(distance, scale)[:, None]
            # Avoid BLAS, whose rounding depends on the number of threads.
            parameters[:count] += np.linalg.solve(
                np.einsum("ma,mb->ab", weighted, design) + RIDGE * np.eye(count),
                np.einsum("mb,m->b", weighted, residual) - prior * parameters[:count],
            )
        return parameters, float((self._match(parameters)[2] < INLIER_DISTANCE_PX).mean())

    def _match(self, parameters: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Return each moved point's offset along its match's normal, the normal, and a distance."""
        moved = self._region.outline + self._basis @ parameters
        x, y = self._region.normals.T
        angle = np.arctan2(parameters[2], self._radius + parameters[3])
        turned = np.c_[x * np.cos(angle) - y * np.sin(angle), x * np.sin(angle) + y * np.cos(angle)]
        separation, nearest = self._tree.query(np.c_[moved, NORMAL_WEIGHT_PX * turned])
        normals = self._normals[nearest]
        residual = ((self._points[nearest] - moved) * normals).sum(1)
        # The samples are a few pixels apart, so only larger offsets along the edge count.
        return residual, normals, np.maximum(np.abs(residual), separation - 3)
