"""Compute long tracks that last for a whole shot, a segment at a time.

The flow tracker holds all frames of its tracks in memory, so each window of a shot is tracked as
a segment of its own, with a margin.

1. `open_segment` reconstructs a segment and tracks its seeds. It needs no other segment.
2. A forward pass continues the tracks of each segment in the next, and keeps the new ones where
   they leave gaps. A backward pass continues these toward the start. Cutaways are skipped.

A track continues from its last sighting, whose confidence and variance it inherits. If that lies
beyond the margin, the track moves with the camera until it is re-detected, or else retired. The
work per frame is thus bounded.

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
    MIN_SIGMA_PX,
    UNKNOWN_SIGMA_PX,
    FrameQueries,
    Selection,
)
from omni.correspondences.long_tracks import MAX_VALUE_PX, LongTracks
from omni.correspondences.redetection import (
    Redetector,
    Witnesses,
    find_last_sightings,
)
from omni.correspondences.seeding import count_seeds, find_uncovered, seed_tracks
from omni.correspondences.tracker import FlowTracker
from omni.geometry.coords import length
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

MAX_UNSEEN_FRAMES = 300
"""Time since its last sighting after which a track is retired."""

_IDS_PER_SEGMENT = 2**32

_FILE_DTYPES = {
    **{"tracks": "<f4", "sigma": "<f4", "confidence": "<f4", "source": "|u1"},
    **{"link_variance": "<f4", "ids": "<i8", "entry_frames": "<i8", "entry_xy": "<f4"},
    **{"entry_confidence": "<f4", "entry_sigma": "<f4"},
}
"""Names and data types of the fields of `SegmentTracks` in a file."""


@dataclass(frozen=True)
class Segment:
    """The part of the long tracks that one pass computes for one window.

    Attributes:
        index: Its position in the plan of the whole video.
        shot: Indices in the video of all frames of the shot.
        own: Indices into `shot` of the window's frames, up to the middle of its overlaps.
        span: The same with a margin, which is tracked too.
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
    """The points of the video from which tracks are followed, with confidence and sigma (M,)."""

    confidence: np.ndarray
    sigma: np.ndarray


@dataclass
class SegmentTracks(ArrayRecord):
    """Tracks in the frames of a segment, with the point in the video that each was tracked from."""

    tracks: LongTracks
    entry: Entries

    @classmethod
    def from_arrays(cls, arrays: Arrays) -> Self:
        """Restore the result of `to_arrays`, given the (T,) indices `times` of the frames.

        Raises:
            KeyError: An array is missing.
            ValueError: The arrays, which are untrusted, are not valid tracks.
        """
        if any(arrays[name].dtype != dtype for name, dtype in _FILE_DTYPES.items()):
            raise ValueError("the long tracks have other data types")
        *values, frames, xy, confidence, sigma = (arrays[name] for name in _FILE_DTYPES)
        tracks = LongTracks(*map(torch.tensor, values))
        fits = (*frames.shape, 2) == (*tracks.ids.shape, 2) == xy.shape
        fits = fits and frames.shape == confidence.shape == sigma.shape
        finite = all(np.isfinite(array).all() for array in (xy, confidence, sigma))
        if not (fits and finite and tracks.is_plausible(len(arrays["times"]))):
            raise ValueError("the long tracks have invalid shapes or values")
        return cls(tracks, Entries(frames, xy, confidence, sigma))

    @classmethod
    def from_tracks(cls, tracks: LongTracks, frames: Sequence[int]) -> Self:
        """Wrap tracks in some frames of the video, which enter where they are most certain."""
        cells = np.arange(len(tracks)), tracks.starts.numpy()
        values = (v.numpy()[cells] for v in (tracks.xy, tracks.confidence, tracks.sigma))
        return cls(tracks, Entries(np.take(frames, cells[1]), *values))

    def to_arrays(self) -> Arrays:
        """Return the arrays of a file, which `docs/data_format.md` describes."""
        arrays = *vars(self.tracks).values(), *vars(self.entry).values()
        return dict(zip(_FILE_DTYPES, map(np.asarray, arrays, _FILE_DTYPES.values()), strict=True))


class OpenSegment(NamedTuple):
    """A segment with its tracker, and the seeds and tracks in the frames of its span."""

    segment: Segment
    tracker: FlowTracker
    seeds: FrameQueries
    tracks: Selection


History = Callable[[Sequence[int]], LongTracks | None]
"""Returns the tracks that the earlier segments of the plan have in ascending frames, if any."""


def plan_segments(
    shot: Sequence[int], windows: Sequence[range], first: int, margin: int = MARGIN_FRAMES
) -> list[Segment]:
    """List the segments of both passes through a shot. Each depends only on earlier ones.

    Args:
        shot: Indices in the video of the frames of the shot.
        windows: Those of each of its windows.
        first: Index that the first segment has in the plan of the whole video.
        margin: Number of frames on each side of a segment that are tracked too.
    """
    middles = np.searchsorted(shot, [(a.stop + b.start) // 2 for a, b in pairwise(windows)])
    plan = []
    for k, (start, stop) in enumerate(pairwise([0, *middles.tolist(), len(shot)]), first):
        span = range(max(0, start - margin), min(len(shot), stop + margin))
        earlier = (k - 1,) if start else ()
        plan.append(Segment(k, shot, range(start, stop), span, 1, earlier, len(windows)))
    later: tuple[int, ...] = ()
    for k in reversed(range(len(windows) - 1)):
        index = first + len(plan)
        inputs = (first + k + 1, *later)
        plan.append(replace(plan[k], index=index, direction=-1, inputs=inputs))
        later = (index,)
    return plan


def count_tracks(segment: Segment, size: tuple[int, int], config: Config) -> int:
    """Return about how many points are tracked in a segment of frames of `size` (h, w)."""
    seeds = count_seeds(segment.own, size, segment.density * config.sampling.num_tracks)
    return seeds * ((segment.direction > 0) + bool(segment.inputs))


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
    if segment.direction < 0:
        seeds = FrameQueries(np.empty(0, int), np.empty((0, 2), np.float32))
        return OpenSegment(segment, tracker, seeds, tracker.track(seeds))
    total = segment.density * config.sampling.num_tracks
    return OpenSegment(segment, tracker, *seed_tracks(tracker, segment.columns, total, progress))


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
    zero = np.zeros(len(seeds), np.float32)
    ids = np.arange(len(seeds))
    entry = Entries(np.take(tracker.store.span, seeds.frames), seeds.xy, zero + 1, zero)
    new = _SpanTracks(seeded, entry, ids + segment.index * _IDS_PER_SEGMENT, 0 * seeded.sigma)
    old = _continue_tracks(segment, tracker, inputs) if inputs else new.subset(slice(0))

    def keep_uncovered(tracks: _SpanTracks) -> _SpanTracks:
        frames = np.searchsorted(tracker.store.span, tracks.entry.frames)
        return tracks.subset(find_uncovered(frames, tracks.tracks, old.tracks))

    redetector = None
    if tracker.config.tracking.redetection and tracker.config.sampling.tracker == "full":
        redetector = Redetector(store, np.array(tracker.store.span), segment.columns)
    if redetector and len(old):
        # A new track has no past, so it is a witness only where there is no other.
        others = history(segment.frames) or _pack(keep_uncovered(new), segment).tracks
        known = LongTracks.concatenate([_pack(old, segment).tracks, others])
        witnesses = Witnesses(known, segment.columns, lambda t: history([t]), store.size)
        old.link_variance += redetector.link(old.entry, old.tracks, tracker.track, witnesses)
    if segment.num_windows > MAX_UNTHINNED_WINDOWS:
        new = keep_uncovered(new)
    if redetector:
        new.link_variance += redetector.link(new.entry, new.tracks, tracker.track)
    return _pack(_SpanTracks.concatenate([old, new]), segment)


@dataclass
class _SpanTracks(ArrayRecord):
    """Tracks in the span of a segment, with their entries, IDs and `LongTracks.link_variance`."""

    tracks: Selection
    entry: Entries
    ids: np.ndarray
    link_variance: np.ndarray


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
    num_frames = previous.tracks.xy.shape[1]
    boundary = segment.own[::step][0] - step
    old = previous.tracks.select_frames(np.arange(num_frames)[::step].copy())
    column, found = find_last_sightings(old.confidence.numpy())
    frames = np.take(segment.shot, boundary - step * (num_frames - 1 - column[found]))
    values = (v.numpy()[found, column[found]] for v in (old.xy, old.confidence, old.sigma))
    previous.entry.assign(found, Entries(frames, *values))

    start = np.searchsorted(segment.shot[:-1], previous.entry.frames)
    unseen = np.abs(boundary - start)
    alive = unseen <= MAX_UNSEEN_FRAMES
    alive[np.argsort(unseen, kind="stable")[tracker.config.sampling.num_tracks :]] = False
    old = old.subset(alive)
    entry = previous.entry.subset(alive)
    start = start[alive] - span.start

    camera = tracker.scene.camera
    side = max(tracker.store.size)
    resting = camera.stabilize(old.xy[:, -1:].numpy(), boundary - span.start)
    tracks = Selection.lost(camera.restore(resting, np.arange(len(span))).clip(-side, 2 * side))
    near = (start >= 0) & (start < len(span))
    tracks.assign(near, tracker.track(FrameQueries(start, entry.xy).subset(near)))
    link_variance = old.link_variance[:, -1:].repeat(1, len(span)).numpy()
    return _SpanTracks(tracks, entry, old.ids.numpy(), link_variance)


def _pack(part: _SpanTracks, segment: Segment) -> SegmentTracks:
    """Convert to finite long tracks in the segment's own frames, no better than their entries."""
    tracks = part.tracks
    entry = part.entry
    own = slice(segment.columns.start, segment.columns.stop)
    xy = tracks.xy[:, own].copy()
    sigma = np.hypot(tracks.sigma[:, own], entry.sigma[:, None])
    confidence = np.minimum(tracks.confidence[:, own], entry.confidence[:, None]).clip(0, 0.9999)
    at_seed = entry.frames[:, None] == segment.frames
    sigma[at_seed] = 0
    confidence[at_seed] = 1
    diverged = ~(np.maximum(length(xy), sigma) < MAX_VALUE_PX)
    xy[diverged] = 0
    sigma[diverged] = UNKNOWN_SIGMA_PX
    confidence[diverged] = 0
    values = (torch.tensor(v).float() for v in (xy, sigma.clip(MIN_SIGMA_PX), confidence))
    rest = map(torch.tensor, (tracks.source[:, own], part.link_variance[:, own], part.ids))
    return SegmentTracks(LongTracks(*values, *rest), entry)
