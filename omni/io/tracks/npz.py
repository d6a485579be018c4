"""Export tracks in omni's native `.npz` format."""

import io
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np

from omni.core.tracks import TrackData
from omni.runtime.memory import release_pages

__all__ = ["write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the tracks as NumPy arrays. The format does not store track names.

    Memory-mapped tracks are copied block by block, so they may be larger than the memory.
    """

    class Output(io.BufferedWriter):
        def write(self, block: Any) -> int:
            release_pages(tracks.arrays.values())
            return super().write(block)

    with Output(io.FileIO(path, "w")) as file:
        np.savez(file, **tracks.to_arrays())
