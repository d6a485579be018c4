"""Baseline trackers that use only pairwise optical flow.

Each method extends known positions by one flow to get candidates in the next frame, and keeps the
best candidate. They differ in the flows that they use:

- `chain`: the flow from the adjacent frame.
- `direct`: the flow from the query frame.
- `mft`: flows over all stored gaps and from the query frame. This is the selection rule of MFT
  (Neoral et al., WACV 2024), with the forward-backward error in place of its learned uncertainty
  and occlusion.
"""

from typing import get_args

import numpy as np

from omni.core.tracks import check_queries
from omni.errors import OmniError
from omni.evaluation.flow_tracks import DirectFlow, Method, trace_flows
from omni.io.tracks.api import Tracks
from omni.storage.store import Store

__all__ = ["make_tracks", "predict_baseline"]


def predict_baseline(
    store: Store,
    query_points: np.ndarray,
    method: Method,
    direct_flow: DirectFlow | None = None,
    threshold: float = 1.5,
) -> Tracks:
    """Track queries forward and backward in time with a baseline method.

    See `omni.evaluation.flow_tracks.trace_flows` for how visibility is determined.

    Args:
        store: Preprocessed video.
        query_points: (N, 3) t, y, x in original pixels. Times are rounded to whole frames.
        method: `chain`, `direct` or `mft`.
        direct_flow: Computes flows from the query frame that are not stored. Without it, `direct`
            chains as few stored flows as possible, and `mft` uses only stored flows.
        threshold: Maximum forward-backward error of a visible point, in processing pixels.

    Returns:
        Tracks in original pixels. `visibility` is 0 or 1. `sigma` accumulates along each chain, up
            to the longer side of the frame.

    Raises:
        OmniError: The method is unknown, or the queries are malformed or outside the video.
    """
    if method not in get_args(Method):
        raise OmniError(f"baseline {method!r} is unknown: use one of {', '.join(get_args(Method))}")
    query_points = check_queries(query_points, store.num_frames, store.region)
    frames = np.rint(query_points[:, 0]).astype(int)
    xy = store.region.to_processing(query_points[:, :0:-1])
    estimates = trace_flows(store, frames, xy, method, direct_flow, threshold)
    return make_tracks(store, *estimates, frames, query_points)


def make_tracks(
    store: Store,
    xy: np.ndarray,
    sigma: np.ndarray,
    visible: np.ndarray,
    frames: np.ndarray,
    query_points: np.ndarray,
) -> Tracks:
    """Convert the output of `trace_flows` to `Tracks` in original pixels.

    Args:
        store: Preprocessed video.
        xy: (N, T, 2) positions in processing pixels.
        sigma: (N, T) their standard deviations.
        visible: (N, T) visibility mask.
        frames: (N,) query frames.
        query_points: (N, 3) t, y, x in original pixels.
    """
    source, target = store.size, store.region.extent
    xy = store.region.to_original(xy)
    xy[np.arange(len(xy)), frames] = query_points[:, :0:-1]
    scale = np.float32(np.sqrt(target[0] * target[1] / (source[0] * source[1])))
    return Tracks(
        tracks=xy,
        visible=visible,
        visibility=visible.astype(np.float32),
        confidence=visible.astype(np.float32),
        sigma=np.minimum(sigma * scale, np.float32(max(target))),
        query_points=query_points,
        size=store.video_size,
        timeline=store.timeline,
    )
