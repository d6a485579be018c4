"""Probe and decode video files with PyAV."""

import logging
import math
import struct
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import dropwhile, islice, pairwise
from pathlib import Path
from typing import cast

import av
import numpy as np
from av.container import InputContainer
from av.filter import Graph
from av.stream import Disposition
from av.video.stream import VideoStream

from omni.errors import OmniError
from omni.geometry.timeline import Timeline
from omni.io.containers import open_container
from omni.io.images.display import DisplayTransform
from omni.io.video.damage import DamageLog, make_packet_check
from omni.io.video.pixels import frame_to_image
from omni.io.video.properties import StreamProperties, read_side_data
from omni.runtime.memory import available_memory, require_memory
from omni.runtime.progress import report_slow_decoding

__all__ = [
    "SeekTable",
    "VideoInfo",
    "decode_frames",
    "decode_images",
    "probe_video",
    "read_geometry",
]

_DECODING_BYTES_PER_PIXEL = 12
"""Memory needed to decode and convert a frame."""
_MIN_REGULAR_FRACTION = 0.75
"""Fraction of the frame intervals that must be equal for the frame rate to count as constant."""
_MAX_ROUNDING_SECONDS = 1e-3
"""Coarsest timestamp rounding. A container with a longer time base counts whole frames."""
_MIN_PAUSE_FRAMES = 2.6
"""Gaps of at least this length are pauses, which need not last a whole number of frames."""

_MAX_REORDERED_FRAMES = 16
"""Largest assumed distance between a frame's positions in decoding and display order."""
_MIN_DEINTERLACE_SIDE_PX = 16
"""The deinterlacing filter rejects smaller frames."""

_log = logging.getLogger(__name__)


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
        size: Displayed frame size (H, W).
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
    """

    size: tuple[int, int]
    timeline: Timeline
    properties: StreamProperties
    display: DisplayTransform
    first_seconds: float
    origin_seconds: float
    has_audio: bool
    damaged: np.ndarray
    seek_table: SeekTable | None = None
    is_partial: bool = False

    def keep_border(self) -> "VideoInfo":
        """Describe the same video with the pixels outside its clean aperture."""
        display = self.display.keep_border()
        return replace(self, display=display, size=display.size(self.properties.size))


@dataclass(frozen=True)
class _PacketIndex:
    """The contents of a video stream, as far as they are known without decoding.

    Attributes:
        timestamps: Presentation time of each packet that is shown, in display order and in the time
            base of the stream. All are None if one is missing.
        num_packets: Number of packets read, including empty and hidden ones.
        seek_table: None unless all times are known and differ. It is not verified yet.
    """

    timestamps: Sequence[int | None]
    num_packets: int
    seek_table: SeekTable | None


def probe_video(
    path: Path,
    stop: int = 0,
    is_seekable: bool = False,
    count_needed: Callable[[Timeline], int] | None = None,
) -> VideoInfo:
    """Decode the needed part of a video once to determine its size, timing and stream properties.

    The header is not sufficient, because a truncated file declares more frames than it contains.
    Missing and damaged frames in that part, and the choice among several streams, are logged.

    Args:
        path: Video file.
        stop: Number of frames after which the rest of the file is ignored; 0 for no limit.
        is_seekable: Whether an earlier call has found a `seek_table` for the same content and
            frames. Only the first frame is then decoded.
        count_needed: Instead of `stop`, a function that tells from a provisional timeline how many
            frames, from the first on, are needed. Later frames are listed from their packets,
            because the frame rate and the frame numbers depend on all timestamps.

    Raises:
        OmniError: The file is not a video, no frame can be decoded, or the frame size changes.
    """
    index = _index_packets(path, stop)
    with _open_video_stream(path) as (container, stream):
        _log_stream_choice(path, container, stream)
        probe = _Probe(path, container, stream, index, stop, count_needed)
        return probe.run(is_seekable)


class _Probe:
    """One pass of `probe_video` through an open stream."""

    def __init__(
        self,
        path: Path,
        container: InputContainer,
        stream: VideoStream,
        index: _PacketIndex,
        stop: int,
        count_needed: Callable[[Timeline], int] | None,
    ):
        self._path = path
        self._container = container
        self._stream = stream
        self._index = index
        self._stop = stop
        self._count_needed = count_needed
        # AVI stores no presentation times, so reordered frames carry those of other frames.
        self._is_shuffled = container.format.name == "avi" and stream.codec_context.has_b_frames

        self._damage = DamageLog()
        self._timestamps: list[int | None] = []
        self._table = index.seek_table
        self._last_entry: tuple[int, av.VideoFrame] | None = None
        self._may_split_fields = False
        self._reached_end = False

    def run(self, is_seekable: bool) -> VideoInfo:
        """Examine the needed frames, log their defects, and describe the video."""
        container = self._container
        stream = self._stream
        frames = _decode_stream(
            container, stream, self._damage, make_packet_check(stream.codec_context)
        )
        first = next(frames, None)
        if first is None:
            raise OmniError(
                f"{self._path} is not a readable video (no frame can be decoded): check that it "
                "plays in a video player, then convert it with `ffmpeg -i INPUT output.mp4`"
            )
        display = _read_display_transform(stream, first)
        size = display.size((first.height, first.width))
        properties = StreamProperties.read(container, stream, first)
        self._record(first)

        if self._table and is_seekable:
            self._timestamps = list(self._table.timestamps)
            self._reached_end = True
        else:
            self._decode_needed(frames, size)
            if not self._is_table_reliable():
                self._table = None

        timeline = self._build_timeline()
        damaged = np.zeros(len(timeline.times), bool)
        damaged[self._list_damaged()] = True
        is_partial = len(timeline.times) == self._stop or self._list_undecoded() is None
        self._log_defects(timeline, damaged, is_partial)

        has_free_clock = container.format.flags & av.format.Flags.ts_discont.value
        return VideoInfo(
            size,
            timeline,
            properties,
            display,
            first_seconds=self._list_seconds()[0] or 0,
            origin_seconds=(container.start_time or 0) / av.time_base if has_free_clock else 0.0,
            has_audio=bool(container.streams.audio),
            damaged=damaged,
            seek_table=self._table,
            is_partial=is_partial,
        )

    def _decode_needed(self, frames: Iterable[av.VideoFrame], size: tuple[int, int]) -> None:
        """Record the frames after the first, until the needed ones and their damage are known."""
        needed = self._estimate_needed()
        remaining = min(needed, len(self._index.timestamps)) - 1
        for frame in report_slow_decoding(frames, remaining):
            position = len(self._timestamps)
            self._record(frame)

            display = _read_display_transform(self._stream, frame)
            height, width = display.size((frame.height, frame.width))
            if (height, width) != size and position < self._estimate_needed():
                raise OmniError(
                    f"{self._path} changes its size at frame {position}, from {size[1]}x{size[0]} "
                    f"to {width}x{height}: re-encode it at a constant size"
                )

            if self._damage.is_settled(needed, _MAX_REORDERED_FRAMES):
                needed = self._estimate_needed()  # it changes if some packets held no frame
                if self._damage.is_settled(needed, _MAX_REORDERED_FRAMES):
                    return
        self._reached_end = True

    def _record(self, frame: av.VideoFrame) -> None:
        """Note the time of the next frame, and drop the seek table if the frame contradicts it."""
        position = len(self._timestamps)
        self._timestamps.append(frame.pts)
        if frame.interlaced_frame and self._stream.codec_context.name == "h264":
            self._may_split_fields = True  # into a packet each
        if self._table and self._table.timestamps[position : position + 1] != [frame.pts]:
            self._table = None
        if frame.interlaced_frame or frame.format.has_palette:  # both need earlier packets
            self._table = None
        if self._table and position in self._table.entries:
            self._last_entry = position, frame

    def _estimate_needed(self) -> int:
        """Return the number of frames to examine, which may exceed the length of the video."""
        if self._count_needed is None:
            return self._stop or sys.maxsize
        return max(1, self._count_needed(self._build_timeline()))

    def _list_undecoded(self) -> Sequence[int | None] | None:
        """List the timestamps after the decoded frames, or None if packets and frames differ."""
        if self._reached_end:
            return []
        decoded = self._timestamps
        listed = self._index.timestamps
        if None in listed:
            return None if self._may_split_fields else listed[len(decoded) :]
        if self._is_shuffled:
            decoded = sorted(decoded, key=lambda pts: pts or 0)

        try:
            start = listed.index(decoded[0])  # packets before the first key frame give no frames
            end = start
            for pts in decoded:
                end = listed.index(pts, end) + 1
        except ValueError:
            return None
        has_extra_packets = end - start > len(decoded)
        are_lost_frames = self._damage.first_position is not None and not self._may_split_fields
        return None if has_extra_packets and not are_lost_frames else listed[end:]

    def _list_timestamps(self) -> list[int | None]:
        """List the timestamps of the decoded frames and, without a `stop`, of the later ones."""
        undecoded = None if self._stop else self._list_undecoded()
        return [*self._timestamps, *(undecoded or [])]

    def _list_seconds(self) -> list[float | None]:
        """List the presentation times of the timeline's frames; None where the file has none."""
        tick_seconds = float(self._stream.time_base or 0)
        seconds = [None if pts is None else pts * tick_seconds for pts in self._list_timestamps()]
        if self._is_shuffled and None not in seconds:
            ordered = sorted(second or 0.0 for second in seconds)
            seconds = [second - ordered[0] for second in ordered]
        return seconds[: self._stop or None]

    def _build_timeline(self) -> Timeline:
        """Return the timeline according to the frames decoded so far and the later packets."""
        stream = self._stream
        seconds = self._list_seconds()
        rounding_seconds = min(float(stream.time_base or 0), _MAX_ROUNDING_SECONDS)
        timeline = _infer_timeline(seconds, rounding_seconds, float(stream.average_rate or 0))
        if self._damage.first_position is None or len(seconds) == self._stop:
            return timeline

        # Containers that store frame counts instead of timestamps leave no gap at the damage.
        num_packets = max(self._index.num_packets, self._damage.packets)
        num_lost = max(0, stream.frames - num_packets)
        shifts = np.where(timeline.times >= self._damage.first_position, num_lost, 0)
        return replace(timeline, numbers=timeline.numbers + shifts)

    def _list_damaged(self) -> np.ndarray:
        """Return the positions of the needed frames that may show wrong content."""
        damaged = self._damage.find_damaged_frames(self._stream.codec_context)
        return np.flatnonzero(damaged[: self._estimate_needed()])

    def _is_table_reliable(self) -> bool:
        """Return whether a seek gives the same frames as this pass."""
        table = self._table
        if table is None or self._damage.first_position is not None or len(self._list_damaged()):
            return False
        stop = self._stop or None
        if table.timestamps[:stop] != self._list_timestamps()[:stop]:
            return False
        return not (self._last_entry and _differs_after_seek(self._path, table, *self._last_entry))

    def _log_defects(self, timeline: Timeline, damaged: np.ndarray, is_partial: bool) -> None:
        """Warn about frames that are needed, but missing or damaged."""
        needed = self._estimate_needed()
        count = len(timeline.times)
        first_error = self._damage.first_position
        has_errors = first_error is not None and first_error < needed

        declared_seconds = _read_declared_duration(self._container, self._stream)
        missing_seconds = declared_seconds - timeline.seconds[-1] - 1 / timeline.fps
        # An edit list that starts between two frames declares a fraction of a frame too much.
        tolerance = max(0.1 * declared_seconds, 0.999 / timeline.fps)
        is_truncated = not is_partial and needed > count and missing_seconds > tolerance

        examined = timeline.subset(np.arange(min(needed, count)))
        _warn_about_defects(self._path, examined, damaged, has_errors, is_truncated)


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
    with _open_video_stream(path) as (container, stream):
        frames = _deinterlace(_decode_stream(container, stream, DamageLog()))
        for position, frame in enumerate(report_slow_decoding(frames, selected[0])):
            if position in selected:
                yield frame, _read_display_transform(stream, frame)
            if position >= selected[-1]:
                return


def decode_images(path: Path, selected: range, info: VideoInfo) -> Iterator[np.ndarray]:
    """Yield frames as displayed RGB(A) (H, W, 3 or 4): uint8, or uint16 beyond 8 bits.

    Raises:
        OmniError: The file is not a readable video.
    """
    for frame, display in decode_frames(path, selected, info.seek_table):
        yield replace(display, border=info.display.border).apply(frame_to_image(frame))


def read_geometry(path: Path) -> tuple[DisplayTransform, tuple[int, int]]:
    """Read how the first frame of a video is displayed, and its stored size (h, w).

    Raises:
        OmniError: The file is not a readable video.
    """
    for frame, display in decode_frames(path, range(1)):
        return display, (frame.height, frame.width)
    raise OmniError(f"{path} is not a readable video: no frame can be decoded")


@contextmanager
def _open_video_stream(path: Path) -> Iterator[tuple[InputContainer, VideoStream]]:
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


def _index_packets(path: Path, stop: int) -> _PacketIndex:
    """List at least `stop` frames (0 for all) without decoding them."""
    recordings: list[list[int]] = [[]]  # the clock may restart where recordings are joined
    decoding_times: dict[int, int] = {}
    num_shown = 0
    log = DamageLog()
    with _open_video_stream(path) as (container, stream):
        packets = filter(None, _read_packets(container, stream, log))
        shown = (packet for packet in packets if not packet.is_discard)  # by an edit list
        for packet in islice(shown, stop + 2 * _MAX_REORDERED_FRAMES if stop else None):
            num_shown += 1
            if packet.pts is None:
                continue
            if packet.is_keyframe:
                decoding_times[packet.pts] = packet.pts if packet.dts is None else packet.dts
                if recordings[-1] and packet.pts <= recordings[-1][-1]:
                    recordings.append([])
            recordings[-1].append(packet.pts)

    timestamps = [pts for recording in recordings for pts in sorted(recording)]
    if len(timestamps) < num_shown:
        return _PacketIndex([None] * num_shown, log.packets, None)
    ordered = sorted(set(timestamps))
    if len(ordered) < num_shown:
        return _PacketIndex(timestamps, log.packets, None)
    entries = {
        position: decoding_times[pts]
        for position, pts in enumerate(ordered)
        if pts in decoding_times
    }
    return _PacketIndex(timestamps, log.packets, SeekTable(ordered, entries))


def _decode_after_seek(
    path: Path, selected: range, table: SeekTable
) -> Iterator[tuple[av.VideoFrame, DisplayTransform]]:
    """Do `decode_frames` from the last entry before them, as long as the frames match the table."""
    if not (entry := max((k for k in table.entries if k <= selected[0]), default=0)):
        return
    times = table.timestamps[entry : selected[-1] + 1]
    with _open_video_stream(path) as (container, stream), suppress(av.FFmpegError):
        container.seek(table.entries[entry], stream=stream)
        decoder = _choose_decoder(stream)
        packets = dropwhile(
            lambda packet: packet is not None and packet.pts != times[0],
            _read_packets(container, stream, DamageLog()),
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
                yield frame, _read_display_transform(stream, frame)


def _differs_after_seek(path: Path, table: SeekTable, position: int, frame: av.VideoFrame) -> bool:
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


def _log_stream_choice(path: Path, container: InputContainer, stream: VideoStream) -> None:
    if len(container.streams.video) > 1:
        size = f"{stream.codec_context.width}x{stream.codec_context.height}"
        count = len(container.streams.video)
        _log.info("%s holds %d video streams: using stream %d, %s", path, count, stream.index, size)


def _decode_stream(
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
    for packet in _read_packets(container, stream, damage):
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


def _deinterlace(frames: Iterator[av.VideoFrame]) -> Iterator[av.VideoFrame]:
    """Deinterlace frames where necessary, yielding one output frame per input frame.

    The filter keeps the first field and interpolates the other rows from neighboring frames.
    """
    graph = None
    layout = None
    for frame in frames:
        frame_layout = frame.width, frame.height, frame.format.name
        if graph and frame_layout != layout:
            yield from _apply_filter(graph, None)
            graph = None
        if not graph and not (
            frame.interlaced_frame and min(frame_layout[:2]) >= _MIN_DEINTERLACE_SIDE_PX
        ):
            yield frame
            continue
        if not graph:
            graph = _build_deinterlacer(frame)
            layout = frame_layout
        yield from _apply_filter(graph, frame)
    if graph:
        yield from _apply_filter(graph, None)


def _build_deinterlacer(frame: av.VideoFrame) -> Graph:
    graph = Graph()
    graph.link_nodes(
        graph.add_buffer(
            width=frame.width, height=frame.height, format=frame.format, time_base=frame.time_base
        ),
        graph.add("bwdif", "mode=send_frame:deint=interlaced"),
        graph.add("buffersink"),
    ).configure()
    return graph


def _apply_filter(graph: Graph, frame: av.VideoFrame | None) -> Iterator[av.VideoFrame]:
    """Push a frame into a filter graph and yield the available output. None flushes the graph."""
    graph.vpush(frame)
    while True:
        try:
            yield graph.vpull()
        except (av.BlockingIOError, av.EOFError):
            return


def _read_packets(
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


def _read_display_transform(stream: VideoStream, frame: av.VideoFrame) -> DisplayTransform:
    whole = _read_orientation_and_aspect(stream, frame)
    # QuickTime's `clap` atom and Matroska's `PixelCrop`. The decoder applies only the codec's own.
    if cropping := stream.codec_context.coded_side_data.get("frame_cropping"):
        cropped = replace(whole, border=struct.unpack_from("<4I", cropping))
        if min(cropped.crop_size((frame.height, frame.width))) > 0:
            return cropped
    return whole


def _read_orientation_and_aspect(stream: VideoStream, frame: av.VideoFrame) -> DisplayTransform:
    aspect = float(stream.sample_aspect_ratio or 1)
    if matrix := read_side_data(frame, "DISPLAYMATRIX"):
        return DisplayTransform.from_matrix(np.frombuffer(matrix, np.int32), aspect)
    if angle := np.radians(frame.rotation):  # available even if the side data is unreadable
        cos, sin = np.rint(2**16 * np.array([np.cos(angle), np.sin(angle)]))
        entries = np.array([cos, -sin, 0, sin, cos, 0, 0, 0, 2**30], np.int32)
        return DisplayTransform.from_matrix(entries, aspect)
    return DisplayTransform(aspect)


def _read_declared_duration(container: InputContainer, stream: VideoStream) -> float:
    """Return the duration of the stream in seconds according to the header, or 0 if unknown."""
    if stream.duration is not None and stream.time_base is not None:
        return float(stream.duration * stream.time_base)
    if len(container.streams) == 1 and container.duration is not None:
        return container.duration / av.time_base
    return 0.0


def _select_regular_intervals(intervals: np.ndarray, tick_seconds: float) -> np.ndarray:
    """Return the frame intervals that match a constant frame rate; empty if the rate varies.

    At a constant rate, dropped frames leave gaps that are whole multiples of the regular interval,
    up to the timestamp resolution `tick_seconds`.
    """
    positive = intervals[intervals > 0]
    if not len(positive):
        return positive
    regular = positive[
        np.abs(positive - np.median(positive)) < 0.1 * np.median(positive) + tick_seconds
    ]
    if len(regular) < _MIN_REGULAR_FRACTION * len(positive):
        return positive[:0]
    ratio = positive / regular.mean()
    ratio = ratio[ratio < _MIN_PAUSE_FRAMES]
    uneven = np.abs(ratio - np.rint(ratio)) > 0.3 + tick_seconds / regular.mean()
    return positive[:0] if uneven.any() else regular


def _infer_timeline(
    timestamps: Sequence[float | None], tick_seconds: float, declared_fps: float
) -> Timeline:
    """Derive frame numbers, times and the frame rate from presentation timestamps.

    At a constant rate, frames are numbered by their time and the container's rounding is undone. At
    a variable rate, frames are numbered consecutively and keep their timestamps.

    Args:
        timestamps: Presentation time of each frame in seconds; None where the file has none.
        tick_seconds: Resolution of the timestamps.
        declared_fps: Frame rate in the header, or 0 if unknown.
    """
    count = len(timestamps)
    known = [second for second in timestamps if second is not None]
    intervals = np.diff(known) if len(known) == count else np.zeros(0)
    regular = _select_regular_intervals(intervals, tick_seconds)
    measured = regular if len(regular) else intervals[intervals > 0]
    rate = 1 / float(measured.mean()) if len(measured) else 0.0
    # Rounding errors of consecutive intervals cancel; each excluded interval may add one tick.
    rounding = (1 + len(intervals) - len(measured)) * tick_seconds * rate / max(1, len(measured))
    rate = (
        declared_fps
        if math.isclose(declared_fps, rate, rel_tol=0.01 + rounding)
        else rate or declared_fps
    )
    timeline = Timeline.uniform(count, rate or math.nan)
    if len(regular):
        steps = np.maximum(1, np.rint(intervals * rate))
        timeline = replace(timeline, numbers=np.concatenate([[0], np.cumsum(steps)]))
    if len(intervals) != count - 1 or (intervals <= 0).any():
        return timeline
    seconds = np.concatenate([[0.0], np.cumsum(intervals)])
    uniform_seconds = timeline.numbers / timeline.fps
    is_uniform = len(regular) and np.abs(seconds - uniform_seconds).max() <= 1.01 * tick_seconds
    return replace(timeline, seconds=uniform_seconds if is_uniform else seconds)


def _warn_about_defects(
    path: Path, timeline: Timeline, damaged: np.ndarray, has_errors: bool, is_truncated: bool
) -> None:
    """Log one warning that names the missing frames and the (T,) `damaged` ones."""
    numbers = timeline.numbers.astype(int).tolist()
    gaps = [
        f"{before + 1}" if after == before + 2 else f"{before + 1} to {after - 1}"
        for before, after in pairwise(numbers)
        if after > before + 1
    ]
    if is_truncated:
        gaps.append(f"all after {numbers[-1]}")
    has_errors = has_errors or bool(damaged.any())
    if not gaps and not has_errors:
        return
    problem = "is truncated" if is_truncated else "is damaged" if has_errors else "has pauses"
    facts = [f"it lacks frames {', '.join(gaps)}" if gaps else "no frame is missing"]
    facts.append(f"{len(numbers)} frames are available")
    if damaged.any():
        facts.append(
            f"frames {timeline.format_frames(np.flatnonzero(damaged).tolist())} may show wrong "
            "content, so tracks in them are unreliable: use an intact copy of the file, unless "
            "--frames leaves them out"
        )
    _log.warning("%s %s: %s", path, problem, "; ".join(facts))
