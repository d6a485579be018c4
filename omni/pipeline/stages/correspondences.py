"""The long tracks stage: track sampled points through each shot with optical flow.

The fit learns from these tracks, and every query is interpolated between them.
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import lru_cache, partial
from itertools import groupby

import numpy as np
import torch

from omni.cluster.api import Cluster
from omni.config import Config
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.segments import (
    MARGIN_FRAMES,
    OpenSegment,
    Segment,
    SegmentTracks,
    count_tracks,
    open_segment,
    plan_segments,
    track_segment,
)
from omni.errors import DamagedError, OmniError
from omni.pipeline.stages.matches import load_matches
from omni.pipeline.stages.workers import estimate_window_memory, run_windows
from omni.preprocess.windows import plan_windows
from omni.runtime.device import choose_device
from omni.runtime.progress import limit_progress, progress_bar
from omni.runtime.threads import count_threads, locked_property, run_tasks
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.report import record_stage
from omni.storage.results import WindowResults
from omni.storage.settings import read_settings
from omni.storage.stage import LONG_TRACKS, MATCHES
from omni.storage.store import Store

__all__ = ["LongTrackFiles", "LongTrackReader", "compute_long_tracks", "locate_long_tracks"]

log = logging.getLogger(__name__)

CACHED_SEGMENTS = 4
"""Number of finished segments that stay in memory while a shot is tracked."""


@dataclass(frozen=True)
class LongTrackFiles:
    """The stored long tracks of a video, which need not exist.

    Attributes:
        plan: Segments of both passes through each shot.
        files: The file of each of them.
    """

    plan: Sequence[Segment]
    files: WindowResults[SegmentTracks]

    def read(self, span: range) -> LongTracks:
        """Load the tracks that exist in any of some consecutive frames of one shot.

        Raises:
            DamagedError: A file is missing, damaged or out of date.
        """
        tracks = _assemble(self.plan, self.files.read, span)
        assert tracks is not None
        return tracks

    def list_missing(self) -> list[int]:
        """List the segments that are not up to date, or continue the tracks of one that is not."""
        missing = set(self.files.list_missing())
        for index, segment in enumerate(self.plan):
            if missing.intersection(segment.inputs):
                missing.add(index)
        return sorted(missing)


class LongTrackReader:
    """Reads the long tracks of a run for its queries, and first computes any that are missing."""

    def __init__(self, store: Store, config: Config):
        self._store, self._config = store, config

    def read(self, span: range) -> LongTracks:
        """Call `LongTrackFiles.read`.

        Raises:
            OmniError: `compute_long_tracks` fails, or the run now has other long tracks.
        """
        try:
            return self._files.read(span)
        except DamagedError:  # the file has changed since the first query
            return self._complete().read(span)

    def exist(self) -> bool:
        """Return whether they can be read without computing any."""
        return not locate_long_tracks(self._store, self._config).list_missing()

    @locked_property
    def _files(self) -> LongTrackFiles:
        return self._complete()

    def _complete(self) -> LongTrackFiles:
        tracks, folder = locate_long_tracks(self._store, self._config), self._store.run
        if not tracks.list_missing():
            return tracks
        with lock_run(folder):
            saved = locate_long_tracks(Store.open(folder), read_settings(folder) or self._config)
            if saved.files.key != tracks.files.key and len(saved.list_missing()) < len(saved.plan):
                raise OmniError(
                    f"{folder} has been tracked with other settings or inputs than this open run "
                    "has: open it again with omni.load"
                )
            log.info("computing the long tracks of %s, which later queries reuse", folder)
            return compute_long_tracks(self._store, self._config)


def compute_long_tracks(
    store: Store, config: Config, cluster: Cluster | None = None
) -> LongTrackFiles:
    """Complete the long tracks of a preprocessed video, and record the stage in the report.

    Shots are tracked in parallel, on this machine or on a cluster.

    Raises:
        Interrupted: A stop signal was received. The finished segments are kept.
        OmniError: The run is locked or not writable, the device is unavailable, or a job failed.
    """
    tracks = locate_long_tracks(store, config)
    if not (missing := tracks.list_missing()):
        log.info("the long tracks stage is up to date")
        return tracks
    plan, device = tracks.plan, choose_device(config.device)
    shots = [list(group) for _, group in groupby(missing, lambda index: plan[index].shot[0])]
    task = partial(_track_shot, tracks, config, shots)
    spans = [max((plan[index].span for index in shot), key=len) for shot in shots]
    with lock_run(store.run), record_stage(store.run, LONG_TRACKS.name, tracks.files.key) as record:
        tracks.files.remove_other_windows(missing)
        run_windows(
            task, spans, range(len(shots)), store, config, device, cluster, store.run, "shots"
        )
        record["segments"] = [[s.frames[0], s.frames[-1]] for s in plan if s.direction > 0]
    return tracks


def locate_long_tracks(store: Store, config: Config) -> LongTrackFiles:
    """Return the files of the long tracks, without computing the missing ones."""
    windows, shots, plan = plan_windows(store, config), store.shots, list[Segment]()
    # Another tracker may follow a point through any occlusion.
    margin = max(MARGIN_FRAMES, *map(len, windows)) if store.keys[MATCHES.name] else MARGIN_FRAMES
    for shot in dict.fromkeys(shots[window.start] for window in windows):
        own = [window for window in windows if shots[window.start] == shot]
        # If every shot is a single frame, one window holds them all.
        frames = np.union1d(np.flatnonzero(shots == shot), own[0]).tolist()
        plan += plan_segments(frames, own, len(plan), margin)
    folder, key = RunPaths(store.run.absolute()).long_tracks, LONG_TRACKS.key(store.keys, config)
    frames = [segment.frames for segment in plan]
    return LongTrackFiles(plan, WindowResults(folder, frames, key, SegmentTracks.from_arrays))


def _track_shot(
    tracks: LongTrackFiles,
    config: Config,
    shots: Sequence[Sequence[int]],
    store: Store,
    device: torch.device,
    shot: int,
) -> None:
    """Track and save the missing segments of a shot in order, while the next ones are opened."""
    segments, matches = [tracks.plan[index] for index in shots[shot]], load_matches(store.run)
    counts = {segment.index: count_tracks(segment, store.size, config) for segment in segments}
    longest = max(len(segment.span) for segment in segments)
    threads = count_threads(estimate_window_memory(config, longest, store.size))
    read = lru_cache(CACHED_SEGMENTS)(tracks.files.read)
    with progress_bar("long tracks", sum(counts.values()), unit="tracks") as bar:
        advance = {index: limit_progress(bar.update, count) for index, count in counts.items()}

        def prepare(segment: Segment) -> OpenSegment:
            return open_segment(segment, store, config, matches, device, advance[segment.index])

        with closing(run_tasks(prepare, segments, threads, threads + 1)) as prepared:
            for opened in prepared:
                index, inputs = opened.segment.index, list(map(read, opened.segment.inputs))
                history = partial(_assemble, tracks.plan[:index], read)
                tracks.files.write(index, track_segment(opened, store, inputs, history).to_arrays())
                store.release()
                advance[index](counts[index])


def _assemble(
    segments: Sequence[Segment], read: Callable[[int], SegmentTracks], frames: Sequence[int]
) -> LongTracks | None:
    """Join the tracks that segments have in ascending frames; None if they cover none of these."""
    parts = []
    for segment in segments:
        if segment.frames[-1] < frames[0] or segment.frames[0] > frames[-1]:
            continue
        _, own, columns = np.intersect1d(segment.frames, frames, return_indices=True)
        if len(own):
            parts.append((read(segment.index).tracks.select_frames(own), columns))
    return LongTracks.assemble(parts, len(frames)) if parts else None
