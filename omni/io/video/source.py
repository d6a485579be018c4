"""Open video files, image sequences and stacks as streams of RGB frames.

A `VideoSource` decodes frames on demand and can be iterated repeatedly. Frames are identified in
three ways. A *position* counts all frames of the input from 0, as `start` and `stop` do. A *number*
is the input's own label (`shot.1001.exr` is frame 1001). An *index* counts the selected frames from
0.
"""

import hashlib
import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain, compress
from pathlib import Path

import cv2
import numpy as np

from omni.config import DataConfig
from omni.errors import OmniError
from omni.geometry.coords import processing_size
from omni.geometry.raster import Raster
from omni.geometry.region import Region
from omni.geometry.timeline import Timeline
from omni.io.images.levels import Levels, normalize, reduce_to_8bit, white_level
from omni.io.images.reading import (
    read_image_raster,
    read_image_size,
    read_stored,
    require_still,
)
from omni.io.images.tone_curve import ToneCurve
from omni.io.images.transfer_functions import ToneMap
from omni.io.video.colors import choose_tone_map, name_conversion
from omni.io.video.media import Media, open_media, open_media_as_before
from omni.io.video.selection import (
    count_needed_frames,
    parse_frame_range,
    parse_region,
    select_by_number,
    select_by_position,
)
from omni.runtime.hashing import digest, digest_file, digest_path
from omni.runtime.threads import map_in_order

__all__ = [
    "LEAD_FRAMES",
    "VideoSource",
    "check_size",
    "open_video",
    "select_frames",
    "select_region",
]

LEAD_FRAMES = 360
"""Number of first frames by which a video is judged, so that more frames change no earlier one."""
_LEVEL_CHECK_FRAMES = 240
"""Spacing of the later frames that are checked for values far beyond the levels."""
_MAX_LEVEL_EXCESS = 0.25
"""Part of the range of values by which they may exceed it, as when a lamp is switched on."""
_LINEAR_SUFFIXES = {".exr", ".hdr"}
"""Formats that store linear light by convention."""
_LEVEL_SAMPLE_FRAMES = 16
"""Maximum number of frames sampled to estimate the black and white levels."""
_WHOLE_VIDEO = DataConfig()

_log = logging.getLogger(__name__)


class _FileVersion:
    """The content that a file had when it was opened."""

    def __init__(self, path: Path):
        self.path = path.absolute()
        self._status = self._read_status()
        self.digest = digest_file(self.path)

    def is_current(self) -> bool:
        try:
            status = self._read_status()
            if status != self._status and digest_file(self.path) != self.digest:
                return False
        except OSError:
            return False
        self._status = status
        return True

    def _read_status(self) -> tuple[int, int]:
        status = self.path.stat()
        return status.st_size, status.st_mtime_ns


@dataclass(frozen=True)
class VideoSource:
    """A selected range of frames. Iterating decodes them as (H, W, 3) uint8 RGB.

    Attributes:
        media: The whole input, including frames that are not selected.
        size: Frame size (H, W) after applying clean aperture, pixel aspect ratio and orientation.
        frames: Positions of the selected frames in the input.
        fingerprint: Hash of the content and selection, independent of location and file dates.
        levels: Black and white levels of high-bit-depth input; None to use the full range.
        curve: Tone curve for tracking, which `contrast_enhanced` sets.
        crop: Region to process as (x, y, width, height) in pixels; None for the whole frame.
        versions: The files behind the fingerprint.
        tone_map: Conversion of HDR or wide-gamut input to what is shown and tracked; else None.
    """

    media: Media
    size: tuple[int, int]
    frames: range
    fingerprint: str
    levels: Levels | None
    curve: ToneCurve | None = None
    crop: tuple[int, int, int, int] | None = None
    versions: tuple[_FileVersion, ...] = field(default=(), compare=False, repr=False)
    tone_map: ToneMap | None = None

    def check_unchanged(self) -> None:
        """Raise `OmniError` if one of its files no longer has the content of the fingerprint."""
        for version in self.versions:
            if not version.is_current():
                raise OmniError(
                    f"{version.path} has moved or changed since it was opened: restore it, or open "
                    "the run again"
                )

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
        """Hash of the resolved path, which identifies the input without revealing its location."""
        return digest_path(self.path)

    @property
    def num_frames(self) -> int:
        """Number of selected frames."""
        return len(self.frames)

    @property
    def timeline(self) -> Timeline:
        """Frame numbers and times of the selected frames."""
        return self.media.timeline.select_range(self.frames)

    @property
    def damaged_frames(self) -> np.ndarray:
        """Bool mask (T,) of the selected frames that a damaged video file may show wrongly."""
        info = self.media.info
        return np.zeros(len(self), bool) if info is None else info.damaged[self.frames]

    @property
    def raster(self) -> Raster | None:
        """The stored pixels; None if they are the displayed ones."""
        if info := self.media.info:
            return info.display.to_raster(info.properties.size)
        first = self.files[0]
        return None if first is None else read_image_raster(first)

    @property
    def is_cropped(self) -> bool:
        """Whether the frames are the clean aperture of larger ones."""
        return bool(self.media.info and any(self.media.info.display.border))

    @property
    def is_seekable(self) -> bool:
        """Whether it is a video file whose packets list its frames correctly."""
        return bool(self.media.info and self.media.info.seek_table)

    def __len__(self) -> int:
        return len(self.frames)

    def __iter__(self) -> Iterator[np.ndarray]:
        """Decode the selected frames in order.

        Raises:
            OmniError: A frame cannot be decoded, has the wrong size, or no longer exists.
        """
        yield from map(self.to_uint8, self.native_frames())

    def read(self, indices: np.ndarray) -> Iterator[np.ndarray]:
        """Iterate over the frames of one or more ascending indices."""
        span = replace(self, frames=self.frames[indices[0] : indices[-1] + 1])
        used = np.isin(indices[0] + np.arange(len(span)), indices)
        return map(self.to_uint8, compress(span.native_frames(), used))

    def native_frames(self) -> Iterator[np.ndarray]:
        """Decode the selected (H, W, 3) frames in their native uint8, uint16 or float32 values.

        Raises:
            OmniError: A frame cannot be decoded, has the wrong size, or no longer exists.
        """
        count = 0
        numbers = self.timeline.numbers
        for number, image in zip(numbers, self.media.read(self.frames), strict=False):
            check_size(f"{self.path}: frame {number:g}", image.shape[:2], self.size)
            count += 1
            yield image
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
        return first is not None and read_stored(first).shape[2] == 4

    def native_rgba_frames(self) -> Iterator[np.ndarray]:
        """Yield the frames (H, W, 4) of a source with alpha, including transparent colors."""
        if self.media.info is not None:
            from omni.io.video.decoding import decode_images

            yield from decode_images(self.path, self.frames, self.media.info)
        for file in filter(None, self.files):
            if (image := read_stored(file)).shape[2] == 3:
                image = np.dstack([image, np.full_like(image[..., 0], white_level(image.dtype))])
            yield image

    def split_alpha(self) -> tuple[VideoSource, VideoSource]:
        """Split a source with alpha into a video of its colors and a gray video of its alpha."""

        def select(channels: list[int]) -> VideoSource:
            def read(frames: range) -> Iterator[np.ndarray]:
                images = replace(self, frames=frames).native_rgba_frames()
                return (image.take(channels, axis=2) for image in images)

            return replace(self, media=replace(self.media, read=read))

        return select([0, 1, 2]), replace(select([3, 3, 3]), tone_map=None)

    def derive(
        self,
        indices: np.ndarray,
        size: tuple[int, int],
        render: Callable[[int, np.ndarray], np.ndarray],
        fingerprint: str,
    ) -> VideoSource:
        """Return a video that is rendered on demand from some frames of this one.

        Args:
            indices: Ascending indices of the frames to use.
            size: Size (H, W) of the rendered frames.
            render: Makes a new frame, given its index and the uint8 RGB frame of this video.
            fingerprint: Hash that identifies the rendered content.
        """

        def read(frames: range) -> Iterator[np.ndarray]:
            if frames:
                images = zip(frames, self.read(indices[frames]), strict=True)
                yield from map_in_order(lambda item: render(*item), images)

        media = Media(self.path, size, self.timeline.subset(indices), read, [])
        return VideoSource(
            media, size, range(len(indices)), fingerprint, None, versions=self.versions
        )

    def to_uint8(self, image: np.ndarray) -> np.ndarray:
        """Convert a frame from `native_frames` to the uint8 values that iteration yields."""
        if self.curve is None or self.curve.is_identity:
            image = self._map_tones(image)
            return reduce_to_8bit(image) if self.levels is None else self.levels.to_uint8(image)
        return cv2.convertScaleAbs(self.to_gray_levels(image))

    def to_gray_levels(self, image: np.ndarray) -> np.ndarray:
        """Do `to_uint8` without rounding, and return float32 values from 0 to 255."""
        curve = self.curve or ToneCurve()
        image = self._map_tones(image)
        if image.dtype.kind == "f":
            return curve(normalize(image, self.levels))
        codes = np.arange(white_level(image.dtype) + 1).astype(image.dtype)
        table = curve(normalize(codes, self.levels))
        return cv2.LUT(image, table) if image.dtype == np.uint8 else table[image]

    def _map_tones(self, image: np.ndarray) -> np.ndarray:
        return image if self.tone_map is None else self.tone_map(image)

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

    def with_all_frames(self) -> VideoSource:
        """Return the same selection, with a `media` that lists all frames of the file."""
        media = self.media
        if media.is_partial:
            media = open_media(self.path, 0, count_needed=lambda _: self.frames[-1] + 1)
        if media.is_partial:  # its packets do not tell the number of frames
            media = open_media(self.path, 0)
        return replace(self, media=media if self.is_cropped else media.keep_border())

    def excerpt(self, indices: range) -> VideoSource:
        """Return some consecutive frames, with a fingerprint that does not depend on the others."""
        frames = self.frames[indices.start : indices.stop]
        media = self.media
        files = {plane.path for plane in media.planes[frames.start : frames.stop]} or media.files
        if media.is_sequence:
            files = [media.files[position] for position in frames]
        paths = {path.absolute() for path in files}
        versions = tuple(version for version in self.versions if version.path in paths)
        tones = (
            self.tone_map and name_conversion(self.tone_map),
            self.curve and self.curve.to_record(),
        )
        fingerprint = digest(
            [version.digest for version in versions],
            [frames[0], frames[-1], frames.step, self.size, self.is_cropped],
            [media.conversion, str(self.levels), *tones],
        )
        return replace(self, frames=frames, fingerprint=fingerprint, versions=versions)

    def sample_levels(self, lead: int = LEAD_FRAMES) -> Iterator[np.ndarray]:
        """Yield native frames that span the values: of the `lead`, and up to any far beyond it."""

        def sample(frames: range) -> Iterator[np.ndarray]:
            return self.media.read(frames[:: -(-len(frames) // _LEVEL_SAMPLE_FRAMES)])

        end = None
        if len(self) > lead:
            known = Levels.estimate(map(self.region(0).crop, sample(self.frames[:lead])), False)
            low, high = known.black, known.white
            later = self.frames[lead::_LEVEL_CHECK_FRAMES]
            reads = [range(t, t + 1) for t in later] if self.is_seekable else [later]
            for position, image in zip(later, chain(*map(self.media.read, reads)), strict=False):
                own = Levels.estimate([self.region(0).crop(image)], False)
                if max(low - own.black, own.white - high) > _MAX_LEVEL_EXCESS * (high - low):
                    low, high, end = min(low, own.black), max(high, own.white), position
        if end is None:
            yield from sample(self.frames[:lead])
        else:
            yield from sample(self.frames[: self.frames.index(end)])
            yield from self.media.read(range(end, end + 1))

    def contrast_enhanced(self) -> VideoSource:
        """Return a copy with the `ToneCurve` in which its processed region is best tracked."""
        crops = map(self.region(0).crop, self.sample_levels())
        curve = ToneCurve.estimate(map(self._map_tones, crops), self.levels)
        if not curve.is_identity:
            _log.info("%s is dark or low in contrast: enhancing it for tracking", self.path.name)
        return replace(self, curve=curve)


def open_video(
    path: Path | str,
    data: DataConfig = _WHOLE_VIDEO,
    is_seekable: bool = False,
    fingerprint: str | None = None,
) -> VideoSource:
    """Open a video file, an image sequence or a stack, and select a range of frames.

    A video file may have any format that PyAV reads, and a variable frame rate. It is decoded once
    up to the last selected frame, to find missing and damaged frames.

    Args:
        path: A video file, a folder of images, a pattern such as `plate.####.exr`, `plate.%04d.exr`
            or `plate.*.exr`, a TIFF stack, or an `.npy` or `.npz` array.
        data: Frame selection, color space, frame rate and region. `start`, `stop` and `stride`
            apply within the range `frames`.
        is_seekable: `VideoSource.is_seekable` of an earlier result, which saves the decoding. The
            caller must check that both have the same fingerprint.
        fingerprint: That of a run's frames. If an earlier release has read them in another way,
            such as without the clean aperture, the video is read in that way.

    Raises:
        OmniError: The input is missing or unreadable, mixes sequences or frame sizes, or the
            selection or the region is out of range, or there are fewer than two frames.
    """
    path = Path(path)
    if 0 != data.stop <= data.start:
        raise OmniError(
            f"invalid frame selection {data.start}:{data.stop}:{data.stride} for {path}: "
            "data.stop must be after start (or 0 for the end)"
        )
    media = None
    try:
        if data.frames:
            count_needed = partial(count_needed_frames, parse_frame_range(data.frames), data.stop)
            media = open_media(path, 0, is_seekable, count_needed)
        else:
            media = open_media(path, data.stop, is_seekable)
        source = _select_data(media, data)
    except OmniError:
        if not (earlier := _find_earlier_reading(path, media, data, fingerprint)):
            raise
        return select_region(earlier, data.region)
    if fingerprint != source.fingerprint:
        source = _find_earlier_reading(path, media, data, fingerprint) or source
    if media.rate_problem and not data.fps:
        _log.warning(
            "%s %s, so times are unknown: give the frames per second with --set data.fps=RATE",
            path,
            media.rate_problem,
        )
    return select_region(source, data.region)


def _select_data(media: Media, data: DataConfig) -> VideoSource:
    """Apply the frame rate, the frame selection and the color space of the settings."""
    if data.fps:
        media = replace(media, timeline=media.timeline.with_rate(data.fps))
    selection = select_by_number(media, data.frames) if data.frames else range(len(media))
    part = select_by_position(media.path, len(selection), data.start, data.stop, data.stride)
    return select_frames(media, selection[part], data.colorspace)


def _find_earlier_reading(
    path: Path, media: Media | None, data: DataConfig, fingerprint: str | None
) -> VideoSource | None:
    """Return the input as an earlier release read it, if that gives the `fingerprint` of a run."""
    with suppress(OmniError, OSError):
        if fingerprint and (earlier := open_media_as_before(path, media) or media):
            readings = _list_readings(_select_data(earlier, data), data.colorspace)
            return next((other for other in readings if other.fingerprint == fingerprint), None)
    return None


def select_frames(
    media: Media,
    frames: range,
    colorspace: str = "auto",
    maps_tones: bool = True,
    lead: int = LEAD_FRAMES,
) -> VideoSource:
    """Return the frames at some positions of an open input.

    With the `colorspace` `auto`, only EXR and HDR files are linear, and HDR and wide-gamut video is
    converted to sRGB. Without `maps_tones`, its signal is shown as it is. The levels follow
    the first `lead` frames.

    Raises:
        OmniError: The frames are unreadable, differ in size, or have an unsupported color matrix.
    """
    size = media.size or _read_common_size(media, frames)
    fingerprint, versions = _compute_fingerprint(media, frames)
    source = VideoSource(media, size, frames, fingerprint, None, versions=versions)
    if media.info and source.is_cropped:
        source = _extend_fingerprint(source, f"border {media.info.display.border}")
    if media.conversion:
        source = _extend_fingerprint(source, media.conversion)
    if maps_tones and colorspace == "auto" and (tone_map := choose_tone_map(media, frames[0])):
        return _extend_fingerprint(replace(source, tone_map=tone_map), name_conversion(tone_map))
    levels = _estimate_levels(source, colorspace, lead)
    if levels is None:
        return source
    _log.info("%s: %s", media.path.name, levels)
    return _extend_fingerprint(replace(source, levels=levels), str(levels))


def _extend_fingerprint(source: VideoSource, conversion: str) -> VideoSource:
    """Add the description of a conversion, which changes the frames, to their fingerprint."""
    fingerprint = hashlib.sha256(f"{source.fingerprint} {conversion}".encode()).hexdigest()[:16]
    return replace(source, fingerprint=fingerprint)


def select_region(source: VideoSource, region: str) -> VideoSource:
    """Return a video of which only `X,Y,WIDTH,HEIGHT` is processed, unless that is empty.

    Raises:
        OmniError: The region is invalid, or not inside the frame.
    """
    if not region:
        return source
    x, y, width, height = parse_region(region)
    right = source.size[1] - x - width
    bottom = source.size[0] - y - height
    if min(x, y, right, bottom) < 0 or min(width, height) < 2:
        raise OmniError(
            f"the region {region} does not fit in {source.path}: choose X,Y,WIDTH,HEIGHT of at "
            f"least 2x2 within {source.size[1]}x{source.size[0]} pixels"
        )
    return replace(source, crop=(x, y, width, height))


def _list_readings(source: VideoSource, colorspace: str) -> Iterator[VideoSource]:
    """Yield a video with the levels of all frames, then without its aperture or tone map too."""
    select = partial(select_frames, frames=source.frames, colorspace=colorspace, lead=len(source))
    yield select(source.media) if source.levels and len(source) > LEAD_FRAMES else source
    if source.is_cropped:
        yield select(source.media.keep_border())
    if source.tone_map:
        yield select(source.media.keep_border(), maps_tones=False)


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


def _read_common_size(media: Media, frames: range) -> tuple[int, int]:
    """Read the frame size (H, W) of a sequence, checking that all selected images share it."""
    read_size = read_image_size if media.is_as_before else require_still
    size = read_size(media.files[frames[0]])
    for position in frames:
        file = media.files[position]
        check_size(f"{media.path}: frame {file.name}", read_size(file), size)
    return size


def _compute_fingerprint(media: Media, frames: range) -> tuple[str, tuple[_FileVersion, ...]]:
    """Hash the selection, the frame names, and the full content of every selected file."""
    files: Iterable[Path] = media.files
    names: tuple[str, ...] = ()
    if media.is_sequence:
        files = [media.files[position] for position in frames]
        names = tuple(file.name for file in files)
    checksum = hashlib.sha256(repr((frames, names)).encode())
    versions = tuple(map(_FileVersion, files))
    for version in versions:
        checksum.update(bytes.fromhex(version.digest))
    return checksum.hexdigest()[:16], versions


def _estimate_levels(source: VideoSource, colorspace: str, lead: int) -> Levels | None:
    """Estimate the black and white levels of a high-bit-depth clip; None if it needs none."""
    media = source.media
    frames = source.frames
    if media.info and media.info.properties.pixels.layout != "gray" and colorspace != "linear":
        return None  # color video has standard black and white levels at any depth
    first = next(iter(media.read(frames[:1])), None)
    if first is None or first.dtype == np.uint8:
        return None
    first_file = media.files[frames[0] if media.is_sequence else 0]
    is_linear_format = first_file.suffix.lower() in _LINEAR_SUFFIXES
    linear = colorspace == "linear" or (colorspace == "auto" and is_linear_format)
    return Levels.estimate(source.sample_levels(lead), linear)
