"""Give regions of one color the motion of their outlines.

Optical flow does not know which side of an edge moves. It fills a textureless object with a blend
of its own motion and the background's, and lets it slide along straight edges. Here, the whole
outline is registered at once, with the simplest motion model that explains it. That is slow, so
it is done only where the flow is in doubt.

Source: Chen and Medioni, "Object Modelling by Registration of Multiple Range Images", 1992.

Shapes: M outline points, B basis functions. Positions are in processing pixels.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from scipy.spatial import cKDTree

from omni.geometry.coords import length, remap_image
from omni.geometry.robust import geman_mcclure
from omni.preprocess.flat_regions import FlatRegion, find_flat_regions
from omni.preprocess.flow.pairs import CACHED_FRAMES
from omni.preprocess.rest import RestTest
from omni.runtime.threads import locked_cache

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

MIN_SIGNIFICANCE = 2.5
"""Multiple of the outline's error by which the flow must differ to be replaced."""

MIN_OWN_FRACTION = 0.1
"""Fraction of an incompletely explained outline that must move unlike the surface outside it.
Otherwise, all of its edges may belong to occluders."""

MIN_OWN_DEFORMED_FRACTION = 0.25
"""The same fraction among the points that only a change of area explains."""

FOREIGN_WEIGHT = 0.25
"""Weight of an edge that moves like the surface outside it."""

MAX_ERROR_RATIO = 0.7
"""Fraction to which a more flexible model must reduce the error."""

OUTSIDE_PX = 8
"""Distance from the outline at which the flow of the surface outside it is read."""

NUM_BENDING_CENTERS = 12
"""Number of radial basis functions of a region that bends."""

CHORD_POINTS = 12
"""Outline points spanned by the chords that keep their length in bending, or limbs would slide."""

STIFFNESS = 1.0
"""Weight of the changes in chord length when a region bends."""

NUM_FLOW_SAMPLES = 200
"""Limit on the number of flow vectors from which a start is computed."""

RIGID = 3
"""Number of leading basis functions that describe rigid motion; see `_Registration.basis`."""

AFFINE = 6
"""Number of leading basis functions that describe affine motion."""

BENDING = AFFINE + 3 * NUM_BENDING_CENTERS
"""Number of all basis functions, which also describe bending."""

RIDGE = 0.3
"""Weight of the prior, in outline points. What the outline does not show, such as the spin of a
disk, is zero."""

MAX_TRUSTED_ERROR_PX = 0.35
"""Distance of a region's flow from an affine motion, and of that from the edge in the images, up to
which the region is not registered. Outlines are rarely precise enough to correct less."""


class OutlineMotion:
    """Corrects the flow of the flat regions in the frames of a `RestTest`."""

    def __init__(self, rest: RestTest):
        self._frames = frames = rest.frames
        self._rest = rest
        self._find_regions = locked_cache(lambda t: find_flat_regions(frames[t]), CACHED_FRAMES)

    def has_regions(self, frame: int) -> bool:
        """Return whether the frame with this index has any flat region."""
        return bool(self._find_regions(frame))

    def fill_flat_regions(
        self, source: int, target: int, flow: np.ndarray, guess: np.ndarray
    ) -> np.ndarray:
        """Return a copy of `flow` in which flat regions move with their outlines.

        A region keeps its flow if that agrees with the outline, or the outline is not matched.
        It also does so if its grain moves within an outline that rests, as that of a belt does.

        Args:
            source: Index of the source frame.
            target: Index of the target frame.
            flow: `(h, w, 2)` flow between these frames, in pixels.
            guess: Flow of the same shape from which the search starts.
        """
        flow = flow.copy()
        images = [self._frames[t].astype(np.float32) for t in (source, target)]
        for region in self._find_regions(source):
            if not _is_in_doubt(region, images, flow):
                continue
            matches = [
                other
                for other in self._find_regions(target)
                if np.abs(other.color - region.color).max() <= MAX_COLOR_CHANGE_GRAY_LEVELS
            ]
            x, y = region.pixels.T
            if matches and (found := _register(region, matches, guess)):
                motion, error = found
                rests = length(motion).mean() < INLIER_DISTANCE_PX
                if rests and self._rest.find_motion(source)[y, x].mean() > 0.5:
                    continue
                if np.sqrt(np.mean(length(flow[y, x] - motion) ** 2)) > MIN_SIGNIFICANCE * error:
                    flow[y, x] = motion
        return flow


def _is_in_doubt(region: FlatRegion, images: Sequence[np.ndarray], flow: np.ndarray) -> bool:
    """Return whether a flow (h, w, 2) fails to move a region as a whole onto its edge."""
    pixels = region.pixels[:: 1 + len(region.pixels) // NUM_FLOW_SAMPLES]
    design = np.c_[pixels, np.ones(len(pixels))]
    motion = flow[pixels[:, 1], pixels[:, 0]]
    affine = np.linalg.lstsq(design, motion, rcond=None)[0]
    if np.mean(length(design @ affine - motion) ** 2) > MAX_TRUSTED_ERROR_PX**2:
        return True
    start = region.outline + np.arange(-2, 3)[:, None, None] * region.normals
    source_image, target_image = images
    before = remap_image(source_image, start + 0.5)
    after = remap_image(target_image, start + 0.5 + start @ affine[:2] + affine[2])
    # The mean color across an edge tells how far it has moved, however blurred it is.
    contrast = before[-1] - before[0]
    change = (after - before).sum(0)
    offset = ((change * contrast).sum(1) / (np.square(contrast).sum(1) + 1)).clip(-2, 2)
    # Light shifts all edges outward or inward. The rest is a shift or a turn that the flow misses.
    x, y = (region.outline - pixels.mean(0)).T
    u, v = region.normals.T
    rigid = np.c_[u, v, (x * v - y * u) / np.hypot(x, y).mean(), np.ones_like(u)]
    *missed, growth = np.linalg.solve(rigid.T @ rigid + np.eye(4), offset @ rigid)
    return bool(np.linalg.norm(missed) > MAX_TRUSTED_ERROR_PX or abs(growth) > 1)


def _register(
    region: FlatRegion, matches: Sequence[FlatRegion], guess: np.ndarray
) -> tuple[np.ndarray, float] | None:
    """Return the (P, 2) motion of a region's pixels and its error, or None if it is not found.

    Args:
        region: Region in the source frame.
        matches: Regions of its color in the target frame. An occluder may have split it.
        guess: (h, w, 2) approximate flow.
    """
    registration = _Registration(region, matches)
    own = registration.find_own_edges(guess)
    shifts = np.array([other.pixels.mean(0) for other in matches]) - registration.center
    rigid = _fit_rigid(registration, guess, shifts, own)
    best = rigid
    accepted = rigid.complete or (
        rigid.inliers.mean() >= MIN_FRACTION and np.mean(rigid.inliers & own) >= MIN_OWN_FRACTION
    )
    for count in () if rigid.complete else (AFFINE, BENDING):
        fit = registration.fit(registration.approximate(guess, count), count)
        if not fit.complete:
            fit = registration.fit(rigid.parameters, count)
        if not fit.complete or (best.complete and fit.error > MAX_ERROR_RATIO * best.error):
            continue
        # A flexible model can also follow the edge of an occluder. That changes the area, and
        # does not improve the edges that are not covered.
        before = rigid.distances[rigid.inliers].sum()
        after = fit.distances[rigid.inliers].sum()
        if registration.keeps_area(fit.parameters - rigid.parameters) or (
            own[fit.inliers & ~rigid.inliers].mean() > MIN_OWN_DEFORMED_FRACTION
            and (not accepted or after < MAX_ERROR_RATIO * before)
        ):
            best = fit
            accepted = True
    if not accepted:
        return None
    count = BENDING if best.parameters[AFFINE:].any() else AFFINE
    return registration.basis(region.pixels, count) @ best.parameters[:count], best.error


def _fit_rigid(
    registration: _Registration, guess: np.ndarray, shifts: np.ndarray, own: np.ndarray
) -> _OutlineFit:
    """Fit a rigid motion, starting from the flow, the nearest of (K, 2) shifts, and rest.

    The (M,) edges that are the region's `own` count more than those that may be an occluder's.
    """
    start = registration.approximate(guess, RIGID)
    weights = np.where(own, 1, FOREIGN_WEIGHT)
    best = registration.fit(start, RIGID)
    for shift in (shifts[length(shifts - start[:2]).argmin()], np.zeros(2)):
        if not best.complete:
            fit = registration.fit(np.r_[shift, np.zeros(BENDING - 2)], RIGID, weights)
            gain = np.average(1.0 * fit.inliers - best.inliers, weights=weights)
            if fit.complete or gain > MIN_GAIN_FRACTION:
                best = fit
    return best


@dataclass(frozen=True)
class _OutlineFit:
    """(B,) motion parameters, and the (M,) distances that they leave between the outlines."""

    parameters: np.ndarray
    distances: np.ndarray

    @property
    def inliers(self) -> np.ndarray:
        return self.distances < INLIER_DISTANCE_PX

    @property
    def complete(self) -> bool:
        return bool(self.inliers.mean() >= COMPLETE_FRACTION)

    @property
    def error(self) -> float:
        """Root mean square distance, with outliers clamped."""
        return float(np.sqrt(np.mean(np.minimum(self.distances, INLIER_DISTANCE_PX) ** 2)))


class _Registration:
    """Robust point-to-line registration of a region's outline with those of other regions."""

    def __init__(self, region: FlatRegion, matches: Sequence[FlatRegion]):
        self._region = region
        self.center = region.pixels.mean(0)
        self._radius = np.sqrt(((region.outline - self.center) ** 2).sum(1).mean())
        self._centers = region.outline[
            np.linspace(0, len(region.outline), NUM_BENDING_CENTERS, endpoint=False, dtype=int)
        ]
        self._basis = self.basis(region.outline, BENDING)
        self._points = np.concatenate([other.outline for other in matches])
        self._normals = np.concatenate([other.normals for other in matches])
        self._tree = cKDTree(np.c_[self._points, NORMAL_WEIGHT_PX * self._normals])

    def basis(self, xy: np.ndarray, count: int) -> np.ndarray:
        """Evaluate (N, 2, count) motions at (N, 2): shifts, turn, scale, shears, local ones."""
        x, y = ((xy - self.center) / self._radius).T
        one = np.ones_like(x)
        zero = np.zeros_like(x)
        fields = [(one, zero), (zero, one), (-y, x), (x, y), (x, -y), (y, x)]
        for center in self._centers[: (count - AFFINE) // 3]:
            u, v = ((xy - center) / self._radius).T
            weight = np.exp(-2 * (u * u + v * v))
            fields += [(weight, zero), (zero, weight), (-v * weight, u * weight)]
        return np.array(fields).T

    def approximate(self, flow: np.ndarray, count: int) -> np.ndarray:
        """Return (B,) parameters whose first `count` approximate an (h, w, 2) flow."""
        pixels = self._region.pixels[:: 1 + len(self._region.pixels) // NUM_FLOW_SAMPLES]
        basis = self.basis(pixels, max(count, AFFINE))[..., :count]
        motion = flow[*pixels.T[::-1]]
        parameters = np.zeros(BENDING)
        parameters[:count] = np.linalg.solve(
            np.einsum("pda,pdb->ab", basis, basis) + RIDGE * np.eye(count),
            np.einsum("pdb,pd->b", basis, motion),
        )
        return parameters

    def fit(self, start: np.ndarray, count: int, weights: np.ndarray | float = 1.0) -> _OutlineFit:
        """Fit the first `count` of (B,) parameters, with optional (M,) weights of the points."""
        parameters = start.copy()
        prior = np.r_[0, 0, np.full(count - 2, RIDGE)]
        for scale in SEARCH_SCALES_PX:
            if count == RIGID:  # a finite rotation by this sine also has a cosine
                sine = np.clip(parameters[2] / self._radius, -1, 1)
                parameters[3] = (np.sqrt(1 - sine**2) - 1) * self._radius
            residual, normals, distance = self._match(parameters)
            design = np.einsum("md,mdb->mb", normals, self._basis[..., :count])
            weight = weights * geman_mcclure(distance, scale)
            if count > AFFINE:
                gradient, excess = self._measure_stretch(parameters)
                design = np.r_[design, gradient]
                residual = np.r_[residual, -excess]
                weight = np.r_[weight, STIFFNESS * geman_mcclure(excess, INLIER_DISTANCE_PX)]
            weighted = design * weight[:, None]
            # Avoid BLAS, whose rounding depends on the number of threads.
            parameters[:count] += np.linalg.solve(
                np.einsum("ma,mb->ab", weighted, design) + RIDGE * np.eye(count),
                np.einsum("mb,m->b", weighted, residual) - prior * parameters[:count],
            )
        return _OutlineFit(parameters, self._match(parameters)[2])

    def find_own_edges(self, flow: np.ndarray) -> np.ndarray:
        """Return an (M,) mask of the outline points that the flow outside does not explain."""
        outline = self._region.outline
        normals = self._region.normals
        outside = np.rint(outline + OUTSIDE_PX * normals).astype(int)
        x, y = outside.clip(0, np.subtract(flow.shape[1::-1], 1)).T
        return self._find_nearest(outline + flow[y, x], normals)[2] > INLIER_DISTANCE_PX

    def keeps_area(self, change: np.ndarray) -> bool:
        """Return whether a (B,) change moves the outline about as much outward as inward."""
        outward = (self._basis @ change * self._region.normals).sum(1)
        return bool(abs(outward.sum()) < 0.5 * np.abs(outward).sum())

    def _measure_stretch(self, parameters: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the (M, B) gradients and (M,) values of the length changes of short chords."""
        outline = self._region.outline
        before = outline - np.roll(outline, CHORD_POINTS, 0)
        basis = self._basis - np.roll(self._basis, CHORD_POINTS, 0)
        after = before + basis @ parameters
        direction = after / (length(after)[:, None] + 1e-6)
        return np.einsum("md,mdb->mb", direction, basis), length(after) - length(before)

    def _match(self, parameters: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Move the outline by (B,) parameters, and apply `_find_nearest`."""
        moved = self._region.outline + self._basis @ parameters
        x, y = self._region.normals.T
        angle = np.arctan2(parameters[2], self._radius + parameters[3])
        turned = np.c_[x * np.cos(angle) - y * np.sin(angle), x * np.sin(angle) + y * np.cos(angle)]
        return self._find_nearest(moved, turned)

    def _find_nearest(
        self, moved: np.ndarray, turned: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Match (M, 2) points; return offsets along the matches' normals, those, and distances."""
        separation, nearest = self._tree.query(np.c_[moved, NORMAL_WEIGHT_PX * turned])
        normals = self._normals[nearest]
        residual = ((self._points[nearest] - moved) * normals).sum(1)
        # The samples are a few pixels apart, so only larger offsets along the edge count.
        return residual, normals, np.maximum(np.abs(residual), separation - 3)
