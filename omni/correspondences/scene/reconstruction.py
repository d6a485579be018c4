"""Reconstruct the static scene, and reproject queries as if they belonged to it.

The camera motion is estimated once, from flow chains across the whole image. A static point then
needs only a depth, which is triangulated from its own chain or taken from nearby points. Its
reprojection continues behind occluders and does not drift. See `bundle_adjustment` for the model.

A flow chain is a track made by composing optical flows from frame to frame. A frame weight measures
how much motion a frame adds, so that pauses count little.

Shapes: N points, T frames, D depth hypotheses. Positions are in processing pixels. Normalized
coordinates have their origin at the image center and the short side as their unit. `_PX` constants
apply at a 256 px short side.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from itertools import chain

import numpy as np
from scipy.spatial import cKDTree

from omni.correspondences.appearance import compute_path_color_error
from omni.correspondences.flow.chaining import STRICT, chain_flows
from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.scene.bundle_adjustment import (
    PARALLAX,
    estimate_structure,
    make_affine_cameras,
    project,
    to_normalized,
    to_pixels,
    triangulate,
)
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import REFERENCE_SIDE_PX, length, pixel_centers
from omni.geometry.frame_weights import sample_weighted_frames
from omni.runtime.threads import count_threads, run_tasks
from omni.storage.store import Store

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

MIN_CHAIN_SIGMA_PX = 0.3
"""Lower bound on the standard deviation of a chain position."""

QUERY_SIGMA_PX = 0.1
"""Standard deviation of a query position."""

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
        rows, observed = np.arange(len(xy)), to_normalized(xy, self.size)
        query, weight = observed[rows, frames], _compute_weights(known, sigma) * self.weights
        weight[rows, frames] = 1 / QUERY_SIGMA_PX**2
        parallax = self._gather_neighbor_parallax(query, frames)
        points = self._unproject(query, frames, np.median(parallax, axis=1)[:, None])[:, 0]
        points = triangulate(points, self.cameras, observed, weight)
        depths = np.concatenate([points[:, PARALLAX:], parallax], 1)
        paths = to_pixels(project(self.cameras, self._unproject(query, frames, depths)), self.size)
        # Projections diverge near and behind the camera, so clamp them to outside the image.
        extent = np.array(self.size[::-1])
        paths = paths.clip(-extent, 2 * extent).astype(np.float32)
        kept = self._rank_hypotheses(paths, xy, known * self.weights, frames)
        return paths[rows[:, None], kept].swapaxes(1, 2)

    def _gather_neighbor_parallax(self, query: np.ndarray, frames: np.ndarray) -> np.ndarray:
        """Return the parallax (N, D) of the points nearest to each normalized query (N, 2)."""
        parallax = np.empty((len(query), NUM_DEPTH_NEIGHBORS))
        for t in np.unique(frames):
            rows, projected = frames == t, project(self.cameras[t : t + 1], self.points)[:, 0]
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
        color_error = self._compute_color_error(paths, xy[np.arange(len(xy)), frames], frames)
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

    def _compute_color_error(
        self, paths: np.ndarray, xy: np.ndarray, frames: np.ndarray
    ) -> np.ndarray:
        """Compute the mean color error (N, D) of paths (N, D, T, 2) against queries (N, 2)."""
        times = sample_weighted_frames(self.weights, NUM_COMPARED_FRAMES)
        return compute_path_color_error(self.video, paths[:, :, times], times, xy, frames)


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
        return estimate_structure(observed, weight, motion.subset(span), weights[span])

    if affine_only:
        # These cameras have no parallax, so the points only serve as placeholders.
        cameras = make_affine_cameras(motion.subset(span))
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
    return to_normalized(chains.xy.transpose(1, 0, 2), flow_graph.size), weight


def _compute_weights(known: np.ndarray, sigma: np.ndarray) -> np.ndarray:
    """Return inverse variances, or 0 where a position is not known."""
    return known / np.maximum(sigma, MIN_CHAIN_SIGMA_PX) ** 2
