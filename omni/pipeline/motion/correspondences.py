"""The long tracks stage: track sampled points through each shot with optical flow.

The fit learns from these tracks, and every query is interpolated between them.
"""

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import lru_cache, partial
from itertools import groupby
from typing import NamedTuple

import numpy as np
import torch

from omni.cluster.api import Cluster
from omni.config import Config
from omni.correspondences.filling import extend_to_key_frames, fill_tracks
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.passes import (
    MARGIN_FRAMES,
    OpenPass,
    PassTracks,
    WindowPass,
    count_tracks,
    open_pass,
    plan_passes,
    track_pass,
)
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.subsampling import as_slice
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

__all__ = [
    "LongTrackFiles",
    "assemble_files",
    "complete_files",
    "compute_long_tracks",
    "locate_long_tracks",
]

log = logging.getLogger(__name__)

CACHED_PASSES = 4
"""Number of finished passes that stay in memory while a shot is tracked."""


class _Filling(NamedTuple):
    """Consecutive `keys` of a shot, whose tracks in some `sources` get the frames between them."""

    keys: range
    sources: list[int]


@dataclass(frozen=True)
class LongTrackFiles:
    """The stored long tracks of a video, which need not exist. Dictionaries are by file index.

    Attributes:
        passes: The passes through the windows, which count key frames.
        fillings: The parts that have the other frames too, unless all are key frames.
        shown: The frames of each file that `read` joins.
        spans: The files of each span of a long video, or else all. None depends on a later one.
        files: The files.
    """

    passes: dict[int, WindowPass]
    fillings: dict[int, _Filling]
    shown: dict[int, Sequence[int]]
    spans: list[range]
    files: WindowResults[PassTracks]

    def read(self, span: range) -> LongTracks:
        """Load the tracks that exist in any of some consecutive frames of one shot.

        Raises:
            DamagedError: A file is missing, damaged or out of date.
        """
        return self._read(self.shown, span)

    def read_key_frames(self, span: range, indices: Iterable[int] | None = None) -> LongTracks:
        """Do the same in the frames of `select_key_frames`, with all passes or some."""
        return self._read({k: self.files.windows[k] for k in indices or self.passes}, span)

    def list_missing(self, indices: Sequence[int] | None = None) -> list[int]:
        """List the files, among all or some, that are outdated or computed from one that is."""
        missing = set(self.files.list_missing(indices))
        for index in range(len(self.files.windows)) if indices is None else indices:
            window = self.passes.get(index)
            if missing.intersection(window.inputs if window else self.fillings[index].sources):
                missing.add(index)
        return sorted(missing)

    def split_passes(self) -> tuple[list[int], list[int]]:
        """List the files of the last span's forward pass, which the next needs, and the others."""
        own = self.spans[-1]
        forward = [k for k in own if k in self.passes and self.passes[k].direction > 0]
        return forward, [k for k in own if k not in forward]

    def summarize(self, store: Store) -> dict[str, list]:
        """Return the entries of the report."""
        ends = [[s.frames[0], s.frames[-1]] for s in self.passes.values() if s.direction > 0]
        return {"segments": store.key_frames[ends].tolist()}

    def _read(self, frames: Mapping[int, Sequence[int]], span: range) -> LongTracks:
        tracks = assemble_files(frames, lambda index: self.files.read(index).tracks, span)
        assert tracks is not None
        return tracks


def compute_long_tracks(
    store: Store, config: Config, cluster: Cluster | None = None
) -> LongTrackFiles:
    """Complete the long tracks of a preprocessed video, and record the stage in the report.

    The shots of each span are tracked in parallel, on this machine or on a cluster.

    Raises:
        Interrupted: A stop signal was received. The finished passes are kept.
        OmniError: The run is locked or not writable, the device is unavailable, or a job failed.
    """
    tracks = locate_long_tracks(store, config)
    if not (missing := tracks.list_missing()):
        log.info("the long tracks stage is up to date")
        return tracks
    device = choose_device(config.device)
    with lock_run(store.run), record_stage(store.run, LONG_TRACKS.name, tracks.files.key) as record:
        tracks.files.remove_other_windows(missing)
        for video in store.iter_beginnings():
            own = locate_long_tracks(video, config)
            pending = [k for k in missing if k in own.spans[-1]]
            tracked = (k for k in pending if k in own.passes)
            if shots := [[*g] for _, g in groupby(tracked, lambda k: tracks.passes[k].shot[0])]:
                longest = [max((own.passes[k].reach for k in shot), key=len) for shot in shots]
                task = partial(_track_shot, own, config, shots)
                run_windows(
                    task, longest, range(len(shots)), video, config, device, cluster, "shots"
                )
            _fill_parts(own, [k for k in pending if k in own.fillings], video, config)
        record |= tracks.summarize(store)
    return tracks


def complete_files(
    tracks: LongTrackFiles, indices: list[int], store: Store, config: Config
) -> None:
    """Compute some files of the last span in this process, given those that they continue."""
    if tracked := [k for k in indices if k in tracks.passes]:
        _track_shot(tracks, config, [tracked], store, choose_device(config.device), 0)
    _fill_parts(tracks, indices[len(tracked) :], store, config)


def locate_long_tracks(store: Store, config: Config) -> LongTrackFiles:
    """Return the files of the long tracks, without computing the missing ones."""
    keys = store.key_frames
    shots = store.shots[keys]
    all_windows = count_in_key_frames(store, plan_windows(store, config))
    has_matches = store.keys[MATCHES.name] and config.tracking.imported_tracks
    passes: dict[int, WindowPass] = {}
    fillings: dict[int, _Filling] = {}
    shown: dict[int, Sequence[int]] = {}
    times: list[Sequence[int]] = []
    spans: list[range] = []
    file_keys: list[str] = []
    latest: dict[int, WindowPass] = {}  # of the forward pass, by shot
    for frames in store.list_spans():
        first, last = keys.searchsorted([frames[0], frames[-1]]).tolist()
        windows = [window for window in all_windows if first < window[-1] <= last]
        # Another tracker may follow a point through any occlusion.
        margin = max([MARGIN_FRAMES, *map(len, windows)]) if has_matches else MARGIN_FRAMES
        begin = len(times)
        sources = [each.index for each in latest.values()]
        for shot in dict.fromkeys(shots[window.start] for window in windows):
            own = [window for window in windows if shots[window.start] == shot]
            # If every shot is a single frame, one window holds them all.
            members = np.union1d(np.flatnonzero(shots[: last + 1] == shot), own[0]).tolist()
            is_long = bool(store.spans) and (shot in latest or shot == shots[last])
            for each in plan_passes(members, own, len(times), margin, latest.get(shot), is_long):
                passes[each.index] = each
                times.append(each.frames)
                if each.direction > 0:
                    latest[shot] = each
        new = range(begin, len(times))
        sources += new

        # Windows overlap, but the parts that are filled in share only a frame.
        parts: list[_Filling] = []
        for window in windows:
            start = max(window.start, parts[-1].keys[-1] if parts else first)
            parts.append(_Filling(range(start, window.stop), sources))
        is_filled = last - first < len(frames) - 1
        parts = parts if is_filled else []
        for index in new:
            counted, real = times[index], keys[times[index]]
            is_earlier = passes[index].direction < 0 and counted[-1] <= first
            if is_earlier and real[-1] - real[0] >= len(real):
                runs = np.split(counted, np.flatnonzero(np.diff(counted) > 1) + 1)
                parts += [_Filling(range(run[0], run[-1] + 1), [index]) for run in runs]
            elif is_earlier or not is_filled:
                shown[index] = real.tolist()
        for part in parts:
            fillings[len(times)] = part
            shown[len(times)] = range(keys[part.keys[0]], keys[part.keys[-1]] + 1)
            times.append(shown[len(times)])
        spans.append(range(begin, len(times)))
        file_keys += [LONG_TRACKS.key(store.hash_up_to(frames[-1]), config)] * len(spans[-1])

    folder = RunPaths(store.run.absolute()).long_tracks
    files = WindowResults(folder, times, file_keys, PassTracks.from_arrays)
    return LongTrackFiles(passes, fillings, shown, spans, files)


def _track_shot(
    tracks: LongTrackFiles,
    config: Config,
    shots: Sequence[Sequence[int]],
    store: Store,
    device: torch.device,
    shot: int,
) -> None:
    """Track and save some passes of the last span in order, while the next ones are opened."""
    passes = [tracks.passes[k] for k in shots[shot]]
    matches = _load_matches(store, config)
    store = select_key_frames(store)
    counts = {window.index: count_tracks(window, store.size, config) for window in passes}
    longest = max(len(window.reach) for window in passes)
    threads = count_threads(estimate_window_memory(config, longest, store.size))
    read = lru_cache(CACHED_PASSES)(tracks.files.read)
    with progress_bar("long tracks", sum(counts.values()), unit="tracks") as bar:
        advance = {index: limit_progress(bar.update, count) for index, count in counts.items()}

        def prepare(window: WindowPass) -> OpenPass:
            return open_pass(window, store, config, matches, device, advance[window.index])

        with closing(run_tasks(prepare, passes, threads, threads + 1)) as prepared:
            for opened in prepared:
                index = opened.window.index
                inputs = list(map(read, opened.window.inputs))
                # Other backward passes may be running meanwhile.
                earlier = {
                    k: other.frames
                    for k, other in tracks.passes.items()
                    if k < index
                    and (
                        other.direction > 0
                        or (k in tracks.spans[-1] and opened.window.direction < 0)
                    )
                }
                history = partial(assemble_files, earlier, lambda k: read(k).tracks)
                tracks.files.write(index, track_pass(opened, store, inputs, history).to_arrays())
                store.release()
                advance[index](counts[index])


def _fill_parts(
    tracks: LongTrackFiles, indices: Sequence[int], store: Store, config: Config
) -> None:
    """Compute and save some of `LongTrackFiles.fillings`."""
    if not indices:
        return
    scene = SceneAnalysis(store)
    matches = _load_matches(store, config)
    spans = tracks.files.windows
    with progress_bar("filling in", sum(len(spans[k]) for k in indices), unit="frames") as bar:
        for index in indices:
            keys, sources = tracks.fillings[index]
            known = tracks.read_key_frames(keys, sources)
            filled = fill_tracks(known, store.key_frames[keys], scene, matches)
            tracks.files.write(index, PassTracks.from_tracks(filled, spans[index]).to_arrays())
            bar.update(len(spans[index]))


def _load_matches(store: Store, config: Config) -> Tracks | None:
    matches = load_matches(store.run) if config.tracking.imported_tracks else None
    return None if matches is None else extend_to_key_frames(matches, store)


def assemble_files(
    spans: Mapping[int, Sequence[int]],
    read: Callable[[int], LongTracks],
    frames: Sequence[int],
) -> LongTracks | None:
    """Join the tracks in ascending frames, given the frames of some files; None without any."""
    parts = []
    for index in spans:
        if spans[index][-1] < frames[0] or spans[index][0] > frames[-1]:
            continue
        _, own, columns = np.intersect1d(spans[index], frames, return_indices=True)
        if len(own):
            parts.append((read(index).select_frames(as_slice(own)), columns))
    return LongTracks.assemble(parts, len(frames)) if parts else None
