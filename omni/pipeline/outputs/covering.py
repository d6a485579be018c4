"""Cover the areas that appear during a video, with new tracks or with the stored long tracks."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import count

import numpy as np
from scipy.spatial import cKDTree

from omni.geometry.coords import length
from omni.geometry.subsampling import evenly_spaced_indices
from omni.io.tracks.api import Tracks
from omni.pipeline.queries import MAX_SEED_FRAMES
from omni.pipeline.run import Run
from omni.preprocess.windows import plan_windows
from omni.runtime.progress import progress_bar
from omni.tracking.interface import VISIBLE_PROBABILITY

__all__ = ["cover_video", "cover_with_long_tracks", "join_neighbors"]

MIN_DISTANCE_STRIDES = 0.9
"""Distance of an added long track from the other points that are shown."""


def cover_video(run: Run, stride: int, tracks: Tracks) -> Tracks:
    """Track enough points to cover areas that appear during the video.

    In several evenly spaced frames, a point is added to each grid cell without a visible track.

    Args:
        run: Preprocessed run.
        stride: Grid spacing in original pixels.
        tracks: Tracks to extend.
    """
    region = run.store.region
    frames = evenly_spaced_indices(run.store.num_frames, MAX_SEED_FRAMES).tolist()
    with progress_bar("covering the video", None, unit="tracks") as bar:
        for frame in frames:
            points = region.grid_queries(frame, stride)
            visible_xy = tracks.tracks[tracks.visible[:, frame], frame]
            occupied = {tuple(cell) for cell in (visible_xy // stride).astype(int).tolist()}
            cells = (points[:, :0:-1] // stride).astype(int).tolist()
            is_empty = np.array([tuple(cell) not in occupied for cell in cells])
            if is_empty.any():
                bar.total = (bar.total or 0) + int(is_empty.sum())
                added = run.predictor.tracks(points[is_empty], None, bar.update)
                tracks = Tracks.concatenate([tracks, added])
    return tracks


def join_neighbors(tracks: Tracks, initial: Tracks) -> Tracks:
    """Prepare a result of `cover_video` for display, as `cover_with_long_tracks` does, in place."""
    for row in range(len(initial.tracks), len(tracks.tracks)):
        t = round(tracks.query_points[row, 0])
        tracks.tracks[row, :t] = np.nan
        tracks.visible[row, :t] = False
        neighbor = _find_neighbor(initial, t, tracks.tracks[row, t])
        tracks.query_points[row] = initial.query_points[neighbor]
    return tracks


def cover_with_long_tracks(run: Run, stride: int, initial: Tracks) -> Tracks:
    """Extend tracks for display like `cover_video`, but from stored tracks instead of new ones.

    An added track starts where a gap has opened, and ends with its window. Its row then holds a
    track of a later window, so that the number of rows does not grow with the video. Positions in
    between are NaN. It has the query, and thus the color, of the nearest initial track.

    Args:
        run: Run whose long tracks are complete.
        stride: Spacing of the points, in original pixels.
        initial: Tracks through all frames.
    """
    store = run.store
    region = run.store.region
    rows: dict[tuple[int, ...], np.ndarray] = {}  # x, y, sigma and confidence (T, 4)
    windows = plan_windows(store, run.config)
    for span, following in zip(windows, [*windows[1:], None], strict=True):
        long = run.long_tracks.read(span)
        xy = region.to_original(long.xy.numpy())
        confidence = long.confidence.numpy()
        values = np.dstack([xy, long.sigma.numpy() / region.scale, confidence])
        stop = min(span.stop, following.start) if following else span.stop  # windows overlap
        given = initial.select_times(np.arange(span.start, stop))
        for column, chosen in _fill_gaps(given, xy, confidence, stride):
            neighbor = _find_neighbor(given, column, xy[chosen, column])
            keys = ((neighbor, slot) for slot in count())
            key = next(key for key in keys if key not in rows or np.isnan(rows[key][stop - 1, 0]))
            row = rows.setdefault(key, np.full((store.num_frames, 4), np.nan, np.float32))
            row[span.start + column : stop] = values[chosen, column : stop - span.start]
        store.release()
    if not rows:
        return initial
    packed = np.stack(list(rows.values()))
    confidence = np.nan_to_num(packed[..., 3])
    added = replace(
        initial.subset(np.array([neighbor for neighbor, _ in rows])),
        tracks=packed[..., :2],
        visible=confidence > VISIBLE_PROBABILITY,
        visibility=confidence,
        confidence=confidence,
        sigma=np.nan_to_num(packed[..., 2], nan=np.inf),
    )
    return Tracks.concatenate([initial, added])


def _find_neighbor(tracks: Tracks, t: int, xy: np.ndarray) -> int:
    """Return the track nearest to a position (2,) in a frame, among the visible ones if any."""
    return int(np.lexsort((length(tracks.tracks[:, t] - xy), ~tracks.visible[:, t]))[0])


def _fill_gaps(
    given: Tracks, xy: np.ndarray, confidence: np.ndarray, stride: int
) -> Iterator[tuple[int, int]]:
    """Choose among tracks (N, T) for the gaps between given ones, in evenly spaced frames.

    Yields:
        The index of that frame, and that of the track.
    """
    chosen: list[int] = []
    radius = MIN_DISTANCE_STRIDES * stride
    order = np.argsort(-confidence.sum(1), kind="stable")
    for t in evenly_spaced_indices(given.visible.shape[1], MAX_SEED_FRAMES).tolist():
        if given.timeline.times[t] == 0:
            continue  # the video starts with a clean grid
        visible = confidence[:, t] > VISIBLE_PROBABILITY
        shown = np.vstack([given.tracks[given.visible[:, t], t], xy[chosen, t][visible[chosen]]])
        candidates = order[visible[order]]
        candidates = candidates[cKDTree(shown).query(xy[candidates, t])[0] > radius]
        while len(candidates):
            chosen.append(int(candidates[0]))
            yield t, chosen[-1]
            candidates = candidates[length(xy[candidates, t] - xy[chosen[-1], t]) > radius]
