"""Text of 2D tracks as 3DEqualizer exports and imports it, which most match-movers read.

The number of tracks; for each its name, colour, number of keys, and a line `frame x y` for each.
Frames count from 1, pixels from the bottom left corner.
"""

from collections.abc import Sequence
from pathlib import Path

from omni.core.tracks import TrackData
from omni.io.tracks.metadata import require_integer_frames

__all__ = ["write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Hidden positions are left out; names lose their line breaks."""
    numbers, height = require_integer_frames(tracks), tracks.size[0]
    with open(path, "w", encoding="utf-8", newline="\n") as file:
        file.write(f"{len(names)}\n")
        for xy, shown, name in zip(tracks.tracks, tracks.visible, names, strict=True):
            keys = zip(numbers[shown].tolist(), xy[shown].tolist(), strict=True)
            file.write(f"{' '.join(name.split()) or '_'}\n0\n{shown.sum()}\n")
            file.writelines(f"{frame} {x:.4f} {height - y:.4f}\n" for frame, (x, y) in keys)
