"""Video files through PyAV: what they hold, and their frames as displayed RGB images."""

import logging
import math
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import pairwise
from pathlib import Path
from typing import cast

import av
import numpy as np
from av.container import InputContainer
from av.filter import Graph
from av.sidedata.sidedata import SideData
from av.stream import Disposition
from av.video.stream import VideoStream

from omni.core.timeline import Timeline
from omni.errors import OmniError
from omni.io.images.display import Display
from omni.io.video.pixels import frame_to_image
from omni.io.video.properties import StreamProperties
from omni.runtime.memory import available_memory, require_memory

__all__ = ["VideoFacts", "decode_frames", "decode_images", "open_container", "probe"]

_PIXEL_BYTES = 12
"""Memory per pixel of a frame while it is decoded and converted."""
_REGULAR = 0.75
"""Least share of equal intervals between frames at which a video has a constant rate."""
_COARSEST = 1e-3
"""Seconds to which containers round the times of frames, at worst; longer units are frames."""
_PAUSE = 2.6
"""Usual intervals from which a longer one is a pause of any length, not frames that were lost."""

_MAX_REORDERED_FRAMES = 16
_FEWEST_LINES = 16
"""Of interlaced video and its columns: the filter refuses smaller pictures."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True)
class VideoFacts:
    """What a file holds, found by decoding it once.

    Attributes:
        size: (H, W) as displayed.
        timeline: of the frames that decode. Their numbers leave out those that are lost, their
            frames per second the pauses.
        properties: how the stream is stored.
        display: the mapping from stored to displayed pixels.
        first_seconds: timestamp of the first frame.
        origin_seconds: timestamp at which playback starts; not 0 in transport streams.
        has_audio: whether the file has an audio track.
    """

    size: tuple[int, int]
    timeline: Timeline
    properties: StreamProperties
    display: Display
    first_seconds: float
    origin_seconds: float
    has_audio: bool


@dataclass
class _Losses:
    """What went wrong while a file was decoded.

    Attributes:
        after: number of frames before the first damage, None without.
        packets: pieces of the file that were read, damaged ones included.
    """

    after: int | None = None
    packets: int = 0

    def note(self, count: int) -> None:
        if self.after is None:
            self.after = count


@dataclass
class _Stamps:
    """Presentation times of the frames decoded, in seconds, None where the file has none."""

    seconds: list[float | None] = field(default_factory=list)

    def intervals(self) -> np.ndarray:
        known = [second for second in self.seconds if second is not None]
        return np.diff(known) if len(known) == len(self.seconds) else np.zeros(0)


def probe(path: Path, stop: int = 0) -> VideoFacts:
    """Decode a file once: the header of a truncated file declares more frames than it holds.

    Damage is reported once, through logging, as is the choice among several streams.

    Args:
        path: the video file.
        stop: do not look beyond this many frames; 0 reads all.

    Raises:
        OmniError: not a video, nothing in it can be decoded, or its frames differ in size.
    """
    size, stamps, losses = None, _Stamps(), _Losses()
    with _open(path) as (container, stream):
        _tell_stream(path, container, stream)
        unit = float(stream.time_base or 0)
        # AVI stores no presentation times, so reordered frames carry those of other frames.
        is_shuffled = container.format.name == "avi" and stream.codec_context.has_b_frames
        for frame in _decode(container, stream, losses):
            shown = _display(stream, frame).size((frame.height, frame.width))
            if size is None:
                size, display = shown, _display(stream, frame)
                properties = StreamProperties.read(container, stream, frame)
            if shown != size:
                raise OmniError(
                    f"{path} changes its size at frame {len(stamps.seconds)}, from "
                    f"{size[1]}x{size[0]} to {shown[1]}x{shown[0]}: convert it to one size"
                )
            stamps.seconds.append(None if frame.pts is None else frame.pts * unit)
            if stop and len(stamps.seconds) == stop + _MAX_REORDERED_FRAMES * is_shuffled:
                break
        if is_shuffled and None not in stamps.seconds:
            ordered = sorted(second or 0.0 for second in stamps.seconds)
            stamps.seconds = [second - ordered[0] for second in ordered]
        stamps.seconds = stamps.seconds[: stop or None]
        declared, listed = float(stream.average_rate or 0), stream.frames
        seconds = _declared_seconds(container, stream)
        has_free_clock = container.format.flags & cast(int, av.format.Flags.ts_discont.value)
        origin = (container.start_time or 0) / av.time_base if has_free_clock else 0.0
        has_audio = bool(container.streams.audio)
    if size is None:
        raise OmniError(f"{path} is not a readable video (no frame decodes): give another file")
    whole = len(stamps.seconds) != stop
    timeline = _clock(stamps, min(unit, _COARSEST), declared)
    if losses.after is not None and whole:
        # Some containers count frames instead of telling their time.
        lost = max(0, listed - losses.packets) * (timeline.times >= losses.after)
        timeline = replace(timeline, numbers=timeline.numbers + lost)
    # An edit list that starts between two frames declares a fraction of a frame too much.
    missing_seconds = seconds - timeline.seconds[-1] - 1 / timeline.fps
    breaks_off = whole and missing_seconds > max(0.1 * seconds, 0.999 / timeline.fps)
    _tell_losses(path, timeline.numbers.astype(int).tolist(), losses, breaks_off)
    return VideoFacts(
        size, timeline, properties, display, stamps.seconds[0] or 0, origin, has_audio
    )


def decode_frames(path: Path, selected: range) -> Iterator[tuple[av.VideoFrame, Display]]:
    """Yield the deinterlaced frames at the `selected` positions, and how they are displayed.

    Always decodes from the start: seeking is not frame-accurate in every container.

    Raises:
        OmniError: not a video.
    """
    with _open(path) as (container, stream):
        for position, frame in enumerate(_whole(_decode(container, stream, _Losses()))):
            if position in selected:
                yield frame, _display(stream, frame)
            if position >= selected[-1]:
                return


def decode_images(path: Path, selected: range) -> Iterator[np.ndarray]:
    """Yield frames as displayed RGB(A) (H, W, 3 or 4): uint8, or uint16 beyond 8 bits.

    Raises:
        OmniError: not a video.
    """
    for frame, display in decode_frames(path, selected):
        yield display.show(frame_to_image(frame))


def open_container(path: Path) -> InputContainer:
    """Open an untrusted media file.

    Raises:
        OmniError: it cannot be read.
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
        raise OmniError(f"{path} is not a readable video ({reason}): give another file") from None


@contextmanager
def _open(path: Path) -> Iterator[tuple[InputContainer, VideoStream]]:
    with open_container(path) as container:
        stream = _main_stream(path, container)
        codec = stream.codec_context
        pixels = codec.width * codec.height
        require_memory(_PIXEL_BYTES * pixels, f"a frame of {path}", "use a smaller video")
        # Frames may grow on the way.
        most = min(available_memory() // _PIXEL_BYTES, (1 << 31) - 1)
        codec.options = {"max_pixels": str(most)}
        # With threads for frames, whether a damaged one is noticed differs from time to time.
        stream.thread_type = "SLICE"
        yield container, stream


def _main_stream(path: Path, container: InputContainer) -> VideoStream:
    """What a player shows: no cover picture, the default stream, and of several the largest."""
    # FFmpeg draws plain text as a terminal screen; that is never meant.
    found = [] if container.format.name == "tty" else list(container.streams.video)
    moving = [stream for stream in found if not stream.disposition & Disposition.attached_pic]
    if not moving:
        raise OmniError(f"{path} holds no video: give another file")
    known = [stream for stream in moving if stream.codec_context is not None]
    if not known:
        raise OmniError(f"{path} is coded in a way that FFmpeg does not know: convert it")
    return max(
        known,
        key=lambda stream: (
            bool(stream.disposition & Disposition.default),
            stream.codec_context.width * stream.codec_context.height,
            -stream.index,
        ),
    )


def _tell_stream(path: Path, container: InputContainer, stream: VideoStream) -> None:
    if len(container.streams.video) > 1:
        size = f"{stream.codec_context.width}x{stream.codec_context.height}"
        count = len(container.streams.video)
        _log.info(
            "%s holds %d pictures or videos: using stream %d, %s", path, count, stream.index, size
        )


def _decode(
    container: InputContainer, stream: VideoStream, losses: _Losses
) -> Iterator[av.VideoFrame]:
    """Frames in display order; what is damaged is left out and noted."""
    count = 0
    for frames in _decode_packets(container, stream, losses):
        if frames is None:
            losses.note(count)
        for frame in frames or ():
            if frame.is_corrupt:
                losses.note(count)
                continue
            yield frame
            count += 1


def _whole(frames: Iterator[av.VideoFrame]) -> Iterator[av.VideoFrame]:
    """As many frames, those of interlaced video without its combs: a frame shows one moment.

    Such a frame holds two moments in turn, one in its odd and one in its even rows. The filter
    keeps the first and fills in the other rows from the frames around.
    """
    graph, layout = None, None
    for frame in frames:
        given = frame.width, frame.height, frame.format.name
        if graph and given != layout:
            yield from _filtered(graph, None)
            graph = None
        if not graph and not (frame.interlaced_frame and min(given[:2]) >= _FEWEST_LINES):
            yield frame
            continue
        if not graph:
            graph, layout = _deinterlacer(frame), given
        yield from _filtered(graph, frame)
    if graph:
        yield from _filtered(graph, None)


def _deinterlacer(frame: av.VideoFrame) -> Graph:
    graph = Graph()
    graph.link_nodes(
        graph.add_buffer(
            width=frame.width, height=frame.height, format=frame.format, time_base=frame.time_base
        ),
        graph.add("bwdif", "mode=send_frame:deint=interlaced"),
        graph.add("buffersink"),
    ).configure()
    return graph


def _filtered(graph: Graph, frame: av.VideoFrame | None) -> Iterator[av.VideoFrame]:
    """What comes out of a graph after one more frame, or at the end."""
    graph.vpush(frame)
    while True:
        try:
            yield graph.vpull()
        except (av.BlockingIOError, av.EOFError):
            return


def _decode_packets(
    container: InputContainer, stream: VideoStream, losses: _Losses
) -> Iterator[list[av.VideoFrame] | None]:
    """Frames that each packet completes, None where it is damaged; the last drains the decoder."""
    decoder = _choose_decoder(stream)
    try:
        for packet in container.demux(stream):
            losses.packets += packet.dts is not None or packet.size > 0
            if packet.size:
                yield _decode_packet(decoder, packet)
    except av.FFmpegError:
        yield None
    yield _decode_packet(decoder, None)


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


def _decode_packet(
    decoder: av.VideoCodecContext, packet: av.Packet | None
) -> list[av.VideoFrame] | None:
    try:
        return decoder.decode(packet)
    except av.FFmpegError:
        return None


def _display(stream: VideoStream, frame: av.VideoFrame) -> Display:
    aspect = float(stream.sample_aspect_ratio or 1)
    matrix = frame.side_data.get("DISPLAYMATRIX")
    if isinstance(matrix, SideData):
        return Display.of_matrix(np.frombuffer(bytes(matrix), np.int32), aspect)
    return Display(aspect)


def _declared_seconds(container: InputContainer, stream: VideoStream) -> float:
    """Duration that the header promises for the frames, 0 where it does not say."""
    if stream.duration is not None and stream.time_base is not None:
        return float(stream.duration * stream.time_base)
    if len(container.streams) == 1 and container.duration is not None:
        return container.duration / av.time_base
    return 0.0


def _usual(intervals: np.ndarray, unit: float) -> np.ndarray:
    """Intervals of a constant frame rate, empty where the rate varies.

    Frames of a constant rate that were lost leave whole multiples of its interval, up to the `unit`
    in which the container tells the time.
    """
    forward = intervals[intervals > 0]
    if not len(forward):
        return forward
    usual = forward[np.abs(forward - np.median(forward)) < 0.1 * np.median(forward) + unit]
    if len(usual) < _REGULAR * len(forward):
        return forward[:0]
    ratio = forward / usual.mean()
    ratio = ratio[ratio < _PAUSE]
    uneven = np.abs(ratio - np.rint(ratio)) > 0.3 + unit / usual.mean()
    return forward[:0] if uneven.any() else usual


def _clock(stamps: _Stamps, unit: float, declared: float) -> Timeline:
    """How a file counts the frames decoded.

    Of a constant rate frames are numbered by their time, and evenly spaced although the container
    rounds; others are counted and keep their own times.

    Args:
        stamps: of the frames.
        unit: in which they are told, seconds.
        declared: frames per second, 0 without.
    """
    count, intervals = len(stamps.seconds), stamps.intervals()
    usual = _usual(intervals, unit)
    measured = usual if len(usual) else intervals[intervals > 0]
    rate = 1 / float(measured.mean()) if len(measured) else 0.0
    # Roundings of consecutive intervals cancel; each one that is left out may add a unit.
    rounding = (1 + len(intervals) - len(measured)) * unit * rate / max(1, len(measured))
    rate = declared if math.isclose(declared, rate, rel_tol=0.01 + rounding) else rate or declared
    counted = Timeline.uniform(count, rate or math.nan)
    if len(usual):
        steps = np.maximum(1, np.rint(intervals * rate))
        counted = replace(counted, numbers=np.concatenate([[0], np.cumsum(steps)]))
    if len(intervals) != count - 1 or (intervals <= 0).any():
        return counted
    seconds = np.concatenate([[0.0], np.cumsum(intervals)])
    even = counted.numbers / counted.fps
    is_even = len(usual) and np.abs(seconds - even).max() <= 1.01 * unit
    return replace(counted, seconds=even if is_even else seconds)


def _tell_losses(path: Path, numbers: list[int], losses: _Losses, breaks_off: bool) -> None:
    """Log which frames are missing."""
    gaps = [
        f"{before + 1}" if after == before + 2 else f"{before + 1} to {after - 1}"
        for before, after in pairwise(numbers)
        if after > before + 1
    ]
    if breaks_off:
        gaps.append(f"all after {numbers[-1]}")
    damaged = losses.after is not None
    if not gaps and not damaged:
        return
    how = "breaks off" if breaks_off else "is damaged" if damaged else "has pauses"
    missing = f"it lacks frames {', '.join(gaps)}" if gaps else "no frame is missing"
    errors = "; those that follow may show errors" if damaged and not breaks_off else ""
    _log.warning("%s %s: %s%s; using %d frames", path, how, missing, errors, len(numbers))
