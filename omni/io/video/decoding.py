"""Probe and decode video files with PyAV."""

import logging
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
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
from omni.io.images.display import DisplayTransform
from omni.io.video.damage import DamageLog, make_packet_check
from omni.io.video.pixels import frame_to_image
from omni.io.video.properties import StreamProperties, read_side_data
from omni.runtime.memory import available_memory, require_memory

__all__ = [
    "SeekTable",
    "VideoInfo",
    "decode_frames",
    "decode_images",
    "open_container",
    "probe_video",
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
    """Properties of a video file, determined by decoding it once.

    Attributes:
        size: Displayed frame size (H, W).
        timeline: Timing of the decodable frames. Frame numbers skip dropped frames, and the frame
            rate excludes pauses.
        properties: Codec, pixel format and metadata of the stream.
        display: Transform from stored to displayed pixels.
        first_seconds: Timestamp of the first frame.
        origin_seconds: Timestamp at which playback starts; nonzero in transport streams.
        has_audio: Whether the file has an audio track.
        damaged: (T,) bool mask of the frames that are damaged, or may refer to a damaged frame.
        seek_table: None unless each packet holds one intact, progressive frame with its own time.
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


@dataclass
class _Timestamps:
    """Presentation times of the frames decoded, in seconds, None where the file has none."""

    seconds: list[float | None] = field(default_factory=list)

    def intervals(self) -> np.ndarray:
        """Return the seconds between consecutive frames; empty if any timestamp is missing."""
        known = [second for second in self.seconds if second is not None]
        return np.diff(known) if len(known) == len(self.seconds) else np.zeros(0)


def probe_video(path: Path, stop: int = 0, is_seekable: bool = False) -> VideoInfo:
    """Decode a video once to determine its size, timing and stream properties.

    The header is not sufficient, because a truncated file declares more frames than it contains.
    Missing and damaged frames and the choice among several streams are logged.

    Args:
        path: Video file.
        stop: Maximum number of frames to examine; 0 examines all.
        is_seekable: Whether an earlier call has found a `seek_table` for the same content. Only
            the first frame is then decoded.

    Raises:
        OmniError: The file is not a video, no frame can be decoded, or the frame size changes.
    """
    size = None
    timestamps = _Timestamps()
    damage = DamageLog()
    table = _read_seek_table(path, stop)
    last_entry = None
    with _open_video_stream(path) as (container, stream):
        _log_stream_choice(path, container, stream)
        tick_seconds = float(stream.time_base or 0)
        # AVI stores no presentation times, so reordered frames carry those of other frames.
        is_shuffled = container.format.name == "avi" and stream.codec_context.has_b_frames
        # The last frames may be reordered with later ones, and inherit their damage.
        limit = stop + _MAX_REORDERED_FRAMES * bool(stream.codec_context.has_b_frames)
        is_damaged = make_packet_check(stream.codec_context)
        for frame in _decode_stream(container, stream, damage, is_damaged):
            frame_size = _read_display_transform(stream, frame).size((frame.height, frame.width))
            if size is None:
                size = frame_size
                display = _read_display_transform(stream, frame)
                properties = StreamProperties.read(container, stream, frame)
            if frame_size != size and not 0 < stop <= len(timestamps.seconds):
                raise OmniError(
                    f"{path} changes its size at frame {len(timestamps.seconds)}, from "
                    f"{size[1]}x{size[0]} to {frame_size[1]}x{frame_size[0]}: re-encode it at a "
                    "constant size"
                )
            position = len(timestamps.seconds)
            if table and table.timestamps[position : position + 1] != [frame.pts]:
                table = None
            if frame.interlaced_frame or frame.format.has_palette:  # both need earlier packets
                table = None
            if table and position in table.entries:
                last_entry = position, frame
            if table and is_seekable:
                timestamps.seconds = [pts * tick_seconds for pts in table.timestamps]
                break
            timestamps.seconds.append(None if frame.pts is None else frame.pts * tick_seconds)
            if stop and len(timestamps.seconds) == limit:
                break
        if is_shuffled and None not in timestamps.seconds:
            ordered = sorted(second or 0.0 for second in timestamps.seconds)
            timestamps.seconds = [second - ordered[0] for second in ordered]
        timestamps.seconds = timestamps.seconds[: stop or None]
        damaged = damage.find_damaged_frames(stream.codec_context)[: stop or None]
        if table and is_seekable:
            damaged = np.zeros(len(timestamps.seconds), bool)
        elif table and (
            damaged.any()
            or damage.first_position is not None
            or len(table.timestamps[: stop or None]) != len(timestamps.seconds)
            or (last_entry and _differs_after_seek(path, table, *last_entry))
        ):
            table = None
        declared_fps = float(stream.average_rate or 0)
        declared_frames = stream.frames
        declared_seconds = _read_declared_duration(container, stream)
        has_free_clock = container.format.flags & cast(int, av.format.Flags.ts_discont.value)
        origin = (container.start_time or 0) / av.time_base if has_free_clock else 0.0
        has_audio = bool(container.streams.audio)
    if size is None:
        raise OmniError(
            f"{path} is not a readable video (no frame can be decoded): check that it plays in a "
            "video player, then convert it with `ffmpeg -i INPUT output.mp4`"
        )
    reached_end = len(timestamps.seconds) != stop
    timeline = _build_timeline(timestamps, min(tick_seconds, _MAX_ROUNDING_SECONDS), declared_fps)
    if damage.first_position is not None and reached_end:
        # Containers that store frame counts instead of timestamps leave no gap at the damage.
        lost = max(0, declared_frames - damage.packets) * (timeline.times >= damage.first_position)
        timeline = replace(timeline, numbers=timeline.numbers + lost)
    # An edit list that starts between two frames declares a fraction of a frame too much.
    missing_seconds = declared_seconds - timeline.seconds[-1] - 1 / timeline.fps
    is_truncated = reached_end and missing_seconds > max(
        0.1 * declared_seconds, 0.999 / timeline.fps
    )
    has_errors = damage.first_position is not None and damage.first_position < (stop or math.inf)
    _warn_about_defects(path, timeline, damaged, has_errors, is_truncated)
    first_seconds = timestamps.seconds[0] or 0
    return VideoInfo(
        size, timeline, properties, display, first_seconds, origin, has_audio, damaged, table
    )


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
        for position, frame in enumerate(
            _deinterlace(_decode_stream(container, stream, DamageLog()))
        ):
            if position in selected:
                yield frame, _read_display_transform(stream, frame)
            if position >= selected[-1]:
                return


def decode_images(
    path: Path, selected: range, table: SeekTable | None = None
) -> Iterator[np.ndarray]:
    """Yield frames as displayed RGB(A) (H, W, 3 or 4): uint8, or uint16 beyond 8 bits.

    Raises:
        OmniError: The file is not a readable video.
    """
    for frame, display in decode_frames(path, selected, table):
        yield display.apply(frame_to_image(frame))


def open_container(path: Path) -> InputContainer:
    """Open an untrusted media file.

    Raises:
        OmniError: The file cannot be read.
    """
    try:
        # The whitelist keeps playlists disguised as videos from reaching the network.
        return av.open(
            str(path.absolute()),
            options={"protocol_whitelist": "file"},
            metadata_errors="replace",
        )
    except (av.FFmpegError, OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        raise OmniError(
            f"{path} is not a readable video ({reason}): check that it plays in a "
            "video player, then convert it with `ffmpeg -i INPUT output.mp4`"
        ) from None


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
        stream.thread_type = "SLICE"
        if codec.name == "h264":  # With slice threads, it neither conceals nor flags errors.
            codec.thread_count = 1
        elif codec.name == "libdav1d":  # It has its own frame threads, which report errors late.
            codec.options["max_frame_delay"] = "1"
        yield container, stream


def _read_seek_table(path: Path, stop: int) -> SeekTable | None:
    """List at least `stop` frames (0 for all) without decoding them, if their times differ."""
    timestamps: list[int] = []
    entries: dict[int, int] = {}
    with _open_video_stream(path) as (container, stream):
        packets = filter(None, _read_packets(container, stream, DamageLog()))
        shown = (packet for packet in packets if not packet.is_discard)  # by an edit list
        for packet in islice(shown, stop + 2 * _MAX_REORDERED_FRAMES if stop else None):
            if packet.pts is None:
                return None
            timestamps.append(packet.pts)
            if packet.is_keyframe:
                entries[packet.pts] = packet.pts if packet.dts is None else packet.dts
    ordered = sorted(set(timestamps))
    if len(ordered) < len(timestamps):
        return None
    return SeekTable(ordered, {k: entries[t] for k, t in enumerate(ordered) if t in entries})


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
        for position, (pts, frame) in enumerate(zip(times, frames, strict=False), entry):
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


def _build_timeline(timestamps: _Timestamps, tick_seconds: float, declared_fps: float) -> Timeline:
    """Derive frame numbers, times and the frame rate from presentation timestamps.

    At a constant rate, frames are numbered by their time and the container's rounding is undone. At
    a variable rate, frames are numbered consecutively and keep their timestamps.

    Args:
        timestamps: Timestamps of the decoded frames.
        tick_seconds: Resolution of the timestamps.
        declared_fps: Frame rate in the header, or 0 if unknown.
    """
    count = len(timestamps.seconds)
    intervals = timestamps.intervals()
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
    facts.append(f"using {len(numbers)} frames")
    if damaged.any():
        facts.append(
            f"frames {timeline.format_frames(np.flatnonzero(damaged).tolist())} may show wrong "
            "content, so tracks in them are unreliable: use an intact copy of the file, or select "
            "other frames with --frames"
        )
    _log.warning("%s %s: %s", path, problem, "; ".join(facts))
