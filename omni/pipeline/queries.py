"""Which points of a run are tracked: given ones, a grid, one object, or all that is ever seen."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy as np

from omni.core.subsampling import evenly_spaced_indices
from omni.errors import OmniError
from omni.geometry.coords import rescale
from omni.io.tracks.api import Tracks
from omni.pipeline.run import Run
from omni.runtime.progress import progress_bar
from omni.storage.store import UNKNOWN_LABEL

__all__ = [
    "cover_video",
    "concatenate_tracks",
    "label_queries",
    "object_queries",
    "parse_points",
    "select_object_masks",
]

ROUNDS = 6
"""Frames at most from which points are added to cover a clip, or an object."""

ON_OBJECT = 200
"""Points on an object in the frame that is kept."""


def parse_points(texts: Sequence[str]) -> np.ndarray:
    """Queries `(N, 3)` from texts `t,y,x`, as `--points 0,240.5,200.5`.

    Raises:
        OmniError: not three numbers.

    >>> parse_points(["0,120.5,80.5"]).tolist()
    [[0.0, 120.5, 80.5]]
    """
    try:
        points = np.array([[float(value) for value in text.split(",")] for text in texts])
        if points.shape[1:] != (3,) or not np.isfinite(points).all():
            raise ValueError
    except ValueError:
        raise OmniError(
            f"points {' '.join(texts)[:80]!r} are not t,y,x (frame, then pixels): write them as "
            "0,240.5,200.5"
        ) from None
    return points.astype(np.float32)


def label_queries(run: Run, label: int, frame: int, stride: int) -> np.ndarray:
    """The grid points of a frame that lie on one object of the masks.

    Args:
        run: preprocessed with masks.
        label: of the object.
        frame: where its mask is looked up.
        stride: of the grid, original pixels.

    Raises:
        OmniError: the run has no masks, or the object is not in that frame.
    """
    store = run.store
    if store.masks is None:
        raise OmniError(f"{run.folder} was made without masks: give some with --masks")
    points = store.region.grid_queries(frame, stride)
    xy = store.region.to_processing(points[:, :0:-1])
    chosen = points[run.predictor.flow_graph.lookup_labels(frame, xy) == label]
    if not len(chosen):
        known = ", ".join(map(str, np.unique(store.masks[frame])))
        number = store.timeline.numbers[frame]
        raise OmniError(f"no grid point of frame {number:g} has label {label}: it holds {known}")
    return chosen


def cover_video(run: Run, stride: int, first: Tracks | None = None) -> Tracks:
    """Tracks such that whatever is seen in some frame has one near it.

    Points are added in frames spread over the clip, wherever a cell of the grid has no visible one.

    Args:
        run: preprocessed.
        stride: of the grid, original pixels.
        first: tracks to begin with; default the grid of the first frame.
    """
    region, frames = (
        run.store.region,
        evenly_spaced_indices(run.store.num_frames, ROUNDS)[::-1].tolist(),
    )
    with progress_bar("tracks everywhere", None, unit="tracks") as bar:

        def ask(points: np.ndarray) -> Tracks:
            bar.total = (bar.total or 0) + len(points)
            return run.predictor.tracks(points, None, bar.update)

        found = first if first is not None else ask(region.grid_queries(0, stride))
        for frame in frames:
            points = region.grid_queries(frame, stride)
            shown = found.tracks[found.visible[:, frame], frame]
            taken = {tuple(cell) for cell in (shown // stride).astype(int).tolist()}
            cells = (points[:, :0:-1] // stride).astype(int).tolist()
            free = np.array([tuple(cell) not in taken for cell in cells])
            if free.any():
                found = concatenate_tracks(found, ask(points[free]))
    return found


def object_queries(
    run: Run, masks: Mapping[int, np.ndarray] | None, label: int | None, frame: int | None = None
) -> np.ndarray:
    """Queries (N, 3) all over an object, in the frames in which it is masked.

    Args:
        run: preprocessed.
        masks: by frame, counted from 0: (H, W) labels; None: those that the run was made with.
        label: of the object; None: everything that is masked.
        frame: one that most of the points belong to; default the first one with the object.

    Raises:
        OmniError: there are no masks, or the object is not in them.
    """
    store, region = run.store, run.store.region
    if masks is None:
        if store.masks is None:
            raise OmniError(f"{run.folder} was made without masks: give some with --masks")
        things = select_object_masks(dict(enumerate(store.masks)), label)
    else:
        things = {t: region.crop(thing) for t, thing in select_object_masks(masks, label).items()}
    shown = [t for t, thing in things.items() if thing.any()]
    first = shown[0] if shown and frame is None else frame
    if first not in shown:
        where = (
            "no mask" if frame is None else f"the mask of frame {store.timeline.numbers[frame]:g}"
        )
        raise OmniError(f"the object is in {where}: choose another label or frame")
    others = [shown[k] for k in evenly_spaced_indices(len(shown), ROUNDS)]
    shot_starts = [shown[k] for k in np.unique(store.shots[shown], return_index=True)[1]]
    parts = []
    for t in dict.fromkeys([first, *shot_starts, *others]):
        rows, columns = np.nonzero(things[t])
        some = evenly_spaced_indices(len(rows), ON_OBJECT if t == first else ON_OBJECT // ROUNDS)
        xy = np.stack([columns[some], rows[some]], -1) + 0.5
        xy = rescale(xy, things[t].shape, region.extent) + region.corner
        parts.append(np.insert(xy[:, ::-1], 0, t, axis=1))
    return np.concatenate(parts).astype(np.float32)


def select_object_masks(
    masks: Mapping[int, np.ndarray], label: int | None
) -> dict[int, np.ndarray]:
    """Where (H, W) bool the masks of some frames show an object; without a label, any."""
    return {
        t: (labels > 0) & (labels < UNKNOWN_LABEL) if label is None else labels == label
        for t, labels in masks.items()
    }


def concatenate_tracks(first: Tracks, second: Tracks) -> Tracks:
    """The tracks of both, over the same times."""
    names = (*first.arrays, "query_points")
    both: dict = {n: np.concatenate([getattr(first, n), getattr(second, n)]) for n in names}
    return replace(first, **both)
