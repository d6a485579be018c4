"""Hold the points on a fixed fence in place.

Preprocessing has removed the fence from the frames, so all tracks follow the scene behind it. This
applies to finished tracks, because dense ones are interpolated between nodes that a wire may miss.

Shapes: N queries, M times. Queries are (t, y, x) in original pixels.
"""

import numpy as np
import torch

from omni.geometry.coords import locate_pixels
from omni.tracking.interface import TrackEstimate
from omni.tracking.visibility.rules import VisibilityRules

__all__ = ["hold_on_fence"]


def hold_on_fence(
    fence: np.ndarray,
    rules: VisibilityRules,
    queries: np.ndarray,
    times: np.ndarray,
    tracks: TrackEstimate,
) -> TrackEstimate:
    """Return tracks at times (M,) that rest if their query (N, 3) lies on a wire.

    `fence` (H, W) is the mask of the wires in the processed region, in original pixels.
    """
    region = rules.scene.store.region
    is_held = fence[locate_pixels(queries[:, :0:-1] - region.corner, fence.shape)]
    if not is_held.any():
        return tracks

    origins = rules.locate_origins(queries[is_held])
    ones = origins.xy.new_ones(len(origins), len(times))
    xy = origins.xy[:, None] * ones[..., None]
    held = TrackEstimate.from_positions(xy, visibility=ones, sigma=0 * ones)
    held = rules.apply(origins, times, held)

    rows = (torch.from_numpy(np.flatnonzero(is_held)).to(xy.device),)
    names = vars(tracks)
    return TrackEstimate(**{n: names[n].index_put(rows, getattr(held, n)) for n in names})
