"""Export tracks in omni's native `.npz` format."""

import io
import zipfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np

from omni.io.tracks.data import TrackData, cast_array
from omni.runtime.memory import release_pages
from omni.runtime.progress import progress_bar

__all__ = ["write", "write_compressed"]

STEPS_PER_PX = 64
"""Resolution of compressed positions."""

SIGMA_BITS = 4
"""Significant bits of a compressed sigma, which is thus within 6%."""

BLOCK_POSITIONS = 2**20
"""Number of positions that are rounded and compressed at once."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the tracks as NumPy arrays. Their names are those in `point_names`, if any.

    Memory-mapped tracks are copied block by block, so they may be larger than the memory.
    """
    with _ReleasingWriter(path, tracks) as file:
        np.savez(file, **tracks.to_arrays())


def write_compressed(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Do `write` with deflate, after zeroing the low bits of the positions and of sigma."""
    arrays = tracks.to_arrays()
    large = {name: arrays.pop(name) for name in tracks.arrays}
    count = max(1, BLOCK_POSITIONS // max(1, tracks.tracks.shape[1]))
    starts = range(0, len(tracks.tracks), count)
    with (
        zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive,
        progress_bar("compressing", len(large) * len(starts), unit="blocks") as bar,
    ):
        for name, values in large.items():
            with archive.open(f"{name}.npy", "w", force_zip64=True) as file:
                header = {"descr": values.dtype.str, "fortran_order": False, "shape": values.shape}
                np.lib.format.write_array_header_1_0(file, header)
                for start in starts:
                    file.write(_round(name, values[start : start + count]).tobytes())
                    release_pages(tracks.arrays.values())
                    bar.update()
        for name, values in arrays.items():
            with archive.open(f"{name}.npy", "w", force_zip64=True) as file:
                np.save(file, values)


def _round(name: str, values: np.ndarray) -> np.ndarray:
    if name == "tracks":
        return np.rint(values * STEPS_PER_PX) / STEPS_PER_PX
    if name == "sigma":
        mantissa, exponent = np.frexp(values.astype(np.float32))
        rounded = np.ldexp(np.rint(mantissa * 2**SIGMA_BITS), exponent - SIGMA_BITS)
        return cast_array(rounded, values.dtype)
    return values


class _ReleasingWriter(io.BufferedWriter):
    """A file that frees the pages of memory-mapped tracks as they are written."""

    def __init__(self, path: Path, tracks: TrackData):
        super().__init__(io.FileIO(path, "w"))
        self._tracks = tracks

    def write(self, block: Any) -> int:
        release_pages(self._tracks.arrays.values())
        return super().write(block)
