"""Reconstruct the static scene by projective structure from motion.

The camera motion is estimated once, from flow chains across the whole image. A static point then
needs only a depth, which is triangulated from its own chain or taken from nearby points. Its
reprojection continues behind occluders and does not drift.

The model is projective, so focal length and zoom need not be known. Frame t shows the point `X =
(x, y, 1, p)` at `P_t X`, where (x, y) lies on a reference plane and p is the parallax relative to
that plane.

A flow chain is a track made by composing optical flows from frame to frame. A frame weight measures
how much motion a frame adds, so that pauses count little.

Source: R. Hartley and A. Zisserman, "Multiple View Geometry in Computer Vision", 2004: plane plus
parallax (13.3) and bundle adjustment (A6.3).

Shapes: N points, T frames, D depth hypotheses. Positions are in processing pixels. Normalized
coordinates have their origin at the image center and the short side as their unit. `_PX` constants
apply at a 256 px short side.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Self

import numpy as np
import torch
from scipy.spatial import cKDTree

from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import REFERENCE_SIDE_PX, length, pixel_centers
from omni.geometry.frame_weights import sample_weighted_frames
from omni.runtime.threads import count_threads, run_tasks, torch_threads
from omni.storage.store import Store
from omni.tracking.appearance import compute_path_color_error
from omni.tracking.chaining import STRICT, chain_flows
from omni.tracking.flow_graph import FlowGraph

__all__ = ["Reconstruction", "ReconstructionCache"]

CACHE_VERSION = 3
"""Increment this when the results change, to invalidate the reconstructions cached in runs."""

MAX_POINTS = 1500
"""Maximum number of flow chains in a reconstruction."""

MAX_OBSERVATIONS = 10**6
"""Maximum number of chains times frames."""

SEED_INTERVAL_FRAMES = 24
"""Maximum interval between the frames in which chains start."""

SECTION_FRAMES = 96
"""Length of a section of a long shot, not counting camera pauses."""

SECTION_STEP_FRAMES = 32
"""Interval between the centers of consecutive sections."""

NUM_KEYFRAMES = 24
"""Number of cameras optimized jointly with the points. The others are resectioned afterward."""

BUNDLE_ITERATIONS = 12
"""Gauss-Newton iterations of bundle adjustment."""

REFINEMENT_ITERATIONS = 10
"""Gauss-Newton iterations for triangulating a point or resectioning a camera."""

ROBUST_SCALE_RANGE_PX = 16.0, 1.0
"""Scale of the robust loss in the first and last iteration. It rejects moving and lost points."""

MIN_CHAIN_SIGMA_PX = 0.3
"""Lower bound on the standard deviation of a chain position."""

QUERY_SIGMA_PX = 0.1
"""Standard deviation of a query position."""

PARALLAX_PRIOR_PRECISION = 0.1
"""Precision of the Gaussian prior on a point's parallax. Parallaxes are scaled to unit variance."""

MAX_PARALLAX = 20.0
"""Largest absolute parallax."""

MIN_DEPTH = 0.05
"""Smallest projective depth in front of a camera. The reference plane is at about 1."""

PLANAR_INLIER_FRACTION = 0.85
"""The scene counts as planar if homographies explain this fraction of the observations to within
one pixel, as with a static or rotating camera or a distant scene."""

CAMERA_DAMPING = 3e-3
"""Damping of camera updates, relative to the mean diagonal of their normal equations. It is needed
because the scale of a projective camera is unconstrained."""

NUM_DEPTH_NEIGHBORS = 16
"""Number of nearest reconstructed points whose depths are tried for a query."""

NUM_COMPARED_FRAMES = 16
"""Number of frames in which the color error of a hypothesis is measured."""

NUM_NEIGHBOR_HYPOTHESES = 3
"""Number of neighbors' depths that are kept."""

DUPLICATE_DISTANCE_PX = 1.0
"""Mean distance below which two hypotheses are duplicates."""

DUPLICATE_PENALTY = 1e4
"""Penalty, in gray levels, for duplicating a hypothesis that is already kept."""

CHAIN_DEVIATION_WEIGHT = 8.0
"""Maximum penalty, in gray levels, for a hypothesis that deviates from the flow chain."""

CHAIN_DEVIATION_CAP_PX = 2.0
"""Deviation from the flow chain at which the penalty saturates."""

SPAN_BYTES = 512 << 20
"""Memory to reserve for each reconstruction that is computed at the same time."""

PARALLAX = 3
"""Index of the parallax in a point (x, y, 1, p), and of the camera column that multiplies it."""

FREE_COORDINATES = [0, 1, PARALLAX]
"""Indices of the point coordinates that are optimized."""


class ReconstructionCache:
    """Reconstructions of a video, computed on first use and cached in its store.

    Each shot has one reconstruction. In a long shot it has few points and keyframes for any one
    view, so a reconstruction of the section around a query takes precedence there.

    Args:
        store: Preprocessed frames and flows.
        motion: Global affine motion, which initializes the cameras.
        affine_only: Whether to skip structure from motion and keep the initial cameras.
    """

    def __init__(self, store: Store, motion: GlobalAffineMotion, affine_only: bool = False):
        self.shots, self.motion = store.shots, motion
        self._load = partial(_load_or_reconstruct, store, motion, affine_only)
        self._scenes: dict[tuple[int, int], Reconstruction] = {}

    def get_for_frames(self, frames: np.ndarray) -> np.ndarray:
        """Return a (2, N) array with the shot's and the section's reconstruction of each frame."""
        spans = [[self._find_span(t, limit) for t in frames] for limit in (np.inf, SECTION_FRAMES)]
        self._reconstruct(chain(*spans))
        return np.array([[self._scenes[span] for span in row] for row in spans])

    def get(self, frame: int, max_frames: float = np.inf) -> "Reconstruction":
        """Return the reconstruction of a frame's shot, limited to about `max_frames` around it."""
        span = self._find_span(frame, max_frames)
        self._reconstruct([span])
        return self._scenes[span]

    def _reconstruct(self, spans: Iterable[tuple[int, int]]) -> None:
        """Load or compute the missing reconstructions of the spans (first, end) in parallel."""
        if missing := [span for span in dict.fromkeys(spans) if span not in self._scenes]:
            scenes = run_tasks(lambda span: self._load(*span), missing, count_threads(SPAN_BYTES))
            self._scenes.update(zip(missing, scenes, strict=True))

    def _find_span(self, frame: int, max_frames: float) -> tuple[int, int]:
        shot = np.flatnonzero(self.shots == self.shots[frame])
        elapsed = self.motion.weights[shot].cumsum()
        if elapsed[-1] > max_frames + SECTION_STEP_FRAMES:
            middle = SECTION_STEP_FRAMES * round(
                elapsed[shot.searchsorted(frame)] / SECTION_STEP_FRAMES
            )
            shot = shot[np.abs(elapsed - middle) <= max_frames / 2]
        return int(shot[0]), int(shot[-1]) + 1

    def static_hypotheses(
        self, xy: np.ndarray, known: np.ndarray, sigma: np.ndarray, frames: np.ndarray
    ) -> np.ndarray:
        """Call `Reconstruction.static_hypotheses` on the shot and section of each query."""
        paths = np.empty((*known.shape, 1 + NUM_NEIGHBOR_HYPOTHESES, 2), np.float32)
        shot, section = self.get_for_frames(frames)
        # Shots come first and fill all frames; sections then overwrite the frames they cover.
        for scene in dict.fromkeys([*shot, *section]):
            rows, times = (
                (shot == scene) | (section == scene),
                (scene.weights > 0) | (scene in shot),
            )
            hypotheses = scene.static_hypotheses(*(v[rows] for v in (xy, known, sigma, frames)))
            paths[np.ix_(rows, times)] = hypotheses[:, times]
        return paths


@dataclass(frozen=True, eq=False)
class Reconstruction:
    """A sparse static scene and the cameras that observe it.

    Attributes:
        cameras: (T, 3, 4) float64 projections to normalized coordinates.
        points: (N, 4) float64 points (x, y, 1, parallax).
        size: Processing size (h, w).
        video: (T, h, w, 3) uint8 frames.
        weights: (T,) frame weights: small while the camera pauses, 0 outside the reconstruction.
    """

    cameras: np.ndarray
    points: np.ndarray
    size: tuple[int, int]
    video: np.ndarray
    weights: np.ndarray

    def static_hypotheses(
        self, xy: np.ndarray, known: np.ndarray, sigma: np.ndarray, frames: np.ndarray
    ) -> np.ndarray:
        """Reproject each query into all frames, assuming that it belongs to the static scene.

        The first depth hypothesis is triangulated from the query's flow chain. The others take
        their parallax from nearby reconstructed points.

        Args:
            xy: (N, T, 2) positions of the flow chains.
            known: (N, T) mask of the reliable positions.
            sigma: (N, T) standard deviations in pixels at a 256 px short side.
            frames: (N,) query frames.

        Returns:
            (N, T, 1 + NUM_NEIGHBOR_HYPOTHESES, 2) float32 positions.
        """
        rows, observed = np.arange(len(xy)), _to_normalized(xy, self.size)
        query, weight = observed[rows, frames], _compute_weights(known, sigma) * self.weights
        weight[rows, frames] = 1 / QUERY_SIGMA_PX**2
        parallax = self._gather_neighbor_parallax(query, frames)
        points = self._unproject(query, frames, np.median(parallax, axis=1)[:, None])[:, 0]
        prior = points[:, PARALLAX].copy()
        for robust_scale in np.geomspace(*ROBUST_SCALE_RANGE_PX, REFINEMENT_ITERATIONS):
            residuals = _Residuals.compute(points, self.cameras, observed, weight, robust_scale)
            jacobian = residuals.point_jacobian(self.cameras)
            normal, rhs = residuals.point_normal_equations(jacobian, points[:, PARALLAX] - prior)
            points = _update_points(points, np.linalg.solve(normal, rhs[..., None])[..., 0])
        depths = np.concatenate([points[:, PARALLAX:], parallax], 1)
        paths = _to_pixels(
            _project(self.cameras, self._unproject(query, frames, depths)), self.size
        )
        # Projections diverge near and behind the camera, so clamp them to outside the image.
        extent = np.array(self.size[::-1])
        paths = paths.clip(-extent, 2 * extent).astype(np.float32)
        kept = self._rank_hypotheses(paths, xy, known * self.weights, frames)
        return paths[rows[:, None], kept].swapaxes(1, 2)

    def _gather_neighbor_parallax(self, query: np.ndarray, frames: np.ndarray) -> np.ndarray:
        """Return the parallax (N, D) of the points nearest to each normalized query (N, 2)."""
        parallax = np.empty((len(query), NUM_DEPTH_NEIGHBORS))
        for t in np.unique(frames):
            rows, projected = frames == t, _project(self.cameras[t : t + 1], self.points)[:, 0]
            _, nearest = cKDTree(projected).query(query[rows], NUM_DEPTH_NEIGHBORS)
            # If there are too few points, the missing neighbors have an index past the end.
            parallax[rows] = self.points[:, PARALLAX].take(nearest, mode="clip")
        return parallax

    def _unproject(self, query: np.ndarray, frames: np.ndarray, parallax: np.ndarray) -> np.ndarray:
        """Lift normalized queries (N, 2) to scene points (N, D, 4) with a given parallax (N, D)."""
        to_plane = np.linalg.inv(self.cameras[frames, :, :3])
        on_plane = np.einsum("nij,nj->ni", to_plane, np.insert(query, 2, 1, axis=1))[:, None]
        shift = np.einsum("nij,nj->ni", to_plane, self.cameras[frames, :, PARALLAX])[:, None]
        shift = shift * parallax[..., None]
        points = on_plane * ((1 + shift[..., 2:]) / on_plane[..., 2:]) - shift
        return np.concatenate([points, parallax[..., None]], -1)

    def _rank_hypotheses(
        self, paths: np.ndarray, xy: np.ndarray, known: np.ndarray, frames: np.ndarray
    ) -> np.ndarray:
        """Choose the paths with the lowest color error and deviation from the flow chain.

        The first path is always kept, and near-duplicates are suppressed.

        Args:
            paths: (N, D, T, 2) reprojections of the depth hypotheses.
            xy: (N, T, 2) positions of the flow chains.
            known: (N, T) weights of those positions.
            frames: (N,) query frames.

        Returns:
            (N, 1 + NUM_NEIGHBOR_HYPOTHESES) indices of the chosen paths.
        """
        color_error = self.compute_color_error(paths, xy[np.arange(len(xy)), frames], frames)
        deviation = (
            length(paths - xy[:, None])
            * (REFERENCE_SIDE_PX / min(self.size))
            / CHAIN_DEVIATION_CAP_PX
        )
        mean_deviation = (np.minimum(deviation, 1) * known[:, None]).sum(-1) / known.sum(1)[:, None]
        rows, kept, cost = (
            np.arange(len(xy)),
            list[np.ndarray](),
            color_error + CHAIN_DEVIATION_WEIGHT * mean_deviation,
        )
        cost[:, 0] = -1
        for _ in range(1 + NUM_NEIGHBOR_HYPOTHESES):
            kept.append(np.argmin(cost, axis=1))
            distance = length(paths - paths[rows, kept[-1]][:, None]).mean(-1)
            cost += DUPLICATE_PENALTY * (
                distance < DUPLICATE_DISTANCE_PX * min(self.size) / REFERENCE_SIDE_PX
            )
        return np.stack(kept, 1)

    def compute_color_error(
        self, paths: np.ndarray, xy: np.ndarray, frames: np.ndarray
    ) -> np.ndarray:
        """Compute the mean color error (N, D) of paths (N, D, T, 2) against queries (N, 2)."""
        times = sample_weighted_frames(self.weights, NUM_COMPARED_FRAMES)
        return compute_path_color_error(self.video, paths[:, :, times], times, xy, frames)


@dataclass(frozen=True)
class _Residuals:
    """Robustly weighted reprojection errors of N points in T frames.

    Attributes:
        projected: (N, T, 2) projections in normalized coordinates.
        factor: (N, T, 1) square root of the weight, divided by the projective depth. It scales
            derivatives of homogeneous coordinates to the units of `value`.
        value: (N, T, 2) observed minus projected positions, in robustly weighted standard
            deviations.
    """

    projected: np.ndarray
    factor: np.ndarray
    value: np.ndarray

    @classmethod
    def compute(
        cls,
        points: np.ndarray,
        cameras: np.ndarray,
        observed: np.ndarray,
        weight: np.ndarray,
        robust_scale: float,
    ) -> Self:
        """Compute reprojection errors with Geman-McClure weights.

        Args:
            points: (N, 4) scene points.
            cameras: (T, 3, 4) projection matrices.
            observed: (N, T, 2) observations in normalized coordinates.
            weight: (N, T) inverse variances of the observations, in 1/px^2 at a 256 px short side.
            robust_scale: Scale of the robust loss, in pixels at a 256 px short side.
        """
        homogeneous = _project_homogeneous(cameras, points)
        projected = homogeneous[..., :2] / homogeneous[..., 2:]
        error = length(observed - projected) * REFERENCE_SIDE_PX / robust_scale
        sqrt_weight = (np.sqrt(weight) * REFERENCE_SIDE_PX / (1 + error**2))[..., None]
        return cls(
            projected=projected,
            factor=sqrt_weight / homogeneous[..., 2:],
            value=sqrt_weight * (observed - projected),
        )

    def point_jacobian(self, cameras: np.ndarray) -> np.ndarray:
        """Compute the weighted Jacobian (N, T, 2, 3) with respect to x, y and parallax."""
        jacobian = (
            cameras[:, :2, FREE_COORDINATES]
            - self.projected[..., None] * cameras[:, 2:, FREE_COORDINATES]
        )
        return jacobian * self.factor[..., None]

    def camera_jacobian(self, points: np.ndarray) -> np.ndarray:
        """Compute the weighted Jacobian (N, T, 2, 12) with respect to the camera matrix."""
        jacobian, row = np.zeros((*self.projected.shape, 12)), points[:, None] * self.factor
        jacobian[..., 0, :4] = jacobian[..., 1, 4:8] = row
        jacobian[..., 8:] = -self.projected[..., None] * row[..., None, :]
        return jacobian

    def point_normal_equations(
        self, jacobian: np.ndarray, prior_residual: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Build each point's normal matrix (N, 3, 3) and right-hand side (N, 3).

        `prior_residual` (N,) is the current parallax minus its prior mean.
        """
        jacobian = jacobian.reshape(len(self.projected), -1, 3).transpose(0, 2, 1)
        normal = jacobian @ jacobian.transpose(0, 2, 1) + np.diag(
            [1e-6, 1e-6, PARALLAX_PRIOR_PRECISION]
        )
        rhs = (jacobian @ self.value.reshape(len(self.projected), -1, 1))[..., 0]
        rhs[:, 2] -= PARALLAX_PRIOR_PRECISION * prior_residual
        return normal, rhs

    def camera_normal_equations(self, jacobian: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Build each camera's damped normal matrix (T, 12, 12) and right-hand side (T, 12)."""
        jacobian = jacobian.transpose(1, 3, 0, 2).reshape(jacobian.shape[1], 12, -1)
        normal = jacobian @ jacobian.transpose(0, 2, 1)
        damping = CAMERA_DAMPING * np.trace(normal, axis1=1, axis2=2) / 12 + 1e-3
        values = self.value.transpose(1, 0, 2).reshape(len(jacobian), -1, 1)
        return normal + damping[:, None, None] * np.eye(12), (jacobian @ values)[..., 0]


def _load_or_reconstruct(
    store: Store, motion: GlobalAffineMotion, affine_only: bool, first: int, end: int
) -> Reconstruction:
    """Return the reconstruction of the frames in [first, end) that belong to `first`'s shot."""
    span, times = slice(first, end), np.arange(store.num_frames)
    nearest = times.clip(first, end - 1)
    weights = motion.weights * (store.shots == store.shots[first]) * (nearest == times)
    weights /= weights.max()

    def reconstruct_span() -> tuple[np.ndarray, np.ndarray]:
        observed, weight = _collect_observations(FlowGraph(store, span), weights[span])
        return _reconstruct(observed, weight, motion.subset(span), weights[span])

    if affine_only:
        # These cameras have no parallax, so the points only serve as placeholders.
        cameras = _make_affine_cameras(motion.subset(span))
        points = np.tile([0.0, 0.0, 1.0, 0.0], (NUM_DEPTH_NEIGHBORS, 1))
    else:
        name, shapes = (
            f"structure-{first}-{end}",
            {"cameras": (end - first, 3, 4), "points": (-1, 4)},
        )
        cameras, points = store.load_or_compute(name, CACHE_VERSION, shapes, reconstruct_span)
    return Reconstruction(cameras[nearest - first], points, store.size, store.frames, weights)


def _collect_observations(
    flow_graph: FlowGraph, frame_weights: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Chain grids of points; return their normalized positions (N, T, 2) and weights (N, T)."""
    starts = sample_weighted_frames(
        frame_weights, 2 + int(frame_weights.sum() / SEED_INTERVAL_FRAMES)
    )
    points_per_frame = min(MAX_POINTS, MAX_OBSERVATIONS // flow_graph.num_frames) / len(starts)
    grid = pixel_centers(
        flow_graph.size, int(np.ceil(np.sqrt(np.prod(flow_graph.size) / points_per_frame)))
    )
    grid = grid.reshape(-1, 2)
    chains = chain_flows(flow_graph, np.repeat(starts, len(grid)), np.tile(grid, (len(starts), 1)))
    weight = _compute_weights(
        chains.level.T == STRICT, chains.sigma.T * (REFERENCE_SIDE_PX / min(flow_graph.size))
    )
    return _to_normalized(chains.xy.transpose(1, 0, 2), flow_graph.size), weight


def _make_affine_cameras(motion: GlobalAffineMotion) -> np.ndarray:
    """Convert global affine motion to (T, 3, 4) cameras without parallax."""
    count, size = len(motion.maps), motion.size
    corners = _to_pixels(np.array([[0.0, 0], [1, 0], [0, 1]])[:, None].repeat(count, 1), size)
    origin, right, down = _to_normalized(motion.restore(corners, np.arange(count)), size)
    cameras = np.zeros((count, 3, 4))
    cameras[:, :2, :3] = np.stack([right - origin, down - origin, origin], -1)
    cameras[:, 2, 2] = 1
    return cameras


def _reconstruct(
    observed: np.ndarray, weight: np.ndarray, motion: GlobalAffineMotion, frame_weights: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Estimate cameras (T, 3, 4) and points (N, 4) from normalized observations (N, T, 2).

    An object that moves in front of a static background also looks like parallax, so a planar model
    is preferred unless it fits poorly. Parallax is initialized by a rank-1 factorization of the
    residuals of the global affine motion.
    """
    count, size, known = observed.shape[1], motion.size, weight > 0
    cameras, points = _make_affine_cameras(motion), np.zeros((len(observed), 4))
    points[:, 2] = 1
    plane = _to_normalized(motion.stabilize(_to_pixels(observed, size)), size)
    points[:, :2] = np.nanmedian(np.where(known[..., None], plane, np.nan), axis=1)
    keyframes = sample_weighted_frames(frame_weights, NUM_KEYFRAMES)
    planar = _bundle_adjust(points, cameras, observed, weight, keyframes)
    inliers = length(observed - _project(*planar)) * REFERENCE_SIDE_PX < 1
    if np.average(inliers, weights=known * frame_weights) > PLANAR_INLIER_FRACTION:
        return planar
    residual = np.where(known[..., None], observed - _project(cameras, points), 0).reshape(
        len(points), -1
    )
    # Limit the influence of lost chains: cap each chain's residual norm at 0.1 short sides.
    residual *= np.minimum(1, 0.1 / np.maximum(length(residual), 1e-9))[:, None]
    parallax, values, directions = np.linalg.svd(residual, full_matrices=False)
    points[:, PARALLAX], cameras[:, :2, PARALLAX] = (
        parallax[:, 0] * values[0],
        directions[0].reshape(count, 2),
    )
    return _bundle_adjust(points, cameras, observed, weight, keyframes)


def _bundle_adjust(
    points: np.ndarray,
    cameras: np.ndarray,
    observed: np.ndarray,
    weight: np.ndarray,
    keyframes: np.ndarray,
) -> tuple[np.ndarray, np.ndarray]:
    """Refine cameras (T, 3, 4) and points (N, 4) to fit normalized observations (N, T, 2).

    Only the keyframes are optimized jointly with the points. The other cameras are interpolated and
    then refined with the points fixed.
    """
    cameras, active = cameras.copy(), cameras[keyframes]
    for robust_scale in np.geomspace(*ROBUST_SCALE_RANGE_PX, BUNDLE_ITERATIONS):
        # Rescale parallax to the unit variance that its prior assumes. The cameras compensate.
        scale = np.append(np.ones(3), max(float(np.std(points[:, PARALLAX])), 1e-9))
        points, active = points / scale, active * scale
        residuals = _Residuals.compute(
            points, active, observed[:, keyframes], weight[:, keyframes], robust_scale
        )
        points, active = _schur_step(points, active, residuals)
    cameras[keyframes] = active
    others = np.setdiff1d(np.arange(len(cameras)), keyframes)
    for start in range(0, len(others), NUM_KEYFRAMES):
        batch = others[start : start + NUM_KEYFRAMES]
        after = np.searchsorted(keyframes, batch)
        fraction = ((batch - keyframes[after - 1]) / (keyframes[after] - keyframes[after - 1]))[
            :, None, None
        ]
        active = (1 - fraction) * cameras[keyframes[after - 1]] + fraction * cameras[
            keyframes[after]
        ]
        for robust_scale in np.geomspace(*ROBUST_SCALE_RANGE_PX, REFINEMENT_ITERATIONS):
            residuals = _Residuals.compute(
                points, active, observed[:, batch], weight[:, batch], robust_scale
            )
            normal, rhs = residuals.camera_normal_equations(residuals.camera_jacobian(points))
            active = _update_cameras(active, np.linalg.solve(normal, rhs[..., None]))
        cameras[batch] = active
    return cameras, points


def _schur_step(
    points: np.ndarray, cameras: np.ndarray, residuals: _Residuals
) -> tuple[np.ndarray, np.ndarray]:
    """Take one joint Gauss-Newton step on points (N, 4) and cameras (T, 3, 4).

    The Schur complement eliminates the points, which leaves a small system for the cameras.
    """
    point_jacobian, camera_jacobian = (
        residuals.point_jacobian(cameras),
        residuals.camera_jacobian(points),
    )
    point_normal, point_rhs = residuals.point_normal_equations(point_jacobian, points[:, PARALLAX])
    camera_normal, camera_rhs = residuals.camera_normal_equations(camera_jacobian)
    coupling: np.ndarray = np.empty((len(points), 3, len(cameras), 12))
    np.matmul(point_jacobian.swapaxes(2, 3), camera_jacobian, out=coupling.swapaxes(1, 2))
    coupling = coupling.reshape(len(points), 3, -1)
    gain = np.linalg.inv(point_normal) @ coupling
    # Rounding depends on the thread count and on memory alignment. Torch controls both, which makes
    # the result bitwise reproducible.
    gain_matrix, coupling_matrix = (
        torch.tensor(blocks.reshape(-1, camera_rhs.size)) for blocks in (gain, coupling)
    )
    reduced_rhs = torch.tensor(camera_rhs.ravel() - np.einsum("nkc,nk->c", gain, point_rhs))
    with torch_threads(1):
        reduced = (
            torch.block_diag(*torch.from_numpy(camera_normal)) - gain_matrix.T @ coupling_matrix
        )
        step = torch.linalg.solve(reduced, reduced_rhs).numpy()
    points = _update_points(
        points, np.linalg.solve(point_normal, (point_rhs - coupling @ step)[..., None])[..., 0]
    )
    return points, _update_cameras(cameras, step)


def _update_points(points: np.ndarray, step: np.ndarray) -> np.ndarray:
    """Add a step (N, 3) in x, y and parallax to points (N, 4)."""
    x, y, parallax = (points[:, FREE_COORDINATES] + step).T
    return np.stack([x, y, points[:, 2], parallax.clip(-MAX_PARALLAX, MAX_PARALLAX)], -1)


def _update_cameras(cameras: np.ndarray, step: np.ndarray) -> np.ndarray:
    """Add a step to cameras (T, 3, 4) and normalize their scale."""
    cameras = cameras + step.reshape(cameras.shape)
    # sqrt(3) is the norm of the identity camera, so depths stay near 1.
    return cameras * (np.sqrt(3) / np.linalg.norm(cameras, axis=(1, 2), keepdims=True))


def _compute_weights(known: np.ndarray, sigma: np.ndarray) -> np.ndarray:
    """Return inverse variances, or 0 where a position is not known."""
    return known / np.maximum(sigma, MIN_CHAIN_SIGMA_PX) ** 2


def _project_homogeneous(cameras: np.ndarray, points: np.ndarray) -> np.ndarray:
    """Project points (..., 4) to homogeneous coordinates (..., T, 3) with positive depth."""
    homogeneous = (points @ cameras.reshape(-1, 4).T).reshape(*points.shape[:-1], len(cameras), 3)
    homogeneous[..., 2] = np.maximum(homogeneous[..., 2], MIN_DEPTH)
    return homogeneous


def _project(cameras: np.ndarray, points: np.ndarray) -> np.ndarray:
    """Project points (..., 4) to normalized coordinates (..., T, 2)."""
    homogeneous = _project_homogeneous(cameras, points)
    return homogeneous[..., :2] / homogeneous[..., 2:]


def _to_normalized(xy: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Convert pixels (..., 2) to offsets from the image center in units of the short side."""
    return (xy.astype(np.float64) - np.divide(size[::-1], 2)) / min(size)


def _to_pixels(normalized: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Convert normalized coordinates (..., 2) back to pixels."""
    return normalized * min(size) + np.divide(size[::-1], 2)
