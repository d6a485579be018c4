"""Baselines: trajectories from pairwise flow alone, without the field.

All three methods offer candidates for a point's position in a frame, each one link (one flow)
after a position that is already known, and keep the best candidate. They differ in the links:

- `chain`: the flow from the adjacent frame;
- `direct`: the flow from the query frame;
- `mft`: flows over the stored gaps and from the query frame; the best sigma wins among
  the candidates that are not occluded (MFT, Neoral et al., WACV 2024, with the forward-backward
  error in place of its learned uncertainty and occlusion).

Letters: N points, T frames. Raster pixels of the processing resolution inside, of the original
video at the border.
"""

from typing import get_args

import numpy as np

from omni.core.tracks import check_queries
from omni.errors import OmniError
from omni.evaluation.flow_tracks import DirectFlow, Method, trace
from omni.io.tracks.api import Tracks
from omni.storage.store import Store

__all__ = ["predict_baseline"]


def predict_baseline(
    store: Store,
    query_points: np.ndarray,
    method: Method,
    direct_flow: DirectFlow | None = None,
    threshold: float = 1.5,
) -> Tracks:
    """Track queries forward and backward in time through the stored flows.

    A link whose forward-backward error, taken at the point itself, exceeds `threshold`, or which
    leaves the frame, makes its candidate hidden; so does a hidden start. Where every candidate is
    hidden, tracking continues from the one of least sigma. No link crosses a cut: beyond it points
    are hidden.

    Args:
        store: with finished flows.
        query_points: (N, 3) t, y, x; raster pixels of the original video, t rounded to a frame.
        method: see the module.
        direct_flow: computes flows from the query frame that are not stored. Without it `direct`
            composes the fewest stored flows, and `mft` uses the direct flows that are stored.
        threshold: forward-backward error, processing pixels.

    Returns:
        Tracks in the original video's pixels, in the order of `query_points`. `visibility` is 0
        or 1; `sigma` grows along the links, to the frame's longer side where nothing is known.

    Raises:
        OmniError: unknown method, queries of another shape or outside the video.
    """
    if method not in get_args(Method):
        raise OmniError(f"baseline {method!r} is unknown: use one of {', '.join(get_args(Method))}")
    query_points = check_queries(query_points, store.num_frames, store.region)
    frames = np.rint(query_points[:, 0]).astype(int)
    xy = store.region.to_processing(query_points[:, :0:-1])
    found = trace(store, frames, xy, method, direct_flow, threshold)
    return _tracks(store, *found, frames, query_points)


def _tracks(
    store: Store,
    xy: np.ndarray,
    sigma: np.ndarray,
    visible: np.ndarray,
    frames: np.ndarray,
    query_points: np.ndarray,
) -> Tracks:
    """What `trace` found, in the original video's pixels."""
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
