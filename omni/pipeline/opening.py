"""Open the run of a command that accepts a run folder or a video, and complete its stages."""

from dataclasses import replace
from pathlib import Path

from omni.config import Config
from omni.io.video.source import VideoSource
from omni.pipeline.loading import load
from omni.pipeline.optimize import execute
from omni.pipeline.run import Run
from omni.pipeline.stored import LongTrackReader, has_usable_fit
from omni.pipeline.validation import open_inputs
from omni.pipeline.videos import (
    default_folder,
    is_preprocessed,
)
from omni.runtime.device import choose_device
from omni.storage.layout import RunPaths
from omni.storage.recipe import Stage
from omni.storage.settings import apply_thread_limit, inference_device, resolve_settings
from omni.storage.stage import CUTOUTS, FIT
from omni.storage.store import Store

__all__ = ["open_run"]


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
        needs: FLOW or FIT, which is completed with the stages before it.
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
        if not RunPaths(folder).has_previous:
            inputs = replace(inputs, video=source)
        config = execute(inputs, needs=preprocessing).config
    if needs == FIT:
        return load(folder, device=device, video=source)
    apply_thread_limit(config)
    return Run(folder, config, device, source)


def _is_fitted(folder: Path, config: Config) -> bool:
    """Return whether a preprocessed run has its long tracks and its fit, of any release."""
    store = Store.open(folder)
    long_tracks = LongTrackReader(store, config)
    return long_tracks.exist() and has_usable_fit(store, config, long_tracks)
