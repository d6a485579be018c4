"""Export tracks as a chunked Zarr store, for out-of-core use with xarray, Dask or napari."""

from collections.abc import Sequence
from pathlib import Path

import numpy as np
import zarr

from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import build_metadata

__all__ = ["write"]

_POSITIONS_PER_CHUNK = 1 << 20
"""Approximate number of positions in one chunk of an array."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the arrays of the native `.npz` format, with named dimensions."""
    group = zarr.open_group(str(path), mode="w")
    group.attrs.update(build_metadata(tracks))
    num_frames = tracks.tracks.shape[1]
    timeline = tracks.timeline
    tracks_per_chunk = max(1, _POSITIONS_PER_CHUNK // max(1, num_frames))
    arrays = tracks.to_labeled_arrays()
    arrays["name"] = ("track",), np.asarray(names, object)
    arrays["file"] = ("time",), timeline.names.astype(object)
    group.attrs["omni_arrays"] = list(arrays)  # a later export may delete only these
    for name, (dimensions, values) in arrays.items():
        chunk_length = min(tracks_per_chunk, len(values)) or 1
        chunks = tuple(max(1, side) for side in (chunk_length, *values.shape[1:]))
        dtype = str if values.dtype == object else values.dtype
        array = group.create_array(
            name, shape=values.shape, dtype=dtype, chunks=chunks, dimension_names=dimensions
        )
        if values.size:
            array[...] = values
