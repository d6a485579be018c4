"""Read `.npz` files of tracks from omni and other trackers, in omni's names and conventions.

Shapes: N points, T frames. All files are untrusted.
"""

from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.geometry.queries import convert_queries
from omni.io.tracks.registry import FORMATS
from omni.io.tracks.stored_pixels import undo_aperture_rounding
from omni.runtime.archives import read_arrays, require_arrays

__all__ = ["first_visible_queries", "read_track_arrays"]

_UNBATCHED_NDIMS = {"tracks": 3, "visible": 2, "visibles": 2, "occluded": 2, "query_points": 2}
"""Number of axes of each array, without batch axes."""


def read_track_arrays(path: Path | str) -> dict[str, np.ndarray]:
    """Read the arrays of any layout that `Tracks.load` describes, under omni's names.

    The caller must check that the arrays it needs are present and have matching shapes.

    Raises:
        OmniError: The file is unreadable, or has a format that omni only writes.
    """
    suffix = Path(path).suffix.lower()
    if any(suffix in other.suffixes and other.read_as != "tracks" for other in FORMATS):
        raise OmniError(f"omni cannot read tracks from {path}: export them as an .npz file")
    data = read_arrays(path, (), text=("names", "point_names"), may_map=True)
    for name in _UNBATCHED_NDIMS.keys() & data.keys():
        data[name] = _squeeze(data[name], _UNBATCHED_NDIMS[name])
    if "pred_tracks" in data:
        data |= _convert_cotracker(path, data)
    elif "visible" not in data and "visibles" in data:
        data["visible"] = data["visibles"] > 0.5
    elif "visible" not in data and "occluded" in data:
        data["visible"] = data["occluded"] <= 0.5
    elif "visible" not in data and "visibility" in data and data["visibility"].dtype == bool:
        data |= _convert_mosca(path, data)
    return undo_aperture_rounding(data)


def first_visible_queries(tracks: np.ndarray, visible: np.ndarray) -> np.ndarray:
    """Return queries (N, 3) as (t, y, x) at the first visible position of each track."""
    if tracks.ndim != 3 or 0 in tracks.shape[1:] or visible.shape != tracks.shape[:2]:
        return np.empty(0)  # the caller reports invalid shapes
    first = visible.argmax(1)
    return np.column_stack([first, tracks[np.arange(len(first)), first, ::-1]])


def _convert_cotracker(path: Path | str, data: dict[str, np.ndarray]) -> dict[str, np.ndarray]:
    """Convert CoTracker's array names, axis order and pixel convention to omni's."""
    if "pred_visibility" not in data:
        raise OmniError(f"{path} lacks pred_visibility: save it beside pred_tracks")
    tracks = _squeeze(data["pred_tracks"], 3)
    visibility = _squeeze(data["pred_visibility"], 2)
    if tracks.shape[2:] != (2,) or visibility.shape != tracks.shape[:2]:
        raise OmniError(f"{path}: pred_tracks must be (1, T, N, 2), pred_visibility (1, T, N)")
    converted = {
        "tracks": tracks.transpose(1, 0, 2).astype(np.float32) + np.float32(0.5),
        "visibility": visibility.T.astype(np.float32),
        "visible": visibility.T > 0.5,
    }
    if "queries" in data:
        queries = _squeeze(data["queries"], 2)
        if queries.shape != (tracks.shape[1], 3):
            raise OmniError(f"{path}: queries must be (1, N, 3), one (t, x, y) for each track")
        converted["query_points"] = convert_queries(queries, "txy")
    return converted


def _convert_mosca(path: Path | str, data: dict[str, np.ndarray]) -> dict[str, np.ndarray]:
    """Convert MoSca's axis order to omni's, and drop the depth that its tracks may have.

    Its `queries` are ignored: they cover only some tracks, in an order that depends on the tracker.
    """
    require_arrays(path, data, ("tracks",))
    tracks = data["tracks"]
    visible = data["visibility"]
    if tracks.shape[2:] not in ((2,), (3,)) or visible.shape != tracks.shape[:2]:
        raise OmniError(
            f"{path}: MoSca's tracks must be (T, N, 2) or (T, N, 3) and its visibility (T, N), not "
            f"{tracks.shape} and {visible.shape}"
        )
    return {"tracks": tracks[..., :2].swapaxes(0, 1), "visible": visible.T, "visibility": visible.T}


def _squeeze(array: np.ndarray, dims: int) -> np.ndarray:
    """Remove a batch axis and a channel axis of length 1 while there are more than `dims` axes."""
    if array.ndim > dims and array.shape[0] == 1:
        array = array[0]
    if array.ndim > dims and array.shape[-1] == 1:
        array = array[..., 0]
    return array
