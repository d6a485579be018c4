"""Arrays in chunks, for results that do not fit in memory: `xarray.open_zarr`, dask, napari."""

from collections.abc import Sequence
from pathlib import Path

import numpy as np
import zarr

from omni.core.tracks import TrackData
from omni.io.tracks.metadata import build_metadata

__all__ = ["write"]

_CHUNK = 1 << 20
"""Positions in a chunk."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """The arrays of our own `.npz`, with their dimensions named."""
    group = zarr.open_group(str(path), mode="w")
    group.attrs.update(build_metadata(tracks))
    count = tracks.tracks.shape[1]
    timeline, together = tracks.timeline, max(1, _CHUNK // max(1, count))
    arrays = tracks.to_labeled_arrays()
    arrays["name"] = ("track",), np.asarray(names, object)
    arrays["file"] = ("time",), timeline.names.astype(object)
    group.attrs["omni_arrays"] = list(arrays)  # what a later export may delete
    for name, (dimensions, values) in arrays.items():
        first = min(together, len(values)) or 1
        chunks = tuple(max(1, side) for side in (first, *values.shape[1:]))
        kind = str if values.dtype == object else values.dtype
        array = group.create_array(
            name, shape=values.shape, dtype=kind, chunks=chunks, dimension_names=dimensions
        )
        if values.size:
            array[...] = values
