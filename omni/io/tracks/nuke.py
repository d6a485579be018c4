"""A Nuke script with one Tracker4 node: paste it, or open it.

Pixels from the bottom left corner. A hidden point has no key, and sigma fills the column `error`.
"""

import re
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.core.tracks import TrackData
from omni.io.tracks.metadata import format_metadata, require_integer_frames

__all__ = ["curve", "safe_name", "write"]

_COLUMNS = (
    "5 1 20 enable e 1,3 1 75 name name 1,2 1 58 track_x track_x 1,2 1 58 track_y track_y 1,"
    "2 1 63 offset_x offset_x 1,2 1 63 offset_y offset_y 1,4 1 27 T T 1,4 1 27 R R 1,4 1 27 S S 1,"
    "2 0 45 error error 1"
).split(",")
_HIDDEN = {
    1: "error_min error_max pattern_x pattern_y pattern_r pattern_t search_x search_y search_r "
    "search_t",
    2: "key_track key_search_x key_search_y key_search_r key_search_t key_track_x key_track_y "
    "key_track_r key_track_t key_centre_offset_x key_centre_offset_y",
}
"""Names of the columns that the node does not show, by their type."""
_BOXES = "-32 -32 32 32 -22 -22 22 22"
"""Search and pattern boxes around the point, pixels."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """All tracks in one node."""
    numbers, height = require_integer_frames(tracks), tracks.size[0]
    hidden = [(kind, name) for kind, text in _HIDDEN.items() for name in text.split()]
    columns = [*_COLUMNS, *(f"{kind} 1 0 {name} {name} 1" for kind, name in hidden)]
    with open(path, "w", encoding="utf-8", newline="\n") as file:
        file.write(f"# {format_metadata(tracks)}\nTracker4 {{\n tracks {{ {{ 1 {len(columns)} ")
        file.write(f"{len(names)} }} \n{{ " + "\n".join(f"{{ {one} }}" for one in columns))
        file.write("\n} \n{ \n")
        for xy, shown, sigma, name in zip(
            tracks.tracks, tracks.visible, tracks.sigma, names, strict=True
        ):
            x, y = curve(xy[:, 0], shown, numbers), curve(height - xy[:, 1], shown, numbers)
            error = curve(np.nan_to_num(sigma), shown, numbers)
            begin = f"{{curve K x{numbers[0] if len(numbers) else 1} 1}}"
            file.write(f' {{ {begin} "{safe_name(name)}" {x} {y} {{0}} {{0}} 1 0 0 {error} ')
            file.write(f"1 0 {_BOXES}{' {}' * 11} }} \n")
        file.write("} \n}\n name omni_tracks\n}\n")


def curve(values: np.ndarray, shown: np.ndarray, numbers: np.ndarray) -> str:
    """A Nuke curve with a key in each frame (T,) in which the point is shown.

    >>> curve(np.arange(4.0), np.array([True, True, False, True]), np.arange(1, 5))
    '{curve x1 0.0000 1.0000 x4 3.0000}'
    """
    follows = np.diff(numbers[shown], prepend=np.nan) == 1
    keys = zip(follows.tolist(), numbers[shown].tolist(), values[shown].tolist(), strict=True)
    texts = [f"{value:.4f}" if on else f"x{number} {value:.4f}" for on, number, value in keys]
    return "{curve " + " ".join(texts) + "}" if texts else "{}"


def safe_name(name: str) -> str:
    """A name without the characters that mean something in a script."""
    return re.sub(r'[\s{}\[\]"\\$;#]', "_", name)
