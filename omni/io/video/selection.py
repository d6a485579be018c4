"""Parse and apply the settings that select frames and a region of a video."""

import re
from pathlib import Path

from omni.errors import OmniError
from omni.geometry.timeline import Timeline
from omni.io.video.media import Media

__all__ = [
    "count_needed_frames",
    "parse_frame_range",
    "parse_region",
    "select_by_number",
    "select_by_position",
]

_FRAME_RANGE = re.compile(r"(-?\d{1,18})-(-?\d{1,18})(?:x([1-9]\d{,17}))?", re.ASCII)
"""`FIRST-LAST` or `FIRST-LASTxSTEP`, with numbers that fit in 64 bits."""


def parse_region(text: str) -> tuple[int, int, int, int]:
    """Parse `X,Y,WIDTH,HEIGHT` into left, top, width and height in pixels.

    Raises:
        OmniError: The text is not four comma-separated integers.

    Examples:
        >>> parse_region("800,400,300,200")
        (800, 400, 300, 200)
    """
    try:
        left, top, width, height = (int(part) for part in text.split(","))
    except ValueError:
        raise OmniError(
            f"invalid region {text!r:.40}: expected X,Y,WIDTH,HEIGHT in pixels"
        ) from None
    return left, top, width, height


def parse_frame_range(text: str, reversible: bool = False) -> range:
    """Parse frame numbers such as `1001-1096x2`, which may count down if `reversible` is set.

    Raises:
        OmniError: The text has another form.
    """
    match = _FRAME_RANGE.fullmatch(text.strip())
    if match is None:
        raise OmniError(
            f"invalid frame range {text!r}: use FIRST-LAST or FIRST-LASTxSTEP, such as 1001-1096x2"
        )
    first = int(match[1])
    last = int(match[2])
    step = int(match[3] or 1)
    sign = -1 if reversible and last < first else 1
    return range(first, last + sign, sign * step)


def count_needed_frames(wanted: range, stop: int, timeline: Timeline) -> int:
    """Count the frames from the start of a video up to the last selected one.

    Args:
        wanted: Ascending frame numbers to select.
        stop: Largest number of frames to select; 0 for no limit.
        timeline: The frames known so far. It is assumed to continue without gaps.

    Examples:
        >>> count_needed_frames(range(2, 8, 2), 0, Timeline.uniform(100))
        7
    """
    positions = _find_positions(timeline, wanted)
    if 0 < stop <= len(positions):
        return positions[stop - 1] + 1
    last_known = int(timeline.numbers[-1])
    if wanted and wanted[-1] > last_known:
        return len(timeline.numbers) + wanted[-1] - last_known
    return positions[-1] + 1 if positions else 0


def select_by_number(media: Media, text: str) -> range:
    """Return the positions of the frames whose numbers are in a range such as `1001-1096x2`.

    Raises:
        OmniError: The range is malformed, has gaps, or selects fewer than two frames.
    """
    wanted = parse_frame_range(text)
    numbers = media.timeline.numbers
    positions = _find_positions(media.timeline, wanted)
    if len(positions) < 2:
        available = f"{numbers[0]:g} to {numbers[-1]:g}"
        raise OmniError(
            f"the range {text} selects fewer than 2 frames: {media.path} has frames {available}; "
            "choose a range with at least two of them"
        )
    selection = range(positions[0], positions[-1] + 1, positions[1] - positions[0])
    if list(selection) != positions:
        raise OmniError(f"{media.path} lacks some frames of {text}: choose a range without gaps")
    return selection


def select_by_position(path: Path, total: int, start: int, stop: int, stride: int) -> slice:
    """Return the slice for a selection among the `total` frames of the video at `path`.

    Raises:
        OmniError: The selection exceeds the video, or has fewer than two frames.
    """
    if start >= total or stop > total:
        raise OmniError(
            f"{path} has {total} frames, but data.start is {start} and data.stop is {stop}: "
            "choose a range within the video"
        )
    if len(range(start, stop or total, stride)) < 2:
        advice = "select more frames with a wider range or a smaller stride"
        raise OmniError(
            f"{path}: fewer than 2 frames are selected (start {start}, stop {stop or total}, "
            f"stride {stride}): {advice if total > 1 else 'the video has only one'}"
        )
    return slice(start, stop or total, stride)


def _find_positions(timeline: Timeline, wanted: range) -> list[int]:
    """List the positions of the frames that have one of the wanted numbers."""
    # A range finds an integer at once, but compares a float with each of its members.
    return [position for position, number in enumerate(timeline.numbers) if int(number) in wanted]
