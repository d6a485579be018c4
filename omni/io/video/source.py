"""Open video files, image sequences and stacks as streams of RGB frames.

A `VideoSource` decodes frames on demand and can be iterated repeatedly. Frames are identified in
three ways. A *position* counts all frames of the input from 0, as `start` and `stop` do. A *number*
is the input's own label (`shot.1001.exr` is frame 1001). An *index* counts the selected frames from
0.
"""

import glob
import hashlib
import logging
import math
import os
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import compress, islice
from pathlib import Path
from typing import TYPE_CHECKING

import cv2
import numpy as np

from omni.config import DataConfig
from omni.core.region import Region
from omni.core.timeline import Timeline
from omni.errors import OmniError
from omni.geometry.coords import processing_size
from omni.io.images.display import drop_alpha
from omni.io.images.levels import Levels, contrast_lut, reduce_to_8bit, white_level
from omni.io.images.numbering import list_sequence_files, parse_frame_numbers
from omni.io.images.reading import (
    IMAGE_SUFFIXES,
    list_images,
    read_image,
    read_image_fps,
    read_image_size,
    read_rgba,
    require_single_sequence,
)
from omni.io.images.stacks import (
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

__all__ = [
    "VideoSource",
    "check_size",
    "expand_video_glob",
    "open_configured_video",
    "open_video",
    "parse_frame_range",
]

_ANIMATED_SUFFIXES = (".avif", ".png", ".webp")
_LINEAR_SUFFIXES = {".exr", ".hdr"}
"""Formats that store linear light by convention."""
_LEVEL_SAMPLE_FRAMES = 16
"""Maximum number of frames sampled to estimate the black and white levels."""
_FRAME_RANGE = re.compile(r"(-?\d{1,18})-(-?\d{1,18})(?:x([1-9]\d{,17}))?", re.ASCII)

_log = logging.getLogger(__name__)

_FrameReader = Callable[[range], Iterator[np.ndarray]]


@dataclass(frozen=True)
class _Media:
    """All frames of a file or image sequence, before any selection.

    Attributes:
        path: File, folder or pattern given by the user.
        size: Displayed size (H, W), or None for a sequence, where each file has its own header.
        timeline: Numbers and times of all frames.
        read: Function that yields the (H, W, 3) frames at given positions in their native dtype.
        files: The single file, or one file per frame of a sequence.
        is_partial: Whether probing stopped early, so that the video file may have more frames.
        info: Properties of a video file; None for other inputs.
    """

    path: Path
    size: tuple[int, int] | None
    timeline: Timeline
    read: _FrameReader
    files: list[Path]
    is_partial: bool = False
    info: "VideoInfo | None" = None

    @property
    def is_sequence(self) -> bool:
        """Whether each frame is a file."""
        return self.size is None

    def __len__(self) -> int:
        return len(self.timeline.times)


@dataclass(frozen=True)
class VideoSource:
    """A selected range of frames. Iterating decodes them as (H, W, 3) uint8 RGB.

    Attributes:
        media: The whole input, including frames that are not selected.
        size: Frame size (H, W) after applying orientation and pixel aspect ratio.
        frames: Positions of the selected frames in the input.
        fingerprint: Hash of the content and selection, independent of location and file dates.
        levels: Black and white levels of high-bit-depth input; None to use the full range.
        lut: Optional (256,) uint8 lookup table applied to the decoded frames.
        crop: Region to process as (x, y, width, height) in pixels; None for the whole frame.
    """

    media: _Media
    size: tuple[int, int]
    frames: range
    fingerprint: str
    levels: Levels | None
    lut: np.ndarray | None = None
    crop: tuple[int, int, int, int] | None = None

    def region(self, short_side: int) -> Region:
        """Return the processed region, with its resolution limited by `short_side` pixels."""
        x, y, width, height = self.crop or (0, 0, *self.size[::-1])
        size = processing_size((height, width), short_side)
        return Region(self.size, (x, y), (height, width), size)

    @property
    def path(self) -> Path:
        """The file, folder or pattern."""
        return self.media.path

    @property
    def path_hash(self) -> str:
        """Hash of the absolute path, which identifies the input without revealing its location."""
        return hashlib.sha256(os.fsencode(self.path.absolute())).hexdigest()[:16]

    @property
    def num_frames(self) -> int:
        """Number of selected frames."""
        return len(self.frames)

    @property
    def timeline(self) -> Timeline:
        """Frame numbers and times of the selected frames."""
        return self.media.timeline.select_range(self.frames)

    def __len__(self) -> int:
        return len(self.frames)

    def __iter__(self) -> Iterator[np.ndarray]:
        """Decode the selected frames in order.

        Raises:
            OmniError: A frame cannot be decoded, has the wrong size, or no longer exists.
        """
        count = 0
        numbers = self.timeline.numbers
        for number, image in zip(numbers, self.media.read(self.frames), strict=False):
            check_size(f"{self.path}: frame {number:g}", image.shape[:2], self.size)
            count += 1
            yield self.to_uint8(image)
        if count != len(self):
            raise OmniError(f"{self.path} changed while it was read: run the command again")

    @property
    def files(self) -> list[Path | None]:
        """The file of each selected frame; all None unless the input is an image sequence."""
        if not self.media.is_sequence:
            return [None] * len(self.frames)
        return [self.media.files[position] for position in self.frames]

    @property
    def has_alpha(self) -> bool:
        """Whether the video file or the first selected image has an alpha channel."""
        if self.media.info is not None:
            return self.media.info.properties.pixels.alpha
        first = self.files[0]
        return first is not None and read_rgba(first) is not None

    def native_rgba_frames(self) -> Iterator[np.ndarray]:
        """Yield the frames (H, W, 4) of a source with alpha, including transparent colors."""
        if self.media.info is not None:
            from omni.io.video.decoding import decode_images

            yield from decode_images(self.path, self.frames)
        for file in filter(None, self.files):
            if (image := read_rgba(file)) is None:
                colors = read_image(file)
                image = np.dstack([colors, np.full_like(colors[..., 0], white_level(colors.dtype))])
            yield image

    def split_alpha(self) -> tuple["VideoSource", "VideoSource"]:
        """Split a source with alpha into a video of its colors and a gray video of its alpha."""

        def select(channels: list[int]) -> VideoSource:
            def read(frames: range) -> Iterator[np.ndarray]:
                images = replace(self, frames=frames).native_rgba_frames()
                return (image.take(channels, axis=2) for image in images)

            return replace(self, media=replace(self.media, read=read))

        return select([0, 1, 2]), select([3, 3, 3])

    def derive(
        self,
        indices: np.ndarray,
        size: tuple[int, int],
        render: Callable[[Iterator[np.ndarray]], Iterator[np.ndarray]],
        fingerprint: str,
    ) -> "VideoSource":
        """Return a video that is rendered on demand from some frames of this one.

        Args:
            indices: Ascending indices of the frames to use.
            size: Size (H, W) of the rendered frames.
            render: Maps those uint8 RGB frames to as many new ones.
            fingerprint: Hash that identifies the rendered content.
        """
        span = replace(self, frames=self.frames[indices[0] : indices[-1] + 1])
        used = np.isin(indices[0] + np.arange(len(span)), indices)

        def read(frames: range) -> Iterator[np.ndarray]:
            return islice(render(compress(span, used)), frames.start, frames.stop, frames.step)

        media = _Media(self.path, size, self.timeline.subset(indices), read, [])
        return VideoSource(media, size, range(len(indices)), fingerprint, None)

    def native_frames(self) -> Iterator[np.ndarray]:
        """Decode the selected (H, W, 3) frames in their native uint8, uint16 or float32 values.

        Raises:
            OmniError: A frame cannot be decoded.
        """
        return self.media.read(self.frames)

    def to_uint8(self, image: np.ndarray) -> np.ndarray:
        """Convert a frame from `native_frames` to the uint8 values that iteration yields."""
        converted = reduce_to_8bit(image) if self.levels is None else self.levels.to_uint8(image)
        return converted if self.lut is None else cv2.LUT(converted, self.lut)

    def to_native(self, image: np.ndarray, like: np.ndarray) -> np.ndarray:
        """Convert an (H, W, 3) image to float32 in the value range of the native frame `like`."""
        if image.dtype == like.dtype:
            return image.astype(np.float32)
        converted = reduce_to_8bit(image) if image.dtype == np.uint16 else image
        if converted.dtype != np.uint8:
            converted = np.rint(converted.clip(0, 1) * 255).astype(np.uint8)
        if self.levels is not None:
            return self.levels.to_native(converted)
        return converted.astype(np.float32) * (257 if like.dtype == np.uint16 else 1)

    def with_all_frames(self) -> "VideoSource":
        """Return the same selection, with `media` probed to the end of the file."""
        return replace(self, media=_open_media(self.path, 0)) if self.media.is_partial else self

    def contrast_enhanced(self) -> "VideoSource":
        """Return a copy that is enhanced for tracking if the video is dark or low in contrast."""
        samples = self.frames[:: -(-len(self.frames) // _LEVEL_SAMPLE_FRAMES)]
        lut = contrast_lut(map(self.to_uint8, self.media.read(samples)))
        if lut is not None:
            _log.info("%s is dark or low in contrast: enhancing it for tracking", self.path.name)
        return replace(self, lut=lut)


def open_video(
    path: Path | str,
    start: int = 0,
    stop: int = 0,
    stride: int = 1,
    numbers: str = "",
    colorspace: str = "auto",
    fps: float = 0,
) -> VideoSource:
    """Open a video file, an image sequence or a stack, and select a range of frames.

    A video file may have any format that PyAV reads, and a variable frame rate. It is decoded once
    to count its frames, because the header of a truncated file declares too many.

    Args:
        path: A video file, a folder of images, a pattern such as `plate.####.exr`, `plate.%04d.exr`
            or `plate.*.exr`, a TIFF stack, or an `.npy` or `.npz` array.
        start: Zero-based position of the first frame.
        stop: Position to stop before; 0 reads to the end.
        stride: Step between selected frames. The frame rate is divided by it.
        numbers: Inclusive range of frame numbers, such as `1001-1096` or `1001-1096x2`; empty for
            all frames. `start`, `stop` and `stride` apply within this range.
        colorspace: Interpretation of high-bit-depth values: `linear` light, `display`-encoded, or
            `auto`, which treats only EXR and HDR files as linear.
        fps: Frame rate of the input; 0 reads it from the file, if available.

    Raises:
        OmniError: The input is missing or unreadable, mixes sequences or frame sizes, or the
            selection is out of range or has fewer than two frames.
    """
    path = Path(path)
    if start < 0 or 0 != stop <= start or stride < 1:
        raise OmniError(
            f"invalid frame selection {start}:{stop}:{stride} for {path}: data.start must not be "
            "negative, data.stop must be after start (or 0 for the end), and data.stride must be "
            "at least 1"
        )
    media = _open_media(path, 0 if numbers else stop)
    if fps:
        media = replace(media, timeline=media.timeline.with_rate(fps))
    selection = _select_by_number(media, numbers) if numbers else range(len(media))
    frames = selection[_select_by_position(path, len(selection), start, stop, stride)]
    size = media.size or _read_common_size(media, frames)
    source = VideoSource(media, size, frames, _compute_fingerprint(media, frames), None)
    levels = _estimate_levels(source, colorspace)
    if levels is None:
        return source
    _log.info("%s: %s", Path(path).name, levels)
    fingerprint = hashlib.sha256(f"{source.fingerprint} {levels}".encode()).hexdigest()[:16]
    return replace(source, fingerprint=fingerprint, levels=levels)


def open_configured_video(path: Path | str, data: DataConfig) -> VideoSource:
    """Open a video with the frame selection, color space and region of the `data` settings.

    Raises:
        OmniError: `open_video` fails, or the region is not inside the frame.
    """
    selection = data.start, data.stop, data.stride, data.frames, data.colorspace, data.fps
    source = open_video(path, *selection)
    if not data.region:
        return source
    x, y, width, height = crop = parse_region(data.region)
    right, bottom = source.size[1] - x - width, source.size[0] - y - height
    if min(x, y, right, bottom) < 0 or min(width, height) < 2:
        raise OmniError(
            f"the region {data.region} does not fit in {path}: choose X,Y,WIDTH,HEIGHT of at "
            f"least 2x2 within {source.size[1]}x{source.size[0]} pixels"
        )
    return replace(source, crop=crop)


def parse_region(text: str) -> tuple[int, int, int, int]:
    """Parse `X,Y,WIDTH,HEIGHT` into left, top, width and height in pixels.

    Raises:
        OmniError: The text is not four comma-separated integers.

    Examples:
        >>> parse_region("800,400,300,200")
        (800, 400, 300, 200)
    """
    try:
        left, top, width, height = (int(part) for part in text.split(","))
    except ValueError:
        raise OmniError(
            f"invalid region {text!r:.40}: expected X,Y,WIDTH,HEIGHT in pixels"
        ) from None
    return left, top, width, height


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


def _open_media(path: Path, stop: int) -> _Media:
    """Open any supported input, probing at most `stop` frames of a video file (0 for all)."""
    if path.is_dir():
        return _open_sequence(path, list_images(path))
    if not path.exists():
        if files := list_sequence_files(path):
            return _open_sequence(path, require_single_sequence(files, path))
        raise OmniError(
            f"{path} does not exist: give a video file, a folder of frames, or a pattern such as "
            "plate.####.exr"
        )
    if not path.is_file():
        raise OmniError(f"{path} is neither a file nor a folder: give a video file")
    suffix = path.suffix.lower()
    if suffix in (".npy", ".npz"):
        return _open_stack(path, *read_array_shape(path), math.nan, read_array)
    if suffix in (".tif", ".tiff"):
        return _open_stack(path, *read_tiff_shape(path), read_tiff_fps(path), read_tiff)
    if suffix in _ANIMATED_SUFFIXES and len(seconds := read_animation_times(path)) > 1:
        return _open_animation(path, seconds)
    if suffix in IMAGE_SUFFIXES:
        raise OmniError(
            f"{path} is a single image: give its folder, or a pattern such as "
            f"{path.with_name(path.stem.rstrip('0123456789') + '####' + path.suffix)}"
        )
    with open(path, "rb") as file:
        if file.read(132)[128:] == b"DICM":
            raise OmniError(f"{path} is DICOM, which omni does not read: save it as a TIFF stack")
    from omni.io.video.decoding import decode_images, probe_video

    info = probe_video(path, stop)

    def read(frames: range) -> Iterator[np.ndarray]:
        for image in decode_images(path, frames):
            yield drop_alpha(image) if image.shape[2] == 4 else image

    is_partial = len(info.timeline.times) == stop
    return _Media(path, info.size, info.timeline, read, [path], is_partial, info)


def _open_sequence(path: Path, files: list[Path]) -> _Media:
    numbers = parse_frame_numbers([file.stem for file in files])
    if numbers is None or len(set(numbers)) < len(numbers):
        numbers = list(range(len(files)))
    elif numbers[-1] - numbers[0] >= len(numbers):
        gaps = numbers[-1] - numbers[0] + 1 - len(numbers)
        steps = set(np.diff(numbers).tolist())
        if len(steps) > 1:
            _log.warning(
                "%s lacks %d frames: treating the frames on both sides of each gap as adjacent",
                path,
                gaps,
            )

    def read(frames: range) -> Iterator[np.ndarray]:
        return (read_image(files[position]) for position in frames)

    timeline = Timeline.from_files(numbers, [file.name for file in files])
    return _Media(path, None, timeline.with_rate(read_image_fps(files[0])), read, files)


def _open_stack(
    path: Path,
    count: int,
    size: tuple[int, int],
    fps: float,
    read_from: Callable[[Path, range], Iterator[np.ndarray]],
) -> _Media:
    timeline = Timeline.uniform(count, fps)
    return _Media(path, size, timeline, lambda frames: read_from(path, frames), [path])


def _open_animation(path: Path, seconds: np.ndarray) -> _Media:
    first = next(read_animation(path, [0]))
    timeline = Timeline.uniform(len(seconds), (len(seconds) - 1) / (seconds[-1] or math.nan))
    timeline = replace(timeline, seconds=seconds if seconds[-1] else timeline.seconds)
    size = first.shape[:2]
    return _Media(path, size, timeline, lambda frames: read_animation(path, frames), [path])


def parse_frame_range(text: str, reversible: bool = False) -> range:
    """Parse frame numbers such as `1001-1096x2`, which may count down if `reversible` is set.

    Raises:
        OmniError: The text has another form.
    """
    match = _FRAME_RANGE.fullmatch(text.strip())
    if match is None:
        raise OmniError(
            f"invalid frame range {text!r}: use FIRST-LAST or FIRST-LASTxSTEP, such as 1001-1096x2"
        )
    first, last, step = int(match[1]), int(match[2]), int(match[3] or 1)
    sign = -1 if reversible and last < first else 1
    return range(first, last + sign, sign * step)


def _select_by_number(media: _Media, text: str) -> range:
    """Return the positions of the frames whose numbers are in a range such as `1001-1096x2`."""
    wanted = parse_frame_range(text)
    numbers = media.timeline.numbers
    positions = [p for p, number in enumerate(numbers) if number in wanted]
    if len(positions) < 2:
        available = f"{numbers[0]:g} to {numbers[-1]:g}"
        raise OmniError(
            f"the range {text} selects fewer than 2 frames: {media.path} has frames {available}; "
            "choose a range within them"
        )
    selection = range(positions[0], positions[-1] + 1, positions[1] - positions[0])
    if list(selection) != positions:
        raise OmniError(f"{media.path} lacks some frames of {text}: choose a range without gaps")
    return selection


def _select_by_position(path: Path, total: int, start: int, stop: int, stride: int) -> slice:
    """Return the slice for a selection among `total` frames, checking that it has two or more."""
    if start >= total or stop > total:
        raise OmniError(
            f"{path} has {total} frames, but data.start is {start} and data.stop is {stop}: "
            "choose a range within the video"
        )
    if len(range(start, stop or total, stride)) < 2:
        raise OmniError(
            f"{path}: fewer than 2 frames are selected (start {start}, stop {stop or total}, "
            f"stride {stride}): select more frames with a wider range or a smaller stride"
        )
    return slice(start, stop or total, stride)


def check_size(description: str, size: tuple[int, ...], expected: tuple[int, int]) -> None:
    """Check that an image of `size` (H, W) has the frame size of the video.

    Raises:
        OmniError: The sizes differ. The message starts with `description`.
    """
    if tuple(size) != tuple(expected):
        raise OmniError(
            f"{description} is {size[1]}x{size[0]} pixels, but the video is "
            f"{expected[1]}x{expected[0]}: use images of the video's size"
        )


def _read_common_size(media: _Media, frames: range) -> tuple[int, int]:
    """Read the frame size (H, W) of a sequence, checking that all selected images share it."""
    size = read_image_size(media.files[frames[0]])
    for position in frames:
        file = media.files[position]
        check_size(f"{media.path}: frame {file.name}", read_image_size(file), size)
    return size


def _compute_fingerprint(media: _Media, frames: range) -> str:
    """Hash the selection, the frame names, and the full content of every selected file."""
    files: Iterable[Path] = media.files
    names: tuple[str, ...] = ()
    if media.is_sequence:
        files = [media.files[position] for position in frames]
        names = tuple(file.name for file in files)
    digest = hashlib.sha256(repr((frames, names)).encode())
    for path in files:
        with open(path, "rb") as file:
            digest.update(hashlib.file_digest(file, "sha256").digest())
    return digest.hexdigest()[:16]


def _estimate_levels(source: VideoSource, colorspace: str) -> Levels | None:
    """Estimate the black and white levels of a high-bit-depth clip; None if it needs none."""
    media, frames = source.media, source.frames
    if media.info and media.info.properties.pixels.layout != "gray" and colorspace != "linear":
        return None  # color video has standard black and white levels at any depth
    first = next(iter(media.read(frames[:1])), None)
    if first is None or first.dtype == np.uint8:
        return None
    is_linear_format = media.files[frames[0] * media.is_sequence].suffix.lower() in _LINEAR_SUFFIXES
    linear = colorspace == "linear" or (colorspace == "auto" and is_linear_format)
    return Levels.estimate(media.read(frames[:: -(-len(frames) // _LEVEL_SAMPLE_FRAMES)]), linear)
