"""Run another point tracker on queries that omni chooses.

Shapes: N queries, T frames.
"""

import logging
import math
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
from omni.correspondences.imported.queries import sample_track_starts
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
"""Group of the entry points by which other packages offer trackers."""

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
    function = _load_tracker(tracker, device) if isinstance(tracker, str) else tracker
    if not callable(function):
        raise OmniError(f"the tracker {short_repr(tracker)} is not a function of video and queries")
    return function


def _load_tracker(name: str, device: torch.device) -> Any:
    """Return the object that a name refers to; see `resolve_tracker`."""
    if name in NAMED_TRACKERS:
        return NamedTracker(name, device)

    plugins = entry_points(group=ENTRY_POINT_GROUP)
    if ":" not in name and name not in plugins.names:
        names = ", ".join([*NAMED_TRACKERS, *sorted(plugins.names)])
        raise OmniError(f"unknown --tracker {name!r}: give {names} or module:function")

    if str(Path.cwd()) not in sys.path:
        sys.path.append(str(Path.cwd()))
    try:
        return pkgutil.resolve_name(name) if ":" in name else plugins[name].load()
    except Exception as error:  # a module can raise anything on import
        raise OmniError(
            f"--tracker {name} could not be loaded ({_describe_error(error)}): give "
            "module:function of a module that is installed or in the working directory"
        ) from error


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
    version = uuid4().hex if stated is None else str(stated)
    return TRACKER.key(store.keys, config, (describe_tracker(tracker), version))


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
        limit = math.ceil(longest / 2)  # for the next attempt
        can_shorten = limit >= MIN_WINDOW_FRAMES
        chunker = AdaptiveChunker(MAX_BATCH_QUERIES, device)
        if can_shorten:
            chunker.min_size = MIN_BATCH_QUERIES

        try:
            return _track_windows(tracker, store, config, video, windows, chunker)
        except Exception as error:
            if not is_out_of_memory(error):
                raise
            if not can_shorten:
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
    """Make one attempt of `run_tracker`, with the given windows."""
    key = hash_tracker_inputs(tracker, store, config)
    size = processing_size(store.region.extent, min(*store.region.extent, MAX_SHORT_SIDE_PX))
    region = store.region if video is None else replace(store.region, size=size)
    samples = [sample_track_starts(select_window(store, window), config) for window in windows]

    # Adjacent windows overlap, so they alternate between two blocks of rows.
    block_size = max(map(len, samples), default=0)
    num_rows = block_size * min(len(windows), 2)
    shape = num_rows, store.num_frames
    tracks = np.full((*shape, 2), np.nan, np.float32)
    queries = np.zeros((num_rows, 3), np.float32)
    visibility = np.zeros(shape, np.float32)
    sigma = np.full(shape, np.inf, np.float32)

    def track_batch(
        window: range, read: Callable[[], np.ndarray], points: np.ndarray, batch: slice
    ) -> np.ndarray:
        (packed,) = store.load_or_compute(
            f"tracker-{window.start}-{window.stop}-{batch.start}",
            settings=(key, region.size, points[batch].tolist()),
            shapes={"tracks": (len(points[batch]), len(window), 3)},
            compute=lambda: [call_tracker(tracker, read(), points[batch].astype(np.float32))],
        )
        bar.update(len(packed))
        return packed

    with progress_bar("tracker", sum(map(len, samples)), unit="tracks") as bar:
        for index, (window, starts) in enumerate(zip(windows, samples, strict=True)):
            # The frames are read only if a batch is not cached, and then only once.
            read = cache(partial(_read_frames, store, video, window, region))
            original = store.region.to_original(starts.xy)
            points = np.column_stack([starts.frames, region.to_processing(original)[:, ::-1]])
            packed = np.vstack(chunker.map(partial(track_batch, window, read, points), len(points)))
            window_xy = packed[..., :2]
            window_visibility = packed[..., 2]

            rows = (index % 2) * block_size + np.arange(len(points))
            cells = rows, slice(window.start, window.stop)
            located = np.where(window_xy < _NO_POSITION, window_xy, np.nan)
            tracks[cells] = region.to_original(located)
            visibility[cells] = window_visibility
            sigma[cells] = np.nan  # tracked, but with an unknown error
            queries[rows] = np.column_stack([starts.frames + window.start, original[:, ::-1]])

    visible = visibility > 0.5
    confidence = visibility  # a tracker reports no confidence of its own
    return Tracks(
        tracks, visible, visibility, confidence, sigma, queries, store.video_size, store.timeline
    )


def discard_batches(store: Store) -> None:
    """Delete the cached batches of `run_tracker`."""
    for path in store.folder.glob("tracker-*.npz"):
        remove(path)


def _read_frames(
    store: Store, video: VideoSource | None, window: range, region: Region
) -> np.ndarray:
    """Return a window's frames (T, H, W, 3) from the source video, or else from the store."""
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

    tracks, visibility = _unpack_result(result, name, len(queries), len(video))
    located = np.abs(tracks).max(-1) < _NO_POSITION
    tracks = np.where(located[..., None], tracks, np.float32(_NO_POSITION))
    _check_at_queries(tracker, queries, tracks, visibility, video.shape[1:3])
    return np.dstack([tracks, visibility * located])


def _unpack_result(
    result: Any, name: str, num_queries: int, num_frames: int
) -> tuple[np.ndarray, np.ndarray]:
    """Return the float32 positions (N, T, 2) and visibility (N, T), or raise `OmniError`."""
    try:
        pair = (result.tracks, result.visible) if isinstance(result, Tracks) else result
        raw_tracks, raw_visibility = pair
        tracks = _to_float_array(raw_tracks)
        visibility = _to_float_array(raw_visibility)
    except TypeError, ValueError:
        raise OmniError(f"{name} returned {short_repr(result)}: {_CONTRACT}") from None

    shape = num_queries, num_frames
    if tracks.shape != (*shape, 2) or visibility.shape != shape:
        raise OmniError(
            f"{name} returned shapes {tracks.shape} and {visibility.shape} for N = {num_queries} "
            f"queries and T = {num_frames} frames: {_CONTRACT}"
        )
    if not ((visibility >= 0) & (visibility <= 1)).all():
        raise OmniError(f"{name} returned a visibility outside 0 to 1: convert its logits")
    return tracks, visibility


def _to_float_array(values: Any) -> np.ndarray:
    if torch.is_tensor(values):
        values = values.detach().float().cpu()
    return np.asarray(values, np.float32)


def _check_at_queries(
    tracker: TrackerFunction,
    queries: np.ndarray,
    tracks: np.ndarray,
    visibility: np.ndarray,
    size: tuple[int, int],
) -> None:
    """Raise `OmniError` unless most tracks pass through their queries and are visible there."""
    name = describe_tracker(tracker)
    position_advice = _CONTRACT
    visibility_advice = "return `visible`, not `occluded`"
    if isinstance(tracker, NamedTracker):  # its user has no code to repair
        position_advice = (
            f"check that `omni weights list {tracker.__name__}` shows the published file, and "
            f"report the output of `omni doctor --tracker {tracker.__name__}`"
        )
        visibility_advice = position_advice

    query_frames = queries[:, 0].astype(int)
    query_xy = queries[:, [2, 1]]
    at_query = np.arange(len(queries)), query_frames
    distance = np.median(length(tracks[at_query] - query_xy))
    if distance >= _NO_POSITION / 2:
        raise OmniError(
            f"{name} returned NaN or infinity at most of its own queries: {position_advice}"
        )
    if distance > MAX_QUERY_ERROR_PX * tolerance_scale(size):
        raise OmniError(
            f"the tracks of {name} miss their own queries (t, y, x) by {distance:.0f} px: "
            f"{position_advice}"
        )
    if np.median(visibility[at_query]) < 0.5:
        raise OmniError(
            f"{name} reports most points as hidden at their own queries, so its visibility seems "
            f"inverted: {visibility_advice}"
        )


def _describe_error(error: Exception) -> str:
    """Describe an exception and the line that raised it, in one line."""
    origin = traceback.extract_tb(error.__traceback__)[-1]
    file = Path(origin.filename)
    location = f", {file.name} line {origin.lineno}" if file.is_file() else ""
    message = " ".join(str(error).split())
    return f"{type(error).__name__}: {message:.300}{location}"
