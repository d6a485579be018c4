"""Combine the tracks from optical flow with those of another tracker.

The imported tracks around a query give it a second track; see `regress_motion`. Where the two
agree, they are averaged by inverse variance, so a noisy tracker leaves accurate flow as it is.
Elsewhere the more probable one wins, judged by its own confidence and by the query's appearance.

Shapes: N points, M imported tracks, K neighbors, T frames. Positions are in processing pixels.
`_PX` constants apply at a 256 px short side.
"""

from functools import lru_cache
from typing import NamedTuple

import numpy as np
from scipy.spatial import cKDTree
from scipy.special import expit, logit

from omni.correspondences.imported.regression import (
    Neighborhood,
    RegressedMotion,
    measure_agreement,
    regress_motion,
)
from omni.correspondences.imported.verification import (
    compare_patches,
    number_points,
    sample_patches,
    verify_tracks,
)
from omni.correspondences.interface import CONFIDENCE_RADIUS_PX, FrameQueries, Selection
from omni.correspondences.sources import IMPORTED
from omni.geometry.coords import inside, length, locate_pixels, tolerance_scale
from omni.io.tracks.api import Tracks
from omni.runtime.threads import chunk_slices
from omni.storage.store import Store

__all__ = ["ImportedStep"]

NUM_NEIGHBORS = 12
"""Number of nearest tracks from which a point's motion is estimated."""

NEIGHBOR_SCALE_PX = 4.0
"""Distance at which a neighbor has a weight of about 1. Weights fall with its square."""

MIN_SQUARED_DISTANCE = 0.1
"""Added to a neighbor's squared distance, in units of `NEIGHBOR_SCALE_PX`, to bound its weight."""

COLOR_SCALE = 20.0
"""Color difference, in gray levels, at which two patches are as likely as not to be one surface."""

OTHER_OBJECT_WEIGHT = 0.1
"""Factor on the weight of a neighbor with another object label. Masks can be wrong."""

GATE_SIGMAS = 3.0
"""Distance, in joint standard deviations, within which two positions are the same hypothesis."""

OWN_VISIBILITY_WEIGHT = 0.25
"""Weight of the visibility from flow, relative to that of an imported track at the query itself."""

MIN_PROBABILITY = 0.02
"""No source is taken to be more certain than one minus this."""

MAX_BATCH_POSITIONS = 2**13
"""Points times frames that are estimated at once, at about 3 kB each."""

MAX_INDEXED_FRAMES = 64
"""Number of frames whose search trees are cached."""

_SIGMA_PER_T_SCALE = 1.32
"""Half-width of the central 68% of a Student's t distribution with two degrees of freedom."""


class _FrameIndex(NamedTuple):
    """The imported tracks that are visible in one frame.

    Attributes:
        tree: Search tree of their positions in this frame.
        rows: Their indices among the M tracks.
        times: Indices of the frames that any of them covers.
    """

    tree: cKDTree
    rows: np.ndarray
    times: np.ndarray


class ImportedStep:
    """Refines the tracks from optical flow by those of another tracker.

    Args:
        tracks: Tracks in original pixels, of which those that pass `verify_tracks` are used.
        store: Preprocessed video, or a window of it.
        frames: Frames of the store that the tracks to refine cover.
    """

    def __init__(self, tracks: Tracks, store: Store, frames: slice = slice(None)):
        times = np.arange(store.num_frames)[frames]
        tracks = verify_tracks(tracks, store).tracks.select_times(times)
        self._frames = store.frames[frames]
        self._size = store.size
        labels = store.tracked_labels
        self._labels = None if labels is None else labels[frames]
        self._unit = tolerance_scale(store.size)

        xy = store.region.to_processing(tracks.tracks)
        sigma = tracks.sigma
        self._tracked = np.isfinite(sigma)
        self._point = number_points(sigma)
        self._located = self._tracked & np.isfinite(xy).all(-1)
        self._visible = self._located & tracks.visible
        self._xy = np.where(self._located[..., None], xy, 0).astype(np.float32)
        self._sigma = np.where(self._tracked, sigma * store.region.scale, 1).astype(np.float32)
        self._index_frame = lru_cache(MAX_INDEXED_FRAMES)(self._build_index)

    def choose_points(self, frames: range, limit: int, rng: np.random.Generator) -> FrameQueries:
        """Return one point in `frames` on each of up to `limit` tracks.

        Each is the visible position that is nearest to the middle of these frames.
        """
        usable = self._visible[:, frames] & inside(self._xy[:, frames], self._size)
        rows = rng.permutation(np.flatnonzero(usable.any(1)))[:limit]
        distance = np.abs(np.arange(len(frames)) - len(frames) // 2)
        chosen = frames.start + np.where(usable[rows], distance, np.inf).argmin(1)
        return FrameQueries(chosen, self._xy[rows, chosen])

    def refine(self, queries: FrameQueries, tracks: Selection) -> None:
        """Combine `tracks` in place with the motion of the imported tracks around the queries."""
        rows = np.arange(len(queries))
        pending = np.arange(len(self._frames)) != queries.frames[:, None]
        self._refine_pending(tracks, rows, queries.frames, queries.xy, pending)

        has_windows = self._point.any()
        if has_windows:
            for step in (1, -1):
                self._continue_through_windows(tracks, queries.frames, pending, step)

    def _continue_through_windows(
        self, tracks: Selection, start: np.ndarray, pending: np.ndarray, step: int
    ) -> None:
        """Refine the `pending` (N, T) positions beyond frames `start` (N,) in the direction `step`.

        Where the tracker ran on several windows, a point continues with the next window's tracks,
        from the farthest confident position that has been refined.
        """
        times = np.arange(len(self._frames))
        active = np.arange(len(start))
        while len(active):
            ahead = (times - start[:, None]) * step
            reached = ahead * (~pending[active] & (tracks.confidence[active] > 0.5))
            has_advanced = reached.max(1) > 0
            is_unfinished = (pending[active] & (ahead > 0)).any(1)
            continues = has_advanced & is_unfinished

            active = active[continues]
            start = reached.argmax(1)[continues]
            self._refine_pending(tracks, active, start, tracks.xy[active, start], pending)

    def _refine_pending(
        self,
        tracks: Selection,
        rows: np.ndarray,
        frames: np.ndarray,
        xy: np.ndarray,
        pending: np.ndarray,
    ) -> None:
        """Refine the tracks `rows` from their positions in `frames`, and clear `pending` there."""
        for frame in np.unique(frames).tolist():
            group = np.flatnonzero(frames == frame)
            _, candidates, times = self._index_frame(frame)
            if not len(candidates):
                continue

            batch_size = max(1, MAX_BATCH_POSITIONS // len(times))
            for batch in chunk_slices(len(group), batch_size):
                index = np.ix_(rows[group[batch]], times)
                flow = tracks.subset(index)
                combined, covered = self._combine(flow, frame, xy[group[batch]])
                flow.update(np.arange(len(covered)), covered & pending[index], combined)
                tracks.assign(index, flow)
                pending[index] &= ~covered

    def _build_index(self, frame: int) -> _FrameIndex:
        """Index the tracks that are visible in a frame."""
        rows = np.flatnonzero(self._visible[:, frame])
        covered = self._tracked[rows] & (self._point[rows] == self._point[rows, frame, None])
        tree = cKDTree(self._xy[rows, frame])
        return _FrameIndex(tree, rows, times=np.flatnonzero(covered.any(0)))

    def _find_neighbors(self, frame: int, xy: np.ndarray) -> tuple[Neighborhood, np.ndarray]:
        """Return the tracks around points (N, 2), and weights (N, K) from that frame alone."""
        tree, candidates, times = self._index_frame(frame)
        ranks = range(1, min(NUM_NEIGHBORS, len(candidates)) + 1)
        _, nearest = tree.query(xy, ranks)
        rows = candidates[nearest]

        index = (rows[..., None], times)
        start = self._xy[rows, frame]
        same_point = self._point[index] == self._point[rows, frame, None]
        variance = self._sigma[index] ** 2 + self._sigma[rows, frame, None] ** 2
        neighbors = Neighborhood(
            offset=(start - xy[:, None]) / self._unit,
            motion=(self._xy[index] - start[:, :, None]) / self._unit,
            variance=variance / self._unit**2,
            tracked=self._tracked[index] & same_point,
            located=self._located[index] & same_point,
            visible=self._visible[index] & same_point,
            elapsed=np.abs(times - frame),
        )

        # A noisy track that seems to be at the point may not be, so it must not outweigh the rest.
        distance = np.hypot(length(neighbors.offset), 2 * self._sigma[rows, frame] / self._unit)
        weight = 1 / (MIN_SQUARED_DISTANCE + (distance / NEIGHBOR_SCALE_PX) ** 2)

        points = np.concatenate([xy[:, None], start], axis=1)  # each point, then its neighbors
        patches = sample_patches(self._frames[frame], points)
        weight *= _match_probability(compare_patches(patches[:, 1:], patches[:, :1]))
        if self._labels is not None:
            labels = self._labels[frame, *locate_pixels(points, self._size)]
            weight *= np.where(labels[:, 1:] == labels[:, :1], 1, OTHER_OBJECT_WEIGHT)
        return neighbors, weight

    def _combine(self, flow: Selection, frame: int, xy: np.ndarray) -> tuple[Selection, np.ndarray]:
        """Return the combined tracks of points (N, 2) in a frame, and where (N, T) they apply."""
        times = self._index_frame(frame).times
        query = sample_patches(self._frames[frame], xy)

        def match_query(path: np.ndarray) -> np.ndarray:
            patches = [sample_patches(self._frames[t], path[:, k]) for k, t in enumerate(times)]
            return _match_probability(compare_patches(np.stack(patches, 1), query[:, None]))

        neighbors, weight = self._find_neighbors(frame, xy)
        flow_match = match_query(flow.xy)
        weight *= measure_agreement(
            neighbors,
            motion=(flow.xy - xy[:, None]) / self._unit,
            sigma=flow.sigma / self._unit,
            confidence=flow.confidence * flow_match,
        )

        regressed = regress_motion(neighbors, weight)
        position = (xy[:, None] + regressed.motion * self._unit).astype(np.float32)
        ratio = match_query(position) / flow_match
        combined = _combine_estimates(flow, regressed, position, ratio, self._size)
        return combined, np.asarray(neighbors.tracked.any(1))


def _combine_estimates(
    flow: Selection,
    regressed: RegressedMotion,
    xy: np.ndarray,
    match_ratio: np.ndarray,
    size: tuple[int, int],
) -> Selection:
    """Average two estimates where they agree, and take the more probable one elsewhere.

    Args:
        flow: Tracks from optical flow.
        regressed: Estimate from the imported tracks.
        xy: (N, T, 2) positions of that estimate.
        match_ratio: (N, T) how much better the query's colors match `xy` than the flow's positions.
        size: Processing size (h, w).
    """
    unit = tolerance_scale(size)
    sigma = regressed.sigma * unit
    correct = regressed.support * _estimate_inlier_probability(regressed.sigma)
    flow_correct = flow.confidence / np.maximum(flow.visibility, MIN_PROBABILITY)
    # Flow that has lost a point reports it as occluded, and then says nothing about its position.
    flow_correct = np.minimum(flow_correct, np.maximum(flow.confidence, 1 - regressed.visibility))
    appearance = np.log(match_ratio) * regressed.visibility
    preference = expit(_log_odds(correct) - _log_odds(flow_correct) + appearance)

    gate = np.minimum(GATE_SIGMAS * np.hypot(sigma, flow.sigma), CONFIDENCE_RADIUS_PX * unit)
    agree = (length(xy - flow.xy) < gate) & (correct > MIN_PROBABILITY)
    wins = ~agree & (preference > 0.5) & (correct > MIN_PROBABILITY)
    weight = np.where(agree, flow.sigma**2 / (flow.sigma**2 + sigma**2), wins)

    # The flow's visibility counts only as far as it was judged at the right position.
    imported_vote = regressed.proximity * correct
    flow_vote = OWN_VISIBILITY_WEIGHT * np.select(
        [agree, wins], [1, 1 - imported_vote], default=1 - preference
    )
    imported_fraction = imported_vote / (imported_vote + flow_vote + 1e-9)
    prior = np.where(wins, 0.5, flow.visibility)
    visibility = prior + imported_fraction * (regressed.visibility - prior)

    confidence = np.where(
        agree | wins,
        visibility * np.maximum(correct, agree * flow_correct),
        np.minimum(flow.confidence, visibility) * (1 - preference * imported_vote),
    )
    averaged_sigma = flow.sigma * np.sqrt(1 - weight)
    winning_sigma = np.where(wins, sigma, flow.sigma)
    return Selection(
        xy=flow.xy + weight[..., None] * (xy - flow.xy),
        confidence=confidence,
        visibility=visibility,
        sigma=np.where(agree, averaged_sigma, winning_sigma),
        source=np.where(weight > 0.5, IMPORTED, flow.source),
    )


def _estimate_inlier_probability(sigma: np.ndarray) -> np.ndarray:
    """Convert sigma, in pixels at a 256 px short side, to the probability of a correct position.

    Tracking errors have heavy tails, so they are modeled by a bivariate Student's t distribution
    with two degrees of freedom, of which 68% lie within one sigma per axis.
    """
    return (sigma * sigma * (2 / (_SIGMA_PER_T_SCALE * CONFIDENCE_RADIUS_PX) ** 2) + 1) ** -1


def _match_probability(color_error: np.ndarray) -> np.ndarray:
    """Return the probability that patches show one surface, given their error in gray levels."""
    return 1 / (1 + (color_error / COLOR_SCALE) ** 2)


def _log_odds(probability: np.ndarray) -> np.ndarray:
    return logit(np.clip(probability, MIN_PROBABILITY, 1 - MIN_PROBABILITY))
