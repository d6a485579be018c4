"""Decide which positions omni believes, and tell the user about the others.

Shapes: N points, T times.
"""

from collections.abc import Mapping, Sequence

import numpy as np

from omni.errors import OmniError
from omni.geometry.coords import inside
from omni.geometry.timeline import Timeline
from omni.io.tracks.data import TrackData

__all__ = ["check_thresholds", "describe_gaps", "find_believed"]

MIN_CONFIDENCE = 0.5
"""Default threshold of `confidence`: a believed position is more probably right than wrong."""

MAX_NAMED_POINTS = 32
"""Number of points up to which a message names them all, as for the joints of a skeleton."""

NUM_EXAMPLE_POINTS = 5
"""Number of points that a message names if there are more, as on a grid."""

MAX_LISTED_RANGES = 20
"""Number of frame ranges after which a list is cut short."""

_OUT_OF_FRAME = "out of frame"


def check_thresholds(min_confidence: float | None = None, max_sigma: float | None = None) -> None:
    """Raise `OmniError` if a threshold of `find_believed` is out of range."""
    if min_confidence is not None and not 0 <= min_confidence <= 1:
        raise OmniError(f"invalid --min-confidence {min_confidence:g}: give 0 to 1")
    if max_sigma is not None and not max_sigma > 0:
        raise OmniError(f"--max-sigma {max_sigma:g} hides every position: give more than 0 px")


def find_believed(
    tracks: TrackData, min_confidence: float | None = None, max_sigma: float | None = None
) -> np.ndarray:
    """Return the (N, T) mask of the positions that are visible, not lost, and probably right.

    Args:
        tracks: Tracks to judge. A confidence or sigma that they lack passes its threshold.
        min_confidence: Lowest accepted `confidence`. Defaults to `MIN_CONFIDENCE`.
        max_sigma: Largest accepted `sigma` in pixels. Defaults to any.
    """
    threshold = MIN_CONFIDENCE if min_confidence is None else min_confidence
    believed = tracks.visible & ~tracks.lost & ~(tracks.confidence < np.float32(threshold))
    return believed if max_sigma is None else believed & ~(tracks.sigma > np.float32(max_sigma))


def describe_gaps(
    tracks: TrackData,
    names: Sequence[str],
    gaps: Mapping[str, np.ndarray],
    numbering: Timeline,
    run: str = "RUN",
) -> str:
    """List points with the frames in which they are not believed, and say how to pin them.

    Args:
        tracks: Tracks as omni predicted them. Those without a finite query cannot be pinned.
        names: Names of the N points.
        gaps: (N, T) masks of positions, not all empty, by what the output holds there, such as
            `no keys`.
        numbering: Timeline with the frame numbers of the output.
        run: Run folder for the suggested commands, quoted for a shell.

    Returns:
        Indented lines, one for each point and one of advice, each after a line break.
    """
    affected = np.logical_or.reduce(list(gaps.values()))
    rows = np.flatnonzero(affected.any(1))
    named = rows if len(rows) <= MAX_NAMED_POINTS else rows[:NUM_EXAMPLE_POINTS]
    lines = []
    pin = ""
    for row in named:
        reasons = _find_reasons(tracks.subset(slice(row, row + 1)))[0]
        clauses = [
            f"{outcome} in {_list_frames(numbering, mask[row], reasons)}"
            for outcome, mask in gaps.items()
            if mask[row].any()
        ]
        label = names[row]
        if np.isfinite(tracks.query_points[row]).all():
            query = ",".join(f"{value:g}" for value in tracks.query_points[row])
            label += f" ({query})"
            if not pin and (pinnable := affected[row] & (reasons != _OUT_OF_FRAME)).any():
                longest = max(_split_ranges(pinnable), key=len)
                pin = f"{query}:{tracks.timeline.times[longest[len(longest) // 2]]:.0f},Y,X"
        lines.append(f"{label}: {'; '.join(clauses)}")
    if len(named) < len(rows):
        lines.append(f"and {len(rows) - len(named)} more")
    if pin:
        lines.append(
            f"Where a point is in view, pin it: drag it in `omni view {run}`, or give its frame "
            f"index and true position, as in `omni edit {run} --pin {pin}`"
        )
    return "".join(f"\n  {line}" for line in lines)


def _find_reasons(tracks: TrackData) -> np.ndarray:
    """Return (N, T) texts that say why a position would not be believed."""
    has_left = ~inside(tracks.tracks, tracks.size) & ~tracks.lost
    has_left &= np.isfinite(tracks.tracks).all(-1)
    # omni cannot always tell a surface that is covered from one that it has lost.
    unseen = np.where(has_left, _OUT_OF_FRAME, "hidden or lost")
    return np.where(tracks.visible, "uncertain", unseen)


def _list_frames(numbering: Timeline, mask: np.ndarray, reasons: np.ndarray) -> str:
    """List the frames of a mask (T,) by their reasons (T,): `frames 1-3, 7 (uncertain)`."""
    parts = []
    for reason in dict.fromkeys(reasons[mask]):
        ranges = _split_ranges(mask & (reasons == reason))
        text = numbering.format_frames(np.concatenate(ranges[:MAX_LISTED_RANGES]).tolist())
        if omitted := sum(map(len, ranges[MAX_LISTED_RANGES:])):
            text += f" and {omitted} more"
        parts.append(f"{text} ({reason})")
    return f"{'frame' if mask.sum() == 1 else 'frames'} {' and '.join(parts)}"


def _split_ranges(mask: np.ndarray) -> list[np.ndarray]:
    """Split the indices of a mask (T,) into ranges of consecutive ones."""
    indices = np.flatnonzero(mask)
    return np.split(indices, np.flatnonzero(np.diff(indices) > 1) + 1)
