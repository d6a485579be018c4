"""A robust cubic B-spline per track: removes jitter, bridges gaps, defined at any real time.

It has a control point per frame: fewer lose fast turns. All tracks share the knots, so each needs
one banded factorisation, done for all tracks at once, in time that grows with the length of the
video and no faster.

Letters: N tracks, T frames, C control points, M times, D diagonals.
"""

from dataclasses import dataclass

import numpy as np
import torch
from scipy.linalg import solveh_banded
from scipy.ndimage import spline_filter1d

from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import length
from omni.geometry.splines import bspline_weights

__all__ = ["Trajectories", "fit_curves"]

ROUGHNESS = 0.2
"""Weight of the second differences of control points, squared where they are small."""

TURN = 0.3
"""Pixels beyond which a second difference counts linearly: real turns are sharp and rare, jitter is
small and everywhere."""

HUBER = 1.5
"""Residuals beyond this many standard deviations count linearly."""

ITERATIONS = 5

BASIS = np.array([1, 4, 1]) / 6
"""Weights of three consecutive control points at the frame in their middle."""

SECOND = np.array([1, -2, 1])
"""Weights of their second difference."""


@dataclass(frozen=True)
class Trajectories:
    """Trajectories of N points: cubic B-splines in the stabilised plane, and the camera's motion.

    Attributes:
        control: (N, C, 2) control points, one per frame.
        camera: global motion, whose shake is real and must not be smoothed.
    """

    control: np.ndarray
    camera: GlobalAffineMotion

    def at(self, times: np.ndarray) -> np.ndarray:
        """Positions `(N, M, 2)` in processing pixels at `(M,)` real times in frames."""
        index, weight = self._weights(times)
        parts = (self.control[:, index[:, k]] * weight[:, k, None] for k in range(4))
        return self.camera.restore(sum(parts).astype(np.float32), times)

    def each_at(self, times: np.ndarray) -> np.ndarray:
        """Positions `(N, 2)` in processing pixels, every point at its own one of `(N,)` times."""
        index, weight = self._weights(times)
        some = self.control[np.arange(len(times))[:, None], index]
        stabilised = np.einsum("nk,nkd->nd", weight, some).astype(np.float32)
        return self.camera.restore(stabilised[None], times)[0]

    def _weights(self, times: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        moments = torch.as_tensor(np.asarray(times, np.float64))
        index, weight = bspline_weights(moments, 1, self.control.shape[1])
        return index.numpy(), weight.numpy()


def fit_curves(
    xy: np.ndarray,
    weight: np.ndarray,
    camera: GlobalAffineMotion,
    timestamps: np.ndarray | None = None,
) -> Trajectories:
    """Robust in data and roughness: `min sum_t w_t rho(|B_t c - x_t|) + r sum_i rho(|D2_i c|)`.

    Huber's rho, in units of `1 / sqrt(weight)` and of `TURN`, by iteratively reweighted least
    squares.

    Args:
        xy: (N, T, 2) measured positions, processing pixels.
        weight: (N, T) inverse variances, positive.
        camera: global motion, in whose stabilised plane the curves are smooth.
        timestamps: (T,) recording times in any unit; None for evenly spaced frames.

    Source: P-splines, Eilers and Marx 1996; Huber 1964; linear far out, the penalty of l1 trend
    filtering, Kim et al. 2009.
    """
    # All are solved together, so a track that holds no numbers must be kept from the others.
    frames, finite = xy.shape[1], np.isfinite(length(xy) * weight).all(1)[:, None, None]
    xy, weight = np.where(finite, camera.stabilize(xy), 0), np.where(finite[..., 0], weight, 1)
    robust, straight = np.ones_like(weight), np.ones_like(weight)
    second = _roughness_stencil(timestamps)
    for _ in range(ITERATIONS):
        w = (weight * robust).astype(np.float64)
        right, measured = np.zeros((len(xy), frames + 2, 2)), w[..., None] * xy
        for k, share in enumerate(BASIS):
            right[:, k : k + frames] += share * measured
        control = _solve(_bands(w, BASIS) + ROUGHNESS * _bands(straight, second), right)
        residual = length(_applied(BASIS, control) - xy)
        robust = np.minimum(1, HUBER / np.maximum(residual * np.sqrt(weight), 1e-9))
        straight = np.minimum(
            1, TURN / np.maximum(length(_applied(second[..., None], control)), 1e-9)
        )
    return Trajectories(np.where(finite, control, np.nan), camera)


def _roughness_stencil(timestamps: np.ndarray | None) -> np.ndarray:
    """Return second-difference weights, (3,) or (3, T), that vanish at constant velocity.

    With SECOND, the longer step across a dropped frame would be smoothed as if it were jitter.
    """
    intervals = np.diff([] if timestamps is None else timestamps)
    if np.allclose(intervals, intervals[:1]) or not (intervals > 0).all():
        return SECOND
    # Differences of the control points of the spline that interpolates the timestamps.
    steps = spline_filter1d(np.pad(intervals, 1, mode="edge"))
    stencil = np.stack([steps[1:], -steps[1:] - steps[:-1], steps[:-1]])
    return stencil * np.linalg.norm(SECOND) / np.linalg.norm(stencil, axis=0)


def _applied(stencil: np.ndarray, control: np.ndarray) -> np.ndarray:
    """`(N, T, 2)`: a stencil applied to every three consecutive control points `(N, T + 2, 2)`."""
    frames = control.shape[1] - 2
    return sum(share * control[:, k : k + frames] for k, share in enumerate(stencil))


def _bands(weight: np.ndarray, stencil: np.ndarray) -> np.ndarray:
    """Main and upper diagonals `(N, T + 2, 3)` of `sum_t w_t s_t s_t^T`, weights `(N, T)`, where
    s_t is the stencil at the control points from t.
    """
    count, frames = weight.shape
    bands = np.zeros((count, frames + 2, len(stencil)))
    for k, share in enumerate(stencil):
        for d, other in enumerate(stencil[k:]):
            bands[:, k : k + frames, d] += share * other * weight
    return bands


def _solve(bands: np.ndarray, right: np.ndarray) -> np.ndarray:
    """Solve N banded positive definite systems at once.

    Args:
        bands: (N, C, D), entry d of row i is A[i, i + d].
        right: (N, C, 2).
    """
    # No entry reaches from one system to the next, so together they are one with the same bands.
    together = bands.reshape(-1, bands.shape[2]).T
    found = solveh_banded(together, right.reshape(-1, 2), lower=True, check_finite=False)
    return found.reshape(right.shape)
