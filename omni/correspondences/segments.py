"""Compute long tracks that last for a whole shot, a segment at a time.

The flow tracker holds all frames of its tracks in memory, so a long shot is divided into segments.
A forward pass continues the tracks of each segment in the next, and starts new ones where they
leave gaps. A backward pass continues the new ones toward the start. Cutaways are skipped.

A track continues from its last sighting. If that lies too far back for optical flow, the track
moves with the camera until it is re-detected, or else retired. The work per frame is thus bounded.

Shapes: M tracks, T frames. Positions are in processing pixels.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise
from typing import Self

import numpy as np
import torch

from omni.config import Config
from omni.correspondences.flow.chain_tracks import track_chains
from omni.correspondences.interface import CAMERA, IMPORTED, MIN_SIGMA_PX, FrameQueries, Selection
from omni.correspondences.long_tracks import MAX_VALUE_PX, UNKNOWN_SIGMA_PX, LongTracks
from omni.correspondences.redetection import find_last_sightings
from omni.correspondences.seeding import count_seeds, seed_tracks
from omni.correspondences.tracker import FlowTracker
from omni.geometry.coords import inside
from omni.geometry.records import ArrayRecord
from omni.runtime.chunking import AdaptiveChunker
from omni.runtime.progress import Progress, no_progress
from omni.storage.results import Arrays
from omni.storage.store import Store
from omni.storage.window import select_window

__all__ = ["Segment", "SegmentTracks", "estimate_tracks", "plan_segments", "track_segment"]

LONG_SHOT_DENSITY = 0.6
"""Density at which tracks start in a shot of several segments, since each inherits the others'."""

LOOKBACK_FRAMES = 20
"""Time before a segment from which optical flow carries a hidden point into it. Longer occlusions
are left to re-detection, as they are within a segment."""

MAX_UNSEEN_FRAMES = 300
"""Time since its last sighting after which a track is retired."""

_IDS_PER_SEGMENT = 2**32

_FILE_DTYPES = {
    **{"tracks": "<f4", "sigma": "<f4", "confidence": "<f4", "source": "|u1"},
    **{"link_variance": "<f4", "ids": "<i8", "entry_frames": "<i8", "entry_xy": "<f4"},
}
"""Names and data types of the fields of `SegmentTracks` in a file."""


@dataclass(frozen=True)
class Segment:
    """A part of a shot in one pass.

    Attributes:
        index: Its position in the plan of the whole video.
        shot: Indices in the video of all frames of the shot.
        own: Indices into `shot` of its frames. They do not overlap with other segments of the pass.
        span: The same with a margin, which is tracked too.
        direction: 1 in the forward pass, and -1 in the backward pass.
        inputs: Indices in the plan of the adjacent segments whose tracks it continues.
    """

    index: int
    shot: Sequence[int]
    own: range
    span: range
    direction: int
    inputs: tuple[int, ...]

    @property
    def frames(self) -> Sequence[int]:
        """Indices in the video of its own frames."""
        return self.shot[self.own.start : self.own.stop]

    @property
    def density(self) -> float:
        """Fraction of `sampling.num_tracks` that may start in it."""
        return 1 if len(self.own) == len(self.shot) else LONG_SHOT_DENSITY


@dataclass
class SegmentTracks(ArrayRecord):
    """Tracks in the frames of a segment, with the point in the video that each was tracked from."""

    tracks: LongTracks
    entry: FrameQueries

    @classmethod
    def from_arrays(cls, arrays: Arrays) -> Self:
        """Restore the result of `to_arrays`, given the (T,) indices `times` of the frames.

        Raises:
            KeyError: An array is missing.
            ValueError: The arrays, which are untrusted, are not valid tracks.
        """
        if any(arrays[name].dtype != dtype for name, dtype in _FILE_DTYPES.items()):
            raise ValueError("the long tracks have other data types")
        *values, frames, xy = (arrays[name] for name in _FILE_DTYPES)
        tracks = LongTracks(*map(torch.tensor, values))
        fits = (*frames.shape, 2) == (*tracks.ids.shape, 2) == xy.shape
        if not (fits and np.isfinite(xy).all() and tracks.is_plausible(len(arrays["times"]))):
            raise ValueError("the long tracks have invalid shapes or values")
        return cls(tracks, FrameQueries(frames, xy))

    def to_arrays(self) -> Arrays:
        """Return the arrays of a file, which `docs/data_format.md` describes."""
        arrays = *vars(self.tracks).values(), *vars(self.entry).values()
        return dict(zip(_FILE_DTYPES, map(np.asarray, arrays, _FILE_DTYPES.values()), strict=True))


def plan_segments(shot: Sequence[int], spans: Sequence[range], first: int) -> list[Segment]:
    """List the segments of both passes through a shot. Each depends only on earlier ones.

    Args:
        shot: Indices in the video of the frames of the shot.
        spans: Overlapping parts of the shot, as indices into it.
        first: Index that the first segment has in the plan of the whole video.
    """
    bounds = [0, *((a.stop + b.start) // 2 for a, b in pairwise(spans)), len(shot)]
    plan = [
        Segment(first + k, shot, range(*bounds[k : k + 2]), span, 1, (first + k - 1,) if k else ())
        for k, span in enumerate(spans)
    ]
    later: tuple[int, ...] = ()
    for k in reversed(range(len(spans) - 1)):
        index, inputs = first + len(plan), (first + k + 1, *later)
        plan.append(replace(plan[k], index=index, direction=-1, inputs=inputs))
        later = (index,)
    return plan


def estimate_tracks(segment: Segment, store: Store, config: Config) -> int:
    """Return about how many points `track_segment` reports as its progress."""
    count = count_seeds(len(segment.span), store.size, config)
    return math.ceil(count * segment.density * (1 if segment.direction > 0 else 0.5))


def track_segment(
    tracker: FlowTracker,
    config: Config,
    segment: Segment,
    inputs: Sequence[SegmentTracks],
    progress: Progress = no_progress,
) -> SegmentTracks:
    """Continue the tracks of the adjacent segments and, in the forward pass, start new ones.

    Args:
        tracker: Flow tracker of the whole video.
        config: Settings of the run.
        segment: Segment to track.
        inputs: Results of its `Segment.inputs`.
        progress: Called with the number of newly tracked points, possibly from several threads.
    """
    open_span = partial(_SpanTracker, tracker, config, segment.shot, progress)
    near, parts = open_span(segment.span), list[SegmentTracks]()
    if inputs:
        previous = SegmentTracks.concatenate(inputs)
        if segment.direction < 0:  # the forward pass has brought the others from here
            is_new = previous.tracks.ids >= segment.inputs[0] * _IDS_PER_SEGMENT
            previous = previous.subset(is_new.numpy())
        parts = _continue_tracks(previous, segment, near, open_span, config.sampling.num_tracks)
    if segment.direction > 0:
        tracks, first_id = [part.tracks for part in parts], segment.index * _IDS_PER_SEGMENT
        for seeds in seed_tracks(near.flow, config, tracks, segment.density):
            tracks.append(near.track(seeds))
            tracks[-1].ids += first_id
            first_id += len(seeds)
            parts.append(SegmentTracks(tracks[-1], near.to_video(seeds)))
    result = SegmentTracks.concatenate(parts)
    result.tracks = result.tracks.select_frames(np.subtract(segment.own, segment.span.start))
    return result


def _continue_tracks(
    previous: SegmentTracks,
    segment: Segment,
    near: "_SpanTracker",
    open_span: "Callable[[range], _SpanTracker]",
    limit: int,
) -> list[SegmentTracks]:
    """Continue at most `limit` tracks of the adjacent segment through the span of this one."""
    step, span, size = segment.direction, segment.span, near.flow.store.size
    old = previous.tracks.select_frames(np.arange(previous.tracks.xy.shape[1])[::step].copy())
    xy, rows, boundary = old.xy.numpy(), np.arange(len(old)), segment.own[::step][0] - step
    column, found = find_last_sightings(old.confidence.numpy())
    start = np.searchsorted(segment.shot[:-1], previous.entry.frames)
    start[found] = boundary - step * (xy.shape[1] - 1 - column[found])
    entry_xy = np.where(found[:, None], xy[rows, column], previous.entry.xy)
    entry, unseen = FrameQueries(np.take(segment.shot, start), entry_xy), np.abs(boundary - start)
    alive = unseen <= MAX_UNSEEN_FRAMES
    alive[np.argsort(unseen, kind="stable")[limit:]] = False

    visible = alive & (start >= span.start) & (start < span.stop)
    velocity = found[:, None] * (xy[rows, column] - xy[rows, (column - 1).clip(0)])
    by_flow = (unseen <= LOOKBACK_FRAMES) & inside(entry_xy + velocity * unseen[:, None], size)
    # Another tracker may follow a point through any occlusion.
    hidden = alive & ~visible & (by_flow | (found & (near.flow.imported is not None)))
    lost, camera = alive & ~visible & ~hidden, near.flow.scene.camera
    resting = camera.stabilize(xy[lost, -1:], boundary - span.start)
    expected = camera.restore(resting, np.arange(len(span))).clip(-max(size), 2 * max(size))
    groups = [
        (visible, near.track(FrameQueries(start - span.start, entry_xy).subset(visible))),
        (lost, near.redetect(entry.subset(lost), expected)),
    ]
    if hidden.any():
        wide = range(start[hidden].min(initial=span.start), start[hidden].max(initial=span[-1]) + 1)
        tracks = open_span(wide).track(FrameQueries(start - wide.start, entry_xy).subset(hidden))
        groups.append((hidden, tracks.select_frames(np.subtract(span, wide.start))))
    for mask, tracks in groups:
        tracks.ids = old.ids[mask]
        tracks.link_variance += old.link_variance[mask, -1:]
    return [SegmentTracks(tracks, entry.subset(mask)) for mask, tracks in groups]


class _SpanTracker:
    """Runs `sampling.tracker` on the frames `span` of a shot, which it numbers from 0."""

    def __init__(
        self, video: FlowTracker, config: Config, shot: Sequence[int], report: Progress, span: range
    ):
        self._config, self._report = config, report
        self.flow = video.for_window(select_window(video.store, shot[span.start : span.stop]))

    def to_video(self, points: FrameQueries) -> FrameQueries:
        """Return points with the indices that their frames have in the whole video."""
        return FrameQueries(np.take(self.flow.store.span, points.frames), points.xy)

    def track(self, queries: FrameQueries) -> LongTracks:
        """Track points through all frames."""
        chunker, count = AdaptiveChunker(self._config.output.chunk, self.flow.device), len(queries)
        parts = chunker.map(lambda rows: self._select(queries.subset(rows), self._report), count)
        empty = _make_lost(np.empty((0, self.flow.store.num_frames, 2), np.float32))
        tracks = self._pack(self.to_video(queries), Selection.concatenate([empty, *parts]))
        start = np.arange(count), queries.frames
        tracks.sigma[start], tracks.confidence[start] = MIN_SIGMA_PX, 1
        return tracks

    def redetect(self, entry: FrameQueries, expected: np.ndarray) -> LongTracks:
        """Look for points of other frames of the video, given their expected paths (M, T, 2)."""
        return self._pack(entry, _make_lost(expected))

    def _select(self, queries: FrameQueries, progress: Progress = no_progress) -> Selection:
        flow, store = self.flow, self.flow.store
        if self._config.sampling.tracker == "chains":
            options = self._config.flow.appearance_threshold, progress, flow.device
            xy, sigma, confidence = track_chains(store, queries.frames, queries.xy, *options)
            source = np.zeros(xy.shape, np.uint8)
            tracks = Selection(xy, confidence, confidence.copy(), sigma, source)
            if flow.imported is not None:
                flow.imported.refine(queries, tracks)
            return tracks
        tracks, components = flow.track_smoothly(queries, progress), flow.scene.components
        connected = components == components[queries.frames, None]  # no flow links the others
        connected |= tracks.source[..., 0] == IMPORTED
        tracks.confidence *= inside(tracks.xy, store.size) * connected
        return tracks

    def _pack(self, entry: FrameQueries, tracks: Selection) -> LongTracks:
        """Re-detect the lost parts of tracks, and convert them to finite long tracks."""
        link_variance = np.zeros_like(tracks.sigma)
        if self._config.sampling.tracker == "full":
            link_variance = self.flow.redetect(entry, tracks, self._select)
        values = tracks.xy, tracks.sigma.clip(MIN_SIGMA_PX), tracks.confidence.clip(0, 0.9999)
        packed = np.dstack(values).astype(np.float32)
        packed[~(np.abs(packed) < MAX_VALUE_PX).all(-1)] = 0, 0, UNKNOWN_SIGMA_PX, 0  # diverged
        arrays = packed[..., :2], packed[..., 2], packed[..., 3], tracks.source[..., 0]
        return LongTracks(*map(torch.tensor, (*arrays, link_variance, np.arange(len(packed)))))


def _make_lost(xy: np.ndarray) -> Selection:
    zero, source = np.zeros(xy.shape[:2], np.float32), np.full(xy.shape, CAMERA, np.uint8)
    return Selection(xy, zero, zero.copy(), zero + UNKNOWN_SIGMA_PX, source)
