"""Cover the areas that appear during a video, with new tracks or with the stored long tracks."""

from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from omni.geometry.subsampling import evenly_spaced_indices
from omni.io.tracks.api import Tracks
from omni.pipeline.queries import MAX_SEED_FRAMES
from omni.pipeline.run import Run
from omni.preprocess.windows import plan_windows
from omni.runtime.progress import progress_bar
from omni.tracking.interface import VISIBLE_PROBABILITY

__all__ = ["cover_video", "cover_with_long_tracks"]


def cover_video(run: Run, stride: int, initial: Tracks | None = None) -> Tracks:
    """Track enough points to cover areas that appear during the video.

    In several evenly spaced frames, a point is added to each grid cell without a visible track.

    Args:
        run: Preprocessed run.
        stride: Grid spacing in original pixels.
        initial: Tracks to extend. Defaults to those of a grid in the first frame.
    """
    region = run.store.region
    frames = evenly_spaced_indices(run.store.num_frames, MAX_SEED_FRAMES)[::-1].tolist()
    with progress_bar("covering the video", None, unit="tracks") as bar:

        def track_points(points: np.ndarray) -> Tracks:
            bar.total = (bar.total or 0) + len(points)
            return run.predictor.tracks(points, None, bar.update)

        tracks = initial if initial is not None else track_points(region.grid_queries(0, stride))
        for frame in frames:
            points = region.grid_queries(frame, stride)
            visible_xy = tracks.tracks[tracks.visible[:, frame], frame]
            occupied = {tuple(cell) for cell in (visible_xy // stride).astype(int).tolist()}
            cells = (points[:, :0:-1] // stride).astype(int).tolist()
            is_empty = np.array([tuple(cell) not in occupied for cell in cells])
            if is_empty.any():
                tracks = Tracks.concatenate([tracks, track_points(points[is_empty])])
    return tracks


def cover_with_long_tracks(run: Run, stride: int, initial: Tracks) -> Tracks:
    """Extend tracks for display like `cover_video`, but from stored tracks instead of new ones.

    An added track ends with its window. Its row then holds a track of a later window, so that the
    number of rows does not grow with the video. Positions in between are NaN.

    Args:
        run: Run whose long tracks are complete.
        stride: Size of the cells that should each hold a visible track, in original pixels.
        initial: Tracks through all frames.
    """
    store = run.store
    region = run.store.region
    rows: dict[tuple[int, ...], np.ndarray] = {}  # x, y, sigma and confidence (T, 4)
    for index, span in enumerate(plan_windows(store, run.config)):
        long = run.long_tracks.read(span)
        frames = slice(span.start, span.stop)
        xy = region.to_original(long.xy.numpy())
        confidence = long.confidence.numpy()
        values = np.dstack([xy, long.sigma.numpy() / region.scale, confidence])
        initial_xy = initial.tracks[:, frames]
        initial_visible = initial.visible[:, frames]
        for seed, cell, chosen in _fill_cells(initial_xy, initial_visible, xy, confidence, stride):
            key = (*cell, seed, index % 2)  # adjacent windows overlap
            if key not in rows:
                rows[key] = np.full((store.num_frames, 4), np.nan, np.float32)
            rows[key][frames] = values[chosen]
        store.release()
    if not rows:
        return initial
    packed = np.stack(list(rows.values()))
    confidence = np.nan_to_num(packed[..., 3])
    added = replace(
        initial.subset(np.zeros(len(rows), int)),
        tracks=packed[..., :2],
        visible=confidence > VISIBLE_PROBABILITY,
        visibility=confidence,
        confidence=confidence,
        sigma=np.nan_to_num(packed[..., 2], nan=np.inf),
        query_points=np.array([(0, y, x) for x, y, *_ in rows], np.float32) * stride,
    )
    return Tracks.concatenate([initial, added])


def _fill_cells(
    given_xy: np.ndarray,
    given_visible: np.ndarray,
    xy: np.ndarray,
    confidence: np.ndarray,
    stride: int,
) -> Iterator[tuple[int, tuple[int, int], int]]:
    """Choose among tracks (N, T) for the cells without a visible one, in evenly spaced frames.

    Yields:
        The number of that frame, the cell (x, y), and the index of the track.
    """
    chosen: list[int] = []
    order = np.argsort(-confidence.sum(1), kind="stable")
    for seed, t in enumerate(evenly_spaced_indices(xy.shape[1], MAX_SEED_FRAMES)[::-1]):
        visible = confidence[:, t] > VISIBLE_PROBABILITY
        shown = np.vstack([given_xy[given_visible[:, t], t], xy[chosen, t][visible[chosen]]])
        occupied = set(map(tuple, (shown // stride).astype(int).tolist()))
        candidates = order[visible[order]]
        cells = (xy[candidates, t] // stride).astype(int).tolist()
        for row, (x, y) in zip(candidates.tolist(), cells, strict=True):
            if (x, y) not in occupied:
                occupied.add((x, y))
                chosen.append(row)
                yield seed, (x, y), row
