"""Export four tracks as a Nuke script with a CornerPin2D node.

The node maps the corner positions in a reference frame to those in every frame. List the corners
row by row or around the quadrilateral, starting at the upper left or, as Nuke does, the lower left.
"""

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import format_metadata, require_integer_frames
from omni.io.tracks.nuke import format_curve

__all__ = ["format_corner_pin", "order_corners", "write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the node with a keyframe for every corner in every frame, even where it is occluded.

    Raises:
        OmniError: There are not exactly four tracks.
    """
    (upper_left, upper_right, lower_left, lower_right), reference = order_corners(tracks)
    corners = tracks.tracks[[lower_left, lower_right, upper_right, upper_left]]
    node = format_corner_pin(
        corners[:, reference], corners, require_integer_frames(tracks), tracks.size[0]
    )
    path.write_text(f"# {format_metadata(tracks)}\n{node}", encoding="utf-8")


def format_corner_pin(
    start: np.ndarray, corners: np.ndarray, numbers: np.ndarray, height: int, suffix: str = ""
) -> str:
    """Format a CornerPin2D node as Nuke script text.

    Args:
        start: (4, 2) source corners in pixels, counterclockwise from the lower left.
        corners: (4, T, 2) destination corners in pixels, in the same order.
        numbers: (T,) frame numbers.
        height: Frame height in pixels, used to flip the y axis.
        suffix: End of the node's name.
    """
    all_frames = np.ones(len(numbers), bool)
    lines = ["CornerPin2D {"]
    for index, (x, y) in enumerate(np.moveaxis(corners, -1, 1), 1):
        x_curve = format_curve(x, all_frames, numbers)
        y_curve = format_curve(height - y, all_frames, numbers)
        lines.append(f" to{index} {{{x_curve} {y_curve}}}")
    for index, (x, y) in enumerate(start, 1):
        lines.append(f" from{index} {{{x:.4f} {height - y:.4f}}}")
    return "\n".join([*lines, f" name omni_cornerpin{suffix}", "}", ""])


def order_corners(tracks: TrackData) -> tuple[list[int], int]:
    """Identify the corners of the quadrilateral that four tracks form.

    Returns:
        The track indices of the upper-left, upper-right, lower-left and lower-right corners, and
        the index of the frame used to order them: the first with the most visible corners.

    Raises:
        OmniError: There are not exactly four tracks.
    """
    if len(tracks.tracks) != 4:
        raise OmniError(
            f"a corner pin requires four tracks, not {len(tracks.tracks)}: select exactly four "
            "points"
        )
    reference = int(tracks.visible.sum(0).argmax())
    xy = tracks.tracks[:, reference].astype(np.float64)
    offsets = xy - xy.mean(0)
    clockwise = np.argsort(np.arctan2(offsets[:, 1], offsets[:, 0])).tolist()
    opposite = clockwise[(clockwise.index(0) + 2) % 4]
    if opposite == 1:  # the input order follows no convention, so use the screen positions
        start = clockwise.index(int(np.argmin(offsets.sum(1))))
        upper_left, upper_right, lower_right, lower_left = clockwise[start:] + clockwise[:start]
        return [upper_left, upper_right, lower_left, lower_right], reference
    remaining = 5 - opposite  # the other one of tracks 2 and 3
    if clockwise[(clockwise.index(0) + 1) % 4] == 1:
        return [0, 1, remaining, opposite], reference
    return [remaining, opposite, 0, 1], reference
