"""Paths: one trajectory per point through positions found frame by frame.

A chain is exact to a fraction of a pixel while every link is cycle consistent, and detects where it
is lost. Its gaps are bridged, by the field where there is one, shifted to meet the chain at both
ends; before the first and after the last known frame the UNVERIFIED chain extends it. Positions
selected are joined by a curve.

Letters: N points, T frames, M times. Raster pixels of the processing resolution.
"""

from dataclasses import dataclass

import numpy as np

from omni.core.records import ArrayRecord
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.tracking.chaining import UNVERIFIED, Chains
from omni.tracking.gaps import NEVER, known_around
from omni.tracking.smoothing import Trajectories, fit_curves

__all__ = ["FieldEstimate", "bridge", "bridged_path", "smoothed_path"]

SMALLEST_SIGMA = 0.3
"""Least standard deviation that a position is weighted with, pixels."""

QUERY_WEIGHT = 100.0
"""Weight of the query itself: its position is given, not measured."""


@dataclass
class FieldEstimate(ArrayRecord):
    """The field's estimate of N points: positions and visibility in T frames.

    Attributes:
        xy: (N, T, 2) float32 processing pixels.
        visibility: (N, T) float32 probability that the point is visible.
        cycle_error: (N, T) float32 distance in pixels between the query and the surface that is
            visible at the estimated position, mapped back to the query's time.
    """

    xy: np.ndarray
    visibility: np.ndarray
    cycle_error: np.ndarray


def bridged_path(
    chains: Chains, camera: GlobalAffineMotion, field: FieldEstimate | None = None
) -> np.ndarray:
    """Positions `(N, T, 2)` of chains in every frame, processing pixels.

    Gaps are bridged in the stabilised plane, from which the camera's shake, which is real and fast,
    has been removed.

    Args:
        chains: integrated flows of N points.
        camera: global motion of the frames.
        field: the field's estimate; None without a field.
    """
    level = chains.level.T
    measured = camera.stabilize(chains.xy.transpose(1, 0, 2))
    over = None if field is None else camera.stabilize(field.xy)
    xy = bridge(measured, (level > UNVERIFIED) | _extension(level), over)
    return camera.restore(xy, np.arange(xy.shape[1]))


def smoothed_path(
    xy: np.ndarray,
    sigma: np.ndarray,
    frames: np.ndarray,
    query: np.ndarray,
    camera: GlobalAffineMotion,
    timestamps: np.ndarray | None = None,
) -> Trajectories:
    """One smooth trajectory per point through positions estimated frame by frame.

    Weights are inverse standard deviations, not variances: errors of consecutive frames are
    correlated, and a run of uncertain positions is still more accurate than a spline through
    reliable ones far away in time.

    Args:
        xy: (N, T, 2) positions, processing pixels.
        sigma: (N, T) their standard deviations, pixels.
        frames: (N,) query frames.
        query: (N, 2) query positions, which are exact.
        camera: global motion.
        timestamps: (T,) recording times in any unit; None for evenly spaced frames.
    """
    queried, weight = (np.arange(len(xy)), frames), 1 / np.hypot(SMALLEST_SIGMA, sigma)
    xy = xy.copy()
    xy[queried], weight[queried] = query, QUERY_WEIGHT
    return fit_curves(xy, weight, camera, timestamps)


def bridge(xy: np.ndarray, known: np.ndarray, field: np.ndarray | None) -> np.ndarray:
    """Positions in every frame: the chain's where it is known, bridged in between.

    Without a field the bridge is a straight line in time; with one it is the field's path plus
    the interpolated difference of chain and field. Before the first and after the last known
    frame the difference is held.

    Args:
        xy: (N, T, 2) chain positions.
        known: (N, T) bool, frames whose chain position is used.
        field: (N, T, 2) positions of the field, or None.

    Returns:
        (N, T, 2) float32 positions.
    """
    over = 0 if field is None else field
    bridged = over + _interpolated(xy - over, known)
    return np.where(known[..., None], xy, bridged).astype(np.float32)


def _extension(level: np.ndarray) -> np.ndarray:
    """`(N, T)` bool: UNVERIFIED states before the first or after the last known frame.

    Between known frames a bridge is more accurate: there an unverified chain follows the occluder.
    """
    before, after = known_around(level > UNVERIFIED)
    return (level == UNVERIFIED) & ((before < 0) | (after == NEVER))


def _interpolated(values: np.ndarray, known: np.ndarray) -> np.ndarray:
    """Linear interpolation in time `(N, T, 2)` between known entries, held at the ends."""
    times, (before, after) = np.arange(known.shape[1]), known_around(known)
    first, last = np.where(before < 0, after, before), np.where(after == NEVER, before, after)
    share = (times - first) / np.maximum(last - first, 1)
    rows = np.arange(len(known))[:, None]
    return values[rows, first] + share[..., None] * (values[rows, last] - values[rows, first])
