"""Find the size, timing and defects of a video file by decoding its needed part once."""

import logging
import sys
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import islice, pairwise
from pathlib import Path

import av
import numpy as np
from av.container import InputContainer
from av.video.stream import VideoStream

from omni.errors import OmniError
from omni.geometry.timeline import Timeline
from omni.io.containers import UNREADABLE_REMEDY
from omni.io.video.damage import MAX_REORDERED_FRAMES, DamageLog, make_packet_check
from omni.io.video.decoding import (
    SeekTable,
    VideoInfo,
    decode_stream,
    differs_after_seek,
    open_video_stream,
    read_display_transform,
    read_packets,
)
from omni.io.video.properties import StreamProperties
from omni.io.video.timestamps import infer_timeline
from omni.runtime.progress import report_slow_decoding

__all__ = ["probe_video"]

_log = logging.getLogger(__name__)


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
    path: Path, stop: int, is_seekable: bool, count_needed: Callable[[Timeline], int] | None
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
    with open_video_stream(path) as (container, stream):
        _log_stream_choice(path, container, stream)
        probe = _Probe(path, container, stream, index, stop, count_needed)
        return probe.run(is_seekable)


@dataclass
class _Probe:
    """One pass of `probe_video` through an open stream."""

    _path: Path
    _container: InputContainer
    _stream: VideoStream
    _index: _PacketIndex
    _stop: int
    _count_needed: Callable[[Timeline], int] | None

    def __post_init__(self) -> None:
        # AVI stores no presentation times, so reordered frames carry those of other frames.
        is_avi = self._container.format.name == "avi"
        self._is_shuffled = is_avi and self._stream.codec_context.has_b_frames
        # Without a container that holds times, FFmpeg's `average_rate` is only its default.
        demuxer = self._container.format
        has_no_clock = demuxer.flags & av.format.Flags.no_timestamps.value
        self._is_raw = bool(has_no_clock) or demuxer.name.endswith(("_pipe", "mpjpeg"))

        self._damage = DamageLog()
        self._timestamps: list[int | None] = []
        self._table = self._index.seek_table
        self._last_entry: tuple[int, av.VideoFrame] | None = None
        self._may_split_fields = False
        self._reached_end = False

    def run(self, is_seekable: bool) -> VideoInfo:
        """Examine the needed frames, log their defects, and describe the video."""
        container = self._container
        stream = self._stream
        frames = decode_stream(
            container, stream, self._damage, make_packet_check(stream.codec_context)
        )
        first = next(frames, None)
        if first is None:
            raise OmniError(
                f"{self._path} is not a readable video (no frame can be decoded): "
                f"{UNREADABLE_REMEDY}"
            )
        display = read_display_transform(stream, first)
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

            display = read_display_transform(self._stream, frame)
            height, width = display.size((frame.height, frame.width))
            if (height, width) != size and position < self._estimate_needed():
                raise OmniError(
                    f"{self._path} changes its size at frame {position}, from {size[1]}x{size[0]} "
                    f"to {width}x{height}: re-encode it at a constant size"
                )

            if self._damage.is_settled(needed):
                needed = self._estimate_needed()  # it changes if some packets held no frame
                if self._damage.is_settled(needed):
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
        timestamps = self._list_timestamps()
        # FFmpeg makes up the times of a raw stream, and doubles the first interval of MPEG-1.
        is_mpeg1 = self._stream.codec_context.name == "mpeg1video"
        if self._is_raw and (is_mpeg1 or not self._read_stated_fps()):
            timestamps = [None] * len(timestamps)
        seconds = [None if pts is None else pts * tick_seconds for pts in timestamps]
        if self._is_shuffled and None not in seconds:
            ordered = sorted(second or 0.0 for second in seconds)
            seconds = [second - ordered[0] for second in ordered]
        return seconds[: self._stop or None]

    def _read_stated_fps(self) -> float:
        """Return the rate in the container or else in the stream itself; 0 if there is none."""
        stream = self._stream
        return float((stream.codec_context.framerate if self._is_raw else stream.average_rate) or 0)

    def _build_timeline(self) -> Timeline:
        """Return the timeline according to the frames decoded so far and the later packets."""
        stream = self._stream
        seconds = self._list_seconds()
        timeline = infer_timeline(seconds, float(stream.time_base or 0), self._read_stated_fps())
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
        return not (self._last_entry and differs_after_seek(self._path, table, *self._last_entry))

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


def _index_packets(path: Path, stop: int) -> _PacketIndex:
    """List at least `stop` frames (0 for all) without decoding them."""
    recordings: list[list[int]] = [[]]  # the clock may restart where recordings are joined
    decoding_times: dict[int, int] = {}
    num_shown = 0
    log = DamageLog()
    with open_video_stream(path) as (container, stream):
        packets = filter(None, read_packets(container, stream, log))
        shown = (packet for packet in packets if not packet.is_discard)  # by an edit list
        for packet in islice(shown, stop + 2 * MAX_REORDERED_FRAMES if stop else None):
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


def _log_stream_choice(path: Path, container: InputContainer, stream: VideoStream) -> None:
    if len(container.streams.video) > 1:
        size = f"{stream.codec_context.width}x{stream.codec_context.height}"
        count = len(container.streams.video)
        _log.info("%s holds %d video streams: using stream %d, %s", path, count, stream.index, size)


def _read_declared_duration(container: InputContainer, stream: VideoStream) -> float:
    """Return the duration of the stream in seconds according to the header, or 0 if unknown."""
    if stream.duration is not None and stream.time_base is not None:
        return float(stream.duration * stream.time_base)
    if len(container.streams) == 1 and container.duration is not None:
        return container.duration / av.time_base
    return 0.0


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
