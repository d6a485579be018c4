"""The long tracks stage: track sampled points through each shot with optical flow.

The fit learns from these tracks, and every query is interpolated between them.
"""

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from itertools import groupby

import numpy as np
import torch

from omni.cluster.api import Cluster
from omni.config import Config, TrackingConfig
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.segments import (
    Segment,
    SegmentTracks,
    estimate_tracks,
    plan_segments,
    track_segment,
)
from omni.correspondences.tracker import FlowTracker
from omni.field.windows import split_by_change
from omni.pipeline.stages.matches import load_matches
from omni.pipeline.stages.workers import run_windows
from omni.runtime.device import choose_device
from omni.runtime.progress import limit_progress, progress_bar
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.report import record_stage
from omni.storage.results import WindowResults
from omni.storage.stage import LONG_TRACKS
from omni.storage.store import Store

__all__ = ["LongTrackFiles", "compute_long_tracks", "locate_long_tracks"]

log = logging.getLogger(__name__)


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
        parts = []
        for index, frames in enumerate(map(np.array, self.files.windows)):
            if len(columns := np.flatnonzero((frames >= span.start) & (frames < span.stop))):
                tracks = self.files.read(index).tracks.select_frames(columns)
                parts.append((tracks, frames[columns] - span.start))
        return LongTracks.assemble(parts, len(span))

    def list_missing(self) -> list[int]:
        """List the segments that are not up to date, or continue the tracks of one that is not."""
        missing = set(self.files.list_missing())
        for index, segment in enumerate(self.plan):
            if missing.intersection(segment.inputs):
                missing.add(index)
        return sorted(missing)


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
    shots = [np.flatnonzero(store.shots == shot).tolist() for shot in np.unique(store.shots)]
    plan = list[Segment]()
    # If every shot is a single frame, the whole video is the one window of the field.
    for shot in [shot for shot in shots if len(shot) > 1] or [list(store.span)]:
        spans = split_by_change(store, config, shot, config.sampling.segment)
        plan += plan_segments(shot, spans, len(plan))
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
    """Track and save the missing segments of a shot in order."""
    # The other tracking settings have their defaults, so that changing them keeps the fit valid.
    settings = TrackingConfig(redetection=config.tracking.redetection)
    tracker, plan = FlowTracker(store, settings, load_matches(store.run), device), tracks.plan
    counts = {index: estimate_tracks(plan[index], store, config) for index in shots[shot]}
    with progress_bar("long tracks", sum(counts.values()), unit="tracks") as bar:
        for index, count in counts.items():
            inputs = [tracks.files.read(other) for other in plan[index].inputs]
            advance = limit_progress(bar.update, count)
            result = track_segment(tracker, config, plan[index], inputs, advance)
            tracks.files.write(index, result.to_arrays())
            store.release()
            advance(count)
