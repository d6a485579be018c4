"""Select points to track on a masked object."""

from collections.abc import Iterable, Mapping

import numpy as np

from omni.errors import OmniError
from omni.geometry.coords import rescale
from omni.geometry.subsampling import evenly_spaced_indices
from omni.pipeline.run import Run
from omni.storage.store import UNKNOWN_LABEL
from omni.tracking.grid import get_labels, select_label

__all__ = ["lookup_labels", "object_queries", "require_label"]

MAX_SEED_FRAMES = 6
"""Maximum number of evenly spaced frames in which points are added to cover a video or object."""

NUM_OBJECT_POINTS = 200
"""Number of points sampled on an object in its reference frame."""


def lookup_labels(run: Run, queries: np.ndarray) -> np.ndarray:
    """Return the (N,) object labels at (N, 3) queries (t, y, x); see `get_labels`."""
    pixels = run.scene.flow_graph.locate_pixels(run.store.region.query_positions(queries))
    return np.asarray(get_labels(run.store)[np.rint(queries[:, 0]).astype(int), *pixels])


def require_label(masks: Iterable[np.ndarray], label: int | None) -> None:
    """Raise `OmniError` if a label is given and none of the (H, W) masks contains it."""
    present: set[int] = set()
    for labels in masks:
        if label is None or label in labels:
            return
        present.update(np.unique(labels).tolist())
    available = ", ".join(map(str, sorted(present - {0, UNKNOWN_LABEL}))) or "none"
    raise OmniError(
        f"label {label} is not in any mask (objects: {available}): choose another --label, or "
        "select the object with --object"
    )


def object_queries(
    run: Run, masks: Mapping[int, np.ndarray] | None, label: int | None, frame: int | None = None
) -> np.ndarray:
    """Sample (N, 3) queries on an object, in several of the frames in which it is masked.

    Args:
        run: Preprocessed run.
        masks: (H, W) labels by frame index. None uses the run's objects.
        label: Mask value of the object. None selects all objects.
        frame: Index of the most densely sampled frame. Defaults to the first with the object.

    Raises:
        OmniError: There are no masks, or they do not contain the object.
    """
    store = run.store
    region = run.store.region
    if masks is None:
        run.find_objects()
        object_masks = {t: select_label(ids, label) for t, ids in enumerate(get_labels(store))}
    else:
        object_masks = {t: select_label(region.crop(ids), label) for t, ids in masks.items()}
    masked_frames = [t for t, mask in object_masks.items() if mask.any()]
    reference = masked_frames[0] if masked_frames and frame is None else frame
    if reference not in masked_frames:
        searched = (
            "any mask" if frame is None else f"the mask of frame {store.timeline.numbers[frame]:g}"
        )
        raise OmniError(f"the object is not in {searched}: choose another --label or --frame")
    seed_frames = [
        masked_frames[k] for k in evenly_spaced_indices(len(masked_frames), MAX_SEED_FRAMES)
    ]
    shot_starts = [
        masked_frames[k] for k in np.unique(store.shots[masked_frames], return_index=True)[1]
    ]
    queries = []
    for t in dict.fromkeys([reference, *shot_starts, *seed_frames]):
        rows, columns = np.nonzero(object_masks[t])
        sample = evenly_spaced_indices(
            len(rows), NUM_OBJECT_POINTS if t == reference else NUM_OBJECT_POINTS // MAX_SEED_FRAMES
        )
        xy = np.stack([columns[sample], rows[sample]], -1) + 0.5
        xy = rescale(xy, object_masks[t].shape, region.extent) + region.corner
        queries.append(np.insert(xy[:, ::-1], 0, t, axis=1))
    return np.concatenate(queries).astype(np.float32)
