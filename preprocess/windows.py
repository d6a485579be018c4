"""Split a video into overlapping windows of frames, for both the long tracks and the field.

This bounds the memory of both, and what one canonical volume has to hold: the extent of a pan or
zoom, and the surfaces that appear and deform. No window crosses a cut.
"""

from collections.abc import Sequence
from functools import partial
from itertools import pairwise

import numpy as np

from omni.config import Config
from omni.geometry.coords import length, tolerance_scale
from omni.geometry.windows import count_shared_frames, split_into_windows
from omni.preprocess.global_motion import estimate_global_motion
from omni.storage.codec import decode_flow, unpack_consistency
from omni.storage.key_frames import select_key_frames
from omni.storage.store import Store

__all__ = ["count_in_key_frames", "measure_change", "plan_windows"]

MAX_PAN_FRAME_SIDES = 1.5
"""Distance that the view may travel within a window, in frame widths or heights."""

MAX_ZOOM_FACTOR = 2.5
"""Change of scale that a window may contain."""

MIN_PAN_WINDOW_FRAMES = 16
"""Length below which camera motion does not shorten a window."""

MAX_CHANGE = 10.0
"""Sum of `measure_change` that a window may contain."""

MIN_CHANGE_WINDOW_FRAMES = 48
"""Limit below which change does not shorten the windows, because each handover loses points too."""

MAX_FILLED_FRAMES = 320
"""Length of a window with the frames between its key frames, which bounds the memory of queries."""

CHANGE_SPACING_PX = 8
"""Spacing of the points at which change is measured, at a 256 px short side."""


def plan_windows(store: Store, config: Config) -> list[range]:
    """List the frames of each window in temporal order. Shots of a single frame get no window.

    A window starts and ends with a key frame, and its length counts key frames. In a long video,
    each span ends with a window, and its first one reaches back into the previous span.
    """
    keys = store.key_frames
    windows: list[range] = []
    for frames, span in (store.spans or {range(store.num_frames): store}).items():
        windows += _plan_span(
            span, config, keys, int(keys.searchsorted(frames.start)), windows[-2:]
        )
    return [range(keys[w[0]], keys[w[-1]] + 1) for w in windows] or [range(store.num_frames)]


def _plan_span(
    store: Store, config: Config, keys: np.ndarray, first: int, earlier: Sequence[range]
) -> list[range]:
    """List the windows of a span in the key frames `keys` of the video, of which it has `first`."""
    key_store = select_key_frames(store)
    motion = estimate_global_motion(key_store, config.flow.cycle_threshold)
    change = measure_change(key_store)
    longest = config.model.window

    def count_frames(start: int, stop: int) -> int:
        reach = int(keys.searchsorted(keys[start] + max(longest, MAX_FILLED_FRAMES)))
        rows = np.arange(start, min(start + longest, stop, reach)) - first
        return _count_coverable_frames(motion[rows.clip(0)], change[rows.clip(0)])

    windows = []
    cuts = store.key_frames.searchsorted(store.meta("frames")["cuts"]) + first
    for start, stop in pairwise([first, *cuts.tolist(), first + key_store.num_frames]):
        if stop - start < 2:
            continue
        limit = partial(count_frames, stop=stop)
        shared = 0
        if earlier and earlier[-1][-1] == start:
            unshared = set(earlier[-1]).difference(*earlier[:-1])
            shared = min(count_shared_frames(len(earlier[-1])), len(unshared))
            while shared > 1 and limit(start + 1 - shared) < min(
                2 * shared, shared + stop - start - 1
            ):
                shared -= 1
            start -= shared - 1
        windows += split_into_windows(range(start, stop), limit, covered=shared)
    return windows


def count_in_key_frames(store: Store, windows: Sequence[range]) -> list[range]:
    """Convert windows to the frames of `select_key_frames`."""
    keys = store.key_frames
    return [range(*keys.searchsorted([window.start, window.stop])) for window in windows]


def measure_change(store: Store) -> np.ndarray:
    """Return how much (T,) of each frame differs from the previous one by more than affine motion.

    It is the fraction of the pixels that appear, plus the mean deformation, which is the second
    difference of the flow as a fraction of its step. A static scene has about 0.04 under a moving
    camera, and a running animal behind a fence 0.25. The result is cached in the store.
    """

    def compute() -> list[np.ndarray]:
        scale = tolerance_scale(store.size)
        change = np.zeros(store.num_frames)
        step = max(1, round(CHANGE_SPACING_PX * scale))
        for k, (t, target) in enumerate(store.pairs.tolist()):
            if target != t - 1:
                continue
            consistency = unpack_consistency(store.consistency[k][::step, ::step])
            appeared = (consistency.error > scale) | ~consistency.valid
            flow = decode_flow(store.flow[k][::step, ::step])
            bend = length(np.diff(flow, 2, 0))[:, 1:-1] + length(np.diff(flow, 2, 1))[1:-1]
            change[t] = appeared.mean() + np.minimum(bend / step, 1).sum() / max(1, bend.size)
            store.release()
        return [change.astype(np.float32)]

    shapes = {"change": (store.num_frames,)}
    return store.load_or_compute("change", CHANGE_SPACING_PX, shapes, compute)[0]


def _count_coverable_frames(motion: np.ndarray, change: np.ndarray) -> int:
    """Count the leading frames that fit into one volume.

    Args:
        motion: (T, 2, 3) global motion in normalized coordinates.
        change: (T,) result of `measure_change`.
    """
    relative = np.linalg.inv(motion[0, :, :2]) @ motion
    log_zoom = np.log(np.abs(np.linalg.det(relative[..., :2]))) / 2
    view = np.column_stack([relative[..., 2] / 2, log_zoom])
    extent = np.maximum.accumulate(view) - np.minimum.accumulate(view)
    fits = (extent <= [MAX_PAN_FRAME_SIDES, MAX_PAN_FRAME_SIDES, np.log(MAX_ZOOM_FACTOR)]).all(1)
    by_view = max(int(fits.sum()), MIN_PAN_WINDOW_FRAMES)
    by_change = max(1 + int((change[1:].cumsum() <= MAX_CHANGE).sum()), MIN_CHANGE_WINDOW_FRAMES)
    return min(len(motion), by_view, by_change)
