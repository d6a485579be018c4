"""Estimate the track of a point from the imported tracks around it.

Each neighbor is weighted by its distance and by the evidence that it lies on the point's surface.
The largest group that moves together is then fitted, in every frame, by a robust Bayesian affine
regression. Its posterior gives sigma, so one track at the point itself is as good as the tracker,
many tracks average its noise, and a distant one says little.

Shapes: N points, K neighbors, T frames. Lengths are in pixels at a 256 px short side.
"""

from dataclasses import dataclass

import numpy as np

from omni.geometry.subsampling import evenly_spaced_indices

__all__ = ["Neighborhood", "RegressedMotion", "measure_agreement", "regress_motion"]

DEFORMATION_PER_FRAME = 0.15
"""Prior standard deviation of the displacement gradient after one frame. It grows as a random
walk."""

NONAFFINE_FRACTION = 0.25
"""Fraction of the deformation that an affine map does not explain."""

OCCLUDED_SIGMA_PX = 4.0
"""Additional standard deviation of a position that the tracker reports as occluded."""

OUTLIER_SIGMAS = 3.0
"""Residual, in standard deviations, at which a position has half of its weight."""

UNEXPLAINED_WEIGHT = 0.1
"""Weight of the hypothesis that no neighbor moves with the point."""

VISIBILITY_WEIGHT = 0.1
"""Weight of a neighbor whose visibility is as likely as not to be that of the point."""

MAX_GROUPING_FRAMES = 12
"""Number of frames in which all pairs of neighbors are compared."""

NUM_ITERATIONS = 4
"""Rounds of fitting and reweighting."""


@dataclass(frozen=True)
class Neighborhood:
    """The imported tracks around N points of one frame.

    Attributes:
        offset: (N, K, 2) positions relative to the point in its frame.
        motion: (N, K, T, 2) displacements since that frame.
        variance: (N, K, T) variances of the displacements per axis.
        tracked: (N, K, T) mask of the frames in which the tracker reports the visibility.
        located: (N, K, T) mask of the known displacements.
        visible: (N, K, T) mask of the visible positions.
        elapsed: (T,) number of frames from the points' frame.
    """

    offset: np.ndarray
    motion: np.ndarray
    variance: np.ndarray
    tracked: np.ndarray
    located: np.ndarray
    visible: np.ndarray
    elapsed: np.ndarray

    @property
    def deformation(self) -> np.ndarray:
        """Prior variance (T,) of the displacement gradient."""
        return np.clip(DEFORMATION_PER_FRAME**2 * self.elapsed, 1e-6, 1).astype(np.float32)


@dataclass(frozen=True)
class RegressedMotion:
    """The motion of N points according to their neighbors.

    Attributes:
        motion: (N, T, 2) displacements.
        sigma: (N, T) standard deviations per axis.
        support: (N, T) probability that the fitted neighbors move with the point.
        visibility: (N, T) weighted fraction of these neighbors that are visible.
        proximity: (N, T) weight of that fraction, from 0 to 1. An occluder can hide a neighbor but
            not the point, so only close neighbors count.
    """

    motion: np.ndarray
    sigma: np.ndarray
    support: np.ndarray
    visibility: np.ndarray
    proximity: np.ndarray


def measure_agreement(
    neighbors: Neighborhood, motion: np.ndarray, sigma: np.ndarray, confidence: np.ndarray
) -> np.ndarray:
    """Return how well (N, K), from 0 to 1, each neighbor follows a known track of its point.

    Args:
        neighbors: Imported tracks around the points.
        motion: (N, T, 2) displacements of the points.
        sigma: (N, T) standard deviations of these displacements.
        confidence: (N, T) probability that they are right. Without any, the result is 0.5.
    """
    spread = (
        _squared_length(neighbors.offset)[..., None] * neighbors.deformation * NONAFFINE_FRACTION
    )
    variance = neighbors.variance + sigma[:, None] ** 2 + spread
    inlier = _weigh_residuals(_squared_length(neighbors.motion - motion[:, None]) / variance)
    weight = confidence[:, None] * neighbors.visible * (neighbors.elapsed > 0)
    return ((weight * inlier).sum(2) + 0.5) / (weight.sum(2) + 1)


def regress_motion(neighbors: Neighborhood, weight: np.ndarray) -> RegressedMotion:
    """Fit the motion of each point to its neighbors, given their prior weights (N, K)."""
    offset = neighbors.offset
    motion = neighbors.motion
    deformation = neighbors.deformation
    variance = neighbors.variance + OCCLUDED_SIGMA_PX**2 * ~neighbors.visible
    variance = variance + _squared_length(offset)[..., None] * deformation * NONAFFINE_FRACTION**2

    # The three coefficients are the point's own displacement, which has a flat prior, and the
    # gradient of the displacement along x and y.
    design = np.dstack([np.ones_like(weight), offset]).astype(np.float64)
    products = (design[..., None] * design[..., None, :]).reshape(*weight.shape, 9)
    prior = np.diag([1e-8, 0, 0]) + np.diag([0, 1, 1]) / deformation[:, None, None]

    member = _find_group(neighbors, weight)
    inlier = member[..., None] * neighbors.located
    for _ in range(NUM_ITERATIONS):
        precision = (inlier / variance).swapaxes(1, 2)
        normal = (precision @ products).reshape(len(weight), -1, 3, 3) + prior
        covariance = np.linalg.inv(normal)
        rhs = design[:, None].swapaxes(2, 3) @ (precision[..., None] * motion.swapaxes(1, 2))
        solution = covariance @ rhs

        error = _squared_length((design[:, None] @ solution).swapaxes(1, 2) - motion) / variance
        fits = _weigh_residuals(error) * neighbors.located
        # A neighbor on another surface misses in most frames, an outlier in a few.
        follows = ((fits * neighbors.visible).sum(2) + member) / (neighbors.visible.sum(2) + 1)
        inlier = (member * follows)[..., None] * fits

    displacement = solution[:, :, 0]
    displacement_variance = covariance[..., 0, 0]
    # The mean squared residual per axis widens sigma if the neighbors fit worse than expected.
    scatter = ((inlier * error).sum(1) / 2 + 1) / (inlier.sum(1) + 1)

    vote = weight * member * follows
    supporting = (vote[..., None] * np.where(neighbors.located, fits, neighbors.tracked)).sum(1)
    competing = (weight[..., None] * neighbors.tracked).sum(1)
    supporting_fraction = supporting / (competing + 1e-9)

    visibility_votes = vote[..., None] ** 2 * neighbors.tracked
    total_votes = visibility_votes.sum(1)
    return RegressedMotion(
        motion=displacement,
        sigma=np.sqrt(displacement_variance * np.maximum(scatter, 1)),
        support=np.sqrt(supporting_fraction) * supporting / (supporting + UNEXPLAINED_WEIGHT),
        visibility=(visibility_votes * neighbors.visible).sum(1) / (total_votes + 1e-20),
        proximity=total_votes / (total_votes + VISIBILITY_WEIGHT**2),
    )


def _find_group(neighbors: Neighborhood, weight: np.ndarray) -> np.ndarray:
    """Return each neighbor's membership (N, K), from 0 to 1, in the heaviest coherent group."""
    frames = evenly_spaced_indices(len(neighbors.elapsed), MAX_GROUPING_FRAMES)
    motion = neighbors.motion[:, :, frames]
    variance = neighbors.variance[..., frames]
    visible = neighbors.visible[..., frames] & (neighbors.elapsed[frames] > 0)

    # From here on, the second and third axes list all pairs of neighbors.
    squared_distance = _squared_length(neighbors.offset[:, None] - neighbors.offset[:, :, None])
    deformation = neighbors.deformation[frames]
    variance = variance[:, None] + variance[:, :, None] + squared_distance[..., None] * deformation
    inlier = _weigh_residuals(_squared_length(motion[:, None] - motion[:, :, None]) / variance)

    # The pseudocounts give 0.5 to a pair that is never visible in the same frame.
    shared = visible[:, None] & visible[:, :, None]
    together = ((inlier * shared).sum(3) + 0.1) / (shared.sum(3) + 0.2)
    together = np.maximum(together**2, np.eye(weight.shape[1]))
    group_weight = (together * weight[:, None]).sum(2)
    leader = (weight * group_weight).argmax(1)
    return together[np.arange(len(weight)), leader]


def _weigh_residuals(squared_sigmas: np.ndarray) -> np.ndarray:
    """Return the probability that a residual belongs to an inlier."""
    return 1 / (1 + (squared_sigmas / OUTLIER_SIGMAS**2) ** 2)


def _squared_length(vectors: np.ndarray) -> np.ndarray:
    return vectors[..., 0] ** 2 + vectors[..., 1] ** 2
