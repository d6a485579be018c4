"""Estimate how a plain, static surface moves in the image, from its landmarks.

The simplest of three models that explains the landmarks is chosen:

1. The surface is fixed in the image, apart from any creep or vibration of its outline.
2. It is a plane of the reconstructed scene, whose depth the landmarks give.
3. That plane is registered to the landmarks in each frame. The cameras come from texture, which is
   often far behind a table, so they can be several pixels off on it.

An outline that slides along itself fits any of them. The plane of the surface's `marks` therefore
replaces the chosen model if it explains these far better, and the landmarks about as well.

Source: Hartley and Zisserman, "Multiple View Geometry in Computer Vision", 2004, chapter 13.

Shapes: N points, L landmarks, T frames, M compared frames, D depths. Positions are in processing
pixels. `_PX` constants apply at a 256 px short side.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import numpy as np
from scipy.optimize import approx_fprime, least_squares

from omni.correspondences.interface import FrameQueries
from omni.correspondences.scene.bundle_adjustment import (
    MIN_DEPTH,
    PARALLAX,
    to_normalized,
    to_pixels,
)
from omni.correspondences.scene.landmarks import Landmarks
from omni.correspondences.scene.marks import Marks
from omni.correspondences.scene.reconstruction import Reconstruction
from omni.geometry.coords import REFERENCE_SIDE_PX, inside

__all__ = ["PlaneMotion", "estimate_plane_motion"]

MIN_LANDMARKS = 20
"""Number of landmarks without which the motion of a surface is unknown."""

MAX_COST = 0.4
"""Largest cost of a usable model, which is about the fraction of its outliers."""

MAX_PLANE_COST = 0.2
"""That cost under a moving camera. More outliers may be a second plane, as in a corner cabinet."""

MIN_PLANE_GAIN = 0.02
"""Cost by which a plane must beat the fixed position, which has no error of its own."""

MIN_REGISTRATION_GAIN = 0.08
"""Cost by which the registration must beat both. It gains a little by following noise."""

MIN_MARK_GAIN = 0.1
"""Cost of the marks by which their own plane must beat the model that the landmarks chose."""

EDGE_NOISE = 0.15
"""Error of an edge's position, in pixels, beyond which a shadow or an occluder has moved it."""

MAX_UNEXPLAINED_FRACTION = 0.5
"""Part of the edges' motion that a true translation of the surface may leave."""

NUM_REWEIGHTINGS = 8
"""Iterations of reweighted least squares in the fit of that translation."""

NUM_HYPOTHESES = 300
"""Number of planes through three random landmarks that are tried."""

SWEEP_MARGIN = 1.0
"""Extension of the scene's range of parallax on both sides. A table is nearer than all texture."""

CORRECTION_PRIOR_PX = 4.0
"""Correction from one frame to the next that costs as much as one outlier among the landmarks."""


@dataclass(frozen=True)
class PlaneMotion:
    """The motion of a plane in the image.

    Attributes:
        homographies: (T, 3, 3) maps from the plane to the normalized coordinates of each frame.
        size: Processing size (h, w).
        is_fixed: Whether all maps are the identity.
    """

    homographies: np.ndarray
    size: tuple[int, int]
    is_fixed: bool = False

    def move(self, points: FrameQueries, frames: np.ndarray) -> np.ndarray:
        """Return the positions (N, M, 2) of points of the plane in frames (M,)."""
        return _project(self.homographies[frames], self.lift(points), self.size)

    def lift(self, points: FrameQueries) -> np.ndarray:
        """Return the homogeneous coordinates (N, 3) of points on the plane."""
        homogeneous = np.insert(to_normalized(points.xy, self.size), 2, values=1, axis=1)
        to_plane = np.linalg.pinv(self.homographies)[points.frames]
        return np.einsum("nij,nj->ni", to_plane, homogeneous)


def estimate_plane_motion(landmarks: Landmarks, scene: Reconstruction) -> PlaneMotion | None:
    """Return the motion of a surface, or None if it is unknown, or not that of a static plane."""
    if len(landmarks.points) < MIN_LANDMARKS:
        return None
    by_landmarks = _choose_model(landmarks, scene)
    marks = landmarks.marks
    if marks is None:
        return by_landmarks

    rival = by_landmarks or _make_fixed_motion(scene)
    by_marks = _make_motion(scene, _fit_plane_to_marks(marks, scene))
    gain = _rate_by_marks(marks, rival) - _rate_by_marks(marks, by_marks)
    max_cost = min(MAX_PLANE_COST, _rate(landmarks, rival) + MIN_REGISTRATION_GAIN)
    is_preferred = gain > MIN_MARK_GAIN and _rate(landmarks, by_marks) <= max_cost
    return by_marks if is_preferred else by_landmarks


def _rate(landmarks: Landmarks, motion: PlaneMotion) -> float:
    return landmarks.rate(motion.move(landmarks.points, landmarks.frames))


def _rate_by_marks(marks: Marks, motion: PlaneMotion) -> float:
    return marks.rate(motion.move(marks.points, np.arange(len(motion.homographies))))


def _choose_model(landmarks: Landmarks, scene: Reconstruction) -> PlaneMotion | None:
    """Return the simplest model that explains the landmarks, if any does."""
    rate = partial(_rate, landmarks)
    best = _make_fixed_motion(scene)
    if not landmarks.has_own_outline:
        # Occluders can show that the camera is static, but not how the surface moves.
        return best if rate(best) <= MAX_COST else None

    planar = _make_motion(scene, _fit_plane(landmarks, scene))
    if rate(best) - rate(planar) > MIN_PLANE_GAIN:
        best = planar

    registered = _register(landmarks, best)
    if rate(best) - rate(registered) > MIN_REGISTRATION_GAIN:
        if best.is_fixed:  # no camera explains this motion, so the surface itself slides
            return None
        best = registered
    if rate(best) > (MAX_COST if best.is_fixed else MAX_PLANE_COST):
        return None
    return _add_subpixel_motion(landmarks, best) if best.is_fixed else best


def _add_subpixel_motion(landmarks: Landmarks, fixed: PlaneMotion) -> PlaneMotion:
    """Translate a seemingly fixed surface, if its whole outline creeps or vibrates."""
    normals = landmarks.outline.normals
    shifts = landmarks.measure_edge_shifts()
    weight = np.ones_like(shifts)
    for _ in range(NUM_REWEIGHTINGS):
        weighted = weight[:, None] * normals.T
        # The identity holds the surface in a direction that no edge measures.
        inverse = np.linalg.inv(weighted @ normals + np.eye(2))
        translation = (inverse @ weighted @ shifts[..., None])[..., 0]
        residuals = shifts - translation @ normals.T
        weight = 1 / (1 + (residuals / EDGE_NOISE) ** 2)

    def rate(errors: np.ndarray) -> float:
        return np.minimum(errors**2, EDGE_NOISE**2).mean()

    if rate(residuals) >= MAX_UNEXPLAINED_FRACTION * rate(shifts):
        return fixed
    homographies = fixed.homographies.copy()
    origin = to_normalized(np.zeros(2), fixed.size)
    homographies[:, :2, 2] = to_normalized(translation, fixed.size) - origin
    return PlaneMotion(homographies, fixed.size)


def _make_fixed_motion(scene: Reconstruction) -> PlaneMotion:
    return PlaneMotion(np.tile(np.eye(3), (len(scene.cameras), 1, 1)), scene.size, is_fixed=True)


def _make_motion(scene: Reconstruction, plane: np.ndarray) -> PlaneMotion:
    """Return the motion of the scene points whose parallax is `plane @ (x, y, 1)`."""
    return PlaneMotion(scene.cameras @ np.vstack([np.eye(3), plane]), scene.size)


def _fit_plane(landmarks: Landmarks, scene: Reconstruction) -> np.ndarray:
    """Return the plane (3,) of the landmarks.

    A plane sweep gives each landmark a depth, RANSAC finds the plane of most of them, and robust
    least squares refines it.
    """
    if not scene.has_parallax:
        return np.zeros(3)
    candidates = scene.sweep_depths(landmarks.points, SWEEP_MARGIN)  # (L, D, 4)
    paths = scene.reproject(candidates.swapaxes(0, 1), landmarks.frames)
    cost = landmarks.measure_costs(paths).sum(2).T
    rows = np.arange(len(candidates))
    points = candidates[rows, cost.argmin(1)]

    def rate(plane: np.ndarray) -> float:
        distance = np.abs(candidates[..., :PARALLAX] @ plane - candidates[..., PARALLAX])
        return cost[rows, distance.argmin(1)].sum()

    def move(plane: np.ndarray) -> np.ndarray:
        return _make_motion(scene, plane).move(landmarks.points, landmarks.frames)

    initial = min(_propose_planes(points), key=rate)
    in_view = inside(move(initial), scene.size)
    return _minimize(
        lambda plane: landmarks.measure_residuals(move(plane), landmarks.frames)[in_view], initial
    )


def _fit_plane_to_marks(marks: Marks, scene: Reconstruction) -> np.ndarray:
    """Return the plane (3,) of most marks, by RANSAC and robust least squares."""
    if not scene.has_parallax:
        return np.zeros(3)
    frames = np.arange(len(scene.cameras))

    def move(plane: np.ndarray) -> np.ndarray:
        return _make_motion(scene, plane).move(marks.points, frames)

    triangulated = scene.propose_points(marks.points, marks.xy, marks.is_strict, marks.sigma)[:, 0]
    initial = min(_propose_planes(triangulated), key=lambda plane: marks.rate(move(plane)))
    return _minimize(lambda plane: marks.measure_residuals(move(plane)).ravel(), initial)


def _propose_planes(points: np.ndarray) -> np.ndarray:
    """Return the planes (NUM_HYPOTHESES, 3) through random triples of scene points (N, 4)."""
    triples = np.random.default_rng(0).choice(points, (NUM_HYPOTHESES, 3))
    return (np.linalg.pinv(triples[..., :PARALLAX]) @ triples[..., PARALLAX:])[..., 0]


def _register(landmarks: Landmarks, prior: PlaneMotion) -> PlaneMotion:
    """Correct a motion frame by frame, so that the landmarks of all earlier frames fit."""
    motion = PlaneMotion(prior.homographies.copy(), prior.size)
    for t in range(1, len(motion.homographies)):
        step = prior.homographies[t] @ np.linalg.pinv(prior.homographies[t - 1])
        predicted = step @ motion.homographies[t - 1]
        points = motion.lift(landmarks.points)
        motion.homographies[t] = _correct(predicted, points, landmarks, t, prior.size)
    return motion


def _correct(
    predicted: np.ndarray, points: np.ndarray, landmarks: Landmarks, t: int, size: tuple[int, int]
) -> np.ndarray:
    """Fit a homography (3, 3) to the landmarks in one frame, given them (L, 3) on the plane."""
    in_view = inside(_project(predicted[None], points, size), size)
    is_used = in_view & (landmarks.points.frames[:, None] < t)

    def apply(correction: np.ndarray) -> np.ndarray:
        # In this unit, each of the eight entries moves a point by up to about a pixel.
        change = np.append(correction, 0).reshape(3, 3) / REFERENCE_SIDE_PX
        return (np.eye(3) + change) @ predicted

    def compute_residuals(correction: np.ndarray) -> np.ndarray:
        moved = _project(apply(correction)[None], points, size)
        residuals = landmarks.measure_residuals(moved, np.array([t]))
        return np.concatenate([residuals[is_used], correction / CORRECTION_PRIOR_PX])

    return apply(_minimize(compute_residuals, np.zeros(8)))


def _minimize(residuals: Callable[[np.ndarray], np.ndarray], initial: np.ndarray) -> np.ndarray:
    """Solve a nonlinear least-squares problem whose parameters are of the order of 1."""
    # Distances are float32, so the default step of the derivatives would vanish in their rounding.
    jacobian = partial(approx_fprime, f=residuals, epsilon=1e-2)
    return least_squares(residuals, initial, jacobian, ftol=1e-3, max_nfev=20).x


def _project(homographies: np.ndarray, points: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Map homogeneous points (N, 3) by homographies (M, 3, 3) to positions (N, M, 2)."""
    mapped = np.einsum("mij,nj->nmi", homographies, points)
    xy = to_pixels(mapped[..., :2] / np.maximum(mapped[..., 2:], MIN_DEPTH), size)
    return xy.clip(-max(size), 2 * max(size))  # they diverge near and behind the camera
