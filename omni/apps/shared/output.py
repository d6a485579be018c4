"""Write edited frames as a video or images, preserving whatever the edit did not change."""

import logging
import math
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Literal

import numpy as np

from omni.errors import OmniError
from omni.io.images.display import DisplayTransform
from omni.io.images.levels import saturate_cast, white_level
from omni.io.images.listing import IMAGE_SUFFIXES
from omni.io.images.numbering import format_frame_path, warn_about_leftovers
from omni.io.images.reading import describe_channels, is_premultiplied
from omni.io.images.transfer_functions import (
    HDR_TRANSFERS,
    compress_highlights,
    from_linear,
    to_linear,
)
from omni.io.images.writing import write_image
from omni.io.video.audio import AudioTrack, Excerpt, plan_audio
from omni.io.video.decoding import VideoInfo, decode_frames
from omni.io.video.encoders import CONTAINERS, adapt_properties, list_candidate_codecs
from omni.io.video.pixels import BT709, PixelFormat
from omni.io.video.properties import StreamProperties, shift_timecode
from omni.io.video.source import VideoSource
from omni.io.video.writing import VideoWriter, holds_rate
from omni.runtime.files import make_folder

__all__ = ["EditOutput", "check_output_format", "holds_alpha"]

_ALPHA_SUFFIXES = (".png", ".exr", ".tif", ".tiff", ".tga", ".webp", ".dpx")
"""Image formats that can hold an alpha channel."""

_LINEAR_SUFFIXES = (".exr", ".hdr")
"""Image formats that hold linear light."""

_FLOAT_SUFFIXES = (*_LINEAR_SUFFIXES, ".tif", ".tiff")
"""Image formats that can hold floating-point samples."""

_HIGH_DEPTH_SUFFIXES = (*_FLOAT_SUFFIXES, ".png", ".dpx", ".jp2", ".ppm", ".pgm")
"""Image formats that can hold more than 8 bits per sample."""

_VIEWABLE_WHITE_RANGE = 0.1, 2.0
"""Range of white levels, relative to nominal white, that is viewable without rescaling."""

_IMAGE_FPS_RANGE = 1, 240
"""Rates of images and stacks that a movie keeps. Players are of no use at others."""

_FAST_PNG: dict[str, float] = {"png:compressionLevel": 2, "png:filter": 128}
"""Light compression with only the Paeth filter: a third of the time for a tenth more bytes."""

_log = logging.getLogger(__name__)


def check_output_format(
    path: Path,
    alpha: bool = False,
    still: bool = False,
    codec: str | None = None,
    crf: int | None = None,
) -> None:
    """Validate the name and the options of an output, without reading the source.

    With `alpha`, it must store transparency. With `still`, it is a single image.

    Raises:
        OmniError: The format is unsupported, or is incompatible with one of the options.
    """
    suffix = path.suffix.lower()
    if still and suffix not in IMAGE_SUFFIXES:
        raise OmniError(
            f"unsupported output {path} for a single frame: use an image extension such as .png "
            "or .exr"
        )
    if suffix in CONTAINERS:
        list_candidate_codecs(path, codec, crf, alpha)
    elif not (still or (suffix in IMAGE_SUFFIXES and format_frame_path(path, 0) != path)):
        videos = ", ".join(CONTAINERS)
        raise OmniError(
            f"unsupported output {path}: use a video extension ({videos}) or an image sequence "
            "pattern such as NAME.####.png or NAME.####.exr"
        )
    elif alpha and suffix not in _ALPHA_SUFFIXES:
        raise OmniError(f"{path} cannot hold transparency: write .mov, NAME.####.png or .exr")
    elif codec is not None or crf is not None:
        raise OmniError(f"--codec and --crf apply only to video files: omit them for {path}")


def holds_alpha(path: Path, codec: str | None, crf: int | None) -> bool:
    """Test whether a valid output can store transparency with these options."""
    try:
        check_output_format(path, True, codec=codec, crf=crf)
    except OmniError:
        return False
    return True


class EditOutput:
    """The destination of edited frames. Create it before the edit, so that errors come early.

    Everything that the format cannot hold is converted and reported in one warning.

    Args:
        path: `.mp4`, `.mov`, `.mkv`, `.webm`, or `NAME.####.EXT` for one image per frame, numbered
            as in the source.
        source: The video being edited.
        content: Kind of frames passed to `write`, in the value range of `source.native_frames`.
            `edited`: (H, W, 3), aligned with the source, whose alpha is restored.
            `holes`: the same, with a fourth channel that is 0 where the output is transparent.
            `warped`: (H, W, 3), or (H, W, 4) with the warped alpha if the source has alpha.
            `framed`: like `warped`, but always with alpha.
            `layer`: (H, W, 4) float32, premultiplied by an alpha in [0, 1].
            `matted`: (H, W, 4) float32, colors from `to_output_colors` and straight alpha. It
            accompanies another output, so it repeats neither the audio nor the warning.
        codec: `h264`, `hevc`, `prores`, `ffv1` or `vp9`; the default follows source and extension.
        crf: Constant rate factor of `h264`, `hevc` and `vp9`; 0 is lossless.
        adds_color: Whether the edit adds color, so that a grayscale source cannot stay grayscale.
        still: Index of the only frame, which is written to the image `path` under that very name.
        size: (H, W) of warped frames, if it differs from that of the source.

    Raises:
        OmniError: The format or options are invalid, or the encoder rejects the frame size.
    """

    def __init__(
        self,
        path: Path,
        source: VideoSource,
        content: Literal["edited", "holes", "warped", "framed", "layer", "matted"] = "edited",
        codec: str | None = None,
        crf: int | None = None,
        adds_color: bool = False,
        still: int | None = None,
        size: tuple[int, int] | None = None,
    ) -> None:
        needs_alpha = content in ("holes", "framed", "layer", "matted")
        suffix = path.suffix.lower()
        check_output_format(path, needs_alpha, still is not None, codec, crf)
        if still is not None:
            source = replace(source, frames=source.frames[still : still + 1])
        self._path = path
        self._source = source
        self._content = content
        self._suffix = suffix
        self._is_still = still is not None
        self._dtype = next(source.native_frames()).dtype
        first = source.files[0]
        self._premultiplied = first is not None and is_premultiplied(first)
        is_same_format = first is not None and first.suffix.lower() == suffix
        self._premultiply = suffix == ".exr" or (is_same_format and self._premultiplied)
        self._stream = _describe_source(source, self._dtype)
        self._display = source.media.info.display if source.media.info else DisplayTransform()
        if size is not None:
            height, width = size[::-1] if self._display.transposed else size
            even_width = 2 * round(width / self._display.aspect / 2)
            self._stream = replace(self._stream, size=(height, even_width))
        pixels = replace(self._stream.pixels, alpha=needs_alpha or source.has_alpha)
        if pixels.layout == "gray" and (adds_color or pixels.alpha):
            pixels = replace(pixels, layout="rgb")
        self._writer: VideoWriter | None = None
        self._notes = [f"{name} not kept" for name in self._stream.extras]
        if suffix in CONTAINERS:
            codecs = list_candidate_codecs(path, codec, crf, needs_alpha)
            self._writer = self._plan_video(pixels, codecs, crf)
            self._pixels = self._writer.target.pixels
        else:
            self._pixels = self._plan_images(pixels)
        if pixels.alpha and not self._pixels.alpha:
            self._notes.append("alpha composited over black")
        self._plan_colors()
        if self._notes and content != "matted":
            _log.warning("%s: %s", path, "; ".join(self._notes))

    def write(self, frames: Iterable[np.ndarray]) -> None:
        """Write one frame for each selected frame of the source.

        Raises:
            OmniError: The source cannot be read or the output cannot be written.
        """
        images = map(self._convert, self._attach_alpha(frames))
        if self._writer is not None:
            self._writer.write(self._to_planes(images, self._writer.target))
            return
        make_folder(self._path.parent)
        numbers = self._source.timeline.numbers
        for number, image, source_file in zip(numbers, images, self._source.files, strict=True):
            image = image[..., 0] if self._pixels.layout == "gray" else image
            write_image(
                self._path if self._is_still else format_frame_path(self._path, number),
                image,
                source_file,
                premultiplied=self._premultiply,
                attributes=_FAST_PNG if self._suffix == ".png" else None,
            )
        if not self._is_still:
            warn_about_leftovers(self._path, numbers)

    def to_output_colors(self, frame: np.ndarray) -> np.ndarray:
        """Convert a source frame (H, W, 3 or 4) to straight float32 output colors (H, W, 3).

        White is 1, and values that the output cannot hold are clipped.
        """
        colors, alpha = self._normalize(frame)
        if self._premultiplied and alpha.size:
            colors = colors / np.where(alpha > 0, alpha, 1)
        colors = self._convert_colors(colors).astype(np.float32)
        return colors if self._output_dtype.kind == "f" else colors.clip(0, 1)

    def _plan_video(self, pixels: PixelFormat, codecs: list[str], crf: int | None) -> VideoWriter:
        target, notes = adapt_properties(replace(self._stream, pixels=pixels), self._suffix, codecs)
        muxer = "matroska" if self._suffix == ".mkv" else self._suffix[1:]
        source = self._source
        info = self._source.media.info
        timeline = info.timeline.select_range(source.frames) if info else source.timeline
        seconds = timeline.seconds
        step = source.frames.step
        fps = timeline.nominal_fps
        slowest, fastest = _IMAGE_FPS_RANGE
        is_retimed = not holds_rate(muxer, fps) or not (info or slowest <= fps <= fastest)
        if is_retimed:
            fps = timeline.playback_fps
            notes.append(f"plays at {fps:g} fps instead of the recording's {timeline.fps:g}")
            notes += ["audio not kept"] if info and info.has_audio else []
        if is_retimed or not (np.diff(seconds) > 0).all():
            seconds = np.arange(len(source)) / fps
        seconds = np.append(seconds, seconds[-1] + 1 / fps)
        audio: list[AudioTrack] = []
        if info is None or is_retimed:
            seconds -= seconds[0]
            target = replace(target, timecode="")
        else:
            rate = fps * step
            timecode = shift_timecode(target.timecode, round(seconds[0] * rate), rate, step)
            target = replace(target, timecode=timecode)
            seconds, excerpt = _trim_timeline(source, info, seconds)
            if self._content != "matted":
                audio, conversions = plan_audio(excerpt, muxer)
                notes += conversions
        writer = VideoWriter(self._path, muxer, target, fps, crf, seconds, audio)
        writer.check()
        self._notes += notes
        return writer

    def _plan_images(self, pixels: PixelFormat) -> PixelFormat:
        bits = 16 if pixels.bits > 8 and self._suffix in _HIGH_DEPTH_SUFFIXES else 8
        if bits < pixels.bits:
            self._notes.append(f"reduced to {bits} bits")
        if self._stream.aspect != 1:
            self._notes.append("resampled to square pixels")
        if (info := self._source.media.info) and info.has_audio:
            self._notes.append("images hold no audio")
        is_gray = pixels.layout == "gray" and self._suffix not in (".webp", ".hdr")
        alpha = pixels.alpha and self._suffix in _ALPHA_SUFFIXES
        return PixelFormat("gray" if is_gray else "rgb", bits, alpha)

    def _plan_colors(self) -> None:
        """Decide the sample type, the values of black and white, and the transfer functions."""
        levels = self._source.levels
        is_float = self._dtype.kind == "f"
        is_linear = bool(levels and levels.linear)
        wants_linear = self._suffix in _LINEAR_SUFFIXES
        holds_float = wants_linear or (is_float and self._suffix in _FLOAT_SUFFIXES)
        self._output_dtype = np.dtype(np.float32) if holds_float else self._pixels.dtype
        self._range = 0.0, float(white_level(self._dtype))
        loses_depth = not holds_float and (is_float or self._pixels.bits < self._stream.pixels.bits)
        dimmest, brightest = (bound * self._range[1] for bound in _VIEWABLE_WHITE_RANGE)
        if levels and loses_depth and not is_linear and not dimmest < levels.white < brightest:
            self._range = levels.black, levels.white
            self._notes.append(str(levels))
        is_hdr = self._stream.transfer in HDR_TRANSFERS
        is_converted = is_hdr or bool(self._source.media.info and self._source.tone_map)
        to_srgb = is_converted and self._writer is None and not wants_linear
        self._tone_map = to_srgb and is_hdr
        self._decode = to_srgb or (wants_linear and not is_linear and not is_float)
        self._encode = to_srgb or (is_linear and loses_depth)
        if to_srgb:
            self._notes.append(f"{'HDR tone-mapped' if is_hdr else 'colors converted'} to sRGB")
        elif self._decode:
            self._notes.append("colors converted to linear light")
        elif self._encode:
            self._notes.append("linear light converted to sRGB and clipped at 1")

    def _attach_alpha(self, frames: Iterable[np.ndarray]) -> Iterator[np.ndarray]:
        """Yield frames whose alpha, if any, has the scale and the convention of the source."""
        restores = self._content in ("edited", "holes") and self._source.has_alpha
        originals = self._source.native_rgba_frames() if restores else None
        white = white_level(self._dtype)
        for frame in frames:
            image = frame
            if self._content == "layer":
                colors, alpha = np.dsplit(frame, [3])
                colors = colors if self._premultiplied else colors / np.maximum(alpha, 1e-6)
                image = np.dstack([colors, alpha * white])
            elif originals is not None:
                image = np.array(next(originals))
                visible = image[..., 3:] > 0
                np.copyto(image[..., :3], frame[..., :3], "unsafe", visible | ~visible.any())
            elif self._content == "holes":
                image = np.dstack([frame[..., :3], np.full(frame.shape[:2], white, self._dtype)])
            if self._content == "holes":
                image[frame[..., 3] == 0] = 0
            yield image

    def _convert(self, image: np.ndarray) -> np.ndarray:
        """Convert a frame to the sample type, colors and alpha convention of the output."""
        if self._content == "matted":
            colors, alpha = np.dsplit(image, [3])
            return self._quantize(colors * alpha if self._premultiply else colors, alpha)
        is_plain = image.shape[2] == 3 and not (self._pixels.alpha or self._encode or self._decode)
        if is_plain and image.dtype == self._dtype == self._output_dtype == np.uint8:
            return image
        colors, alpha = self._normalize(image)
        wants_premultiplied = self._premultiply or not self._pixels.alpha
        differs = self._premultiplied != wants_premultiplied or self._encode or self._decode
        reassociate = differs and alpha.any()
        if reassociate and self._premultiplied:
            colors = colors / np.where(alpha > 0, alpha, 1)
        colors = self._convert_colors(colors)
        if reassociate and wants_premultiplied:
            colors = colors * alpha
        return self._quantize(colors, alpha)

    def _normalize(self, image: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Split a frame into colors (H, W, 3) and alpha (H, W, 0 or 1), with white at 1."""
        # In a sequence of mixed depths, integer frames have their own scale.
        scale = white_level(image.dtype if image.dtype.kind == "u" else self._dtype)
        values = image.astype(np.float32) / scale
        return values[..., :3], values[..., 3:]

    def _convert_colors(self, colors: np.ndarray) -> np.ndarray:
        """Apply the output's levels and transfer function to normalized colors."""
        black, white = (bound / white_level(self._dtype) for bound in self._range)
        colors = (colors - black) / (white - black)
        if self._decode:
            colors = to_linear(colors.clip(0, 1), self._stream.transfer, self._stream.primaries)
        if self._encode:
            colors = from_linear(compress_highlights(colors) if self._tone_map else colors)
        return colors

    def _quantize(self, colors: np.ndarray, alpha: np.ndarray) -> np.ndarray:
        """Join normalized colors and alpha in the channels and the sample type of the output."""
        values = np.dstack([colors, alpha]) if self._pixels.alpha else colors
        if self._dtype.kind == "f" and self._output_dtype.kind == "u":
            values = np.nan_to_num(values.clip(0, 1))
        return saturate_cast(values * white_level(self._output_dtype), self._output_dtype)

    def _to_planes(
        self, images: Iterable[np.ndarray], target: StreamProperties
    ) -> Iterator[list[np.ndarray]]:
        """Convert displayed images to stored planes, reusing the samples that are unchanged.

        Those samples skip the trip through RGB, which rounds and clips them.
        """
        source = self._source
        pixels = target.pixels
        info = source.media.info
        display = self._display
        is_same_format = (pixels, target.size) == (self._stream.pixels, self._stream.size)
        top, _, left, _ = display.border
        x, y = pixels.chroma_steps
        is_aligned = left % x == 0 and top % y == 0
        reuses = info is not None and is_same_format and is_aligned and self._content == "edited"
        originals = decode_frames(source.path, source.frames) if reuses else None
        for image in images:
            planes = pixels.to_planes(display.invert(image, target.size))
            if originals is not None:
                whole = pixels.read_planes(next(originals)[0])
                displayed = display.apply(pixels.to_image(whole))
                unedited = pixels.to_planes(display.invert(displayed, target.size))
                for k, (plane, before) in enumerate(zip(planes, unedited, strict=True)):
                    samples = display.crop(whole[k], (x, y) if k in (1, 2) else (1, 1))
                    np.copyto(plane, samples[: len(plane), : plane.shape[1]], where=plane == before)
            yield planes


def _describe_source(source: VideoSource, dtype: np.dtype) -> StreamProperties:
    """Return the properties of a video file, or their equivalent for images."""
    if (info := source.media.info) is not None:
        stream = info.properties
        # PyAV cannot write a clean aperture, and players would show the border without one.
        border = ("border around the clean aperture",) if source.is_cropped else ()
        size = info.display.crop_size(stream.size)
        return replace(stream, size=size, extras=stream.extras + border)
    if files := [file for file in source.files if file is not None]:
        is_gray = all(describe_channels(file)[0] for file in files)
        extras = describe_channels(files[0])[1]
    else:
        is_gray = all((frame == frame[..., :1]).all() for frame in source.native_frames())
        extras = ()
    pixels = PixelFormat("gray" if is_gray else "rgb", 8 if dtype == np.uint8 else 16)
    return StreamProperties(source.size, "", "", pixels, BT709, color_range=2, extras=extras)


def _trim_timeline(
    source: VideoSource, info: VideoInfo, seconds: np.ndarray
) -> tuple[np.ndarray, Excerpt]:
    """Map frame boundaries (T + 1,) from the source's timeline to output time; select the audio."""
    frames = source.frames
    source_seconds = info.timeline.seconds
    following = frames[-1] + frames.step
    end = source_seconds[following] if following < len(source_seconds) else seconds[-1]
    seconds = info.first_seconds + np.append(seconds[:-1], end if end > 0 else seconds[-1])
    origin = float(seconds[0] if frames.start else min(info.origin_seconds, seconds[0]))
    stops_early = following < len(source_seconds) or source.media.is_partial
    end = float(seconds[-1] - origin) if stops_early else math.inf
    return seconds - origin, Excerpt(source.path, origin, frames.start > 0, end)
