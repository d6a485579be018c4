"""Export tracks in 3DEqualizer's 2D track format, which most matchmoving programs read.

The file starts with the number of tracks. Each track has a name, a color, a keyframe count, and one
line `frame x y` per keyframe. Frames are numbered from 1, and the origin is at the bottom left.
"""

from collections.abc import Sequence
from pathlib import Path

from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import require_integer_frames
from omni.io.tracks.naming import adapt_names

__all__ = ["write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the visible positions, collapsing any whitespace in the names to single spaces."""
    numbers = require_integer_frames(tracks)
    names = adapt_names(names, lambda name: " ".join(name.split()) or "_")
    height = tracks.size[0]
    with open(path, "w", encoding="utf-8", newline="\n") as file:
        file.write(f"{len(names)}\n")
        for xy, visible, name in zip(tracks.tracks, tracks.visible, names, strict=True):
            keys = zip(numbers[visible].tolist(), xy[visible].tolist(), strict=True)
            file.write(f"{name}\n0\n{visible.sum()}\n")
            file.writelines(f"{frame} {x:.4f} {height - y:.4f}\n" for frame, (x, y) in keys)
