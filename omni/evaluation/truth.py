"""Load ground truth.

All files are untrusted, so loading never executes pickled code.

Shapes: N points, T frames. Positions are (x, y) in pixels, and queries are (t, y, x).
"""

from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.evaluation.tapvid import PickledClip, read_tapvid
from omni.geometry.timeline import Timeline
from omni.io.tracks.data import ENTRY_BYTES, parse_frame_size, read_timeline
from omni.io.tracks.reading import first_visible_queries, read_track_arrays
from omni.runtime.archives import require_arrays
from omni.runtime.memory import require_memory

__all__ = ["Truth", "convert_tapvid", "load_truth"]


@dataclass(frozen=True)
class Truth:
    """Ground-truth tracks.

    Attributes:
        tracks: (N, T, 2) float32 positions (x, y) in pixels; NaN where unknown.
        visible: (N, T) visibility mask.
        annotated: (N, T) mask of the entries that can be scored.
        query_points: (N, 3) float32 queries (t, y, x).
        size: Frame size (H, W) that the positions refer to.
        mask_area: (T,) object area in pixels for joint annotations (BADJA), otherwise None. The
            visibility of joint annotations is too unreliable to be scored.
        timeline: The T frames, if the file states their source frame numbers.
    """

    tracks: np.ndarray
    visible: np.ndarray
    annotated: np.ndarray
    query_points: np.ndarray
    size: tuple[int, int]
    mask_area: np.ndarray | None = None
    timeline: Timeline | None = None

    @property
    def known(self) -> np.ndarray:
        """Mask (N, T) of the entries that are both annotated and visible."""
        return self.visible & self.annotated


def load_truth(source: Path | str) -> Truth:
    """Read ground truth: an `.npz`, or one clip `FILE.pkl:NAME` of a TAP-Vid pickle.

    The `.npz` holds tracks in any layout of `Tracks.load`, the size as `size` (2,) or through
    `video` (T, H, W, 3), and optionally `annotated` (N, T) and `mask_area` (T,). A pickle is a dict
    or list of clips with normalized `points` (n, T, 2) and `occluded` (n, T); clips of a list are
    named by their index. Where queries are not given, they are the first visible position of every
    track that is ever visible.

    Raises:
        OmniError: The file or clip is missing or unreadable, or its arrays are malformed.
    """
    path, _, name = str(source).rpartition(":")
    if not Path(source).is_file() and path.endswith(".pkl"):
        return _load_pickled_truth(Path(path), name)
    if str(source).endswith(".pkl"):
        return _load_pickled_truth(Path(source), None)
    return _load_npz_truth(Path(source))


def _load_npz_truth(path: Path) -> Truth:
    data = read_track_arrays(path)
    require_arrays(path, data, ("tracks", "visible"))
    if "size" in data and data["size"].size == 2:
        size = data["size"]
    elif "video" in data and data["video"].ndim == 4:
        size = np.array(data["video"].shape[1:3])
    else:
        raise OmniError(f"{path} lacks the frame size: add an array `size` with [height, width]")
    truth = _make_truth(
        path,
        data["tracks"],
        data["visible"],
        size,
        annotated=data.get("annotated"),
        query_points=data.get("query_points"),
        mask_area=data.get("mask_area"),
    )
    if "frame_numbers" not in data:
        return truth
    return replace(truth, timeline=read_timeline(path, data, truth.tracks.shape[1]))


def _load_pickled_truth(path: Path, name: str | None) -> Truth:
    clips = read_tapvid(path)
    if name is None and len(clips) == 1:
        name = next(iter(clips))
    if name is None or name not in clips:
        choices = ", ".join(f"{clip!s:.40}" for clip in list(clips)[:8])
        choices += ", ..." if len(clips) > 8 else ""
        raise OmniError(
            f"{path}: choose a clip with {path.name}:NAME, where NAME is one of {choices}"
        )
    clip = clips[name]
    if clip.size is not None:  # an export of omni, which knows the occluded positions too
        xy = clip.points * parse_frame_size(path, clip.size)[::-1]
        return _make_truth(path, xy, np.equal(clip.occluded, 0), clip.size, None, clip.query_points)
    video = clip.video
    # Encoded frames are not decoded for their size: TAP-Vid scores at 256 x 256 anyway.
    size = video.shape[1:3] if isinstance(video, np.ndarray) and video.ndim == 4 else (256, 256)
    return convert_tapvid(path, clip, size)


def convert_tapvid(path: Path, clip: PickledClip, size: tuple[int, ...]) -> Truth:
    """Convert a clip of the pickle at `path` to ground truth in pixels of a frame of `size` (H, W).

    Placeholder positions of occluded points become NaN.

    Raises:
        OmniError: The shapes of the arrays do not match.
    """
    tracks = clip.points * [size[1], size[0]]
    visible = np.equal(clip.occluded, 0)
    truth = _make_truth(path, tracks, visible, np.array(size), np.ones(visible.shape, bool))
    located = truth.visible | (clip.simulated & truth.tracks.any(axis=-1))
    truth.tracks[~located] = np.nan
    return truth


def _make_truth(
    path: Path,
    tracks: np.ndarray,
    visible: np.ndarray,
    raw_size: np.ndarray,
    annotated: np.ndarray | None = None,
    query_points: np.ndarray | None = None,
    mask_area: np.ndarray | None = None,
) -> Truth:
    """Validate the arrays read from `path`, fill in defaults, and build the ground truth."""
    size = parse_frame_size(path, raw_size)
    has_annotated = annotated is not None
    if annotated is None:
        annotated = np.ones(visible.shape, bool)
    if (
        tracks.ndim != 3
        or tracks.shape[2] != 2
        or tracks.shape[1] == 0
        or not (visible.shape == annotated.shape == tracks.shape[:2])
    ):
        raise OmniError(f"{path}: tracks must be (N, T, 2), visible and annotated (N, T)")
    require_memory(ENTRY_BYTES * visible.size, f"unpacking {path}", "use fewer tracks at once")
    visible = visible.astype(bool)
    annotated = annotated.astype(bool)
    tracks = tracks.astype(np.float32)
    has_position = np.isfinite(tracks).all(axis=-1)
    # An occluded point without a position is scored for visibility only if it is explicitly marked
    # as annotated.
    annotated = annotated & (has_position | ~visible if has_annotated else has_position)
    if query_points is None:
        usable = visible & annotated
        keep = usable.any(axis=1)
        tracks = tracks[keep]
        visible = visible[keep]
        annotated = annotated[keep]
        query_points = first_visible_queries(tracks, usable[keep])
    num_frames = tracks.shape[1]
    if query_points.shape != (len(tracks), 3):
        raise OmniError(f"{path}: query_points must be (N, 3), one (t, y, x) for each track")
    frames = np.rint(query_points[:, 0])
    if not (np.isfinite(query_points).all() and ((frames >= 0) & (frames < num_frames)).all()):
        raise OmniError(f"{path}: query_points must be finite, with t from 0 to {num_frames - 1}")
    if mask_area is not None and mask_area.shape != (num_frames,):
        raise OmniError(f"{path}: mask_area must hold one area for each of {num_frames} frames")
    area = None if mask_area is None else mask_area.astype(np.float32)
    return Truth(tracks, visible, annotated, query_points.astype(np.float32), size, area)
