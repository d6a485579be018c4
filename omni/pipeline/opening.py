"""Open the run of a command that accepts a run folder or a video, and complete its stages."""

import logging
from dataclasses import replace
from pathlib import Path

from omni.config import Config, DataConfig
from omni.errors import OmniError
from omni.io.video.media import expand_video_glob
from omni.io.video.source import VideoSource, open_configured_video
from omni.pipeline.loading import load
from omni.pipeline.optimize import execute
from omni.pipeline.run import Run
from omni.pipeline.stored import LongTrackReader, has_usable_fit
from omni.pipeline.validation import open_inputs
from omni.pipeline.videos import (
    default_folder,
    find_other_video,
    is_preprocessed,
    open_source_video,
)
from omni.runtime.device import choose_device
from omni.storage.layout import RunPaths
from omni.storage.manifest import read_source_record
from omni.storage.settings import apply_thread_limit, inference_device, resolve_settings
from omni.storage.stage import CUTOUTS, FIT, Stage
from omni.storage.store import Store

__all__ = ["locate_run", "open_run", "unpack_run"]

log = logging.getLogger(__name__)


def unpack_run(
    run: Run | Path | str, video: Path | str | None, device: str | None
) -> tuple[Path | str, Path | str | None, str | None]:
    """Replace an open run by its folder, and default to its video and device."""
    if isinstance(run, Run):
        return run.folder, video or run.video.path, device or str(run.device)
    return run, video, device


def locate_run(path: Path | str, video: Path | str | None) -> tuple[Path, VideoSource]:
    """Return the run folder, which need not exist, and the video. Nothing is written.

    Args:
        path: A run folder, or a video file, folder of frames or pattern.
        video: New location of a run folder's video.

    Raises:
        OmniError: The video is unreadable, or the run belongs to another video.
    """
    path = Path(path)
    if RunPaths(path).is_run:
        return path, open_source_video(path, video)
    if video is not None:
        raise OmniError(f"--video applies to a run folder, but {path} is not one: omit --video")
    first, *others = expand_video_glob(path)
    if others:
        raise OmniError(f"{path} matches {1 + len(others)} videos: give one")
    folder = default_folder(first, None)
    data = resolve_settings(folder).data
    fingerprint = read_source_record(folder).get("fingerprint")
    source = open_configured_video(first, data, fingerprint=fingerprint)
    if other := find_other_video(source, folder):
        raise OmniError(
            f"{folder} holds the run of another video, {other}: run `omni optimize {first} -o RUN` "
            "with a new folder, then give that folder"
        )
    _warn_if_partial(folder, source, data)
    return folder, source


def _warn_if_partial(folder: Path, source: VideoSource, data: DataConfig) -> None:
    """Warn that a video inherits the frame selection or region of its run."""
    limits = []
    if len(source) < len(source.media) or source.media.is_partial:
        first, last = source.timeline.numbers[[0, -1]]
        limits.append(f"{len(source)} frames ({first:g} to {last:g})")
    if source.crop not in (None, (0, 0, *source.size[::-1])):
        limits.append(f"the region {data.region}")
    if limits:
        log.warning(
            "using only %s of %s, as selected for its run %s. For the whole video, run "
            "`omni optimize %s -o NEW_RUN` and give NEW_RUN instead of the video",
            " and ".join(limits),
            source.path,
            folder,
            source.path,
        )


def open_run(
    path: Path | str,
    source: VideoSource,
    needs: Stage = FIT,
    device: str | None = None,
) -> Run:
    """Start, resume or update the stages that a command needs, and open the run.

    A run that is named by its folder is never fitted: its fit is used as it is, with a warning if
    it is not complete. The folder is only locked if a stage has to run.

    Args:
        path: The run folder or video that was passed to `locate_run`.
        source: The video that `locate_run` returned.
        needs: FLOW, OBJECTS or FIT, which is completed with the stages before it.
        device: auto, cpu, cuda, cuda:N or mps. Defaults to the run's setting, which is not changed.

    Raises:
        OmniError: The device is unavailable, a stage fails, or another process holds the run.
    """
    source = replace(source, curve=None)  # stages apply their own contrast enhancement
    is_run = RunPaths(Path(path)).is_run
    folder = Path(path) if is_run else default_folder(source.path, None)
    if device:
        choose_device(device, "--device cpu")  # the settings would suggest --set instead
    config = resolve_settings(folder, None, [f"device={device}"] if device else [])
    device = inference_device(config, device)
    fits = needs == FIT and not is_run
    preprocessing = CUTOUTS if needs == FIT else needs
    is_ready = is_preprocessed(folder, source, preprocessing)
    if not is_ready or (fits and not _is_fitted(folder, config)):
        inputs = open_inputs(
            "fit" if fits else "preprocess",
            source.path,
            folder,
            {},
            continues=RunPaths(folder).is_run,
            device=device,
        )
        # An application adds stages to the stored frames, even if omni would now read them anew.
        config = execute(replace(inputs, video=source), needs=preprocessing).config
    if needs == FIT:
        return load(folder, device=device, video=source)
    apply_thread_limit(config)
    return Run(folder, config, device, source)


def _is_fitted(folder: Path, config: Config) -> bool:
    """Return whether a preprocessed run has its long tracks and its fit, of any release."""
    store = Store.open(folder)
    long_tracks = LongTrackReader(store, config)
    return long_tracks.exist() and has_usable_fit(store, config, long_tracks)
