"""Compare imported tracks with confident optical flow, estimate their noise and drop outliers.

A link is a pair of visible positions of one track in two frames that a stored flow connects. Flow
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
from omni.geometry.subsampling import evenly_spaced_indices
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.storage.store import Store

__all__ = [
    "COLOR_NOISE",
    "Verdict",
    "align_frames",
    "compare_patches",
    "sample_patches",
    "verify_tracks",
]

CONFIDENT_ERROR_PX = 0.5
"""Forward-backward error below which flow is confident."""

TOLERANCE_RANGE_PX = 4.0, 12.0
"""Limits of the distance from the flow up to which a link agrees. It adapts to the noise."""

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


@dataclass(frozen=True)
class Verdict:
    """The result of `verify_tracks`.

    Attributes:
        tracks: The tracks on the store's frames. Sigma is NaN at missing or rejected positions.
        total: Number of tracks that are visible in any of these frames.
        compared: Number of tracks that confident flow confirms or contradicts.
        agreeing: Number of those that it confirms.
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
class _ImportedLinks:
    """The links of imported tracks.

    Attributes:
        row: Index of each link's track.
        frames: (2, n) source and target frames.
        deviation: (n, 2) offset from the flow's position, in pixels at a 256 px short side.
        confident: Whether the flow is cycle consistent.
        better: 1 where the flow preserves the colors clearly better, -1 where the track does.
    """

    row: np.ndarray
    frames: np.ndarray
    deviation: np.ndarray
    confident: np.ndarray
    better: np.ndarray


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
    ends = np.isinf(tracks.sigma[:, order]).cumsum(1, np.int32)[:, index]
    sigma[:, 1:][np.diff(ends) > 0] = np.inf
    known = np.isfinite(sigma)
    queries = np.nan_to_num(tracks.query_points)
    query_numbers = np.interp(queries[:, 0], tracks.timeline.times, tracks.timeline.numbers)
    queries[:, 0] = np.interp(query_numbers, timeline.numbers, timeline.times)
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
    point = np.isinf(tracks.sigma).cumsum(1, np.int32)
    point = point * len(point) + np.arange(len(point), dtype=np.int32)[:, None]
    rejected, (compared, agreeing, noise) = store.load_or_compute(
        "verification",
        checksum.hexdigest(),
        {"rejected": point.shape, "statistics": (3,)},
        lambda: _judge_tracks(tracks, point, store),
    )
    unit = tolerance_scale(store.size) / store.region.scale
    floor = noise or np.where(tracks.sigma == 0, DEFAULT_SIGMA_PX, MIN_SIGMA_PX)
    sigma = np.maximum(tracks.sigma, floor * unit).astype(np.float32)
    sigma[(rejected > 0) & np.isfinite(sigma)] = np.nan
    visible = tracks.visible & np.isfinite(sigma)
    return Verdict(
        tracks=replace(tracks, sigma=sigma, visible=visible),
        total=len(np.unique(point[tracks.visible])),
        compared=int(compared),
        agreeing=int(agreeing),
        used=int((np.bincount(point[visible & store.region.contains(tracks.tracks)]) > 1).sum()),
        noise=round(float(noise * unit), 2) if noise else None,
    )


def _judge_tracks(tracks: Tracks, point: np.ndarray, store: Store) -> list[np.ndarray]:
    """Judge aligned tracks, given the index (M, T) of the point in each entry.

    Returns:
        A float mask (M, T) of the rejected positions, and an array of the numbers of compared and
        agreeing points and the noise at a 256 px short side, which is 0 if it is unknown.
    """
    links = _measure_links(tracks, store)
    distance = length(links.deviation)
    gap = links.frames[1] - links.frames[0]
    noise = [
        float(np.median(distance[usable])) / _MEDIAN_LINK_SIGMAS
        for value in np.unique(gap)
        if (usable := links.confident & (links.better >= 0) & (gap == value)).sum() >= MIN_LINKS
    ]
    close = distance < np.clip(4 * noise[0] if noise else 0, *TOLERANCE_RANGE_PX)
    agrees = links.confident & close
    contradicted = links.confident & ~close & (links.better > 0)
    balance = np.where(contradicted, -1, close | (links.better < 0))
    by_position = np.zeros(tracks.visible.shape, np.int32)
    for frames in links.frames:
        np.add.at(by_position, (links.row, frames), balance)
    owner = point[links.row, links.frames[0]]
    count = point.max() + 1
    # The largest estimate includes the drift that only longer flows reveal.
    estimate = max(*noise, MIN_SIGMA_PX) if noise else 0
    rejected = np.bincount(owner, balance, count) < -1
    compared = (np.bincount(owner, agrees, count) > 0) | rejected
    rejected |= estimate > MAX_NOISE_PX
    statistics = np.array([compared.sum(), (compared & ~rejected).sum(), estimate], np.float64)
    return [(rejected[point] | (by_position < -1)).astype(np.float16), statistics]


def _measure_links(tracks: Tracks, store: Store) -> _ImportedLinks:
    """Compare tracks with a sample of the forward flows."""
    graph = FlowGraph(store)
    unit = tolerance_scale(store.size)
    xy = store.region.to_processing(tracks.tracks)
    point = np.isinf(tracks.sigma).cumsum(1, np.int32)
    usable = tracks.visible & np.isfinite(tracks.sigma) & inside(xy, store.size)
    pairs = store.pairs[store.pairs[:, 0] < store.pairs[:, 1]]
    pairs = pairs[usable.any(0)[pairs].all(1)]
    pairs = pairs[np.lexsort([pairs[:, 0], pairs[:, 1] - pairs[:, 0]])]
    empty = np.zeros(0, np.int8)
    parts: list[tuple[np.ndarray, ...]] = [(empty, *[empty.reshape(0, 2)] * 2, empty > 0, empty)]
    max_pairs = MAX_PAIRS_PER_FRAME * store.num_frames
    for source, target in pairs[evenly_spaced_indices(len(pairs), max_pairs)].tolist():
        same = point[:, source] == point[:, target]
        rows = np.flatnonzero(usable[:, source] & usable[:, target] & same)
        if not len(rows) or not graph.has_pair(source, target):
            continue
        start = xy[rows, source]
        end = xy[rows, target]
        moved, error = graph.advect(source, target, start)
        patches = sample_patches(store.frames[target], np.stack([moved, end]))
        by_flow, by_track = compare_patches(patches, sample_patches(store.frames[source], start))
        better = (by_track > 2 * by_flow + COLOR_NOISE) * 1 - (by_flow > 2 * by_track + COLOR_NOISE)
        frames = np.tile(np.array([source, target], np.int32), (len(rows), 1))
        deviation = (end - moved) / unit
        measures = error < CONFIDENT_ERROR_PX * unit, better.astype(np.int8)
        parts.append((rows.astype(np.int32), frames, deviation, *measures))
        graph.release()
    row, frames, *others = map(np.concatenate, zip(*parts, strict=True))
    return _ImportedLinks(row, frames.T, *others)
