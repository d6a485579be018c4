"""Find the run folder and the video of a command, and protect them. This needs no PyTorch."""

import logging
import os
from pathlib import Path
from typing import TYPE_CHECKING

from omni.config import DataConfig
from omni.errors import OmniError
from omni.io.protection import ProtectedInputs
from omni.io.video.media import expand_video_glob, require_media
from omni.io.video.source import VideoSource, open_video
from omni.pipeline.videos import default_folder, find_other_video, open_source_video
from omni.storage.layout import RunPaths
from omni.storage.manifest import read_source_record
from omni.storage.settings import resolve_settings

if TYPE_CHECKING:
    from omni.pipeline.run import Run

__all__ = ["locate_run", "protect_inputs", "unpack_run"]

log = logging.getLogger(__name__)


def protect_inputs(out: Path | str, run: Run | Path | str, *inputs: object) -> None:
    """Check the output of a command that takes a run, its folder or its video.

    Raises:
        OmniError: Writing `out` would damage the run, its video or one of `inputs`.
    """
    folder = Path(run) if isinstance(run, str | os.PathLike) else run.folder
    if not RunPaths(folder).is_run:
        inputs = (folder, *inputs)  # it is a video
        folder = default_folder(folder, None)
    ProtectedInputs(*inputs, run=folder).check_output(out)


def unpack_run(
    run: Run | Path | str, video: Path | str | None, device: str | None
) -> tuple[Path | str, Path | str | None, str | None]:
    """Replace an open run by its folder, and default to its video and device."""
    if isinstance(run, str | os.PathLike):
        return run, video, device
    return run.folder, video or run.video.path, device or str(run.device)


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
    require_media(first)  # the settings of a new run wait for PyTorch to name the device
    folder = default_folder(first, None)
    data = resolve_settings(folder).data
    fingerprint = read_source_record(folder).get("fingerprint")
    source = open_video(first, data, fingerprint=fingerprint)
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
