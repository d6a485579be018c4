"""Turn per-frame position estimates into complete trajectories.

A flow chain has subpixel accuracy while its links are cycle consistent, and it detects when it is
lost. Its gaps are bridged linearly.

A flow chain is a track made by composing optical flows from frame to frame. Each flow is one link.

Shapes: N points, T frames. Positions are in processing pixels.
"""

import numpy as np

from omni.geometry.affine_motion import GlobalAffineMotion
from omni.tracking.chaining import UNVERIFIED, Chains
from omni.tracking.gaps import NO_FRAME, find_known_neighbors
from omni.tracking.smoothing import Trajectories, fit_splines

__all__ = ["bridge_gaps", "complete_chains", "smooth_positions"]

SIGMA_FLOOR_PX = 0.3
"""Added in quadrature to each position's standard deviation, which bounds its weight."""

QUERY_WEIGHT = 100.0
"""Weight of the query itself: its position is given, not measured."""


def complete_chains(chains: Chains, camera: GlobalAffineMotion) -> np.ndarray:
    """Fill the gaps of flow chains, in stabilized coordinates so that camera shake is preserved.

    Args:
        chains: Flow chains of N points.
        camera: Global motion of the video.

    Returns:
        (N, T, 2) positions in every frame.
    """
    level = chains.level.T
    measured = camera.stabilize(chains.xy.transpose(1, 0, 2))
    xy = bridge_gaps(measured, (level > UNVERIFIED) | _find_unverified_ends(level))
    return camera.restore(xy, np.arange(xy.shape[1]))


def smooth_positions(
    xy: np.ndarray,
    sigma: np.ndarray,
    frames: np.ndarray,
    query: np.ndarray,
    camera: GlobalAffineMotion,
    smoothing: float,
    timestamps: np.ndarray | None = None,
) -> Trajectories:
    """Fit one smooth trajectory per point to its per-frame position estimates.

    The weights are inverse standard deviations, not inverse variances. Errors in consecutive frames
    are correlated, and a run of uncertain positions is still more accurate than a spline through
    reliable ones far away in time.

    Args:
        xy: (N, T, 2) estimated positions.
        sigma: (N, T) standard deviations of the estimates, in pixels.
        frames: (N,) query frames.
        query: (N, 2) query positions, which are exact.
        camera: Global motion of the video.
        smoothing: Weight of the acceleration penalty.
        timestamps: (T,) recording times in any unit; None for evenly spaced frames.
    """
    query_index, weight = (np.arange(len(xy)), frames), 1 / np.hypot(SIGMA_FLOOR_PX, sigma)
    xy = xy.copy()
    xy[query_index], weight[query_index] = query, QUERY_WEIGHT
    return fit_splines(xy, weight, camera, smoothing, timestamps)


def bridge_gaps(xy: np.ndarray, known: np.ndarray) -> np.ndarray:
    """Interpolate a chain's positions in the frames where it is unknown.

    Before the first and after the last known frame, the position stays constant.

    Args:
        xy: (N, T, 2) chain positions.
        known: (N, T) mask of the positions to keep.

    Returns:
        (N, T, 2) float32 positions.
    """
    return np.where(known[..., None], xy, _interpolate_gaps(xy, known)).astype(np.float32)


def _find_unverified_ends(level: np.ndarray) -> np.ndarray:
    """Return an (N, T) mask of unverified states before the first or after the last verified one.

    Between verified states, interpolation is better: an unverified chain moves with the occluder.
    """
    before, after = find_known_neighbors(level > UNVERIFIED)
    return (level == UNVERIFIED) & ((before < 0) | (after == NO_FRAME))


def _interpolate_gaps(values: np.ndarray, known: np.ndarray) -> np.ndarray:
    """Interpolate values (N, T, 2) linearly between known frames, holding the end values."""
    times, (before, after) = np.arange(known.shape[1]), find_known_neighbors(known)
    first, last = np.where(before < 0, after, before), np.where(after == NO_FRAME, before, after)
    fraction = (times - first) / np.maximum(last - first, 1)
    rows = np.arange(len(known))[:, None]
    return values[rows, first] + fraction[..., None] * (values[rows, last] - values[rows, first])
