"""Convert the frames or times of a query table to omni's `t`. Shapes: N queries."""

import numpy as np

from omni.errors import OmniError
from omni.geometry.timeline import Timeline
from omni.io.tables.numbers import parse_numbers
from omni.io.tables.reading import Table
from omni.io.tables.units import SECONDS
from omni.io.tracks.query_tables.columns import TRACKMATE, Column, Layout, Role

__all__ = ["convert_frames", "is_export", "locate_frames"]

_MAX_ROUNDING_FRAMES = 0.25
"""How far a time that was rounded for a table may lie from its frame."""

_SET_RATE = "`--set data.fps=RATE`"


def convert_frames(
    table: Table, layout: Layout, values: np.ndarray, timeline: Timeline | None
) -> np.ndarray:
    """Return the (N,) indices among the processed frames, given the values of `layout.time`.

    Without a `timeline`, all frames of the video are taken to be processed.

    Raises:
        OmniError: A time cannot be converted or is not processed, or the columns disagree.
    """
    column = layout.time
    first = layout.program.first_frame
    if is_export(table, layout, values):
        return _convert_export(table, values, timeline)
    for offset in layout.select(Role.TIME_OFFSET):
        offsets = np.nan_to_num(parse_numbers(table.columns[offset.place]))
        if offsets.any() and not np.array_equal(offsets, values):
            raise OmniError(
                f"{table.path}: omni cannot tell whether {offset.title} has been added to "
                f"{column.title}: add it if necessary, and delete that column"
            )
    if column.role == Role.CLOCK:
        t = _convert_clock(table, column, values, timeline)
    elif column.role == Role.INDEX or first is None:
        _check_fractions(table, column, values, timeline)
        t = values
    elif timeline is None:
        t = values - first
    else:
        t = locate_frames(values - first, timeline.positions, timeline)
        _require_processed(table, column, t, timeline, f"{layout.program.name} counts from {first}")
    if layout.program != TRACKMATE:  # it derives its other times from the frame
        for other in layout.select(Role.INDEX, Role.FRAME, Role.SLICE, Role.CLOCK):
            if other != column:
                _check_agreement(table, layout, other, t, timeline)
    return t


def locate_frames(values: np.ndarray, counts: np.ndarray, timeline: Timeline) -> np.ndarray:
    """Return the (N,) `t` of frames, or NaN for those that are not processed.

    Args:
        values: (N,) frames in some count, which may be fractional.
        counts: (T,) the processed frames in the same count.
        timeline: The processed frames.
    """
    t = np.interp(values, counts, timeline.times, np.nan, np.nan)
    return np.where((values % 1 == 0) & (t % 1 != 0), np.nan, t)


def is_export(table: Table, layout: Layout, values: np.ndarray) -> bool:
    """Tell whether omni wrote the columns time and frame, even if its first line was removed."""
    has_columns = layout.time.title == "time" and "frame" in table.header
    has_indices = "track" in table.header and ("seconds" in table.header or _are_whole(values))
    return has_columns and (_has_metadata(table) or (has_indices and not layout.time.unit))


def _has_metadata(table: Table) -> bool:
    return "made_by" in table.preamble


def _are_whole(values: np.ndarray) -> bool:
    return bool((values == np.rint(values)).all())


def _convert_export(table: Table, times: np.ndarray, timeline: Timeline | None) -> np.ndarray:
    """Convert the source frame numbers of exported tracks, whose run may be of other frames."""
    if timeline is None:
        return times
    numbers = table.read_numbers({"frame": table.find_column("frame")})[:, 0]
    t = locate_frames(numbers, timeline.numbers, timeline)
    for row in np.flatnonzero(np.isnan(t))[:1]:
        raise table.error(
            row,
            f"frame {numbers[row]:g} is not processed: the run has the frames "
            f"{timeline.describe()}. Change --frames, or export the table with --first-frame",
        )
    return np.where(np.abs(t - times) < 1e-3, times, t)


def _convert_clock(
    table: Table, column: Column, values: np.ndarray, timeline: Timeline | None
) -> np.ndarray:
    if column.unit not in SECONDS:
        raise OmniError(
            f"{table.path}: omni does not know the unit {column.unit!r} of {column.name}: give "
            "frames in a column t, or seconds in a column time (s)"
        )
    if timeline is None or np.isnan(timeline.seconds).any():
        raise OmniError(
            f"{table.path} states times in the unit {column.unit}, but the video states no frame "
            f"rate: give it with {_SET_RATE}, or give frames, counted from 0, in a column t"
        )
    positions = _find_positions(values * SECONDS[column.unit], timeline)
    t = locate_frames(np.rint(positions), timeline.positions, timeline)
    span = f"their times are {timeline.seconds[0]:g} to {timeline.seconds[-1]:g} s"
    _require_processed(table, column, t, timeline, f"{span}, unless you give {_SET_RATE}")
    for row in np.flatnonzero(np.abs(positions - np.rint(positions)) > _MAX_ROUNDING_FRAMES)[:1]:
        raise table.error(
            row,
            f"the time {values[row]:g} {column.unit} lies between two frames, at {timeline.rate:g} "
            f"per second: correct that rate with {_SET_RATE}, or give frames in a column t",
        )
    return t


def _find_positions(seconds: np.ndarray, timeline: Timeline) -> np.ndarray:
    """Return the (N,) fractional source positions of times; NaN far from the processed frames."""
    wider = timeline.at(np.arange(-1, len(timeline.times) + 1))  # rounding may pass an end
    return np.interp(seconds, wider.seconds, wider.positions, np.nan, np.nan)


def _require_processed(
    table: Table, column: Column, t: np.ndarray, timeline: Timeline, hint: str
) -> None:
    for row in np.flatnonzero(np.isnan(t))[:1]:
        raise table.error(
            row,
            f"{column.title} {table.columns[column.place][row].strip()} is not among the processed "
            f"frames, {timeline.describe()} ({hint}): change --frames, or delete the row",
        )


def _check_fractions(
    table: Table, column: Column, values: np.ndarray, timeline: Timeline | None
) -> None:
    """Refuse fractional frames without a unit that could as well be seconds."""
    if column.unit or _are_whole(values) or _has_metadata(table):
        return
    if column.name == "t":
        if timeline is None or np.isnan(timeline.seconds).any() or _are_whole(4 * values):
            return
        positions = _find_positions(values, timeline)
        if not (np.abs(positions - np.rint(positions)) < _MAX_ROUNDING_FRAMES / 2).all():
            return
    row = int(np.argmax(values % 1 != 0))
    raise table.error(
        row,
        f"{column.name} is {values[row]:g}, which may be in seconds or in frames: state the unit "
        f"in the header, as {column.name} (s) or {column.name} (frames)",
    )


def _check_agreement(
    table: Table, layout: Layout, other: Column, t: np.ndarray, timeline: Timeline | None
) -> None:
    """Refuse a second column of frames or times that puts a point in another frame than `t`."""
    values = parse_numbers(table.columns[other.place])
    rows = np.flatnonzero(np.isfinite(values))
    values, t = values[rows], t[rows]
    is_plane = other.role == Role.SLICE and len(np.unique(values)) == 1
    if not len(rows) or is_plane or (other.role == Role.CLOCK and not other.unit):
        return  # a bare timestamp may be that of the click
    if other.role == Role.CLOCK or (other.name == "time" and not _are_whole(values)):
        # The table may assume another rate or start than the video, but not another order.
        order = np.lexsort((values, t))
        wrong = np.zeros(len(t), bool)
        wrong[order[1:]] = np.sign(np.diff(t[order])) != np.sign(np.diff(values[order]))
    else:
        source = timeline.at(t) if timeline else None
        counts = [t, source.numbers, source.positions] if source else [t]
        if other.role == Role.SLICE or layout.time.role != Role.INDEX or layout.program.first_frame:
            counts.append(counts[-1] + 1)
        wrong = min((np.abs(values - count) > 1e-3 for count in counts), key=np.sum)
    for row in rows[wrong][:1]:
        main, second = (
            f"{c.title} {table.columns[c.place][row].strip()}" for c in (layout.time, other)
        )
        planes = ", or the points lie in several focal planes" * (other.role == Role.SLICE)
        raise table.error(
            row,
            f"{main} and {second} are not the same frame{planes}: keep only one of these columns. "
            "One named t counts the processed frames from 0",
        )
