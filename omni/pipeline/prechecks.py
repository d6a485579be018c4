"""Report the mistakes in a command that can be found before PyTorch is loaded, which takes seconds.

These checks only anticipate others: whatever opens an input validates it completely.
"""

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from omni.config.loading import check_settings
from omni.errors import OmniError
from omni.geometry.queries import parse_object, parse_points
from omni.io.video.media import expand_video_glob, require_media
from omni.io.video.selection import parse_frame_range, parse_region
from omni.pipeline.request import Request
from omni.pipeline.videos import default_folder
from omni.runtime.device import check_device_name
from omni.storage.layout import RunPaths
from omni.storage.store import Store

__all__ = ["check_inputs", "check_request", "require_run"]


def check_inputs(
    *videos: Path | None,
    run: object = None,
    objects: Iterable[str | Sequence[float]] = (),
    device: str | None = None,
    **paths: object,
) -> None:
    """Check that the inputs of a command exist and are well formed.

    Args:
        *videos: Videos or run folders.
        run: Folder of a preprocessed run.
        objects: Values of `--object`.
        device: Value of `--device`.
        **paths: Files or folders by option name. Other values, such as arrays, are skipped.

    Raises:
        OmniError: An input is missing or malformed.
    """
    if device:
        check_device_name(device)
    for value in objects:
        parse_object(value)
    for pattern in filter(None, videos):
        for video in expand_video_glob(pattern):
            require_media(video)
    if isinstance(run, Path):
        Store.open(run)
    for name, path in paths.items():
        if isinstance(path, Path) and not path.exists():
            raise OmniError(f"--{name} {path} does not exist: check the path")


def require_run(folder: Path) -> None:
    """Raise `OmniError` unless a folder holds a run, finished or not."""
    if not RunPaths(folder).is_run:
        raise OmniError(f"{folder} is not a run folder: make one with `omni optimize VIDEO`")


def check_request(video: Path, out: Path | None, options: Mapping[str, Any]) -> None:
    """Check the options of a command that processes a video, or continues a run.

    Raises:
        OmniError: An input is missing, a setting is invalid, or options contradict each other.
    """
    request = Request(**options)
    if RunPaths(video).is_run:  # Its saved options complete the given ones.
        check_settings(options.get("config"), ())
        data = check_settings(None, request.settings).data
    else:
        request.check()
        data = check_settings(options.get("config"), request.settings).data
    if data.frames:
        parse_frame_range(data.frames)
    if data.region:
        parse_region(data.region)
    if request.points:
        parse_points(request.points)
    has_run = RunPaths(default_folder(video, out)).is_run  # its frames can replace the video
    files = request.select(("masks", "queries", "matches"))
    check_inputs(None if has_run else video, objects=request.objects, **files)
