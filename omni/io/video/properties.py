"""The properties of a video stream that an edited copy preserves."""

import re
import struct
from dataclasses import dataclass, field
from fractions import Fraction
from typing import Any, Self

import av
from av.container import InputContainer
from av.sidedata.sidedata import SideDataContainer
from av.video.stream import VideoStream

from omni.io.video.pixels import BT709, PixelFormat

__all__ = ["StreamProperties", "select_portable_tags", "read_side_data", "shift_timecode"]

_TRANSIENT_TAGS = re.compile(
    r"encoder|duration|bps|number_of_|_statistics|m..or_(brand|version)|compatible_brands|"
    r"vendor_id|alpha_mode|timecode",
    re.IGNORECASE,
)
"""Tags that describe one particular encoding, and would be wrong in a copy."""


@dataclass(frozen=True)
class StreamProperties:
    """How a video stream is stored. The defaults describe browser-playable H.264.

    Attributes:
        size: (H, W) as stored.
        codec: FFmpeg's name of the codec; empty for images.
        profile: Name of the codec's profile.
        pixels: Format of the samples.
        colorspace: H.273 matrix tag; unlike `pixels.matrix`, it may be unspecified.
        color_range: FFmpeg's range tag: 0 unspecified, 1 limited, 2 full.
        primaries: H.273 color primaries.
        transfer: H.273 transfer characteristic.
        mastering_display: SMPTE ST 2086 metadata in the syntax of x264 and x265, or empty.
        light_level: `MaxCLL,MaxFALL` in cd/m², or empty.
        aspect: Pixel aspect ratio.
        display_matrix: The nine entries of the rotation metadata, or empty.
        timecode: SMPTE timecode of the first frame, or empty.
        metadata: Tags of the container.
        extras: Descriptions of content that no output preserves.
    """

    size: tuple[int, int]
    codec: str = "h264"
    profile: str = ""
    pixels: PixelFormat = field(default_factory=PixelFormat)
    colorspace: int = BT709
    color_range: int = 1
    primaries: int = BT709
    transfer: int = BT709
    mastering_display: str = ""
    light_level: str = ""
    aspect: Fraction = Fraction(1)
    display_matrix: tuple[int, ...] = ()
    timecode: str = ""
    metadata: dict[str, str] = field(default_factory=dict)
    extras: tuple[str, ...] = ()

    @classmethod
    def read(cls, container: InputContainer, stream: VideoStream, frame: av.VideoFrame) -> Self:
        """Read the properties of a stream, given its first frame."""

        def unpack(name: str, layout: str) -> tuple[int, ...]:
            data = read_side_data(frame, name)
            return () if data is None else struct.unpack_from(layout, data)

        tags = [stream.metadata, container.metadata, *(s.metadata for s in container.streams)]
        timecodes = (
            value for group in tags for key, value in group.items() if key.lower() == "timecode"
        )
        # MP4 and QuickTime also store the timecode and the chapter titles as data tracks.
        data_tracks = [
            track for track in container.streams.data if "timecode" not in track.metadata
        ]
        has_chapters = bool(container.chapters())
        extras = {
            "chapters": has_chapters,
            "data tracks": len(data_tracks) > int(has_chapters),
            "attachments": container.streams.attachments,
            "interlacing": frame.interlaced_frame,
            "subtitles": container.streams.subtitles,
            "other video streams": container.streams.video[1:],
            "dynamic HDR metadata": any(
                read_side_data(frame, name) for name in ("DOVI_METADATA", "DYNAMIC_HDR_PLUS")
            ),
        }
        aspect = stream.sample_aspect_ratio
        is_xyz = frame.format.name.startswith("xyz")  # FFmpeg converts it to BT.709 on reading
        return cls(
            size=(frame.height, frame.width),
            codec=stream.codec_context.codec.canonical_name,
            profile=stream.profile or "",
            pixels=PixelFormat.from_frame(frame),
            colorspace=int(frame.colorspace),
            color_range=int(frame.color_range),
            primaries=BT709 if is_xyz else int(frame.color_primaries),
            transfer=BT709 if is_xyz else int(frame.color_trc),
            mastering_display=_format_mastering(unpack("MASTERING_DISPLAY_METADATA", "20i")),
            light_level=",".join(map(str, unpack("CONTENT_LIGHT_LEVEL", "2I"))),
            aspect=Fraction(aspect.num, aspect.den) if aspect else Fraction(1),
            display_matrix=unpack("DISPLAYMATRIX", "9i"),
            timecode=next(timecodes, ""),
            metadata=select_portable_tags(container.metadata),
            extras=tuple(name for name, present in extras.items() if present),
        )


def select_portable_tags(tags: dict[str, str]) -> dict[str, str]:
    """Select the tags that remain valid after re-encoding."""
    return {key: value for key, value in tags.items() if not _TRANSIENT_TAGS.match(key)}


def _format_mastering(rationals: tuple[int, ...]) -> str:
    """Format the ten rationals of an AVMasteringDisplayMetadata."""
    if not rationals or not all(rationals[1::2]):
        return ""
    parts = zip([50000] * 8 + [10000] * 2, rationals[::2], rationals[1::2], strict=True)
    values = [round(unit * numerator / denominator) for unit, numerator, denominator in parts]
    return "G({2},{3})B({4},{5})R({0},{1})WP({6},{7})L({9},{8})".format(*values)


def read_side_data(frame: av.VideoFrame, name: str) -> bytes | None:
    """Return a frame's side data of one type, or None if it is absent."""
    # `frame.side_data` would form a reference cycle, which keeps the threads of the frame's
    # color conversion alive. A forked process would hang when it collects that garbage.
    data: Any = SideDataContainer(frame).get(name)  # type: ignore[call-arg]
    return None if data is None else bytes(data)


def shift_timecode(timecode: str, frames: int, fps: float, step: int = 1) -> str:
    """Advance a SMPTE timecode, drop-frame or not; return an empty string if it is invalid.

    Args:
        timecode: `HH:MM:SS:FF`, or `HH:MM:SS;FF` for drop-frame.
        frames: Number of frames to advance by.
        fps: Frame rate of the timecode.
        step: Frame stride of the output, whose timecode runs at `fps / step`.

    Examples:
        >>> shift_timecode("00:00:59;28", 2, 29.97)
        '00:01:00;02'
    """
    match = re.fullmatch(r"(\d+):(\d+):(\d+)([:;.])(\d+)", timecode)
    rate = round(fps)
    if match is None or rate < step:
        return ""
    hours, minutes, seconds, frame = (int(match[group]) for group in (1, 2, 3, 5))
    # Drop-frame timecode skips the first labels of each minute, except for every tenth minute.
    skipped = rate // 15 if match[4] != ":" and rate % 30 == 0 else 0
    minutes += 60 * hours
    count = (60 * minutes + seconds) * rate + frame - skipped * (minutes - minutes // 10) + frames
    tens, rest = divmod(count, 600 * rate - 9 * skipped)
    count += skipped * (9 * tens + max(0, rest - skipped) // (60 * rate - skipped))
    seconds, frame = divmod(count, rate)
    separator = ";" if skipped and rate % (30 * step) == 0 else ":"
    clock = f"{seconds // 3600 % 24:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
    return f"{clock}{separator}{frame // step:02}"
