"""Find the frames of a video file that show damage, or inherit it from the frames they refer to.

Decoders conceal most errors and carry on, so their exceptions alone reveal little. Damage that
leaves a valid bitstream cannot be detected.
"""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import cast

import av
import numpy as np

__all__ = ["MAX_REORDERED_FRAMES", "DamageLog", "make_packet_check"]

MAX_REORDERED_FRAMES = 16
"""Largest assumed distance between a frame's positions in decoding and display order."""

_START_CODE = b"\0\0\1"
"""Separator of the NAL units in an H.264 or HEVC byte stream."""
_ZERO_RUN = re.compile(rb"\x00\x00\x00[^\x00\x01]")
"""Zeros that are neither part of a start code nor padding. H.264 and HEVC escape all others."""


@dataclass
class DamageLog:
    """A record of the errors encountered while decoding a file.

    Attributes:
        first_position: Number of frames decoded before the first error, or None without errors.
        packets: Number of packets read, including damaged ones.
    """

    first_position: int | None = None
    packets: int = 0
    _damaged_packets: list[int] = field(default_factory=list)
    _incomplete_packets: set[int] = field(default_factory=set)
    _dependencies: list[tuple[int, int]] = field(default_factory=list)
    _key_packet: int = 0

    def record_error(self, packet: int) -> None:
        """Record that the packet with this index, in decoding order, is damaged."""
        self._damaged_packets.append(packet)
        if self.first_position is None:
            self.first_position = len(self._dependencies)

    def record_incomplete(self, packet: int) -> None:
        """Record that the container reports a loss of data in the packet with this index."""
        self._incomplete_packets.add(packet)

    def record_frame(self, frame: av.VideoFrame, packet: int) -> None:
        """Record the next frame in display order, and the index of the packet that held it."""
        if frame.is_corrupt:
            self.record_error(packet)
        if frame.key_frame:
            self._key_packet = packet
            # Where two transport streams are joined, the first seems to lack its end.
            self._incomplete_packets.discard(packet - 1)
        self._dependencies.append((min(self._key_packet, packet), packet))

    def is_settled(self, count: int) -> bool:
        """Return whether the first `count` > 0 frames and all that they refer to are recorded."""
        if len(self._dependencies) < count:
            return False
        if len(self._dependencies) >= count + MAX_REORDERED_FRAMES:
            return True
        packets = [packet for _, packet in self._dependencies]
        last = max(packets[:count])
        if last in self._incomplete_packets:  # the next frame tells a loss from a join
            last += 1
        awaited = set(range(max(packets[0], last - MAX_REORDERED_FRAMES), last + 1))
        return awaited <= {*packets, *self._damaged_packets}

    def find_damaged_frames(self, codec: av.VideoCodecContext) -> np.ndarray:
        """Return a bool mask (T,) of the recorded frames that may depend on a damaged packet.

        A frame may refer to every packet between the last intra frame shown before it and its own.
        That includes frames that are shown later, but decoded earlier.
        """
        first, last = np.array(self._dependencies, np.int64).reshape(-1, 2).T
        if codec.codec.canonical_name == "av1":
            # Its errors surface later, so the cause may be anywhere since the intra frame.
            keys = np.append(np.unique(first), self.packets + 1)
            last = keys[np.searchsorted(keys, first, "right")] - 1
        errors = np.sort([*self._damaged_packets, *self._incomplete_packets])
        return np.searchsorted(errors, last, "right") > np.searchsorted(errors, first)


def make_packet_check(codec: av.VideoCodecContext) -> Callable[[av.Packet], bool]:
    """Return a function that tells whether a packet has damage that the decoder would not flag."""
    if codec.name in ("h264", "hevc"):
        return partial(_has_zeroed_slice, codec.name, _read_length_size(codec))
    if codec.name == "mjpeg":
        # This decoder either hides an error or refuses the frame, so a second one looks for errors.
        strict = cast(av.VideoCodecContext, av.CodecContext.create(codec.name, "r"))
        strict.width = codec.width
        strict.height = codec.height
        strict.extradata = codec.extradata
        strict.options = {**codec.options, "err_detect": "explode"}
        return partial(_is_refused, strict)
    return lambda packet: False


def _is_refused(decoder: av.VideoCodecContext, packet: av.Packet) -> bool:
    try:
        decoder.decode(packet)
    except av.FFmpegError:
        return True
    return False


def _has_zeroed_slice(codec: str, length_size: int, packet: av.Packet) -> bool:
    """Return whether the picture data of an H.264 or HEVC packet contains a run of zeros.

    Interrupted copies and unreadable sectors leave zeros, which often decode without an error.
    Units of metadata are ignored, because some cameras do not escape them.
    """
    return any(
        (1 <= unit[0] & 0x1F <= 5 if codec == "h264" else unit[0] >> 1 < 32)
        and _ZERO_RUN.search(unit)
        for unit in _split_nal_units(bytes(packet), length_size)
        if unit
    )


def _read_length_size(codec: av.VideoCodecContext) -> int:
    """Return the size in bytes of the length before each NAL unit; 0 if start codes are used.

    Source: the decoder configuration records of ISO/IEC 14496-15.
    """
    record = codec.extradata or b""
    offset = 4 if codec.name == "h264" else 21
    has_lengths = len(record) > offset and not record.startswith((_START_CODE, b"\0" + _START_CODE))
    return (record[offset] & 3) + 1 if has_lengths else 0


def _split_nal_units(data: bytes, length_size: int) -> Iterator[bytes]:
    if not length_size:
        yield from data.split(_START_CODE)[1:]
        return
    end = 0
    while (start := end + length_size) < len(data):
        end = start + int.from_bytes(data[end:start])
        if end == start:  # the rest is padding, or left to the decoder to report
            return
        yield data[start:end]
