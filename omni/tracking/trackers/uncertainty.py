"""Give every position of a fused track an error ellipse.

The learned `ErrorModel` describes the errors of flow. Its ellipses grow where the field disagrees
with flow, and where no flow connects a frame to the query.

Shapes: N points, T frames, M requested times.
"""

import numpy as np

from omni.correspondences.interface import MIN_SIGMA_PX, FrameQueries, Selection
from omni.correspondences.selection.error_model import compute_error_features
from omni.correspondences.smoothing import Trajectories, interpolate_frames
from omni.correspondences.tracker import FlowTracker
from omni.geometry.coords import REFERENCE_SIDE_PX
from omni.geometry.covariance import covariance, decompose_covariance
from omni.geometry.region import Region
from omni.runtime.threads import chunk_slices
from omni.tracking.trackers.interface import Ellipses
from omni.tracking.visibility.rules import LOST_SIGMA_FRACTION, is_at_query

__all__ = ["DISAGREEMENT_WEIGHT", "interpolate_ellipses", "predict_ellipses"]

DISAGREEMENT_WEIGHT = 0.5
"""Standard deviation that is added per pixel between the positions from flow and from the field.
With it, 90% of the errors on the clips of `scripts/calibrate_field.py` are within two sigma."""

MAX_BATCH_POSITIONS = 2**16
"""Maximum number of points times frames whose features are computed at once."""

MAX_BATCH_POINTS = 1024
"""Maximum number of points whose features are computed at once."""


def predict_ellipses(
    flow: FlowTracker, queries: FrameQueries, tracks: Selection, path: Trajectories
) -> np.ndarray:
    """Predict (N, T, 3) error ellipses: sigma in processing pixels, aspect and correlation.

    Args:
        flow: Tracker that provides the video and the error model.
        queries: Queries of the tracks.
        tracks: Tracks before smoothing.
        path: The trajectories that were fitted to them.
    """
    store, quality = flow.store, tracks.quality
    xy = path.at(np.arange(store.num_frames))
    ellipses = np.empty((*xy.shape[:2], 3), np.float32)
    batch_size = max(1, min(MAX_BATCH_POINTS, MAX_BATCH_POSITIONS // store.num_frames))
    for rows in chunk_slices(len(xy), batch_size):
        features = compute_error_features(
            xy[rows], tracks.xy[rows], quality[:, rows], queries.frames[rows], store.frames
        )
        ellipses[rows] = flow.network.error_model(features.to(flow.device)).cpu().numpy()
    ellipses[..., 0] *= min(store.size) / REFERENCE_SIDE_PX
    return _add_disagreement(ellipses, tracks.disagreement)


def interpolate_ellipses(
    ellipses: np.ndarray,
    queries: np.ndarray,
    times: np.ndarray,
    disconnected: np.ndarray,
    region: Region,
) -> Ellipses:
    """Evaluate the result of `predict_ellipses` at any times.

    Args:
        ellipses: (N, T, 3) ellipses in every frame.
        queries: (N, 3) queries (t, y, x), at whose own time the position is given.
        times: (M,) times in frames.
        disconnected: (N, M) mask of the positions that no flow connects to their query.
        region: Processed region of the video.
    """
    sigma, aspect, correlation = (
        interpolate_frames(values, times) for values in np.moveaxis(ellipses, -1, 0)
    )
    at_query = is_at_query(queries, times)
    elapsed = np.abs(np.rint(times) - np.rint(queries[:, :1]))
    drift = disconnected * LOST_SIGMA_FRACTION * min(region.size) * np.sqrt(elapsed)
    return Ellipses(
        sigma=np.where(at_query, MIN_SIGMA_PX, np.hypot(sigma, drift)) / region.scale,
        aspect=np.where(at_query | disconnected, 1, aspect),
        correlation=np.where(at_query | disconnected, 0, correlation),
    )


def _add_disagreement(ellipses: np.ndarray, distance: np.ndarray) -> np.ndarray:
    """Widen ellipses (..., 3) by the distance (...) between two estimates, in the unit of sigma."""
    if not distance.any():
        return ellipses
    added = np.square(DISAGREEMENT_WEIGHT * distance)[..., None, None] * np.eye(2, dtype=np.float32)
    return np.moveaxis(
        decompose_covariance(covariance(*np.moveaxis(ellipses, -1, 0)) + added), 0, -1
    )
