"""Recognize a video file, an image sequence, a stack or an animation, and list its frames."""

import glob
import logging
import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from omni.errors import OmniError
from omni.geometry.raster import Raster
from omni.geometry.timeline import Timeline
from omni.io.images.display import drop_alpha
from omni.io.images.numbering import list_sequence_files, parse_frame_numbers
from omni.io.images.reading import (
    IMAGE_SUFFIXES,
    list_images,
    read_image,
    read_image_fps,
    read_image_raster,
    require_single_sequence,
)
from omni.io.images.stacks import (
    ANIMATED_SUFFIXES,
    read_animation,
    read_animation_times,
    read_array,
    read_array_shape,
    read_tiff,
    read_tiff_fps,
    read_tiff_shape,
)

if TYPE_CHECKING:  # Reading the tracks of a run does not need to load FFmpeg.
    from omni.io.video.decoding import VideoInfo

__all__ = ["Media", "expand_video_glob", "open_media", "read_raster", "require_media"]

_log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Media:
    """All frames of a file or image sequence, before any selection.

    Attributes:
        path: File, folder or pattern given by the user.
        size: Displayed size (H, W), or None for a sequence, where each file has its own header.
        timeline: Numbers and times of all frames.
        read: Function that yields the (H, W, 3) frames at given positions in their native dtype,
            in any working directory.
        files: The single file, or one file per frame of a sequence.
        is_partial: Whether probing stopped early, so that the video file may have more frames.
        info: Properties of a video file; None for other inputs.
    """

    path: Path
    size: tuple[int, int] | None
    timeline: Timeline
    read: Callable[[range], Iterator[np.ndarray]]
    files: list[Path]
    is_partial: bool = False
    info: VideoInfo | None = None

    @property
    def is_sequence(self) -> bool:
        """Whether each frame is a file."""
        return self.size is None

    def keep_border(self) -> Media:
        """Return the same input with the pixels outside the clean aperture of a video file."""
        if self.info is None or not any(self.info.display.border):
            return self
        info = replace(self.info, display=self.info.display.keep_border())
        return replace(_open_video(self.path, info), timeline=self.timeline)

    def __len__(self) -> int:
        return len(self.timeline.times)


def expand_video_glob(video: Path) -> list[Path]:
    """Expand a glob such as `*.mp4` into videos, since Windows shells do not expand it.

    A pattern that matches only images denotes one sequence and is returned unexpanded, as is a path
    that exists or matches nothing.
    """
    folder = glob.escape(str(video.parent)) if video.parent.is_dir() else video.parent
    names = [] if video.exists() else glob.glob(str(Path(folder, video.name)))
    matches = [Path(name) for name in sorted(names)]
    if all(path.suffix.lower() in IMAGE_SUFFIXES and path.is_file() for path in matches):
        return [video]
    return matches


def require_media(path: Path) -> None:
    """Raise `OmniError` unless a file or folder exists, or a pattern matches images."""
    if not path.exists() and not list_sequence_files(path):
        raise OmniError(
            f"{path} does not exist: give a video file, a folder of frames, or a pattern such as "
            "plate.####.exr"
        )


def open_media(
    path: Path,
    stop: int,
    is_seekable: bool = False,
    count_needed: Callable[[Timeline], int] | None = None,
) -> Media:
    """Open any supported input, probing at most `stop` frames of a video file (0 for all).

    See `probe_video` for `is_seekable` and `count_needed`.

    Raises:
        OmniError: The input is missing, unreadable or a single image, or mixes sequences.
    """
    require_media(path)
    if path.is_dir():
        return _open_sequence(path, list_images(path))
    if not path.exists():
        return _open_sequence(path, require_single_sequence(list_sequence_files(path), path))
    if not path.is_file():
        raise OmniError(f"{path} is neither a file nor a folder: give a video file")
    suffix = path.suffix.lower()
    if suffix in (".npy", ".npz"):
        return _open_stack(path, *read_array_shape(path), math.nan, read_array)
    if suffix in (".tif", ".tiff"):
        return _open_stack(path, *read_tiff_shape(path), read_tiff_fps(path), read_tiff)
    if suffix in ANIMATED_SUFFIXES:
        seconds = read_animation_times(path)
        if len(seconds) > 1:
            return _open_animation(path, seconds)
    if suffix in IMAGE_SUFFIXES:
        raise OmniError(
            f"{path} is a single image: give its folder, or a pattern such as "
            f"{path.with_name(path.stem.rstrip('0123456789') + '####' + path.suffix)}"
        )
    with open(path, "rb") as file:
        if file.read(132)[128:] == b"DICM":
            raise OmniError(f"{path} is DICOM, which omni does not read: save it as a TIFF stack")
    from omni.io.video.probing import probe_video

    return _open_video(path, probe_video(path, stop, is_seekable, count_needed))


def read_raster(path: Path, size: tuple[int, int]) -> Raster | None:
    """Read only the raster of an input that was tracked at `size` (H, W).

    Returns:
        None if its pixels are stored as they are displayed, or if it has another size.

    Raises:
        OmniError: The input is unreadable.
    """
    rasters: list[Raster | None] = []
    if not path.is_file():
        files = list_images(path) if path.is_dir() else list_sequence_files(path)
        rasters = [read_image_raster(file) for file in files[:1]]
    elif path.suffix.lower() not in (*IMAGE_SUFFIXES, ".npy", ".npz"):
        from omni.io.video.decoding import decode_frames

        for frame, display in decode_frames(path, range(1)):
            stored = frame.height, frame.width
            rasters = [display.to_raster(stored), display.keep_border().to_raster(stored)]
    return next((raster for raster in rasters if raster and raster.displayed_size == size), None)


def _open_video(path: Path, info: VideoInfo) -> Media:
    return Media(
        path,
        info.display.size(info.properties.size),
        info.timeline,
        partial(_read_video, path.absolute(), info),
        [path],
        info.is_partial,
        info,
    )


def _read_video(path: Path, info: VideoInfo, frames: range) -> Iterator[np.ndarray]:
    from omni.io.video.decoding import decode_images

    yield from map(drop_alpha, decode_images(path, frames, info))


def _read_files(files: list[Path], frames: range) -> Iterator[np.ndarray]:
    return (read_image(files[position]) for position in frames)


def _open_sequence(path: Path, files: list[Path]) -> Media:
    numbers = parse_frame_numbers([file.stem for file in files])
    if numbers is None or len(set(numbers)) < len(numbers):
        numbers = list(range(len(files)))
        _log.warning(
            "the names in %s have no distinct frame numbers: counting from 0 in the order %s",
            path,
            ", ".join(file.name for file in files[:3]) + (", ..." if len(files) > 3 else ""),
        )
    elif numbers[-1] - numbers[0] >= len(numbers):
        gaps = numbers[-1] - numbers[0] + 1 - len(numbers)
        steps = set(np.diff(numbers).tolist())
        if len(steps) > 1:
            _log.warning(
                "%s lacks %d frames: treating the frames on both sides of each gap as adjacent",
                path,
                gaps,
            )

    read = partial(_read_files, [file.absolute() for file in files])
    timeline = Timeline.from_files(numbers, [file.name for file in files])
    return Media(path, None, timeline.with_rate(read_image_fps(files[0])), read, files)


def _open_stack(
    path: Path,
    count: int,
    size: tuple[int, int],
    fps: float,
    read_from: Callable[[Path, range], Iterator[np.ndarray]],
) -> Media:
    timeline = Timeline.uniform(count, fps)
    return Media(path, size, timeline, partial(read_from, path.absolute()), [path])


def _open_animation(path: Path, seconds: np.ndarray) -> Media:
    first = next(read_animation(path, [0]))
    timeline = Timeline.uniform(len(seconds), (len(seconds) - 1) / (seconds[-1] or math.nan))
    timeline = replace(timeline, seconds=seconds if seconds[-1] else timeline.seconds)
    size = first.shape[:2]
    return Media(path, size, timeline, partial(read_animation, path.absolute()), [path])
