"""Open runs without changing them."""

import logging
from pathlib import Path

import torch

from omni.errors import OmniError
from omni.field.checkpoint import load_checkpoint
from omni.field.loading import load_windows
from omni.io.video.source import VideoSource
from omni.pipeline.run import Run
from omni.pipeline.videos import (
    open_source_video,
)
from omni.runtime.arguments import validate_arguments
from omni.runtime.device import choose_device
from omni.storage.layout import RunPaths
from omni.storage.manifest import read_source_record
from omni.storage.report import describe_other_versions
from omni.storage.settings import apply_thread_limit, inference_device, resolve_settings
from omni.storage.stage import FIT, LONG_TRACKS
from omni.storage.store import Store
from omni.tracking.grid import check_output_frame

__all__ = ["as_run", "load", "load_store", "open_preprocessed"]

log = logging.getLogger(__name__)


@validate_arguments
def load(
    run: Run | Path | str,
    *,
    device: torch.device | str | None = None,
    video: VideoSource | Path | str | None = None,
) -> Run:
    """Open a preprocessed run without changing its folder.

    Logs a warning if the fit is missing, unfinished or out of date. Without a fit, tracks come from
    the long tracks alone. If these are missing, the first query computes and stores them, which
    needs write access. Settings come from RUN/config.yaml or, if that is missing, from the fit.
    A finished run of an earlier release is read as it was stored.

    Args:
        run: The run folder, or an open run to read again.
        device: Compute device (auto, cpu, cuda, cuda:N or mps). Defaults to the run's setting, or
            to auto if that device is unavailable.
        video: The source video, if it is already open, or its path if it has moved.

    Raises:
        OmniError: The run is missing, not preprocessed or damaged, the device is unavailable, or
            `video` is not its video.
    """
    store = Store.open(run.folder if isinstance(run, Run) else run)
    return load_store(store, None if device is None else str(device), video)


def load_store(
    store: Store, device: str | None = None, video: VideoSource | Path | str | None = None
) -> Run:
    """Do `load` with the frames of an open store, although more may have been finished since."""
    folder = store.run
    paths = RunPaths(folder)
    if paths.checkpoint.is_file() and not paths.config.is_file():
        state = load_checkpoint(paths.checkpoint)
        config = load_windows(paths.checkpoint, state, store, torch.device("cpu")).config
    else:
        config = resolve_settings(folder)
    if isinstance(video, Path | str):
        video = open_source_video(folder, video, "pass the path of that video as `video`")
    elif video is not None:
        recorded = read_source_record(folder).get("fingerprint", video.fingerprint)
        if recorded != video.fingerprint:
            raise OmniError(
                f"the open video {video.path} has other frames than {folder}: give the path of "
                "the run's video instead"
            )
    opened = Run(folder, config, inference_device(config, device), video)
    opened.use_store(store)
    if versions := describe_other_versions(folder, [LONG_TRACKS.name, FIT.name]):
        log.info("%s was made by %s: using the results that it has stored", folder, versions)
    if opened.fitted is None:
        log.warning("%s has no fit: its tracks come from the long tracks alone", folder)
    if "cutouts" in opened.store.pending:
        log.warning(
            "the objects have no optical flow of their own yet: for more accurate tracks, run "
            "`omni preprocess %s`",
            folder,
        )
    apply_thread_limit(config)
    return opened


def as_run(run: Run | Path | str, device: str | None = None) -> Run:
    """Load a run folder, or return a run that is already open.

    Raises:
        OmniError: The run cannot be loaded, or it is already open on a different device.
    """
    if not isinstance(run, Run):
        return load(run, device=device)
    if device is not None and choose_device(device, "--device cpu") != run.device:
        raise OmniError(
            f"device {device!r} was requested, but the run is already open on {run.device}: "
            f"omit the device, or reopen the run with omni.load(folder, device={device!r})"
        )
    return run


def open_preprocessed(folder: Path) -> Run:
    """Open a preprocessed run without loading its fit.

    Raises:
        OmniError: The settings are invalid, or the run is missing, not preprocessed or damaged.
    """
    run = Run(folder, resolve_settings(folder))
    check_output_frame(run.config, run.store.num_frames)
    return run
