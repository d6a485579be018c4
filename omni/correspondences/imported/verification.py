"""Compare imported tracks with confident optical flow, estimate their noise and drop outliers.

A link is a pair of visible positions of one track in two frames that stored flows connect. Flow
can be consistent and still wrong, above all on the small, fast objects for which tracks are
imported. It therefore contradicts a link only if it also preserves the colors clearly better.

An infinite `sigma` marks a frame that the tracker did not process, and ends a point. A later point
can then use the same row, so that the tracks of a long video do not grow with its length squared.

Shapes: M tracks, T frames, P patch pixels. `_PX` constants apply at a 256 px short side.
"""

import hashlib
from dataclasses import dataclass, replace

import numpy as np

from omni.correspondences.flow.graph import FlowGraph
from omni.geometry.bilinear import sample_colors
from omni.geometry.coords import inside, length, tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.geometry.subsampling import evenly_spaced_indices
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.storage.stage import VERIFICATION
from omni.storage.store import Store

__all__ = [
    "COLOR_NOISE",
    "Verdict",
    "align_frames",
    "compare_patches",
    "number_points",
    "sample_patches",
    "verify_tracks",
]

CONFIDENT_ERROR_PX = 0.5
"""Forward-backward error below which flow is confident."""

TOLERANCE_SIGMAS = 4
"""Distance from the flow up to which a link agrees, relative to the noise of the shortest links."""

TOLERANCE_RANGE_PX = 4.0, 12.0
"""Limits of the distance from the flow up to which a link agrees."""

MIN_BALANCE = -1
"""Supporting minus contradicted links below which a point or a single position is rejected."""

COLOR_NOISE = 4.0
"""Color difference, in gray levels, that is no evidence."""

MAX_NOISE_PX = 4.0
"""Noise above which all tracks are rejected. Most of their links would then be over 6 px off."""

MIN_LINKS = 30
"""Number of links of one frame gap that are needed to estimate the noise."""

DEFAULT_SIGMA_PX = 1.0
"""Standard deviation of tracks that have none and cannot be compared with flow."""

MIN_SIGMA_PX = 0.25
"""Lower bound on the estimated noise, which is measured where tracking is easiest."""

MAX_PAIRS_PER_FRAME = 3
"""Number of flows per frame that are compared, however many are stored."""

_MEDIAN_LINK_SIGMAS = float(np.sqrt(4 * np.log(2)))
"""Median distance between two positions that each have unit Gaussian noise per axis."""

_PATCH_OFFSETS = np.stack(np.meshgrid((-1, 0, 1), (-1, 0, 1)), -1).reshape(-1, 2)
"""The 3 x 3 samples (P, 2) of a patch, in pixels at a 256 px short side."""


@dataclass(frozen=True)
class Verdict:
    """The result of `verify_tracks`.

    Attributes:
        tracks: The tracks on the store's frames. Sigma is NaN at missing or rejected positions.
        total: Number of tracks that are visible in any of these frames.
        compared: Number of tracks that confident flow confirms or contradicts.
        agreeing: Number of compared tracks that the flow confirms.
        used: Number of tracks that are visible in two frames of the processed region, and are not
            contradicted.
        noise: Estimated sigma in original pixels; None if there is too little confident flow.
    """

    tracks: Tracks
    total: int
    compared: int
    agreeing: int
    used: int
    noise: float | None


@dataclass(frozen=True)
class _ImportedLinks(ArrayRecord):
    """L links of imported tracks.

    Attributes:
        row: (L,) index of each link's track.
        source: (L,) earlier frame.
        target: (L,) later frame.
        distance: (L,) distance from the flow's position, in pixels at a 256 px short side.
        confident: (L,) whether the flow is cycle consistent.
        flow_is_better: (L,) whether the flow preserves the colors clearly better than the track.
        track_is_better: (L,) whether the track preserves them clearly better than the flow.
    """

    row: np.ndarray
    source: np.ndarray
    target: np.ndarray
    distance: np.ndarray
    confident: np.ndarray
    flow_is_better: np.ndarray
    track_is_better: np.ndarray

    @classmethod
    def empty(cls) -> _ImportedLinks:
        """Create a record without links."""
        indices = np.zeros(0, np.int32)
        flags = np.zeros(0, bool)
        return cls(indices, indices, indices, np.zeros(0, np.float32), flags, flags, flags)


def number_points(sigma: np.ndarray) -> np.ndarray:
    """Return numbers (M, T) that are equal where a row of `sigma` (M, T) holds the same point."""
    return np.isinf(sigma).cumsum(axis=1, dtype=np.int32)


def align_frames(tracks: Tracks, timeline: Timeline) -> Tracks:
    """Select the frames of `timeline` by their source frame numbers.

    In the result, sigma is NaN in the frames that are missing, and 0 where the tracks have none.
    """
    order = np.argsort(tracks.timeline.numbers)
    numbers = tracks.timeline.numbers[order]
    index = np.searchsorted(numbers, timeline.numbers).clip(max=len(order) - 1)
    covered = numbers[index] == timeline.numbers
    aligned = tracks.select_times(order[index])

    sigma = np.where(covered, np.fmax(aligned.sigma, 0), np.nan).astype(np.float32)
    # The end of a point must survive even if its frame is skipped.
    point = number_points(tracks.sigma[:, order])[:, index]
    sigma[:, 1:][np.diff(point) > 0] = np.inf
    known = np.isfinite(sigma)

    queries = np.nan_to_num(tracks.query_points)
    query_times = queries[:, 0]
    query_numbers = np.interp(query_times, tracks.timeline.times, tracks.timeline.numbers)
    query_times[:] = np.interp(query_numbers, timeline.numbers, timeline.times)

    # TAP-Vid and others write (0, 0) for occluded points.
    located = known & (aligned.visible | aligned.tracks.any(-1))
    return replace(
        aligned,
        tracks=np.where(located[..., None], aligned.tracks, np.float32(np.nan)),
        visible=aligned.visible & known & np.isfinite(aligned.tracks).all(-1),
        sigma=sigma,
        query_points=queries,
        timeline=timeline,
    )


def sample_patches(frame: np.ndarray, xy: np.ndarray) -> np.ndarray:
    """Sample small patches (..., P, 3) of a frame (h, w, 3) around positions (..., 2)."""
    return sample_colors(frame, xy, _PATCH_OFFSETS * tolerance_scale(frame.shape[:2]))


def compare_patches(first: np.ndarray, second: np.ndarray) -> np.ndarray:
    """Return the mean absolute difference (...) of patches from `sample_patches`."""
    return np.abs(first.astype(np.float32) - second).mean((-2, -1))


def verify_tracks(tracks: Tracks, store: Store) -> Verdict:
    """Judge tracks in original pixels on the store's frames. The store caches the result."""
    tracks = align_frames(tracks, store.timeline)
    checksum = hashlib.sha256()
    for values in (tracks.tracks, tracks.visible, tracks.sigma):
        checksum.update(values.tobytes())

    num_rows = len(tracks.sigma)
    rows = np.arange(num_rows, dtype=np.int32)[:, None]
    point_ids = number_points(tracks.sigma) * num_rows + rows
    rejected, statistics = store.load_or_compute(
        VERIFICATION.name,
        settings=(VERIFICATION.version, checksum.hexdigest()),
        shapes={"rejected": point_ids.shape, "statistics": (3,)},
        compute=lambda: _judge_tracks(tracks, point_ids, store),
    )
    compared, agreeing, noise = statistics

    unit = tolerance_scale(store.size) / store.region.scale
    min_sigma = noise or np.where(tracks.sigma == 0, DEFAULT_SIGMA_PX, MIN_SIGMA_PX)
    sigma = np.maximum(tracks.sigma, min_sigma * unit).astype(np.float32)
    sigma[(rejected > 0) & np.isfinite(sigma)] = np.nan
    visible = tracks.visible & np.isfinite(sigma)

    num_sightings = np.bincount(point_ids[visible & store.region.contains(tracks.tracks)])
    return Verdict(
        tracks=replace(tracks, sigma=sigma, visible=visible),
        total=len(np.unique(point_ids[tracks.visible])),
        compared=int(compared),
        agreeing=int(agreeing),
        used=int((num_sightings > 1).sum()),
        noise=round(float(noise * unit), 2) if noise else None,
    )


def _judge_tracks(tracks: Tracks, point_ids: np.ndarray, store: Store) -> list[np.ndarray]:
    """Judge aligned tracks, given the ID (M, T) of the point in each entry.

    Returns:
        A float mask (M, T) of the rejected positions, and an array of the numbers of compared and
        agreeing points and the noise at a 256 px short side, which is 0 if it is unknown.
    """
    links = _measure_links(tracks, store)
    noise_by_gap = _estimate_noise_by_gap(links)
    # The largest estimate includes the drift that only longer flows reveal.
    noise = max(*noise_by_gap, MIN_SIGMA_PX) if noise_by_gap else 0
    tolerance = TOLERANCE_SIGMAS * noise_by_gap[0] if noise_by_gap else 0

    close = links.distance < np.clip(tolerance, *TOLERANCE_RANGE_PX)
    agrees = links.confident & close
    contradicted = links.confident & ~close & links.flow_is_better
    votes = np.where(contradicted, -1, close | links.track_is_better)

    position_balance = np.zeros(tracks.visible.shape, np.int32)
    np.add.at(position_balance, (links.row, links.source), votes)
    np.add.at(position_balance, (links.row, links.target), votes)

    owner = point_ids[links.row, links.source]
    num_ids = point_ids.max() + 1
    rejected = np.bincount(owner, weights=votes, minlength=num_ids) < MIN_BALANCE
    confirmed = np.bincount(owner, weights=agrees, minlength=num_ids) > 0
    compared = confirmed | rejected
    rejected |= noise > MAX_NOISE_PX

    rejected_positions = rejected[point_ids] | (position_balance < MIN_BALANCE)
    statistics = np.array([compared.sum(), (compared & ~rejected).sum(), noise], np.float64)
    return [rejected_positions.astype(np.float16), statistics]


def _estimate_noise_by_gap(links: _ImportedLinks) -> list[float]:
    """Estimate sigma from the links' distances to the flow, for each ascending frame gap.

    Gaps with fewer than `MIN_LINKS` links of trustworthy flow are left out.
    """
    gaps = links.target - links.source
    trustworthy = links.confident & ~links.track_is_better
    estimates = []
    for gap in np.unique(gaps):
        usable = trustworthy & (gaps == gap)
        if usable.sum() >= MIN_LINKS:
            estimates.append(float(np.median(links.distance[usable])) / _MEDIAN_LINK_SIGMAS)
    return estimates


def _find_nearest_covered(covered: np.ndarray, shots: np.ndarray) -> np.ndarray:
    """Map each frame (T,) to the nearest covered frame of its shot, or to itself if there is none.

    >>> _find_nearest_covered(np.array([1, 0, 0, 1, 0], bool), np.array([0, 0, 0, 0, 1])).tolist()
    [0, 0, 3, 3, 4]
    """
    nearest = np.arange(len(covered))
    for shot in np.unique(shots[covered]):
        frames = np.flatnonzero(shots == shot)
        candidates = frames[covered[frames]]
        midpoints = (candidates[:-1] + candidates[1:]) / 2
        nearest[frames] = candidates[np.searchsorted(midpoints, frames)]
    return nearest


def _choose_pairs(store: Store, covered: np.ndarray, has_tracks: np.ndarray) -> np.ndarray:
    """Sample the forward frame pairs (K, 2) in which tracks are compared, evenly over all gaps.

    Tracks that skip frames may share no pair with the stored flows, so each stored pair moves to
    the nearest covered frames. This keeps the long gaps, which alone reveal errors in slow motion.

    Args:
        store: Preprocessed video.
        covered: (T,) mask of the frames that the tracker has processed.
        has_tracks: (T,) mask of the frames in which any track is visible.
    """
    nearest = _find_nearest_covered(covered, store.shots)
    pairs = np.unique(nearest[store.pairs], axis=0)
    sources, targets = pairs.T
    pairs = pairs[(sources < targets) & has_tracks[sources] & has_tracks[targets]]

    sources, targets = pairs.T
    pairs = pairs[np.lexsort([sources, targets - sources])]
    return pairs[evenly_spaced_indices(len(pairs), MAX_PAIRS_PER_FRAME * store.num_frames)]


def _measure_links(tracks: Tracks, store: Store) -> _ImportedLinks:
    """Compare tracks with a sample of the forward flows, which are composed where necessary."""
    graph = FlowGraph(store)
    unit = tolerance_scale(store.size)
    xy = store.region.to_processing(tracks.tracks)
    point = number_points(tracks.sigma)
    usable = tracks.visible & np.isfinite(tracks.sigma) & inside(xy, store.size)
    pairs = _choose_pairs(store, covered=np.isfinite(tracks.sigma).any(0), has_tracks=usable.any(0))

    parts = [_ImportedLinks.empty()]
    for source, target in pairs.tolist():
        same_point = point[:, source] == point[:, target]
        rows = np.flatnonzero(usable[:, source] & usable[:, target] & same_point)
        if not len(rows):
            continue

        start = xy[rows, source]
        end = xy[rows, target]
        moved, cycle_error = graph.follow(source, target, start)
        if np.isinf(cycle_error).all():  # no flows connect the frames
            continue

        start_patches = sample_patches(store.frames[source], start)
        end_patches = sample_patches(store.frames[target], np.stack([moved, end]))
        flow_error, track_error = compare_patches(end_patches, start_patches)
        links = _ImportedLinks(
            row=rows.astype(np.int32),
            source=np.full(len(rows), source, np.int32),
            target=np.full(len(rows), target, np.int32),
            distance=length((end - moved) / unit),
            confident=cycle_error < CONFIDENT_ERROR_PX * unit,
            flow_is_better=_is_clearly_lower(flow_error, track_error),
            track_is_better=_is_clearly_lower(track_error, flow_error),
        )
        parts.append(links)
        graph.release()
    return _ImportedLinks.concatenate(parts)


def _is_clearly_lower(error: np.ndarray, other: np.ndarray) -> np.ndarray:
    """Return where a color error is less than half of another, beyond what noise explains."""
    return other > 2 * error + COLOR_NOISE
