"""Reading video: files, sequences and stacks of frames as streams of RGB frames.

Nothing here holds a whole clip in memory: a `VideoSource` can be iterated any number of times and
decodes on the way. *Positions* count the frames of the footage from 0, `start`, `stop` and `stride`
are positions; frame *numbers* are its own (`shot.1001.exr` is frame 1001); *selected* indices count
the frames that are read.
"""

import glob
import hashlib
import logging
import math
import os
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import cv2
import numpy as np

from omni.config import DataConfig
from omni.core.region import Region
from omni.core.timeline import Timeline
from omni.errors import OmniError
from omni.geometry.coords import processing_size
from omni.io.images.display import opaque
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
    animation_seconds,
    array_shape,
    read_animation,
    read_array,
    read_tiff,
    tiff_rate,
    tiff_shape,
)
from omni.io.video.decoding import VideoFacts, decode_images, probe

__all__ = ["VideoSource", "check_size", "expand_video_glob", "open_configured_video", "open_video"]

_ANIMATED = (".avif", ".png", ".webp")
_LINEAR = {".exr", ".hdr"}
"""Formats whose values are proportional to light by convention."""
_LEVEL_FRAMES = 16
"""Frames looked at to find black and white."""
_RANGE = re.compile(r"(-?\d{1,18})-(-?\d{1,18})(?:x([1-9]\d{,17}))?", re.ASCII)

_log = logging.getLogger(__name__)

_Read = Callable[[range], Iterator[np.ndarray]]


@dataclass(frozen=True)
class _Footage:
    """All frames of a file or a sequence.

    Attributes:
        path: as the user gave it.
        size: (H, W) as displayed; None where every frame has to be asked.
        timeline: of all frames.
        read: frames `(H, W, 3)` at some positions, of uint8, uint16 or float32.
        files: all of them; of a sequence one for each frame.
        is_cut: whether a video file was not looked at to its end, and may have more frames.
        facts: of a video file; None for other footage.
    """

    path: Path
    size: tuple[int, int] | None
    timeline: Timeline
    read: _Read
    files: list[Path]
    is_cut: bool = False
    facts: VideoFacts | None = None

    @property
    def is_sequence(self) -> bool:
        """Whether each frame is a file."""
        return self.size is None

    def __len__(self) -> int:
        return len(self.timeline.times)


@dataclass(frozen=True)
class VideoSource:
    """A selected range of frames; iterate to decode `(H, W, 3)` uint8 RGB, as often as needed.

    Attributes:
        footage: all frames, selected or not.
        size: (H, W) of every frame, as displayed: turned, mirrored, and with square pixels.
        frames: the positions selected.
        fingerprint: hash of content and selection; survives moving and touching the file.
        levels: how more than 8 bits are shown; None where files have 8.
        curve: (256,) uint8 that frames go through, None without.
        crop: x, y, width and height of what is processed, pixels; None: the whole frames.
    """

    media: _Footage
    size: tuple[int, int]
    frames: range
    fingerprint: str
    levels: Levels | None
    curve: np.ndarray | None = None
    crop: tuple[int, int, int, int] | None = None

    def region(self, short_side: int) -> Region:
        """The part that is processed, at the size that `processing_size` gives it."""
        x, y, width, height = self.crop or (0, 0, *self.size[::-1])
        size = processing_size((height, width), short_side)
        return Region(self.size, (x, y), (height, width), size)

    @property
    def path(self) -> Path:
        """The file, folder or pattern."""
        return self.media.path

    @property
    def path_hash(self) -> str:
        """Hash of where the footage lies: it tells two files of one name apart, and no secrets."""
        return hashlib.sha256(os.fsencode(self.path.absolute())).hexdigest()[:16]

    @property
    def num_frames(self) -> int:
        """Number of selected frames."""
        return len(self.frames)

    @property
    def timeline(self) -> Timeline:
        """How the footage counts the selected frames."""
        return self.media.timeline.select_range(self.frames)

    def __len__(self) -> int:
        return len(self.frames)

    def __iter__(self) -> Iterator[np.ndarray]:
        """Decode the selected frames in order.

        Raises:
            OmniError: a frame cannot be decoded, has another size, or is gone since opening.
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
        """The file of each selected frame of a sequence; None for others."""
        if not self.media.is_sequence:
            return [None] * len(self.frames)
        return [self.media.files[position] for position in self.frames]

    @property
    def has_alpha(self) -> bool:
        """Whether the video file or the first selected image has an alpha channel."""
        if self.media.facts is not None:
            return self.media.facts.properties.pixels.alpha
        first = self.files[0]
        return first is not None and read_rgba(first) is not None

    def native_rgba_frames(self) -> Iterator[np.ndarray]:
        """Yield the frames (H, W, 4) of a source with alpha, including transparent colors."""
        if self.media.facts is not None:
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

    def native_frames(self) -> Iterator[np.ndarray]:
        """The selected frames `(H, W, 3)` in the values of the files: uint8, uint16 or float32.

        Raises:
            OmniError: as by iteration.
        """
        return self.media.read(self.frames)

    def to_uint8(self, image: np.ndarray) -> np.ndarray:
        """A frame of `stored` as uint8, as iteration gives it."""
        shown = reduce_to_8bit(image) if self.levels is None else self.levels.show(image)
        return shown if self.curve is None else cv2.LUT(shown, self.curve)

    def to_native(self, image: np.ndarray, like: np.ndarray) -> np.ndarray:
        """A picture (H, W, 3) as float32 in the values of a frame `like` of `stored`."""
        if image.dtype == like.dtype:
            return image.astype(np.float32)
        shown = reduce_to_8bit(image) if image.dtype == np.uint16 else image
        if shown.dtype != np.uint8:
            shown = np.rint(shown.clip(0, 1) * 255).astype(np.uint8)
        if self.levels is not None:
            return self.levels.store(shown)
        return shown.astype(np.float32) * (257 if like.dtype == np.uint16 else 1)

    def with_all_frames(self) -> "VideoSource":
        """The same selection, with footage that also has the frames after `stop`."""
        return replace(self, media=_find(self.path, 0)) if self.media.is_cut else self

    def contrast_enhanced(self) -> "VideoSource":
        """The same video, lightened or with more contrast where it needs that to be followed."""
        some = self.frames[:: -(-len(self.frames) // _LEVEL_FRAMES)]
        curve = contrast_lut(map(self.to_uint8, self.media.read(some)))
        if curve is not None:
            _log.info("%s is dark or dull: it is followed with more contrast", self.path)
        return replace(self, curve=curve)


def open_video(
    path: Path | str,
    start: int = 0,
    stop: int = 0,
    stride: int = 1,
    numbers: str = "",
    colorspace: str = "auto",
    fps: float = 0,
) -> VideoSource:
    """Open footage of any kind.

    A video file (anything PyAV reads, also of variable frame rate) is decoded once to find its
    frames, since the header of a truncated file declares more than it holds.

    Args:
        path: video file; folder of images in natural order (2 before 10); pattern of image files
            such as `plate.####.exr`, `plate.%04d.exr` or `plate.*.exr`; TIFF stack; `.npy` or
            `.npz` of frames.
        start: first position.
        stop: position to stop before; 0 reads to the end.
        stride: take every stride-th frame; divides `fps`.
        numbers: read only frames of these numbers, as `1001-1096` or `1001-1096x2`; `start`, `stop`
            and `stride` then count among them. Empty: all.
        colorspace: `linear` where values of more than 8 bits are proportional to light, `display`
            where they are made to be looked at; `auto`: EXR and HDR are linear.
        fps: frame numbers per second; 0: as the footage says, and unknown where it does not.

    Raises:
        OmniError: no such path, no video, no images, several sequences, images of different sizes,
            a range outside the video or with fewer than 2 frames.
    """
    path = Path(path)
    if start < 0 or 0 != stop <= start or stride < 1:
        raise OmniError(
            f"frames {start}:{stop}:{stride} of {path}: start must not be negative, stop must lie "
            "after start (or be 0: the end), stride must be at least 1"
        )
    footage = _find(path, 0 if numbers else stop)
    if fps:
        footage = replace(footage, timeline=footage.timeline.with_rate(fps))
    chosen = _numbered(footage, numbers) if numbers else range(len(footage))
    frames = chosen[_select(path, len(chosen), start, stop, stride)]
    size = footage.size or _common_size(footage, frames)
    source = VideoSource(footage, size, frames, _fingerprint(footage, frames), None)
    levels = _levels(source, colorspace)
    if levels is None:
        return source
    _log.info("%s: %s", path, levels)
    fingerprint = hashlib.sha256(f"{source.fingerprint} {levels}".encode()).hexdigest()[:16]
    return replace(source, fingerprint=fingerprint, levels=levels)


def open_configured_video(path: Path | str, data: DataConfig) -> VideoSource:
    """Open a video as settings say that it is read; see `open_video`.

    Raises:
        OmniError: as `open_video`; or the region does not lie in the frames.
    """
    chosen = data.start, data.stop, data.stride, data.frames, data.colorspace, data.fps
    source = open_video(path, *chosen)
    if not data.region:
        return source
    x, y, width, height = part = parse_region(data.region)
    right, bottom = source.size[1] - x - width, source.size[0] - y - height
    if min(x, y, right, bottom) < 0 or min(width, height) < 2:
        raise OmniError(
            f"the region {data.region} does not lie in the frames of {path}, which have "
            f"{source.size[1]}x{source.size[0]} pixels"
        )
    return replace(source, crop=part)


def parse_region(text: str) -> tuple[int, int, int, int]:
    """Left, top, width and height of a part of a picture, pixels, from `X,Y,WIDTH,HEIGHT`.

    Raises:
        OmniError: it is nothing of the kind.

    >>> parse_region("800,400,300,200")
    (800, 400, 300, 200)
    """
    try:
        left, top, width, height = (int(part) for part in text.split(","))
    except ValueError:
        raise OmniError(f"the region {text!r:.40} is not X,Y,WIDTH,HEIGHT in pixels") from None
    return left, top, width, height


def expand_video_glob(video: Path) -> list[Path]:
    """The videos that a pattern such as `*.mp4` names: `cmd.exe` leaves it to programs.

    Pictures are the frames of one video, whose pattern stays, as does anything that is no pattern.
    """
    found = [] if video.exists() else [Path(name) for name in sorted(glob.glob(str(video)))]
    if all(path.suffix.lower() in IMAGE_SUFFIXES and path.is_file() for path in found):
        return [video]
    return found


def _find(path: Path, stop: int) -> _Footage:
    """The footage at a path; of a video file no more than `stop` frames, 0 for all."""
    if path.is_dir():
        return _sequence(path, list_images(path))
    if not path.exists():
        if files := list_sequence_files(path):
            return _sequence(path, require_single_sequence(files, path))
        raise OmniError(
            f"{path} does not exist: give a video file, a folder of frames, or a pattern such as "
            "plate.####.exr"
        )
    if not path.is_file():
        raise OmniError(f"{path} is neither a file nor a folder: give a video file")
    suffix = path.suffix.lower()
    if suffix in (".npy", ".npz"):
        return _stack(path, *array_shape(path), math.nan, read_array)
    if suffix in (".tif", ".tiff"):
        return _stack(path, *tiff_shape(path), tiff_rate(path), read_tiff)
    if suffix in _ANIMATED and len(seconds := animation_seconds(path)) > 1:
        return _animation(path, seconds)
    if suffix in IMAGE_SUFFIXES:
        raise OmniError(
            f"{path} is a single image: give its folder, or a pattern such as "
            f"{path.with_name(path.stem.rstrip('0123456789') + '####' + path.suffix)}"
        )
    with open(path, "rb") as file:
        if file.read(132)[128:] == b"DICM":
            raise OmniError(f"{path} is DICOM, which omni does not read: save it as a TIFF stack")
    facts = probe(path, stop)

    def read(frames: range) -> Iterator[np.ndarray]:
        for image in decode_images(path, frames):
            yield opaque(image) if image.shape[2] == 4 else image

    is_cut = len(facts.timeline.times) == stop
    return _Footage(path, facts.size, facts.timeline, read, [path], is_cut, facts)


def _sequence(path: Path, files: list[Path]) -> _Footage:
    numbers = parse_frame_numbers([file.stem for file in files])
    if numbers is None or len(set(numbers)) < len(numbers):
        numbers = list(range(len(files)))
    elif numbers[-1] - numbers[0] >= len(numbers):
        gaps = numbers[-1] - numbers[0] + 1 - len(numbers)
        steps = set(np.diff(numbers).tolist())
        if len(steps) > 1:
            _log.warning(
                "%s lacks %d frames: those before and after count as neighbours", path, gaps
            )

    def read(frames: range) -> Iterator[np.ndarray]:
        return (read_image(files[position]) for position in frames)

    timeline = Timeline.from_files(numbers, [file.name for file in files])
    return _Footage(path, None, timeline.with_rate(read_image_fps(files[0])), read, files)


def _stack(
    path: Path,
    count: int,
    size: tuple[int, int],
    fps: float,
    read_from: Callable[[Path, range], Iterator[np.ndarray]],
) -> _Footage:
    timeline = Timeline.uniform(count, fps)
    return _Footage(path, size, timeline, lambda frames: read_from(path, frames), [path])


def _animation(path: Path, seconds: np.ndarray) -> _Footage:
    first = next(read_animation(path, [0]))
    timeline = Timeline.uniform(len(seconds), (len(seconds) - 1) / (seconds[-1] or math.nan))
    timeline = replace(timeline, seconds=seconds if seconds[-1] else timeline.seconds)
    size = first.shape[:2]
    return _Footage(path, size, timeline, lambda frames: read_animation(path, frames), [path])


def _numbered(footage: _Footage, text: str) -> range:
    """Positions of the frames whose numbers a range such as `1001-1096x2` names."""
    found = _RANGE.fullmatch(text.strip())
    if found is None:
        raise OmniError(f"frames {text!r} are no range: write them as 1001-1096 or 1001-1096x2")
    first, last, step = int(found[1]), int(found[2]), int(found[3] or 1)
    wanted = range(first, last + 1, step)
    numbers = footage.timeline.numbers
    positions = [p for p, number in enumerate(numbers) if number in wanted]
    if len(positions) < 2:
        known = f"{numbers[0]:g} to {numbers[-1]:g}"
        raise OmniError(f"{footage.path} has frames {known}, of which {text} names fewer than 2")
    chosen = range(positions[0], positions[-1] + 1, positions[1] - positions[0])
    if list(chosen) != positions:
        raise OmniError(f"{footage.path} lacks some frames of {text}: name a range without gaps")
    return chosen


def _select(path: Path, total: int, start: int, stop: int, stride: int) -> slice:
    if start >= total or stop > total:
        raise OmniError(
            f"{path} has {total} frames, but start is {start} and stop is {stop}: stay within them"
        )
    if len(range(start, stop or total, stride)) < 2:
        raise OmniError(
            f"{path}: fewer than 2 frames are selected (start {start}, stop {stop or total}, "
            f"stride {stride}): select more"
        )
    return slice(start, stop or total, stride)


def check_size(what: str, size: tuple[int, ...], expected: tuple[int, int]) -> None:
    """Check that a picture is as large as the video's.

    Raises:
        OmniError: it is not; the message starts with `what`.
    """
    if tuple(size) != tuple(expected):
        raise OmniError(
            f"{what} is {size[1]}x{size[0]} pixels, but the video is {expected[1]}x{expected[0]}: "
            "all must have one size"
        )


def _common_size(footage: _Footage, frames: range) -> tuple[int, int]:
    size = read_image_size(footage.files[frames[0]])
    for position in frames:
        file = footage.files[position]
        check_size(f"{footage.path}: frame {file.name}", read_image_size(file), size)
    return size


def _fingerprint(footage: _Footage, frames: range) -> str:
    """Hash of the selection, the names, and the whole content of each file that is read."""
    files: Iterable[Path] = footage.files
    names: tuple[str, ...] = ()
    if footage.is_sequence:
        files = [footage.files[position] for position in frames]
        names = tuple(file.name for file in files)
    digest = hashlib.sha256(repr((frames, names)).encode())
    for path in files:
        with open(path, "rb") as file:
            digest.update(hashlib.file_digest(file, "sha256").digest())
    return digest.hexdigest()[:16]


def _levels(source: VideoSource, colorspace: str) -> Levels | None:
    """Levels of a clip whose first frame has more than 8 bits, from frames all over it."""
    footage, frames = source.media, source.frames
    if (
        footage.facts
        and footage.facts.properties.pixels.layout != "gray"
        and colorspace != "linear"
    ):
        return None  # color video has standard black and white levels at any depth
    first = next(iter(footage.read(frames[:1])), None)
    if first is None or first.dtype == np.uint8:
        return None
    rendered = footage.files[frames[0] * footage.is_sequence].suffix.lower() in _LINEAR
    linear = colorspace == "linear" or (colorspace == "auto" and rendered)
    return Levels.of(footage.read(frames[:: -(-len(frames) // _LEVEL_FRAMES)]), linear)
