"""Export tracks as a Nuke script with one Tracker4 node, to open or paste in Nuke.

The origin is at the bottom left. Only visible positions get keyframes, and the `error` column holds
sigma.
"""

import re
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import format_metadata, require_integer_frames
from omni.io.tracks.naming import adapt_names

__all__ = ["format_curve", "write"]

_DISPLAYED_COLUMNS = (
    "5 1 20 enable e 1,3 1 75 name name 1,2 1 58 track_x track_x 1,2 1 58 track_y track_y 1,"
    "2 1 63 offset_x offset_x 1,2 1 63 offset_y offset_y 1,4 1 27 T T 1,4 1 27 R R 1,4 1 27 S S 1,"
    "2 0 45 error error 1"
).split(",")
"""Definitions of the visible columns in the table of a Tracker node."""
_INTERNAL_COLUMNS = {
    1: "error_min error_max pattern_x pattern_y pattern_r pattern_t search_x search_y search_r "
    "search_t",
    2: "key_track key_search_x key_search_y key_search_r key_search_t key_track_x key_track_y "
    "key_track_r key_track_t key_centre_offset_x key_centre_offset_y",
}
"""Names of the columns that the node does not display, keyed by Nuke's column type."""
_TRACKER_BOXES_PX = "-32 -32 32 32 -22 -22 22 22"
"""Bounds of the pattern and search boxes, relative to the point."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write all tracks into a single Tracker4 node."""
    numbers = require_integer_frames(tracks)
    names = adapt_names(names, _sanitize_name)
    height = tracks.size[0]
    hidden = [(kind, name) for kind, text in _INTERNAL_COLUMNS.items() for name in text.split()]
    columns = [*_DISPLAYED_COLUMNS, *(f"{kind} 1 0 {name} {name} 1" for kind, name in hidden)]
    with open(path, "w", encoding="utf-8", newline="\n") as file:
        file.write(f"# {format_metadata(tracks)}\nTracker4 {{\n tracks {{ {{ 1 {len(columns)} ")
        file.write(f"{len(names)} }} \n{{ " + "\n".join(f"{{ {column} }}" for column in columns))
        file.write("\n} \n{ \n")
        for xy, visible, sigma, name in zip(
            tracks.tracks, tracks.visible, tracks.sigma, names, strict=True
        ):
            x = format_curve(xy[:, 0], visible, numbers)
            y = format_curve(height - xy[:, 1], visible, numbers)
            error = format_curve(np.nan_to_num(sigma), visible, numbers)
            enabled = f"{{curve K x{numbers[0] if len(numbers) else 1} 1}}"
            file.write(f' {{ {enabled} "{name}" {x} {y} {{0}} {{0}} 1 0 0 {error} ')
            file.write(f"1 0 {_TRACKER_BOXES_PX}{' {}' * 11} }} \n")
        file.write("} \n}\n name omni_tracks\n}\n")


def format_curve(values: np.ndarray, visible: np.ndarray, numbers: np.ndarray) -> str:
    """Format (T,) values as a Nuke animation curve with keyframes at the visible frame numbers.

    Examples:
        >>> format_curve(np.arange(4.0), np.array([True, True, False, True]), np.arange(1, 5))
        '{curve x1 0.0000 1.0000 x4 3.0000}'
    """
    consecutive = np.diff(numbers[visible], prepend=np.nan) == 1
    keys = zip(
        consecutive.tolist(), numbers[visible].tolist(), values[visible].tolist(), strict=True
    )
    texts = [
        f"{value:.4f}" if is_next else f"x{number} {value:.4f}" for is_next, number, value in keys
    ]
    return "{curve " + " ".join(texts) + "}" if texts else "{}"


def _sanitize_name(name: str) -> str:
    """Replace the characters that are special in Nuke scripts with underscores."""
    return re.sub(r'[\s{}\[\]"\\$;#]', "_", name)
