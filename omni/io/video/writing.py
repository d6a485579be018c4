"""Encoding and multiplexing of video files with PyAV."""

import heapq
import io
import itertools
import os
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path
from typing import cast

import av
import numpy as np
from av.container import OutputContainer
from av.video.stream import VideoStream

from omni.errors import OmniError
from omni.geometry.coords import resize_frame
from omni.io.video.audio import AudioTrack
from omni.io.video.encoders import build_encoder_settings
from omni.io.video.properties import StreamProperties
from omni.io.video.source import check_size, open_video
from omni.runtime.files import atomic_path, make_folder, report_read_errors

__all__ = ["VideoWriter", "check_codecs", "holds_rate", "write_video"]

_MAX_H264_SIDE_PX = 16_384
"""Longest side that x264 encodes."""
_MIN_FPS = 1 / 600
"""Slowest rate at which the 32-bit times of reordered frames do not overflow."""
_MOVIE_TICKS_PER_SECOND = 48_000
"""Resolution of the edit list of an MP4 or QuickTime file."""
_MATROSKA_TICKS_PER_SECOND = 1000
"""Resolution of the timestamps of a Matroska or WebM file."""


@dataclass(frozen=True)
class VideoWriter:
    """The settings of one video file.

    Attributes:
        path: The file to create or replace.
        muxer: FFmpeg's name of the container.
        target: How the video stream is stored.
        fps: Nominal frames per second.
        crf: Constant rate factor; None selects the default.
        seconds: (T + 1,) start of each frame and end of the last; None for a constant rate.
        audio: The audio tracks.
        preset: Speed preset of x264 or x265; None selects the default.
    """

    path: Path
    muxer: str
    target: StreamProperties
    fps: float
    crf: int | None = None
    seconds: np.ndarray | None = None
    audio: Sequence[AudioTrack] = ()
    preset: str | None = None

    def check(self) -> None:
        """Open the encoder without writing a file.

        Raises:
            OmniError: The encoder rejects the settings, such as the frame size.
        """
        try:
            with av.open(io.BytesIO(), "w", format=self.muxer) as output:
                self._add_stream(output).codec_context.open()
        except av.FFmpegError, ValueError:
            height, width = self.target.size
            raise OmniError(
                f"cannot write {self.path}: {self.target.codec} cannot encode {width}x{height} "
                f"{self.target.pixels.name}; choose another --codec"
            ) from None

    def write(self, frames: Iterable[list[np.ndarray]]) -> None:
        """Write the file atomically, from the planes of each frame in `target.pixels`.

        Raises:
            OmniError: An input cannot be read, or the file cannot be written.
        """
        path = self.path
        frames = report_read_errors(frames, av.FFmpegError)
        make_folder(path.parent)
        if path.is_dir() or not os.access(path.parent, os.W_OK):
            raise OmniError(f"cannot write {path}: give a file name in a writable folder")
        # By default, Matroska delays the video to make room for the audio's priming samples.
        options = {"avoid_negative_ts": "disabled"}
        if self.muxer in ("mp4", "mov"):
            options = {"movflags": "+faststart", "movie_timescale": str(_MOVIE_TICKS_PER_SECOND)}
        try:
            with (
                atomic_path(path) as file,
                av.open(str(file.absolute()), "w", self.muxer, container_options=options) as output,
            ):
                output.metadata.update(self.target.metadata)
                video = self._encode(self._add_stream(output), frames)
                audio = [report_read_errors(track.add_to(output)) for track in self.audio]
                output.start_encoding()
                for packet in heapq.merge(video, *audio, key=lambda p: (p.dts or 0) * p.time_base):
                    output.mux(packet)
        except av.FFmpegError as error:
            reason = error.strerror or error
            is_disk = isinstance(error, OSError)
            remedy = "check the free disk space" if is_disk else "choose another format or --codec"
            raise OmniError(f"cannot write {path} ({reason}): {remedy}") from None

    @property
    def _rate(self) -> Fraction:
        return Fraction(self.fps).limit_denominator(max(1001, round(100_000 / self.fps)))

    @property
    def _is_irregular(self) -> bool:
        """Whether the intervals between frames vary."""
        return self.seconds is not None and bool(np.ptp(np.diff(self.seconds)) > 1e-6)

    @property
    def _time_base(self) -> Fraction:
        """A tick that divides the frame interval or, at a variable rate, the common time bases."""
        if self._is_irregular:
            return Fraction(1, 360_000)
        return Fraction(1, self._rate.numerator * max(1, 90_000 // self._rate.numerator))

    def _add_stream(self, output: OutputContainer) -> VideoStream:
        target = self.target
        encoder, pixel_format, options = build_encoder_settings(target, self.crf)
        if self.preset:
            options["preset"] = self.preset
        stream = cast(VideoStream, output.add_stream(encoder, self._rate, options))
        codec = stream.codec_context
        codec.height, codec.width = target.size
        codec.pix_fmt = pixel_format
        codec.thread_type = "AUTO"
        codec.time_base = self._time_base
        stream.time_base = self._time_base
        codec.sample_aspect_ratio = target.aspect
        self._tag_colors(codec)
        if self._is_irregular:
            codec.max_b_frames = 0  # reordering irregular frames gives MP4 a wrong duration
        if target.codec == "hevc" and self.muxer in ("mp4", "mov"):
            codec.codec_tag = "hvc1"  # required by Apple's players
        if target.display_matrix:
            stream.set_display_matrix(target.display_matrix)
        if target.timecode:
            stream.metadata["timecode"] = target.timecode
        return stream

    def _tag_colors(self, item: av.VideoFrame | av.VideoCodecContext) -> None:
        item.colorspace = self.target.colorspace
        item.color_range = self.target.color_range
        item.color_primaries = self.target.primaries
        item.color_trc = self.target.transfer

    def _encode(
        self, stream: VideoStream, frames: Iterable[list[np.ndarray]]
    ) -> Iterator[av.Packet]:
        time_base = self._time_base
        durations: dict[int | None, int] = {}

        def to_ticks(t: int) -> int:
            return round(
                float(t / self._rate if self.seconds is None else self.seconds[t]) / time_base
            )

        def encode(frame: av.VideoFrame | None) -> Iterator[av.Packet]:
            for packet in stream.encode(frame):
                packet.duration = durations.pop(packet.pts, 0)
                yield packet

        t = 0
        for t, planes in enumerate(frames):
            frame = self.target.pixels.make_frame(planes)
            frame.pts = to_ticks(t)
            frame.time_base = time_base
            durations[frame.pts] = to_ticks(t + 1) - to_ticks(t)
            self._tag_colors(frame)
            yield from encode(frame)
        for packet in encode(None):
            # x265 leaves the DTS uninitialized for one or two frames, which are never reordered.
            if t < 2:
                packet.dts = packet.pts
            yield packet


def holds_rate(muxer: str, fps: float) -> bool:
    """Return whether a container can store the timestamps of a frame rate."""
    is_movie = muxer in ("mp4", "mov")
    return _MIN_FPS <= fps <= (_MOVIE_TICKS_PER_SECOND if is_movie else _MATROSKA_TICKS_PER_SECOND)


def write_video(
    path: Path | str, frames: Iterable[np.ndarray], fps: float, crf: int = 18, fast: bool = False
) -> None:
    """Write a browser-playable MP4 (H.264, yuv420p, BT.709) atomically.

    Args:
        path: The file to create or replace.
        frames: (H, W, 3) uint8 RGB each; odd sizes are padded by repeating the last row or column.
            Frames that are too large for H.264 are shrunk.
        fps: Frames per second.
        crf: x264 quality, from 0 (lossless) to 51.
        fast: Whether to favor encoding speed over compression, as for previews.

    Raises:
        OmniError: There are no frames, their sizes differ, or the file cannot be written.
    """
    frames = report_read_errors(frames, av.FFmpegError)
    first = next(frames, None)
    if first is None:
        raise OmniError(f"cannot write {path}: there are no frames")
    height, width = first.shape[:2]
    scale = min(1, _MAX_H264_SIDE_PX / max(height, width))
    rows, columns = (max(1, round(side * scale)) for side in (height, width))
    padding = ((0, rows % 2), (0, columns % 2), (0, 0))
    target = StreamProperties((rows + rows % 2, columns + columns % 2))

    def convert(frame: np.ndarray) -> list[np.ndarray]:
        check_size(f"{path}: a frame to write", frame.shape[:2], (height, width))
        if scale < 1:
            frame = resize_frame(frame, (rows, columns))
        return target.pixels.to_planes(np.pad(frame, padding, mode="edge"), fast)

    writer = VideoWriter(
        Path(path), "mp4", target, float(fps), crf, preset="superfast" if fast else None
    )
    writer.write(map(convert, itertools.chain([first], frames)))


def check_codecs() -> None:
    """Write a small H.264 video and read it back.

    Raises:
        OmniError: Encoding or decoding fails.
    """
    frames = np.zeros((3, 32, 32, 3), np.uint8)
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "clip.mp4"
        write_video(path, iter(frames), 10.0)
        for _ in open_video(path):
            pass
