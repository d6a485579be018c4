"""The long tracks stage: track sampled points through each shot with optical flow.

The fit learns from these tracks, and every query is interpolated between them.
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import lru_cache, partial
from itertools import groupby

import numpy as np
import torch

from omni.cluster.api import Cluster
from omni.config import Config
from omni.correspondences.filling import extend_to_key_frames, fill_tracks
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.scene.analysis import SceneAnalysis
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
from omni.io.tracks.api import Tracks
from omni.pipeline.motion.matches import load_matches
from omni.pipeline.motion.workers import estimate_window_memory, run_windows
from omni.preprocess.windows import count_in_key_frames, plan_windows
from omni.runtime.device import choose_device
from omni.runtime.progress import limit_progress, progress_bar
from omni.runtime.threads import count_threads, run_tasks
from omni.storage.key_frames import select_key_frames
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.report import record_stage
from omni.storage.results import WindowResults
from omni.storage.stage import LONG_TRACKS, MATCHES
from omni.storage.store import Store

__all__ = ["LongTrackFiles", "assemble_files", "compute_long_tracks", "locate_long_tracks"]

log = logging.getLogger(__name__)

CACHED_SEGMENTS = 4
"""Number of finished segments that stay in memory while a shot is tracked."""


@dataclass(frozen=True)
class LongTrackFiles:
    """The stored long tracks of a video, which need not exist.

    Attributes:
        plan: Segments of both passes through the key frames of each shot, which they count.
        files: The file of each of them, and then that of each of `fillings`.
        fillings: By the index of its file, the key frames of each part that has the frames between
            them too. There are none if every frame is a key frame.
    """

    plan: Sequence[Segment]
    files: WindowResults[SegmentTracks]
    fillings: dict[int, range]

    def read(self, span: range) -> LongTracks:
        """Load the tracks that exist in any of some consecutive frames of one shot.

        Raises:
            DamagedError: A file is missing, damaged or out of date.
        """
        return self._read(self.fillings or range(len(self.plan)), span)

    def read_key_frames(self, span: range) -> LongTracks:
        """Do the same in the frames of `select_key_frames`."""
        return self._read(range(len(self.plan)), span)

    def list_missing(self) -> list[int]:
        """List the files that are not up to date, or are computed from one that is not."""
        missing = set(self.files.list_missing())
        stale: set[int] = set()
        for index, segment in enumerate(self.plan):
            if missing.intersection([index, *segment.inputs]):
                missing.add(index)
                stale.update(segment.frames)
        return sorted(missing.union(k for k, keys in self.fillings.items() if stale & {*keys}))

    def _read(self, indices: Iterable[int], span: range) -> LongTracks:
        tracks = assemble_files(self.files.windows, indices, self._read_tracks, span)
        assert tracks is not None
        return tracks

    def _read_tracks(self, index: int) -> LongTracks:
        return self.files.read(index).tracks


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
    plan = tracks.plan
    device = choose_device(config.device)
    segments = [index for index in missing if index < len(plan)]
    shots = [list(group) for _, group in groupby(segments, lambda index: plan[index].shot[0])]
    spans = [max((plan[index].span for index in shot), key=len) for shot in shots]
    with lock_run(store.run), record_stage(store.run, LONG_TRACKS.name, tracks.files.key) as record:
        tracks.files.remove_other_windows(missing)
        if shots:
            task = partial(_track_shot, tracks, config, shots)
            pending = range(len(shots))
            run_windows(task, spans, pending, store, config, device, cluster, store.run, "shots")
        if fillings := missing[len(segments) :]:
            _fill_parts(tracks, fillings, store, config)
        ends = [[s.frames[0], s.frames[-1]] for s in plan if s.direction > 0]
        record["segments"] = store.key_frames[ends].tolist()
    return tracks


def locate_long_tracks(store: Store, config: Config) -> LongTrackFiles:
    """Return the files of the long tracks, without computing the missing ones."""
    keys = store.key_frames
    windows = count_in_key_frames(store, plan_windows(store, config))
    shots = store.shots[keys]
    plan: list[Segment] = []
    # Another tracker may follow a point through any occlusion.
    has_matches = store.keys[MATCHES.name] and config.tracking.imported_tracks
    margin = max(MARGIN_FRAMES, *map(len, windows)) if has_matches else MARGIN_FRAMES
    for shot in dict.fromkeys(shots[window.start] for window in windows):
        own = [window for window in windows if shots[window.start] == shot]
        # If every shot is a single frame, one window holds them all.
        frames = np.union1d(np.flatnonzero(shots == shot), own[0]).tolist()
        plan += plan_segments(frames, own, len(plan), margin)

    frames = [segment.frames for segment in plan]
    fillings: dict[int, range] = {}
    for window in windows if len(keys) < store.num_frames else ():
        previous = fillings.get(len(frames) - 1)  # windows overlap, but parts share only a frame
        first = max(window.start, previous[-1] if previous else 0)
        fillings[len(frames)] = range(first, window.stop)
        frames.append(range(keys[first], keys[window[-1]] + 1))

    folder = RunPaths(store.run.absolute()).long_tracks
    key = LONG_TRACKS.key(store.keys, config)
    files = WindowResults(folder, frames, key, SegmentTracks.from_arrays)
    return LongTrackFiles(plan, files, fillings)


def _track_shot(
    tracks: LongTrackFiles,
    config: Config,
    shots: Sequence[Sequence[int]],
    store: Store,
    device: torch.device,
    shot: int,
) -> None:
    """Track and save the missing segments of a shot in order, while the next ones are opened."""
    segments = [tracks.plan[index] for index in shots[shot]]
    matches = _load_matches(store, config)
    store = select_key_frames(store)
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
                index = opened.segment.index
                inputs = list(map(read, opened.segment.inputs))
                history = partial(
                    assemble_files, tracks.files.windows, range(index), lambda k: read(k).tracks
                )
                tracks.files.write(index, track_segment(opened, store, inputs, history).to_arrays())
                store.release()
                advance[index](counts[index])


def _fill_parts(
    tracks: LongTrackFiles, indices: Sequence[int], store: Store, config: Config
) -> None:
    """Compute and save some of `LongTrackFiles.fillings`."""
    scene = SceneAnalysis(store)
    matches = _load_matches(store, config)
    spans = tracks.files.windows
    with progress_bar("filling in", sum(len(spans[k]) for k in indices), unit="frames") as bar:
        for index in indices:
            keys = tracks.fillings[index]
            filled = fill_tracks(
                tracks.read_key_frames(keys), store.key_frames[keys], scene, matches
            )
            tracks.files.write(index, SegmentTracks.from_tracks(filled, spans[index]).to_arrays())
            bar.update(len(spans[index]))


def _load_matches(store: Store, config: Config) -> Tracks | None:
    matches = load_matches(store.run) if config.tracking.imported_tracks else None
    return None if matches is None else extend_to_key_frames(matches, store)


def assemble_files(
    spans: Sequence[Sequence[int]],
    indices: Iterable[int],
    read: Callable[[int], LongTracks],
    frames: Sequence[int],
) -> LongTracks | None:
    """Join the tracks that some files have in ascending frames; None if their spans have none."""
    parts = []
    for index in indices:
        if spans[index][-1] < frames[0] or spans[index][0] > frames[-1]:
            continue
        _, own, columns = np.intersect1d(spans[index], frames, return_indices=True)
        if len(own):
            parts.append((read(index).select_frames(own), columns))
    return LongTracks.assemble(parts, len(frames)) if parts else None
