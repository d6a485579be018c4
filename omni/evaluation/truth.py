"""Ground truth for evaluation, and tracks that other trackers wrote.

Letters: N points, T frames. Positions are raster pixels `(x, y)` of a frame of `size` (H, W),
queries `(t, y, x)`. All files are untrusted: `.npz` without pickled objects, and TAP-Vid's pickles
through an unpickler that can build nothing but arrays and builtin containers.
"""

from dataclasses import dataclass
from pathlib import Path

import numpy as np

from omni.core.tracks import ENTRY_BYTES, parse_frame_size
from omni.errors import OmniError
from omni.evaluation.tapvid import PickledClip, read_tapvid
from omni.io.tracks.api import Tracks
from omni.runtime.files import read_arrays
from omni.runtime.memory import require_memory

__all__ = ["Truth", "convert_tapvid", "load_prediction", "load_truth"]


@dataclass(frozen=True)
class Truth:
    """Where points truly are.

    Attributes:
        tracks: (N, T, 2) float32 x, y raster pixels; NaN where not annotated.
        visible: (N, T) bool.
        annotated: (N, T) bool, entries that may be scored.
        query_points: (N, 3) float32 t, y, x.
        size: (H, W) of the frames that the positions refer to.
        mask_area: (T,) float32 object area in pixels, or None. It is present where the points
            are annotated joints (BADJA), whose visibility is not reliable enough to be scored.
    """

    tracks: np.ndarray
    visible: np.ndarray
    annotated: np.ndarray
    query_points: np.ndarray
    size: tuple[int, int]
    mask_area: np.ndarray | None = None

    @property
    def known(self) -> np.ndarray:
        """(N, T) bool: annotated and visible, where positions are scored."""
        return self.visible & self.annotated


def load_truth(source: Path | str) -> Truth:
    """Read ground truth: an `.npz`, or one clip `FILE.pkl:NAME` of a TAP-Vid pickle.

    The `.npz` holds `tracks` (N, T, 2) and `visible` (N, T), the size as `size` (2,) or through
    `video` (T, H, W, 3), and optionally `query_points` (N, 3), `annotated` (N, T), `mask_area`
    (T,). A pickle is a dict or list of clips with normalised `points` (n, T, 2) and `occluded`
    (n, T); clips of a list are named by their index. Where queries are not given, they are the
    first visible position of every track that is ever visible.

    Raises:
        OmniError: no such file or clip, unreadable, arrays missing or of other shapes.
    """
    path, _, name = str(source).rpartition(":")
    if not Path(source).is_file() and path.endswith(".pkl"):
        return _from_pickle(Path(path), name)
    if str(source).endswith(".pkl"):
        return _from_pickle(Path(source), None)
    return _from_npz(Path(source))


def load_prediction(path: Path | str, size: tuple[int, int] | None = None) -> Tracks:
    """Tracks of any tracker: our own `tracks.npz`, or arrays as others return them.

    CoTracker's are `pred_tracks` ([1,] T, N, 2), `pred_visibility` ([1,] T, N[, 1]), bool or a
    probability, and `queries` ([1,] N, 3) as `(t, x, y)`; its pixel centres are integers, ours
    half-integers, so positions move by 0.5. TAPIR's are `tracks` ([1,] N, T, 2), `visibles`
    ([1,] N, T) and `query_points` as ours. Missing queries are where a track is first seen, and
    neither has a sigma (NaN).

    Args:
        path: `.npz`.
        size: (H, W) of the frames, where the file does not say it.

    Raises:
        OmniError: no such file, unreadable, arrays missing or of other shapes, or no size.
    """
    data = read_arrays(path, (), text=("names",))
    if size is not None:
        data.setdefault("size", np.asarray(size))
    if "pred_tracks" in data:
        _take_cotracker(path, data)
    elif "visibles" in data:
        data = {
            name: _unbatched(array, _AXES.get(name, array.ndim)) for name, array in data.items()
        }
        data["visible"] = data["visibles"]
    if "size" not in data:
        raise OmniError(f"{path} does not say how large the frames are: give --size HEIGHT,WIDTH")
    if "query_points" not in data and {"tracks", "visible"} <= data.keys():
        data["query_points"] = _first_seen(data["tracks"], data["visible"])
    return Tracks.from_arrays(path, data)


_AXES = {"tracks": 3, "visibles": 2, "query_points": 2}
"""Of TAPIR's arrays without a batch."""


def _take_cotracker(path: Path | str, data: dict[str, np.ndarray]) -> None:
    """Give CoTracker's arrays our names, axes and pixels."""
    if "pred_visibility" not in data:
        raise OmniError(f"{path} lacks pred_visibility: save it beside pred_tracks")
    tracks, seen = _unbatched(data["pred_tracks"], 3), _unbatched(data["pred_visibility"], 2)
    if tracks.shape[2:] != (2,) or seen.shape != tracks.shape[:2]:
        raise OmniError(f"{path}: pred_tracks must be (1, T, N, 2), pred_visibility (1, T, N)")
    data["tracks"] = tracks.transpose(1, 0, 2).astype(np.float32) + np.float32(0.5)
    data["visibility"] = seen.T.astype(np.float32)
    data["visible"] = data["visibility"] > 0.5
    if "queries" in data:
        queries = _unbatched(data["queries"], 2)
        if queries.shape != (tracks.shape[1], 3):
            raise OmniError(f"{path}: queries must be (1, N, 3), t x y, one for each track")
        data["query_points"] = queries[:, [0, 2, 1]] + [0, 0.5, 0.5]


def _first_seen(tracks: np.ndarray, visible: np.ndarray) -> np.ndarray:
    """Queries `(N, 3)` t, y, x where tracks (N, T, 2) are first visible (N, T)."""
    if tracks.ndim != 3 or 0 in tracks.shape[1:] or visible.shape != tracks.shape[:2]:
        return np.empty(0)  # their shapes are refused where all are checked
    first = visible.argmax(1)
    return np.column_stack([first, tracks[np.arange(len(first)), first, ::-1]])


def _unbatched(array: np.ndarray, dims: int) -> np.ndarray:
    """`array` without a batch axis in front or a channel axis behind, both of length 1."""
    if array.ndim > dims and array.shape[0] == 1:
        array = array[0]
    if array.ndim > dims and array.shape[-1] == 1:
        array = array[..., 0]
    return array if array.ndim == dims else np.empty((0,) * dims)


def _from_npz(path: Path) -> Truth:
    data = read_arrays(path, ("tracks", "visible"))
    if "size" in data and data["size"].size == 2:
        size = data["size"]
    elif "video" in data and data["video"].ndim == 4:
        size = np.array(data["video"].shape[1:3])
    else:
        raise OmniError(f"{path} lacks size: add the frames' height and width as an array (2,)")
    return _checked(
        path,
        data["tracks"],
        data["visible"],
        size,
        annotated=data.get("annotated"),
        query_points=data.get("query_points"),
        mask_area=data.get("mask_area"),
    )


def _from_pickle(path: Path, name: str | None) -> Truth:
    clips = read_tapvid(path)
    if name is None and len(clips) == 1:
        name = next(iter(clips))
    if name is None or name not in clips:
        known = ", ".join(f"{clip!s:.40}" for clip in list(clips)[:8])
        known += ", ..." if len(clips) > 8 else ""
        raise OmniError(f"{path}: choose a clip with {path.name}:NAME, NAME one of {known}")
    video = clips[name].video
    # Encoded frames are not decoded for their size: TAP-Vid scores at 256 x 256 anyway.
    size = video.shape[1:3] if isinstance(video, np.ndarray) and video.ndim == 4 else (256, 256)
    return convert_tapvid(path, clips[name], size)


def convert_tapvid(path: Path, clip: PickledClip, size: tuple[int, ...]) -> Truth:
    """Convert a clip of the pickle at `path` to ground truth in pixels of a frame of `size` (H, W).

    Placeholder positions of occluded points become NaN.

    Raises:
        OmniError: the shapes of the arrays do not match.
    """
    tracks, visible = clip.points * [size[1], size[0]], np.equal(clip.occluded, 0)
    truth = _checked(path, tracks, visible, np.array(size), np.ones(visible.shape, bool))
    located = truth.visible | (clip.simulated & truth.tracks.any(axis=-1))
    truth.tracks[~located] = np.nan
    return truth


def _checked(
    path: Path,
    tracks: np.ndarray,
    visible: np.ndarray,
    sides: np.ndarray,
    annotated: np.ndarray | None = None,
    query_points: np.ndarray | None = None,
    mask_area: np.ndarray | None = None,
) -> Truth:
    size = parse_frame_size(path, sides)
    given, annotated = annotated, np.ones(visible.shape, bool) if annotated is None else annotated
    if (
        tracks.ndim != 3
        or tracks.shape[2] != 2
        or tracks.shape[1] == 0
        or not (visible.shape == annotated.shape == tracks.shape[:2])
    ):
        raise OmniError(f"{path}: tracks must be (N, T, 2), visible and annotated (N, T)")
    require_memory(ENTRY_BYTES * visible.size, f"{path}, unpacked,", "use fewer tracks at once")
    visible, annotated = visible.astype(bool), annotated.astype(bool)
    tracks = tracks.astype(np.float32)
    known = np.isfinite(tracks).all(axis=-1)
    # A hidden point without a position counts for the flag, if the file says that it was looked at.
    annotated = annotated & (known if given is None else known | ~visible)
    if query_points is None:
        seen = visible & annotated
        keep = seen.any(axis=1)
        tracks, visible, annotated = tracks[keep], visible[keep], annotated[keep]
        query_points = _first_seen(tracks, seen[keep])
    length = tracks.shape[1]
    if query_points.shape != (len(tracks), 3):
        raise OmniError(f"{path}: query_points must be (N, 3), t y x, one for each track")
    frames = np.rint(query_points[:, 0])
    if not (np.isfinite(query_points).all() and ((frames >= 0) & (frames < length)).all()):
        raise OmniError(f"{path}: query_points must be finite, with t from 0 to {length - 1}")
    if mask_area is not None and mask_area.shape != (length,):
        raise OmniError(f"{path}: mask_area must hold one area for each of {length} frames")
    area = None if mask_area is None else mask_area.astype(np.float32)
    return Truth(tracks, visible, annotated, query_points.astype(np.float32), size, area)
