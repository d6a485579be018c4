"""Compute long tracks that last for a whole shot, a window at a time.

The flow tracker holds all frames of its tracks in memory, so it passes through each window of a
shot on its own, with a margin.

1. `open_pass` reconstructs a window and tracks its seeds. It needs no other window.
2. A forward pass continues the tracks of each window in the next, and keeps the new ones where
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
    "PassTracks",
    "WindowPass",
    "count_tracks",
    "decode_long_tracks",
    "open_pass",
    "plan_passes",
    "track_pass",
]

LONG_SHOT_DENSITY = 0.6
"""Density at which tracks start in a shot of several windows, since each inherits the others'."""

MAX_UNTHINNED_WINDOWS = 2
"""Number of windows of a shot that keeps all new tracks, which are then about as many as in one."""

MARGIN_FRAMES = 20
"""Time before and after a window from which optical flow carries a hidden point into it. Longer
occlusions are left to re-detection, as they are within a window."""

_IDS_PER_PASS = 2**32
"""Size of each pass's block of track IDs, so that an ID tells where its track was seeded."""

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
"""The same for the other fields of `PassTracks`, which no query needs."""


@dataclass(frozen=True)
class WindowPass:
    """The part of the long tracks that one pass computes for one window.

    Attributes:
        index: Its position in the plan of the whole video.
        shot: Indices in the video of all frames of the shot.
        own: Indices into `shot` of the window's frames, up to the middle of its overlaps.
        reach: Indices into `shot` of the own frames and of a margin, which is tracked too.
        direction: 1 in the forward pass, and -1 in the backward pass.
        inputs: Indices in the plan of the adjacent passes whose tracks it continues.
        num_windows: Number of windows of the shot.
    """

    index: int
    shot: Sequence[int]
    own: range
    reach: range
    direction: int
    inputs: tuple[int, ...]
    num_windows: int

    @property
    def frames(self) -> Sequence[int]:
        """Indices in the video of its own frames."""
        return self.shot[self.own.start : self.own.stop]

    @property
    def columns(self) -> range:
        """Indices into `reach` of its own frames."""
        return range(self.own.start - self.reach.start, self.own.stop - self.reach.start)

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
class PassTracks(ArrayRecord):
    """Tracks in the frames of a window, with all that is needed to continue them.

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
    """Return the `tracks` of `PassTracks.from_arrays`, which the files of every release hold."""
    arrays = {"visibility": arrays["confidence"], **arrays}  # 0.1.0 stored only the latter
    _check_dtypes(arrays, _TRACK_DTYPES)
    tracks = LongTracks(*(torch.tensor(arrays[name]) for name in _TRACK_DTYPES))
    if not tracks.is_plausible(len(arrays["times"])):
        raise ValueError("the long tracks have invalid shapes or values")
    return tracks


def _check_dtypes(arrays: Arrays, dtypes: dict[str, str]) -> None:
    if any(arrays[name].dtype != dtype for name, dtype in dtypes.items()):
        raise ValueError("the long tracks have other data types")


class OpenPass(NamedTuple):
    """A window with its tracker, and the seeds and tracks in the frames of its reach."""

    window: WindowPass
    tracker: FlowTracker
    seeds: FrameQueries
    tracks: Selection


History = Callable[[Sequence[int]], LongTracks | None]
"""Returns the tracks that the earlier passes of the plan have in ascending frames, if any."""


def plan_passes(
    shot: Sequence[int],
    windows: Sequence[range],
    first: int,
    margin: int = MARGIN_FRAMES,
    previous: WindowPass | None = None,
    is_long: bool = False,
) -> list[WindowPass]:
    """List the passes through the windows of a shot. Each depends only on earlier ones.

    Args:
        shot: Indices in the video of the frames of the shot, up to the end of the windows' span.
        windows: Indices in the video of the frames of each of the shot's windows in one span.
        first: Index that the first pass has in the plan of the whole video.
        margin: Number of frames on each side of a window that are tracked too.
        previous: The last forward pass in the earlier spans, if there is one.
        is_long: Whether the shot may go on in other spans.
    """
    middles = [(earlier.stop + later.start) // 2 for earlier, later in pairwise(windows)]
    begin = previous.own.stop if previous else 0
    bounds = [begin, *np.searchsorted(shot, middles).tolist(), len(shot)]
    plan = [
        WindowPass(
            index=index,
            shot=shot,
            own=range(start, stop),
            reach=range(max(0, start - margin), min(len(shot), stop + margin)),
            direction=1,
            inputs=(index - 1,) if start > begin else (previous.index,) if previous else (),
            num_windows=len(windows) + is_long * MAX_UNTHINNED_WINDOWS,
        )
        for index, (start, stop) in enumerate(pairwise(bounds), first)
    ]

    # A backward pass continues both passes of the next window. The last window has only one.
    # In the previous span, the pass ends with the margin, so later frames never change the rest.
    earlier = plan[:-1]
    if previous:
        own = range(max(plan[0].reach.start, previous.own.start), begin)
        earlier.insert(0, replace(plan[0], own=own))
    next_backward: tuple[int, ...] = ()
    for window, later in zip(earlier[::-1], plan[::-1], strict=False):
        index = first + len(plan)
        inputs = (later.index, *next_backward)
        plan.append(replace(window, index=index, direction=-1, inputs=inputs))
        next_backward = (index,)
    return plan


def count_tracks(window: WindowPass, size: tuple[int, int], config: Config) -> int:
    """Return about how many points are tracked in a window of frames of `size` (h, w)."""
    seeds = count_seeds(window.own, size, window.density * config.sampling.num_tracks)
    num_new = seeds if window.direction > 0 else 0
    num_continued = seeds if window.inputs else 0
    return num_new + num_continued


def open_pass(
    window: WindowPass,
    store: Store,
    config: Config,
    matches: Tracks | None = None,
    device: torch.device | str = "cpu",
    progress: Progress = no_progress,
) -> OpenPass:
    """Do the work that depends on no other window, and can thus run in parallel.

    `progress` is called with the number of newly tracked points. See `FlowTracker` for the rest.
    """
    view = select_window(store, window.shot[window.reach.start : window.reach.stop])
    tracker = FlowTracker(view, config, matches, device)
    if window.direction < 0:  # the backward pass only continues tracks
        seeds = FrameQueries(np.empty(0, int), np.empty((0, 2), np.float32))
        return OpenPass(window, tracker, seeds, tracker.track(seeds))
    total = window.density * config.sampling.num_tracks
    seeds, tracks = seed_tracks(tracker, window.columns, total, progress)
    return OpenPass(window, tracker, seeds, tracks)


def track_pass(
    opened: OpenPass,
    store: Store,
    inputs: Sequence[PassTracks] = (),
    history: History = lambda frames: None,
) -> PassTracks:
    """Continue the tracks of the adjacent passes, add new ones in their gaps, and link both.

    Args:
        opened: Result of `open_pass`.
        store: The whole preprocessed video.
        inputs: Results of its `WindowPass.inputs`.
        history: Reads the results of all earlier passes.
    """
    window, tracker, seeds, seeded = opened
    entry = Entries(
        frames=np.take(tracker.store.span, seeds.frames),
        xy=seeds.xy,
        confidence=np.ones(len(seeds), np.float32),
        sigma=np.zeros(len(seeds), np.float32),
        link_variance=np.zeros(len(seeds), np.float32),
    )
    ids = np.arange(len(seeds)) + window.index * _IDS_PER_PASS
    templates = np.zeros((len(seeds), store.appearance_channels), np.float32)
    new = _ReachTracks(seeded, entry, ids, np.zeros_like(seeded.sigma), templates)
    old = _continue_tracks(window, tracker, inputs) if inputs else new.subset(slice(0))

    def keep_uncovered(tracks: _ReachTracks) -> _ReachTracks:
        frames = np.searchsorted(tracker.store.span, tracks.entry.frames)
        return tracks.subset(find_uncovered(frames, tracks.tracks, old.tracks))

    def redetect(part: _ReachTracks, others: LongTracks) -> None:
        known = LongTracks.concatenate([_pack(old, window).tracks, others])
        witnesses = _summon_witnesses(window, known, history, store.size)
        redetector = Redetector(store, tracker, witnesses)
        variance = redetector.redetect(part.entry, part.tracks, part.templates)
        part.link_variance = np.where(variance > 0, variance, part.link_variance)

    config = tracker.config
    redetects = config.tracking.redetection and config.sampling.tracker == "full"
    if redetects and len(old):
        # A new track has no past, so it is a witness only where there is no other.
        redetect(old, history(window.frames) or _pack(keep_uncovered(new), window).tracks)
    is_crowded = len(old) + len(new) > config.sampling.num_tracks
    if is_crowded and window.num_windows > MAX_UNTHINNED_WINDOWS:
        new = keep_uncovered(new)
    if redetects and len(new):
        redetect(new, _pack(new, window).tracks)
    return _pack(_ReachTracks.concatenate([old, new]), window)


def _summon_witnesses(
    window: WindowPass, tracks: LongTracks, history: History, size: tuple[int, int]
) -> Witnesses:
    """Make witnesses of tracks in the own frames of a window, which no history has yet."""
    tracks = tracks.subset(tracks.ids.argsort())

    def recall(t: int) -> LongTracks | None:
        columns = np.flatnonzero(np.equal(window.frames, t))
        return tracks.select_frames(columns) if len(columns) else history([t])

    return Witnesses(tracks, window.columns, recall, size)


@dataclass
class _ReachTracks(ArrayRecord):
    """Tracks in the reach of a pass, with the other fields of `PassTracks`."""

    tracks: Selection
    entry: Entries
    ids: np.ndarray
    link_variance: np.ndarray
    templates: np.ndarray


def _continue_tracks(
    window: WindowPass, tracker: FlowTracker, inputs: Sequence[PassTracks]
) -> _ReachTracks:
    """Continue at most `sampling.num_tracks` tracks of the adjacent window through this one."""
    step = window.direction
    reach = window.reach
    previous = PassTracks.concatenate(inputs)
    if step < 0:  # the forward pass has brought the others from here
        is_new = previous.tracks.ids >= window.inputs[0] * _IDS_PER_PASS
        previous = previous.subset(is_new.numpy())

    # In the order of this pass, the last column of `old` is the frame `boundary` of the shot,
    # which comes just before the window's own frames.
    num_frames = previous.tracks.xy.shape[1]
    boundary = window.own[::step][0] - step
    old = previous.tracks.select_frames(np.arange(num_frames)[::step].copy())

    # A track that the adjacent window never saw keeps its earlier entry.
    columns, found = find_last_sightings(old.confidence.numpy())
    columns = columns[found]
    frames = np.take(window.shot, boundary - step * np.arange(num_frames)[::-1])
    last = previous.entry.subset(np.arange(len(old)))  # a copy
    last.assign(found, Entries.from_cells(old, found, columns, frames[columns]))

    start = np.searchsorted(window.shot[:-1], last.frames)
    frames_unseen = np.abs(boundary - start)
    most_recent_first = np.argsort(frames_unseen, kind="stable")
    alive = np.sort(most_recent_first[: tracker.config.sampling.num_tracks])
    old = old.subset(alive)
    entry = last.subset(alive)
    anchors = _choose_anchors(old, frames, previous.entry.subset(alive), entry, tracker.store.span)

    camera = tracker.scene.camera
    side = max(tracker.store.size)
    stabilized = camera.stabilize(old.xy[:, -1:].numpy(), boundary - reach.start)
    expected = camera.restore(stabilized, np.arange(len(reach))).clip(-side, 2 * side)
    tracks = Selection.lost(expected)

    in_reach = np.isin(entry.frames, tracker.store.span)
    followed, entered = _track_from_anchors(
        tracker, anchors.subset(in_reach), entry.subset(in_reach)
    )
    tracks.assign(in_reach, followed)
    entry.assign(in_reach, entered)
    link_variance = entry.link_variance[:, None].repeat(len(reach), axis=1)
    templates = previous.templates[alive].astype(np.float32)
    return _ReachTracks(tracks, entry, old.ids.numpy(), link_variance, templates)


def _choose_anchors(
    tracks: LongTracks, frames: np.ndarray, entry: Entries, last: Entries, reach: Sequence[int]
) -> Entries:
    """Return the most precise sighting that each track has in some frames, or else its last one.

    Args:
        tracks: Tracks of the adjacent window.
        frames: (T,) their frames in the video, in the order of the pass.
        entry: The points that they were tracked from, which may lie in other frames.
        last: Their last sightings.
        reach: Frames of the video from which the new window can track.
    """
    anchors = last.subset(np.arange(len(last)))  # a copy

    def consider(other: Entries) -> None:
        is_better = np.isin(other.frames, reach) & (other.sigma < anchors.sigma)
        is_better &= other.confidence >= SIGHTING_FRACTION * last.confidence
        is_better &= other.link_variance == last.link_variance  # no flow crosses a re-detection
        anchors.assign(is_better, other.subset(is_better))

    consider(entry)
    rows = np.arange(len(tracks))
    for column in np.flatnonzero(np.isin(frames, reach))[::-1]:  # a tie goes to the later frame
        columns = np.full(len(tracks), column)
        consider(Entries.from_cells(tracks, rows, columns, frames[columns]))
    return anchors


def _track_from_anchors(
    tracker: FlowTracker, anchors: Entries, last: Entries
) -> tuple[Selection, Entries]:
    """Track points from their anchors, or from their last sightings if that misses them.

    Returns:
        The tracks in the frames of the tracker, and the points that they were tracked from.
    """
    reach = tracker.store.span
    tracks = tracker.track(FrameQueries(np.searchsorted(reach, anchors.frames), anchors.xy))

    columns = np.searchsorted(reach, last.frames)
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


def _pack(part: _ReachTracks, window: WindowPass) -> PassTracks:
    """Convert to finite long tracks in the window's own frames, no better than their entries."""
    tracks = part.tracks
    entry = part.entry
    own = slice(window.columns.start, window.columns.stop)
    xy = tracks.xy[:, own].copy()
    sigma = np.hypot(tracks.sigma[:, own], entry.sigma[:, None])
    confidence = np.minimum(tracks.confidence[:, own], entry.confidence[:, None])
    confidence = confidence.clip(0, MAX_TRACKED_CONFIDENCE)

    at_seed = entry.frames[:, None] == window.frames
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
    return PassTracks(packed, entry, part.templates)
