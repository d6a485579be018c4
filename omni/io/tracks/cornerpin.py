"""A Nuke script with a CornerPin2D node: what lies in the picture's corners moves with four tracks.

The pin maps where the tracks are in one frame to where they are in each. The corners are given as
people read them, row by row or around, from the upper left one; or from the lower left one, as Nuke
counts them.
"""

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.core.tracks import TrackData
from omni.errors import OmniError
from omni.io.tracks.metadata import format_metadata, require_integer_frames
from omni.io.tracks.nuke import curve

__all__ = ["format_corner_pin", "order_corners", "write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """All four corners have a key in every frame, hidden or not.

    Raises:
        OmniError: not four tracks.
    """
    (upper_left, upper_right, lower_left, lower_right), moment = order_corners(tracks)
    corners = tracks.tracks[[lower_left, lower_right, upper_right, upper_left]]
    node = format_corner_pin(
        corners[:, moment], corners, require_integer_frames(tracks), tracks.size[0]
    )
    path.write_text(f"# {format_metadata(tracks)}\n{node}", encoding="utf-8")


def format_corner_pin(
    start: np.ndarray, corners: np.ndarray, numbers: np.ndarray, height: int
) -> str:
    """The node that takes four points (4, 2) to where they are (4, T, 2) in frames (T,).

    They go around from the lower left one, in pixels of a picture of some height.
    """
    every, lines = np.ones(len(numbers), bool), ["CornerPin2D {"]
    for index, (x, y) in enumerate(np.moveaxis(corners, -1, 1), 1):
        across, up = curve(x, every, numbers), curve(height - y, every, numbers)
        lines.append(f" to{index} {{{across} {up}}}")
    for index, (x, y) in enumerate(start, 1):
        lines.append(f" from{index} {{{x:.4f} {height - y:.4f}}}")
    return "\n".join([*lines, " name omni_cornerpin", "}", ""])


def order_corners(tracks: TrackData) -> tuple[list[int], int]:
    """The upper left, upper right, lower left and lower right of four tracks, and a moment.

    Returns:
        indices of the tracks, and that of the first time at which most of them are visible: only
        there their places say how they lie to each other.

    Raises:
        OmniError: not four tracks.
    """
    if len(tracks.tracks) != 4:
        raise OmniError(f"a corner pin is made of four tracks, not {len(tracks.tracks)}")
    moment = int(tracks.visible.sum(0).argmax())
    xy = tracks.tracks[:, moment].astype(np.float64)
    away = xy - xy.mean(0)
    around = np.argsort(np.arctan2(away[:, 1], away[:, 0])).tolist()  # clockwise on the screen
    opposite = around[(around.index(0) + 2) % 4]
    if opposite == 1:  # neither row by row nor around: as they lie
        start = around.index(int(np.argmin(away.sum(1))))
        upper_left, upper_right, lower_right, lower_left = around[start:] + around[:start]
        return [upper_left, upper_right, lower_left, lower_right], moment
    rest = 5 - opposite  # the indices of the last two given add up to 5
    if around[(around.index(0) + 1) % 4] == 1:
        return [0, 1, rest, opposite], moment
    return [rest, opposite, 0, 1], moment
