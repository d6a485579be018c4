"""Run another point tracker on queries that omni chooses.

Shapes: N queries, T frames.
"""

import logging
import pkgutil
import sys
import traceback
from collections.abc import Callable
from dataclasses import replace
from functools import cache, partial
from importlib.metadata import entry_points
from itertools import pairwise
from pathlib import Path
from typing import Any
from uuid import uuid4

import numpy as np
import torch

from omni.config import Config
from omni.correspondences.imported.named import NAMED_TRACKERS, NamedTracker
from omni.correspondences.seeding import sample_track_starts
from omni.errors import OmniError, short_repr
from omni.geometry.coords import length, processing_size, resize_frame, tolerance_scale
from omni.geometry.region import Region
from omni.geometry.windows import split_into_windows
from omni.io.tracks.api import Tracks
from omni.io.video.source import VideoSource
from omni.runtime.chunking import AdaptiveChunker
from omni.runtime.device import release_device_memory
from omni.runtime.files import remove
from omni.runtime.isolation import as_caller
from omni.runtime.memory import is_out_of_memory
from omni.runtime.progress import progress_bar
from omni.storage.stage import TRACKER
from omni.storage.store import Store
from omni.storage.window import select_window

__all__ = [
    "TrackerFunction",
    "call_tracker",
    "describe_tracker",
    "discard_batches",
    "hash_tracker_inputs",
    "resolve_tracker",
    "run_tracker",
]

log = logging.getLogger(__name__)

TrackerFunction = Callable[[np.ndarray, np.ndarray], Any]
"""A function `tracker(video, queries) -> (tracks, visible)`.

`video` is (T, H, W, 3) uint8 RGB, and `queries` are (N, 3) float32 (t, y, x) in its frames and
pixels. `tracks` are (N, T, 2) positions (x, y) in the same pixels, before and after the queries,
and `visible` (N, T) holds flags or probabilities. Both may be arrays or tensors, or a `Tracks` may
be returned instead. The center of the top-left pixel is (0.5, 0.5).

Its results are reused only if it has an attribute `cache_key`, a string that changes whenever its
code, weights or settings do.
"""

ENTRY_POINT_GROUP = "omni.trackers"

MAX_WINDOW_FRAMES = 100
"""Maximum number of frames of one call."""

MIN_WINDOW_FRAMES = 10
"""Length below which windows are not shortened when memory runs out."""

MAX_BATCH_QUERIES = 512
"""Maximum number of queries of one call."""

MIN_BATCH_QUERIES = 128
"""Number of queries below which windows are shortened instead, as each call encodes all frames."""

MAX_SHORT_SIDE_PX = 512
"""Short side to which larger frames are reduced. Trained trackers work at no more than this."""

MAX_QUERY_ERROR_PX = 8.0
"""Median distance of tracks from their own queries, at a 256 px short side, beyond which they are
in another coordinate system."""

_NO_POSITION = 1e6
"""Stands for a position that is not finite, which the store's cache does not accept."""

_CONTRACT = (
    "it must return positions (N, T, 2) as (x, y) in pixels of the video that it receives, and "
    "their visibility (N, T)"
)


def resolve_tracker(tracker: TrackerFunction | str, device: torch.device) -> TrackerFunction:
    """Return a callable, a named tracker, an entry point of `omni.trackers`, or `module:function`.

    Modules are also searched in the working directory. Only a named tracker uses `device`.

    Raises:
        OmniError: The name is unknown, its download or import fails, or the result is not callable.
    """
    found: Any = tracker
    if isinstance(tracker, str):
        if tracker in NAMED_TRACKERS:
            return NamedTracker(tracker, device)
        plugins = entry_points(group=ENTRY_POINT_GROUP)
        if ":" not in tracker and tracker not in plugins.names:
            names = ", ".join([*NAMED_TRACKERS, *sorted(plugins.names)])
            raise OmniError(f"unknown --tracker {tracker!r}: give {names} or module:function")
        if str(Path.cwd()) not in sys.path:
            sys.path.append(str(Path.cwd()))
        try:
            found = pkgutil.resolve_name(tracker) if ":" in tracker else plugins[tracker].load()
        except Exception as error:  # a module can raise anything on import
            raise OmniError(
                f"--tracker {tracker} could not be loaded ({_describe_error(error)}): give "
                "module:function of a module that is installed or in the working directory"
            ) from error
    if not callable(found):
        raise OmniError(f"the tracker {short_repr(tracker)} is not a function of video and queries")
    return found


def describe_tracker(tracker: TrackerFunction) -> str:
    """Name a tracker for messages."""
    function = tracker.func if isinstance(tracker, partial) else tracker
    return f"the tracker {getattr(function, '__name__', type(function).__name__)}"


def hash_tracker_inputs(tracker: TrackerFunction, store: Store, config: Config) -> str:
    """Hash what determines the result of `run_tracker`.

    Nothing that can be inspected identifies a model, whose weights may be in any file or variable.
    So a tracker without a `cache_key` gets a new hash each time, and its tracks are never reused.
    """
    stated = getattr(tracker, "cache_key", None)
    identity = describe_tracker(tracker), uuid4().hex if stated is None else str(stated)
    return TRACKER.key(store.keys, config, identity)


def run_tracker(
    tracker: TrackerFunction,
    store: Store,
    config: Config,
    device: torch.device,
    video: VideoSource | None = None,
) -> Tracks:
    """Track sampled queries in bounded batches, each of which is cached until `discard_batches`.

    When memory runs out, the queries per call are halved first, because shorter windows lose the
    points that are hidden for long. If that is not enough, it starts again with halved windows.

    Args:
        tracker: Function to call.
        store: Preprocessed video.
        config: Settings of the run, of which `sampling.num_tracks` limits the queries per window.
        device: Device whose cached memory is released before a retry.
        video: Source video. Without it, the tracker receives the stored frames.

    Returns:
        Tracks in original pixels. Every second window uses the same rows, and sigma is infinite
        outside the windows; see `omni.correspondences.imported.verification`.

    Raises:
        OmniError: The tracker fails, even the smallest call exhausts the memory, or the result is
            malformed.
    """
    bounds = pairwise([0, *store.meta("frames")["cuts"], store.num_frames])
    shots = [range(start, stop) for start, stop in bounds if stop - start > 1]
    limit = MAX_WINDOW_FRAMES
    while True:
        windows = [window for shot in shots for window in split_into_windows(shot, limit)]
        longest = max(map(len, windows), default=0)
        limit = -(-longest // 2)
        chunker = AdaptiveChunker(MAX_BATCH_QUERIES, device)
        if limit >= MIN_WINDOW_FRAMES:
            chunker.min_size = MIN_BATCH_QUERIES
        try:
            return _track_windows(tracker, store, config, video, windows, chunker)
        except Exception as error:
            if not is_out_of_memory(error):
                raise
            if limit < MIN_WINDOW_FRAMES:
                raise OmniError(
                    f"{describe_tracker(tracker)} runs out of memory even with {chunker.size} "
                    f"queries in {longest} frames: close other programs that use the memory, or "
                    "choose another device with --set device=NAME"
                ) from None
        release_device_memory(device)  # here, the traceback no longer holds the call's tensors
        log.warning("out of memory: starting again with up to %d frames per call", limit)


def _track_windows(
    tracker: TrackerFunction,
    store: Store,
    config: Config,
    video: VideoSource | None,
    windows: list[range],
    chunker: AdaptiveChunker,
) -> Tracks:
    key = hash_tracker_inputs(tracker, store, config)
    size = processing_size(store.region.extent, min(*store.region.extent, MAX_SHORT_SIDE_PX))
    region = store.region if video is None else replace(store.region, size=size)
    samples = [sample_track_starts(select_window(store, window), config) for window in windows]
    block = max(map(len, samples), default=0)
    shape = block * min(len(windows), 2), store.num_frames
    tracks = np.full((*shape, 2), np.nan, np.float32)
    queries = np.zeros((shape[0], 3), np.float32)
    visibility = np.zeros(shape, np.float32)
    sigma = np.full(shape, np.inf, np.float32)

    def track_batch(
        window: range, read: Callable[[], np.ndarray], points: np.ndarray, batch: slice
    ) -> np.ndarray:
        (packed,) = store.load_or_compute(
            f"tracker-{window.start}-{window.stop}-{batch.start}",
            (key, region.size, points[batch].tolist()),
            {"tracks": (len(points[batch]), len(window), 3)},
            lambda: [call_tracker(tracker, read(), points[batch].astype(np.float32))],
        )
        bar.update(len(packed))
        return packed

    with progress_bar("tracker", sum(map(len, samples)), unit="tracks") as bar:
        for index, (window, starts) in enumerate(zip(windows, samples, strict=True)):
            read = cache(partial(_read_frames, store, video, window, region))
            original = store.region.to_original(starts.xy)
            points = np.column_stack([starts.frames, region.to_processing(original)[:, ::-1]])
            packed = np.vstack(chunker.map(partial(track_batch, window, read, points), len(points)))
            rows = index % 2 * block + np.arange(len(points))
            cells = rows, slice(window.start, window.stop)
            located = np.where(packed[..., :2] < _NO_POSITION, packed[..., :2], np.nan)
            tracks[cells] = region.to_original(located)
            visibility[cells] = packed[..., 2]
            sigma[cells] = np.nan
            queries[rows] = np.column_stack([starts.frames + window.start, original[:, ::-1]])
    arrays = tracks, visibility > 0.5, visibility, visibility, sigma
    return Tracks(*arrays, queries, store.video_size, store.timeline)


def discard_batches(store: Store) -> None:
    """Delete the cached batches of `run_tracker`."""
    for path in store.folder.glob("tracker-*.npz"):
        remove(path)


def _read_frames(
    store: Store, video: VideoSource | None, window: range, region: Region
) -> np.ndarray:
    if video is None:
        return np.array(store.frames[window.start : window.stop])
    selected = replace(video, frames=video.frames[window.start : window.stop])
    return np.stack([resize_frame(region.crop(frame), region.size) for frame in selected])


def call_tracker(tracker: TrackerFunction, video: np.ndarray, queries: np.ndarray) -> np.ndarray:
    """Call a tracker and check its result; return one array (N, T, 3) of x, y and visibility.

    Raises:
        OmniError: The tracker fails, or its result is malformed. Errors that report exhausted
            memory pass unchanged.
    """
    name = describe_tracker(tracker)
    contract = _CONTRACT
    flags = "return `visible`, not `occluded`"
    if isinstance(tracker, NamedTracker):  # its user has no code to repair
        contract = flags = (
            f"check that `omni weights list {tracker.__name__}` shows the published file, and "
            f"report the output of `omni doctor --tracker {tracker.__name__}`"
        )
    try:
        with as_caller():
            result = tracker(video, queries.copy())
    except Exception as error:  # the user's code can raise anything
        if isinstance(error, OmniError) or is_out_of_memory(error):
            raise
        raise OmniError(
            f"{name} failed on {len(queries)} queries in a video of shape {video.shape} "
            f"({_describe_error(error)}): repair it and run the command again to resume"
        ) from error
    try:
        pair = (result.tracks, result.visible) if isinstance(result, Tracks) else result
        tracks, visibility = (
            np.asarray(part.detach().float().cpu() if torch.is_tensor(part) else part, np.float32)
            for part in pair
        )
    except (TypeError, ValueError):
        raise OmniError(f"{name} returned {short_repr(result)}: {_CONTRACT}") from None
    shape = len(queries), len(video)
    if tracks.shape != (*shape, 2) or visibility.shape != shape:
        raise OmniError(
            f"{name} returned shapes {tracks.shape} and {visibility.shape} for N = {shape[0]} "
            f"queries and T = {shape[1]} frames: {_CONTRACT}"
        )
    if not ((visibility >= 0) & (visibility <= 1)).all():
        raise OmniError(f"{name} returned a visibility outside 0 to 1: convert its logits")
    located = np.abs(tracks).max(-1) < _NO_POSITION
    tracks = np.where(located[..., None], tracks, np.float32(_NO_POSITION))
    at_query = tracks[np.arange(len(queries)), queries[:, 0].astype(int)]
    distance = np.median(length(at_query - queries[:, :0:-1]))
    if distance >= _NO_POSITION / 2:
        raise OmniError(f"{name} returned NaN or infinity at most of its own queries: {contract}")
    if distance > MAX_QUERY_ERROR_PX * tolerance_scale(video.shape[1:3]):
        raise OmniError(
            f"the tracks of {name} miss their own queries (t, y, x) by {distance:.0f} px: "
            f"{contract}"
        )
    if np.median(visibility[np.arange(len(queries)), queries[:, 0].astype(int)]) < 0.5:
        raise OmniError(
            f"{name} reports most points as hidden at their own queries, so its visibility seems "
            f"inverted: {flags}"
        )
    return np.dstack([tracks, visibility * located])


def _describe_error(error: Exception) -> str:
    """Describe an exception and the line that raised it, in one line."""
    origin = traceback.extract_tb(error.__traceback__)[-1]
    place = f", {Path(origin.filename).name} line {origin.lineno}"
    message = " ".join(str(error).split())
    return f"{type(error).__name__}: {message:.300}{place * Path(origin.filename).is_file()}"
