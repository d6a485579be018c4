"""The long tracks stage: track sampled points through each window with optical flow.

The fit learns from these tracks, and every query is interpolated between them.
"""

from functools import partial

import torch

from omni.config import Config
from omni.correspondences.supervision import track_samples
from omni.io.tracks.api import Tracks
from omni.pipeline.run import Run
from omni.pipeline.stages.workers import run_windows
from omni.pipeline.state.long_tracks import LongTrackFiles
from omni.pipeline.state.status import hash_supervision
from omni.runtime.executor import Executor
from omni.storage.lock import lock_run
from omni.storage.report import record_stage
from omni.storage.store import Store
from omni.storage.window import select_window

__all__ = ["compute_long_tracks", "track_windows"]


def compute_long_tracks(run: Run, cluster: Executor | None = None) -> None:
    """Complete the long tracks of a preprocessed run, and record the stage in its report.

    Raises:
        OmniError: The run is locked or not writable, the device is unavailable, or a job failed.
    """
    files = run.state.plan_long_tracks(run.store)
    if not files.list_missing():
        return
    device, matches = run.device, run.state.load_matches()
    with lock_run(run.folder), record_stage(run.folder, "long_tracks") as record:
        run.state.write_settings()  # an interrupted command resumes with them
        track_windows(run.store, run.config, device, matches, cluster)
        record["windows"] = [[span[0], span[-1]] for span in files.windows]
        record["tracks"] = [len(files.read(index).xy) for index in range(len(files.windows))]
    run.state.reload()  # an open run may have fallen back to optical flow


def track_windows(
    store: Store,
    config: Config,
    device: torch.device,
    matches: Tracks | None = None,
    cluster: Executor | None = None,
) -> None:
    """Compute and save the long tracks of each window whose file is missing or out of date.

    Args:
        store: Preprocessed data of the run.
        config: Settings of the run.
        device: Device of the tracker's networks.
        matches: Tracks imported from another tracker.
        cluster: Cluster to use instead of this machine.

    Raises:
        OmniError: A file cannot be written, or a job failed.
    """
    files = LongTrackFiles.plan(store, config, hash_supervision(matches))
    files.prepare_folder()
    task = partial(_track_window, files, config, matches)
    run_windows(
        task, files.windows, files.list_missing(), store, config, device, cluster, store.run
    )


def _track_window(
    files: LongTrackFiles,
    config: Config,
    matches: Tracks | None,
    store: Store,
    device: torch.device,
    index: int,
) -> None:
    window = select_window(store, files.windows[index])
    files.write(index, track_samples(window, config, device, matches))
