"""Export tracks in omni's native `.npz` format."""

import io
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np

from omni.io.tracks.data import TrackData
from omni.runtime.memory import release_pages

__all__ = ["write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the tracks as NumPy arrays. The format does not store track names.

    Memory-mapped tracks are copied block by block, so they may be larger than the memory.
    """
    with _ReleasingWriter(path, tracks) as file:
        np.savez(file, **tracks.to_arrays())


class _ReleasingWriter(io.BufferedWriter):
    """A file that frees the pages of memory-mapped tracks as they are written."""

    def __init__(self, path: Path, tracks: TrackData):
        super().__init__(io.FileIO(path, "w"))
        self._tracks = tracks

    def write(self, block: Any) -> int:
        release_pages(self._tracks.arrays.values())
        return super().write(block)
