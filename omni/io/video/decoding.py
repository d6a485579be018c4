"""Decode the frames of a video file with PyAV, after a seek where that is reliable."""

import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import dropwhile
from pathlib import Path
from typing import cast

import av
import numpy as np
from av.container import InputContainer
from av.stream import Disposition
from av.video.stream import VideoStream

from omni.errors import OmniError
from omni.geometry.timeline import Timeline
from omni.io.containers import open_container
from omni.io.images.display import DisplayTransform
from omni.io.video.damage import DamageLog
from omni.io.video.deinterlacing import deinterlace
from omni.io.video.pixels import frame_to_image
from omni.io.video.properties import StreamProperties, read_side_data
from omni.runtime.memory import available_memory, require_memory
from omni.runtime.progress import report_slow_decoding

__all__ = [
    "SeekTable",
    "VideoInfo",
    "decode_frames",
    "decode_images",
    "decode_stream",
    "differs_after_seek",
    "open_video_stream",
    "read_display_transform",
    "read_packets",
]

_DECODING_BYTES_PER_PIXEL = 12
"""Memory needed to decode and convert a frame."""


@dataclass(frozen=True)
class SeekTable:
    """The frames of a video file according to its packets.

    Attributes:
        timestamps: Ascending presentation times, in the time base of the stream.
        entries: By position, the decoding times of the frames at which a decoder can start.
    """

    timestamps: list[int]
    entries: dict[int, int]


@dataclass(frozen=True)
class VideoInfo:
    """Properties of a video file, determined by `probe_video`.

    Attributes:
        timeline: Timing of the frames, except those found to be undecodable. Frame numbers skip
            dropped frames, and the frame rate excludes pauses.
        properties: Codec, pixel format and metadata of the stream.
        display: Transform from stored to displayed pixels.
        first_seconds: Timestamp of the first frame.
        origin_seconds: Timestamp at which playback starts; nonzero in transport streams.
        has_audio: Whether the file has an audio track.
        damaged: (T,) bool mask of the needed frames that are damaged, or may refer to damage.
        seek_table: None unless each packet holds one intact, progressive frame with its own time.
        is_partial: Whether the file may have more frames than the timeline.
        only_common_matrix: Whether an uncommon color matrix is replaced, as in omni 0.2.
    """

    timeline: Timeline
    properties: StreamProperties
    display: DisplayTransform
    first_seconds: float
    origin_seconds: float
    has_audio: bool
    damaged: np.ndarray
    seek_table: SeekTable | None = None
    is_partial: bool = False
    only_common_matrix: bool = False


def decode_frames(
    path: Path, selected: range, table: SeekTable | None = None
) -> Iterator[tuple[av.VideoFrame, DisplayTransform]]:
    """Yield the deinterlaced frames at the `selected` positions, and how they are displayed.

    Seeking is not frame-accurate in every container. It therefore needs the `table`, which verifies
    each frame. Without one, or if that fails, the video is decoded from its start.

    Raises:
        OmniError: The file is not a readable video.
    """
    for found in _decode_after_seek(path, selected, table) if table and selected else ():
        selected = selected[1:]
        yield found
    if not selected:
        return
    with open_video_stream(path) as (container, stream):
        frames = deinterlace(decode_stream(container, stream, DamageLog()))
        for position, frame in enumerate(report_slow_decoding(frames, selected[0])):
            if position in selected:
                yield frame, read_display_transform(stream, frame)
            if position >= selected[-1]:
                return


def decode_images(path: Path, selected: range, info: VideoInfo) -> Iterator[np.ndarray]:
    """Yield frames as displayed RGB(A) (H, W, 3 or 4): uint8, or uint16 beyond 8 bits.

    Raises:
        OmniError: The file is not a readable video.
    """
    for frame, display in decode_frames(path, selected, info.seek_table):
        image = frame_to_image(frame, info.only_common_matrix)
        yield replace(display, border=info.display.border).apply(image)


@contextmanager
def open_video_stream(path: Path) -> Iterator[tuple[InputContainer, VideoStream]]:
    """Open the main video stream, limiting the frame size to the available memory."""
    with open_container(path) as container:
        stream = _select_main_stream(path, container)
        codec = stream.codec_context
        pixels = codec.width * codec.height
        require_memory(
            _DECODING_BYTES_PER_PIXEL * pixels, f"a frame of {path}", "use a smaller video"
        )
        # Later frames may be larger than the header declares.
        max_pixels = min(available_memory() // _DECODING_BYTES_PER_PIXEL, (1 << 31) - 1)
        codec.options = {"max_pixels": str(max_pixels)}
        # Frame threading would make the detection of damaged frames nondeterministic.
        codec.thread_type = "SLICE"
        if codec.name == "h264":  # With slice threads, it neither conceals nor flags errors.
            codec.thread_count = 1
        elif codec.name == "libdav1d":  # It has its own frame threads, which report errors late.
            codec.options["max_frame_delay"] = "1"
        yield container, stream


def _decode_after_seek(
    path: Path, selected: range, table: SeekTable
) -> Iterator[tuple[av.VideoFrame, DisplayTransform]]:
    """Do `decode_frames` from the last entry before them, as long as the frames match the table."""
    if not (entry := max((k for k in table.entries if k <= selected[0]), default=0)):
        return
    times = table.timestamps[entry : selected[-1] + 1]
    with open_video_stream(path) as (container, stream), suppress(av.FFmpegError):
        container.seek(table.entries[entry], stream=stream)
        decoder = _choose_decoder(stream)
        packets = dropwhile(
            lambda packet: packet is not None and packet.pts != times[0],
            read_packets(container, stream, DamageLog()),
        )
        # In an open group of pictures, earlier frames follow the entry.
        frames = dropwhile(
            lambda frame: frame.pts is not None and frame.pts < times[0],
            (frame for packet in packets for frame in decoder.decode(packet)),
        )
        reported = report_slow_decoding(frames, selected[0] - entry)
        for position, (pts, frame) in enumerate(zip(times, reported, strict=False), entry):
            if frame.pts != pts or frame.is_corrupt or not (position > entry or frame.key_frame):
                return
            if position in selected:
                yield frame, read_display_transform(stream, frame)


def differs_after_seek(path: Path, table: SeekTable, position: int, frame: av.VideoFrame) -> bool:
    """Return whether a frame depends on packets that a seek to it skips."""
    sought = _decode_after_seek(path, range(position, position + 1), table)
    return any(not np.array_equal(frame_to_image(frame), frame_to_image(v)) for v, _ in sought)


def _select_main_stream(path: Path, container: InputContainer) -> VideoStream:
    """Select the stream that a player would show: the default, else the largest; no cover art."""
    # FFmpeg would render a plain text file as a video of a terminal.
    streams = [] if container.format.name == "tty" else list(container.streams.video)
    videos = [stream for stream in streams if not stream.disposition & Disposition.attached_pic]
    if not videos:
        raise OmniError(
            f"{path} holds no video stream: it may be audio only; give a video file "
            "or a folder of frames"
        )
    decodable = [stream for stream in videos if stream.codec_context is not None]
    if not decodable:
        raise OmniError(
            f"{path} uses a codec that FFmpeg cannot decode: convert it, for example to H.264"
        )
    return max(
        decodable,
        key=lambda stream: (
            bool(stream.disposition & Disposition.default),
            stream.codec_context.width * stream.codec_context.height,
            -stream.index,
        ),
    )


def decode_stream(
    container: InputContainer,
    stream: VideoStream,
    damage: DamageLog,
    is_damaged: Callable[[av.Packet], bool] = lambda packet: False,
) -> Iterator[av.VideoFrame]:
    """Yield all decodable frames in display order, and record them and any errors in `damage`.

    Frames with concealed errors are kept, so that the positions match those of other programs.
    """
    decoder = _choose_decoder(stream)
    # A parser completes a packet when it sees the next one, and takes that one's flags.
    flags_early = container.format.name == "mpegts"
    timestamps: dict[int | None, int | None] = {}
    for packet in read_packets(container, stream, damage):
        index = damage.packets
        if packet is not None:
            if packet.is_corrupt:
                damage.record_incomplete(index + flags_early)
            if is_damaged(packet):
                damage.record_error(index)
            # The decoder reorders frames. Their packet's index travels in place of the timestamp,
            # which may be missing or repeated.
            timestamps[index] = packet.pts
            packet.pts = index
        try:
            frames = decoder.decode(packet)
        except av.FFmpegError:
            damage.record_error(index)
            continue
        for frame in frames:
            damage.record_frame(frame, index if frame.pts is None else frame.pts)
            frame.pts = timestamps.get(frame.pts)
            yield frame


def read_packets(
    container: InputContainer, stream: VideoStream, damage: DamageLog
) -> Iterator[av.Packet | None]:
    """Yield and count the readable packets, and then None, which flushes a decoder."""
    try:
        for packet in container.demux(stream):
            if packet.size:
                yield packet
            damage.packets += packet.dts is not None or packet.size > 0
    except av.FFmpegError:
        damage.record_error(damage.packets)
    yield None


def _choose_decoder(stream: VideoStream) -> av.VideoCodecContext:
    """Return the stream's decoder, or libvpx where FFmpeg's own would ignore the alpha channel."""
    library = {"vp8": "libvpx", "vp9": "libvpx-vp9"}.get(stream.codec_context.name)
    tags = {key.lower(): value for key, value in stream.metadata.items()}
    if library is None or tags.get("alpha_mode") != "1":
        return stream.codec_context
    decoder = cast(av.VideoCodecContext, av.CodecContext.create(library, "r"))
    for name in "options", "color_primaries", "color_trc":
        setattr(decoder, name, getattr(stream.codec_context, name))
    return decoder


def read_display_transform(stream: VideoStream, frame: av.VideoFrame) -> DisplayTransform:
    """Read how a frame is cropped, stretched and rotated for display."""
    whole = DisplayTransform(float(stream.sample_aspect_ratio or 1))
    if matrix := read_side_data(frame, "DISPLAYMATRIX"):
        whole = DisplayTransform.from_matrix(np.frombuffer(matrix, np.int32), whole.aspect)
    # QuickTime's `clap` atom and Matroska's `PixelCrop`. The decoder applies only the codec's own.
    if cropping := stream.codec_context.coded_side_data.get("frame_cropping"):
        cropped = replace(whole, border=struct.unpack_from("<4I", cropping))
        if min(cropped.crop_size((frame.height, frame.width))) > 0:
            return cropped
    return whole
