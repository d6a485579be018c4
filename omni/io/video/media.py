"""Recognize a video file, an image sequence, a stack or an animation, and list its frames."""

import glob
import logging
import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from omni.errors import OmniError, wrap_errors
from omni.geometry.raster import Raster
from omni.geometry.timeline import Timeline
from omni.io.images.display import drop_alpha
from omni.io.images.listing import (
    IMAGE_SUFFIXES,
    find_images,
    is_still,
    is_video,
    list_files,
    require_single_sequence,
    select_by_content,
    select_images,
)
from omni.io.images.numbering import (
    frame_stem,
    list_sequence_files,
    parse_frame_numbers,
)
from omni.io.images.reading import (
    read_image,
    read_image_raster,
    read_image_shape,
    read_image_timing,
    require_no_blocks,
)
from omni.io.images.stacks import (
    ANIMATED_SUFFIXES,
    read_animation,
    read_animation_times,
    read_array,
    read_array_shape,
)
from omni.io.images.tiff_blocks import BLOCK_DOUBT, require_colors
from omni.io.images.tiff_pages import is_tiff
from omni.io.images.tiff_planes import Plane, read_planes
from omni.io.images.tiff_sets import open_stacks
from omni.io.images.tiff_stacks import TiffStack, list_first_series, open_stack
from omni.io.video.matrices import COMMON_MATRICES

if TYPE_CHECKING:  # Reading the tracks of a run does not need to load FFmpeg.
    from omni.io.video.decoding import VideoInfo

__all__ = [
    "Media",
    "expand_video_glob",
    "open_media",
    "open_media_as_before",
    "read_raster",
    "require_media",
]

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
        files: The single file, the stacks of a recording, or one file per frame of a sequence.
        is_partial: Whether probing stopped early, so that the video file may have more frames.
        info: Properties of a video file; None for other inputs.
        read_masks: Like `read`, with the alpha and the labels that `read` drops from a stack or an
            animation; None for other inputs.
        rate_problem: Why the stated frame rate cannot be used, to follow the path; else empty.
        conversion: Name of an uncommon step by which `read` gets RGB, for the fingerprint.
        is_as_before: Whether it comes from `open_media_as_before`.
        planes: Where each frame of TIFF stacks is stored; empty for other inputs.
    """

    path: Path
    size: tuple[int, int] | None
    timeline: Timeline
    read: Callable[[range], Iterator[np.ndarray]]
    files: list[Path]
    is_partial: bool = False
    info: VideoInfo | None = None
    read_masks: Callable[[range], Iterator[np.ndarray]] | None = None
    rate_problem: str = ""
    conversion: str = ""
    is_as_before: bool = False
    planes: Sequence[Plane] = ()

    @property
    def is_sequence(self) -> bool:
        """Whether each frame is a file."""
        return self.size is None

    def keep_border(self) -> Media:
        """Return the same input with the pixels outside the clean aperture of a video file."""
        if self.info is None or not any(self.info.display.border):
            return self
        info = replace(self.info, display=self.info.display.keep_border())
        video = _open_video(self.path, info)
        return replace(video, timeline=self.timeline, is_as_before=self.is_as_before)

    def __len__(self) -> int:
        return len(self.timeline.times)


def expand_video_glob(video: Path) -> list[Path]:
    """Expand a glob such as `*.mp4` into videos, since Windows shells do not expand it.

    A pattern that matches images and no videos or folders denotes one sequence and is returned
    unexpanded, as is a path that exists or matches nothing.
    """
    folder = glob.escape(str(video.parent)) if video.parent.is_dir() else video.parent
    names = [] if video.exists() else glob.glob(str(Path(folder, video.name)))
    matches = [Path(name) for name in sorted(names)]
    if not all(map(Path.is_file, matches)):
        return matches
    images = set(select_images(matches))
    others = [path for path in matches if path not in images]
    has_videos = others and (not images or select_by_content(others, is_video))
    return matches if has_videos else [video]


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
        OmniError: The input is missing, unreadable or a single image, or mixes sequences, or it is
            a stack with a defect among the needed frames.
    """
    require_media(path)
    if path.is_dir() or not path.exists():
        files = find_images(path)
        if _starts_with_stack(files):
            return _open_tiff(path, *open_stacks(path, files), stop, count_needed)
        return _open_sequence(path, require_no_blocks(require_single_sequence(files, path), path))
    if not path.is_file():
        raise OmniError(f"{path} is neither a file nor a folder: give a video file")
    suffix = path.suffix.lower()
    if suffix in (".npy", ".npz"):
        count, size = read_array_shape(path)
        read = partial(read_array, path.absolute())
        return Media(path, size, Timeline.uniform(count), read, [path])
    with wrap_errors(f"{path} cannot be read", "check its permissions"), open(path, "rb") as file:
        if file.read(132)[128:] == b"DICM" and not is_tiff(path):
            raise OmniError(f"{path} is DICOM, which omni does not read: save it as a TIFF stack")
    if is_tiff(path):
        stack = open_stack(path)
        if len(stack.planes) > 1 or stack.defect:
            return _open_tiff(path, stack, [path], stop, count_needed)
        raise _refuse_single_image(path, stack.doubts)
    if suffix in ANIMATED_SUFFIXES and len(seconds := read_animation_times(path)) > 1:
        return _open_animation(path, seconds)
    if suffix in IMAGE_SUFFIXES:
        read_image_shape(path)  # raises if it is none
        raise _refuse_single_image(path)
    from omni.io.video.probing import probe_video

    if not is_video(path) and is_still(path):
        raise _refuse_single_image(path)
    return _open_video(path, probe_video(path, stop, is_seekable, count_needed))


def open_media_as_before(path: Path, media: Media | None) -> Media | None:
    """Open an input as omni 0.2 read it, which is what the frames of its runs show.

    That release took only the usual extensions from a folder, one frame from each of its files, and
    the first series of a stack. It knew fewer color spaces.

    Args:
        path: File, folder or pattern.
        media: The result of `open_media`, unless that has refused the input.

    Returns:
        None if there is no such reading.

    Raises:
        OmniError: The input is unreadable.
    """
    if media and media.info:
        video = _open_video(path, replace(media.info, only_common_matrix=True))
    elif path.is_file():
        if not is_tiff(path) or not (planes := list_first_series(path)):
            return None
        video = _open_planes(path, planes, Timeline.uniform(len(planes)), [path])
    else:
        files = list_files(path)
        files = [f for f in files if f.suffix.lower() in IMAGE_SUFFIXES or not path.is_dir()]
        if not files:
            return None
        video = _open_sequence(path, files)
    return replace(video, is_as_before=True)


def read_raster(path: Path, size: tuple[int, int]) -> Raster | None:
    """Read only the raster of an input that was tracked at `size` (H, W).

    Returns:
        None if its pixels are stored as they are displayed, or if it has another size.

    Raises:
        OmniError: The input is unreadable.
    """
    rasters: list[Raster | None] = []
    if not path.is_file():
        files = find_images(path)
        rasters = [] if _starts_with_stack(files) else [read_image_raster(files[0])]
    elif path.suffix.lower() not in (*IMAGE_SUFFIXES, ".npy", ".npz") and not is_tiff(path):
        from omni.io.video.decoding import decode_frames

        for frame, display in decode_frames(path, range(1)):
            stored = frame.height, frame.width
            rasters = [display.to_raster(stored), display.keep_border().to_raster(stored)]
    return next((raster for raster in rasters if raster and raster.displayed_size == size), None)


def _refuse_single_image(path: Path, doubts: Sequence[str] = ()) -> OmniError:
    stem = frame_stem(path)
    pattern = stem.rstrip("0123456789") + "####" + path.name.removeprefix(stem)
    return OmniError(
        f"{path} is a single image: give its folder, or a pattern such as {path.with_name(pattern)}"
        + "".join(f". It {doubt}" for doubt in doubts)
    )


def _starts_with_stack(files: list[Path]) -> bool:
    """Return whether the first file has several pages. Later ones are checked when selected."""
    return read_image_shape(files[0])[0] > 1 and is_tiff(files[0])


def _open_video(path: Path, info: VideoInfo) -> Media:
    matrix = info.properties.pixels.matrix
    is_common = matrix in COMMON_MATRICES or info.only_common_matrix
    return Media(
        path,
        info.display.size(info.properties.size),
        info.timeline,
        partial(_read_video, path.absolute(), info),
        [path],
        info.is_partial,
        info,
        conversion="" if is_common else f"matrix {matrix}",
    )


def _read_video(path: Path, info: VideoInfo, frames: range) -> Iterator[np.ndarray]:
    from omni.io.video.decoding import decode_images

    yield from map(drop_alpha, decode_images(path, frames, info))


def _read_files(files: list[Path], frames: range) -> Iterator[np.ndarray]:
    return (read_image(files[position]) for position in frames)


def _open_sequence(path: Path, files: list[Path]) -> Media:
    numbers = parse_frame_numbers([frame_stem(file) for file in files])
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
                "the numbers in %s skip %d frames: tracks step over each gap, and times count "
                "the skipped frames. If the numbers are not frame numbers, such as times of day, "
                "number the files consecutively",
                path,
                gaps,
            )

    read = partial(_read_files, [file.absolute() for file in files])
    timeline = Timeline.from_files(numbers, [file.name for file in files])
    timing = read_image_timing(files[0])
    return Media(
        path, None, timeline.with_rate(timing.fps), read, files, rate_problem=timing.problem
    )


def _open_tiff(
    path: Path,
    stack: TiffStack,
    files: list[Path],
    stop: int,
    count_needed: Callable[[Timeline], int] | None,
) -> Media:
    count = len(stack.planes)
    timeline = Timeline.uniform(count, stack.timing.fps)
    if stack.timing.seconds is not None:
        timeline = replace(timeline, seconds=stack.timing.seconds)
    needed = count_needed(timeline) if count_needed else stop or math.inf
    if any(doubt.endswith(BLOCK_DOUBT) for doubt in stack.doubts):
        if count > 1 and stack.planes[0].layout[2] > 1:
            require_colors(path, stack.planes, lambda plane: next(read_planes([plane], [0], True)))
        elif stack.defect and needed > count:  # the block lies beside gray frames
            raise OmniError(f"{path} {BLOCK_DOUBT}")
    if stack.defect and needed > count:
        start = f", or track the frames before that with --frames 0-{count - 1}" * (count > 1)
        raise OmniError(f"{path} {stack.defect}: use a complete recording of uniform frames{start}")
    for doubt in stack.doubts:
        _log.warning("%s %s", path, doubt)
    media = _open_planes(path, stack.planes, timeline, files)
    return replace(media, rate_problem=stack.timing.problem)


def _open_planes(path: Path, planes: list[Plane], timeline: Timeline, files: list[Path]) -> Media:
    read = partial(read_planes, planes)
    masks = partial(read, for_masks=True)
    conversion = "interpreted" if any(plane.is_converted for plane in planes) else ""
    return Media(
        path,
        planes[0].size,
        timeline,
        read,
        files,
        read_masks=masks,
        conversion=conversion,
        planes=planes,
    )


def _open_animation(path: Path, seconds: np.ndarray) -> Media:
    first = next(read_animation(path, [0]))
    timeline = Timeline.uniform(len(seconds), (len(seconds) - 1) / (seconds[-1] or math.nan))
    timeline = replace(timeline, seconds=seconds if seconds[-1] else timeline.seconds)
    size = first.shape[:2]
    read = partial(read_animation, path.absolute())
    return Media(path, size, timeline, read, [path], read_masks=partial(read, alpha=True))
