"""Compute long tracks that last for a whole shot, a segment at a time.

The flow tracker holds all frames of its tracks in memory, so each window of a shot is tracked as
a segment of its own, with a margin.

1. `open_segment` reconstructs a segment and tracks its seeds. It needs no other segment.
2. A forward pass continues the tracks of each segment in the next, and keeps the new ones where
   they leave gaps. A backward pass continues these toward the start. Cutaways are skipped.

A track continues from its anchor, its most precise sighting in the margin, whose confidence and
variance it inherits. Any later one would make the error of a single, possibly blurred frame
permanent, which the longer flows from the anchor pass over. If even its last sighting lies beyond
the margin, the track moves with the camera until it is re-detected. If there are too many tracks,
those that have been unseen for longest are retired. The work per frame is thus bounded.

The video here consists of the key frames; `omni.correspondences.filling` adds the others.

Shapes: M tracks, T frames. Positions are in processing pixels.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import NamedTuple, Self

import numpy as np
import torch

from omni.config import Config
from omni.correspondences.interface import (
    AGREEMENT_RADIUS_PX,
    MIN_SIGMA_PX,
    UNKNOWN_SIGMA_PX,
    FrameQueries,
    Selection,
)
from omni.correspondences.long_tracks import MAX_TRACKED_CONFIDENCE, MAX_VALUE_PX, LongTracks
from omni.correspondences.redetection.redetector import Redetector
from omni.correspondences.redetection.sightings import SIGHTING_FRACTION, find_last_sightings
from omni.correspondences.redetection.witnesses import Witnesses
from omni.correspondences.seeding import count_seeds, find_uncovered, seed_tracks
from omni.correspondences.tracker import FlowTracker
from omni.geometry.coords import length, tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.io.tracks.api import Tracks
from omni.runtime.progress import Progress, no_progress
from omni.storage.results import Arrays
from omni.storage.store import Store
from omni.storage.window import select_window

__all__ = [
    "Segment",
    "SegmentTracks",
    "count_tracks",
    "decode_long_tracks",
    "open_segment",
    "plan_segments",
    "track_segment",
]

LONG_SHOT_DENSITY = 0.6
"""Density at which tracks start in a shot of several segments, since each inherits the others'."""

MAX_UNTHINNED_WINDOWS = 2
"""Number of windows of a shot that keeps all new tracks, which are then about as many as in one."""

MARGIN_FRAMES = 20
"""Time before and after a segment from which optical flow carries a hidden point into it. Longer
occlusions are left to re-detection, as they are within a segment."""

_IDS_PER_SEGMENT = 2**32
"""Size of each segment's block of track IDs, so that an ID tells where its track was seeded."""

_TRACK_DTYPES = {
    "tracks": "<f4",
    "sigma": "<f4",
    "confidence": "<f4",
    "source": "|u1",
    "link_variance": "<f4",
    "visibility": "<f4",
    "ids": "<i8",
}
"""Names and data types in a file of the fields of `LongTracks`, in their order."""

_CONTINUATION_DTYPES = {
    "entry_frames": "<i8",
    "entry_xy": "<f4",
    "entry_confidence": "<f4",
    "entry_sigma": "<f4",
    "entry_link_variance": "<f4",
    "templates": "<f2",
}
"""The same for the other fields of `SegmentTracks`, which no query needs."""


@dataclass(frozen=True)
class Segment:
    """The part of the long tracks that one pass computes for one window.

    Attributes:
        index: Its position in the plan of the whole video.
        shot: Indices in the video of all frames of the shot.
        own: Indices into `shot` of the window's frames, up to the middle of its overlaps.
        span: Indices into `shot` of the own frames and of a margin, which is tracked too.
        direction: 1 in the forward pass, and -1 in the backward pass.
        inputs: Indices in the plan of the adjacent segments whose tracks it continues.
        num_windows: Number of windows of the shot.
    """

    index: int
    shot: Sequence[int]
    own: range
    span: range
    direction: int
    inputs: tuple[int, ...]
    num_windows: int

    @property
    def frames(self) -> Sequence[int]:
        """Indices in the video of its own frames."""
        return self.shot[self.own.start : self.own.stop]

    @property
    def columns(self) -> range:
        """Indices into `span` of its own frames."""
        return range(self.own.start - self.span.start, self.own.stop - self.span.start)

    @property
    def density(self) -> float:
        """Fraction of `sampling.num_tracks` that may start in it."""
        return 1 if self.num_windows == 1 else LONG_SHOT_DENSITY


@dataclass(frozen=True)
class Entries(FrameQueries):
    """The points of the video from which tracks are followed, with their errors (M,) there."""

    confidence: np.ndarray
    sigma: np.ndarray
    link_variance: np.ndarray

    @classmethod
    def from_cells(
        cls, tracks: LongTracks, rows: np.ndarray, columns: np.ndarray, frames: np.ndarray
    ) -> Self:
        """Take the tracks `rows` in one column each, which is the given frame of the video."""
        return cls(
            frames=frames,
            xy=tracks.xy.numpy()[rows, columns],
            confidence=tracks.confidence.numpy()[rows, columns],
            sigma=tracks.sigma.numpy()[rows, columns],
            link_variance=tracks.link_variance.numpy()[rows, columns],
        )

    def is_plausible(self, count: int) -> bool:
        """Return whether untrusted entries are finite and have the shapes of `count` tracks."""
        scalars = self.frames, self.confidence, self.sigma, self.link_variance
        return (
            self.xy.shape == (count, 2)
            and all(values.shape == (count,) for values in scalars)
            and all(np.isfinite(values).all() for values in (self.xy, *scalars))
        )


@dataclass
class SegmentTracks(ArrayRecord):
    """Tracks in the frames of a segment, with all that is needed to continue them.

    Attributes:
        tracks: The tracks.
        entry: The point in the video that each was tracked from.
        templates: (M, C) what each has looked like so far; C is 0 without an appearance model.
    """

    tracks: LongTracks
    entry: Entries
    templates: np.ndarray

    @classmethod
    def from_arrays(cls, arrays: Arrays) -> Self:
        """Restore the result of `to_arrays`, given the (T,) indices `times` of the frames.

        Raises:
            KeyError: An array is missing.
            ValueError: The arrays, which are untrusted, are not valid tracks.
        """
        tracks = decode_long_tracks(arrays)
        _check_dtypes(arrays, _CONTINUATION_DTYPES)
        *entry_fields, templates = (arrays[name] for name in _CONTINUATION_DTYPES)
        entry = Entries(*entry_fields)
        if not entry.is_plausible(len(tracks)):
            raise ValueError("the long tracks have invalid entries")
        if templates.shape[:-1] != (len(tracks),) or not np.isfinite(templates).all():
            raise ValueError("the long tracks have invalid templates")
        return cls(tracks, entry, templates)

    @classmethod
    def from_tracks(cls, tracks: LongTracks, frames: Sequence[int]) -> Self:
        """Wrap tracks in some frames of the video, which enter where they are most certain."""
        rows = np.arange(len(tracks))
        columns = tracks.starts.numpy()
        entry = Entries.from_cells(tracks, rows, columns, np.take(frames, columns))
        return cls(tracks, entry, templates=np.empty((len(tracks), 0)))

    def to_arrays(self) -> Arrays:
        """Return the arrays of a file, which `docs/data_format.md` describes."""
        fields = [*vars(self.tracks).values(), *vars(self.entry).values(), self.templates]
        dtypes = _TRACK_DTYPES | _CONTINUATION_DTYPES
        return {
            name: np.asarray(values, dtype)
            for (name, dtype), values in zip(dtypes.items(), fields, strict=True)
        }


def decode_long_tracks(arrays: Arrays) -> LongTracks:
    """Return the `tracks` of `SegmentTracks.from_arrays`, which the files of every release hold."""
    arrays = {"visibility": arrays["confidence"], **arrays}  # 0.1.0 stored only the latter
    _check_dtypes(arrays, _TRACK_DTYPES)
    tracks = LongTracks(*(torch.tensor(arrays[name]) for name in _TRACK_DTYPES))
    if not tracks.is_plausible(len(arrays["times"])):
        raise ValueError("the long tracks have invalid shapes or values")
    return tracks


def _check_dtypes(arrays: Arrays, dtypes: dict[str, str]) -> None:
    if any(arrays[name].dtype != dtype for name, dtype in dtypes.items()):
        raise ValueError("the long tracks have other data types")


class OpenSegment(NamedTuple):
    """A segment with its tracker, and the seeds and tracks in the frames of its span."""

    segment: Segment
    tracker: FlowTracker
    seeds: FrameQueries
    tracks: Selection


History = Callable[[Sequence[int]], LongTracks | None]
"""Returns the tracks that the earlier segments of the plan have in ascending frames, if any."""


def plan_segments(
    shot: Sequence[int],
    windows: Sequence[range],
    first: int,
    margin: int = MARGIN_FRAMES,
    previous: Segment | None = None,
    is_long: bool = False,
) -> list[Segment]:
    """List the segments of both passes through a shot. Each depends only on earlier ones.

    Args:
        shot: Indices in the video of the frames of the shot, up to the end of the windows' span.
        windows: Indices in the video of the frames of each of the shot's windows in one span.
        first: Index that the first segment has in the plan of the whole video.
        margin: Number of frames on each side of a segment that are tracked too.
        previous: The last segment of the forward pass through earlier spans, if there is one.
        is_long: Whether the shot may go on in other spans.
    """
    middles = [(earlier.stop + later.start) // 2 for earlier, later in pairwise(windows)]
    begin = previous.own.stop if previous else 0
    bounds = [begin, *np.searchsorted(shot, middles).tolist(), len(shot)]
    plan = [
        Segment(
            index=index,
            shot=shot,
            own=range(start, stop),
            span=range(max(0, start - margin), min(len(shot), stop + margin)),
            direction=1,
            inputs=(index - 1,) if start > begin else (previous.index,) if previous else (),
            num_windows=len(windows) + is_long * MAX_UNTHINNED_WINDOWS,
        )
        for index, (start, stop) in enumerate(pairwise(bounds), first)
    ]

    # A backward segment continues both passes of the next window. The last window has only one.
    # In the previous span, the pass ends with the margin, so later frames never change the rest.
    earlier = plan[:-1]
    if previous:
        own = range(max(plan[0].span.start, previous.own.start), begin)
        earlier.insert(0, replace(plan[0], own=own))
    next_backward: tuple[int, ...] = ()
    for segment, later in zip(earlier[::-1], plan[::-1], strict=False):
        index = first + len(plan)
        inputs = (later.index, *next_backward)
        plan.append(replace(segment, index=index, direction=-1, inputs=inputs))
        next_backward = (index,)
    return plan


def count_tracks(segment: Segment, size: tuple[int, int], config: Config) -> int:
    """Return about how many points are tracked in a segment of frames of `size` (h, w)."""
    seeds = count_seeds(segment.own, size, segment.density * config.sampling.num_tracks)
    num_new = seeds if segment.direction > 0 else 0
    num_continued = seeds if segment.inputs else 0
    return num_new + num_continued


def open_segment(
    segment: Segment,
    store: Store,
    config: Config,
    matches: Tracks | None = None,
    device: torch.device | str = "cpu",
    progress: Progress = no_progress,
) -> OpenSegment:
    """Do the work that depends on no other segment, and can thus run in parallel.

    `progress` is called with the number of newly tracked points. See `FlowTracker` for the rest.
    """
    window = select_window(store, segment.shot[segment.span.start : segment.span.stop])
    tracker = FlowTracker(window, config, matches, device)
    if segment.direction < 0:  # the backward pass only continues tracks
        seeds = FrameQueries(np.empty(0, int), np.empty((0, 2), np.float32))
        return OpenSegment(segment, tracker, seeds, tracker.track(seeds))
    total = segment.density * config.sampling.num_tracks
    seeds, tracks = seed_tracks(tracker, segment.columns, total, progress)
    return OpenSegment(segment, tracker, seeds, tracks)


def track_segment(
    opened: OpenSegment,
    store: Store,
    inputs: Sequence[SegmentTracks] = (),
    history: History = lambda frames: None,
) -> SegmentTracks:
    """Continue the tracks of the adjacent segments, add new ones in their gaps, and link both.

    Args:
        opened: Result of `open_segment`.
        store: The whole preprocessed video.
        inputs: Results of its `Segment.inputs`.
        history: Reads the results of all earlier segments.
    """
    segment, tracker, seeds, seeded = opened
    entry = Entries(
        frames=np.take(tracker.store.span, seeds.frames),
        xy=seeds.xy,
        confidence=np.ones(len(seeds), np.float32),
        sigma=np.zeros(len(seeds), np.float32),
        link_variance=np.zeros(len(seeds), np.float32),
    )
    ids = np.arange(len(seeds)) + segment.index * _IDS_PER_SEGMENT
    templates = np.zeros((len(seeds), store.appearance_channels), np.float32)
    new = _SpanTracks(seeded, entry, ids, np.zeros_like(seeded.sigma), templates)
    old = _continue_tracks(segment, tracker, inputs) if inputs else new.subset(slice(0))

    def keep_uncovered(tracks: _SpanTracks) -> _SpanTracks:
        frames = np.searchsorted(tracker.store.span, tracks.entry.frames)
        return tracks.subset(find_uncovered(frames, tracks.tracks, old.tracks))

    def redetect(part: _SpanTracks, others: LongTracks) -> None:
        known = LongTracks.concatenate([_pack(old, segment).tracks, others])
        witnesses = _summon_witnesses(segment, known, history, store.size)
        redetector = Redetector(store, tracker, witnesses)
        variance = redetector.redetect(part.entry, part.tracks, part.templates)
        part.link_variance = np.where(variance > 0, variance, part.link_variance)

    config = tracker.config
    redetects = config.tracking.redetection and config.sampling.tracker == "full"
    if redetects and len(old):
        # A new track has no past, so it is a witness only where there is no other.
        redetect(old, history(segment.frames) or _pack(keep_uncovered(new), segment).tracks)
    is_crowded = len(old) + len(new) > config.sampling.num_tracks
    if is_crowded and segment.num_windows > MAX_UNTHINNED_WINDOWS:
        new = keep_uncovered(new)
    if redetects and len(new):
        redetect(new, _pack(new, segment).tracks)
    return _pack(_SpanTracks.concatenate([old, new]), segment)


def _summon_witnesses(
    segment: Segment, tracks: LongTracks, history: History, size: tuple[int, int]
) -> Witnesses:
    """Make witnesses of tracks in the own frames of a segment, which no history has yet."""
    tracks = tracks.subset(tracks.ids.argsort())

    def recall(t: int) -> LongTracks | None:
        columns = np.flatnonzero(np.equal(segment.frames, t))
        return tracks.select_frames(columns) if len(columns) else history([t])

    return Witnesses(tracks, segment.columns, recall, size)


@dataclass
class _SpanTracks(ArrayRecord):
    """Tracks in the span of a segment, with the other fields of `SegmentTracks`."""

    tracks: Selection
    entry: Entries
    ids: np.ndarray
    link_variance: np.ndarray
    templates: np.ndarray


def _continue_tracks(
    segment: Segment, tracker: FlowTracker, inputs: Sequence[SegmentTracks]
) -> _SpanTracks:
    """Continue at most `sampling.num_tracks` tracks of the adjacent segment through this one."""
    step = segment.direction
    span = segment.span
    previous = SegmentTracks.concatenate(inputs)
    if step < 0:  # the forward pass has brought the others from here
        is_new = previous.tracks.ids >= segment.inputs[0] * _IDS_PER_SEGMENT
        previous = previous.subset(is_new.numpy())

    # In the order of this pass, the last column of `old` is the frame `boundary` of the shot,
    # which comes just before the segment's own frames.
    num_frames = previous.tracks.xy.shape[1]
    boundary = segment.own[::step][0] - step
    old = previous.tracks.select_frames(np.arange(num_frames)[::step].copy())

    # A track that the adjacent segment never saw keeps its earlier entry.
    columns, found = find_last_sightings(old.confidence.numpy())
    columns = columns[found]
    frames = np.take(segment.shot, boundary - step * np.arange(num_frames)[::-1])
    last = previous.entry.subset(np.arange(len(old)))  # a copy
    last.assign(found, Entries.from_cells(old, found, columns, frames[columns]))

    start = np.searchsorted(segment.shot[:-1], last.frames)
    frames_unseen = np.abs(boundary - start)
    most_recent_first = np.argsort(frames_unseen, kind="stable")
    alive = np.sort(most_recent_first[: tracker.config.sampling.num_tracks])
    old = old.subset(alive)
    entry = last.subset(alive)
    anchors = _choose_anchors(old, frames, previous.entry.subset(alive), entry, tracker.store.span)

    camera = tracker.scene.camera
    side = max(tracker.store.size)
    stabilized = camera.stabilize(old.xy[:, -1:].numpy(), boundary - span.start)
    expected = camera.restore(stabilized, np.arange(len(span))).clip(-side, 2 * side)
    tracks = Selection.lost(expected)

    in_span = np.isin(entry.frames, tracker.store.span)
    followed, entered = _track_from_anchors(tracker, anchors.subset(in_span), entry.subset(in_span))
    tracks.assign(in_span, followed)
    entry.assign(in_span, entered)
    link_variance = entry.link_variance[:, None].repeat(len(span), axis=1)
    templates = previous.templates[alive].astype(np.float32)
    return _SpanTracks(tracks, entry, old.ids.numpy(), link_variance, templates)


def _choose_anchors(
    tracks: LongTracks, frames: np.ndarray, entry: Entries, last: Entries, span: Sequence[int]
) -> Entries:
    """Return the most precise sighting that each track has in a span, or else its last one.

    Args:
        tracks: Tracks of the adjacent segment.
        frames: (T,) their frames in the video, in the order of the pass.
        entry: The points that they were tracked from, which may lie in other frames.
        last: Their last sightings.
        span: Frames of the video from which the new segment can track.
    """
    anchors = last.subset(np.arange(len(last)))  # a copy

    def consider(other: Entries) -> None:
        is_better = np.isin(other.frames, span) & (other.sigma < anchors.sigma)
        is_better &= other.confidence >= SIGHTING_FRACTION * last.confidence
        is_better &= other.link_variance == last.link_variance  # no flow crosses a re-detection
        anchors.assign(is_better, other.subset(is_better))

    consider(entry)
    rows = np.arange(len(tracks))
    for column in np.flatnonzero(np.isin(frames, span))[::-1]:  # a tie goes to the later frame
        columns = np.full(len(tracks), column)
        consider(Entries.from_cells(tracks, rows, columns, frames[columns]))
    return anchors


def _track_from_anchors(
    tracker: FlowTracker, anchors: Entries, last: Entries
) -> tuple[Selection, Entries]:
    """Track points from their anchors, or from their last sightings if that misses them.

    Returns:
        The tracks in the span of the tracker, and the points that they were tracked from.
    """
    span = tracker.store.span
    tracks = tracker.track(FrameQueries(np.searchsorted(span, anchors.frames), anchors.xy))

    columns = np.searchsorted(span, last.frames)
    cells = np.arange(len(last)), columns
    radius = AGREEMENT_RADIUS_PX * tolerance_scale(tracker.store.size)
    arrives = (length(tracks.xy[cells] - last.xy) < radius) & (tracks.confidence[cells] > 0.5)
    misses = ~arrives & (anchors.frames != last.frames)

    # Drift grows faster than independent errors add up, and must not shrink at the boundary.
    excess = np.sqrt((last.sigma**2 - tracks.sigma[cells] ** 2).clip(0))
    anchors = replace(anchors, sigma=np.maximum(anchors.sigma, excess))

    tracks.assign(misses, tracker.track(FrameQueries(columns, last.xy).subset(misses)))
    anchors.assign(misses, last.subset(misses))
    return tracks, anchors


def _pack(part: _SpanTracks, segment: Segment) -> SegmentTracks:
    """Convert to finite long tracks in the segment's own frames, no better than their entries."""
    tracks = part.tracks
    entry = part.entry
    own = slice(segment.columns.start, segment.columns.stop)
    xy = tracks.xy[:, own].copy()
    sigma = np.hypot(tracks.sigma[:, own], entry.sigma[:, None])
    confidence = np.minimum(tracks.confidence[:, own], entry.confidence[:, None])
    confidence = confidence.clip(0, MAX_TRACKED_CONFIDENCE)

    at_seed = entry.frames[:, None] == segment.frames
    sigma[at_seed] = 0
    confidence[at_seed] = 1

    diverged = ~(np.maximum(length(xy), sigma) < MAX_VALUE_PX)  # includes NaN
    xy[diverged] = 0
    sigma[diverged] = UNKNOWN_SIGMA_PX
    confidence[diverged] = 0
    visibility = np.where(diverged, 0, tracks.visibility[:, own]).clip(confidence, 1)

    packed = LongTracks(
        xy=torch.tensor(xy).float(),
        sigma=torch.tensor(sigma.clip(MIN_SIGMA_PX)).float(),
        confidence=torch.tensor(confidence).float(),
        source=torch.tensor(tracks.source[:, own]),
        link_variance=torch.tensor(part.link_variance[:, own]),
        visibility=torch.tensor(visibility).float(),
        ids=torch.tensor(part.ids),
    )
    return SegmentTracks(packed, entry, part.templates)
