"""Divide the tracks into groups that move together. Each group gets a depth band of its own.

Shapes: T frames, N tracks. Positions are in pixels at a 256 px short side.
"""

from dataclasses import dataclass

import numpy as np
from scipy.spatial import cKDTree

from omni.field.training.initialization.clustering import UNASSIGNED, cluster_tracks
from omni.field.training.initialization.homography import (
    apply_homographies,
    fit_homographies,
    to_matrices,
)

__all__ = ["MotionGroup", "group_tracks"]

MAX_CLUSTERED_FRAMES = 50
"""Longer windows are subsampled in time for clustering."""

MAX_FITTED_TRACKS = 500
"""Number of tracks to which the homographies of a group are fitted at most."""

MIN_OBJECT_TRACKS = 12
"""Number of tracks that a segmented object needs to get a group even if no cluster explains it."""

MAX_GROUPS = 36
"""Number of groups up to which objects are added, so that the index of a knot fits in a byte."""

NUM_NEIGHBORS = 3
"""Number of tracks by which the distance of a track from a group is measured."""

DISTANCE_PER_RESIDUAL = 8.0
"""Distance from a group that counts as much as one pixel per frame of deviation from its motion."""

OTHER_OBJECT_PX = 24.0
"""Distance that is added for a group on another segmented object."""

PARALLAX_ITERATIONS = 8
"""Rounds of alternating least squares in the factorization of the residual motion."""


@dataclass(frozen=True)
class MotionGroup:
    """Tracks that move roughly like one plane.

    Attributes:
        members: (n,) indices of the tracks.
        label: Label of the segmented object that most of them lie on, or 0.
        motion: (T, 8) homographies of the plane; see `fit_homographies`.
        points: (T, 2, n) positions of the tracks on the plane, which vary unless it explains them.
        residual: Typical variation of those positions, in pixels.
        parallax: (n,) relative depth of the tracks in [0, 1], in unknown direction.
    """

    members: np.ndarray
    label: int
    motion: np.ndarray
    points: np.ndarray
    residual: float
    parallax: np.ndarray


def group_tracks(
    xy: np.ndarray, weight: np.ndarray, labels: np.ndarray, max_groups: int, seed: int
) -> list[MotionGroup]:
    """Assign every track to a group.

    Args:
        xy: (T, 2, N) float32 track positions.
        weight: (T, N) weights in [0, 1], which are largest in each track's query frame.
        labels: (N,) label of the segmented object that each track lies on, or 0.
        max_groups: Maximum number of motion clusters. Objects that none explains are added.
        seed: Seed of the random search.
    """
    step = -(-len(xy) // MAX_CLUSTERED_FRAMES)
    sparse_xy, sparse_weight = (np.ascontiguousarray(values[::step]) for values in (xy, weight))
    cluster = cluster_tracks(sparse_xy, sparse_weight, labels, max_groups, seed)
    seeds = [np.flatnonzero(cluster == k) for k in range(cluster.max() + 1)]
    owners = [int(np.bincount(labels[members]).argmax()) for members in seeds]
    for label in np.flatnonzero(np.bincount(labels) >= MIN_OBJECT_TRACKS).tolist():
        members = np.flatnonzero((labels == label) & (cluster == UNASSIGNED))
        is_missing = label and label not in owners and len(members) >= MIN_OBJECT_TRACKS
        if is_missing and len(seeds) < MAX_GROUPS:
            seeds = [*seeds, members]
            owners = [*owners, label]
    motions = [_fit_motion(xy[..., members], weight[:, members]) for members in seeds]
    costs = np.array(
        [
            _measure_mismatch(xy, weight, members, motion) + OTHER_OBJECT_PX * (labels != owner)
            for members, motion, owner in zip(seeds, motions, owners, strict=True)
        ]
    )
    group = costs.argmin(0)
    for k, members in enumerate(seeds):
        group[members] = k
    return [
        _describe_group(xy, weight, np.flatnonzero(group == k), owners[k], motion)
        for k, motion in enumerate(motions)
    ]


def _fit_motion(xy: np.ndarray, weight: np.ndarray) -> np.ndarray:
    step = -(-weight.shape[1] // MAX_FITTED_TRACKS)
    return fit_homographies(xy[..., ::step], weight[:, ::step], iterations=8)


def _measure_mismatch(
    xy: np.ndarray, weight: np.ndarray, members: np.ndarray, motion: np.ndarray
) -> np.ndarray:
    """Return the distance (N,) of each track from a group, in position and in velocity."""
    points = apply_homographies(np.linalg.inv(to_matrices(motion)), xy)
    start = points[weight.argmax(0), :, np.arange(weight.shape[1])]
    neighbors = min(NUM_NEIGHBORS, len(members))
    distance = np.mean(cKDTree(start[members]).query(start, [*range(1, neighbors + 1)])[0], 1)
    observed = weight[1:] * weight[:-1] + 1e-6
    speed = np.linalg.norm(np.diff(points, axis=0), axis=1)
    return distance + DISTANCE_PER_RESIDUAL * np.average(speed, 0, observed)


def _describe_group(
    xy: np.ndarray, weight: np.ndarray, members: np.ndarray, label: int, motion: np.ndarray
) -> MotionGroup:
    points = apply_homographies(np.linalg.inv(to_matrices(motion)), xy[..., members])
    weight = weight[:, None, members] + 1e-9
    deviation = points - (weight * points).sum(0) / weight.sum(0)
    residual = float(np.average(np.linalg.norm(deviation, axis=1).clip(max=8), None, weight[:, 0]))
    return MotionGroup(members, label, motion, points, residual, _estimate_parallax(points, weight))


def _estimate_parallax(points: np.ndarray, weight: np.ndarray) -> np.ndarray:
    """Factor the velocities of points (T, 2, n) on a plane into a motion and a depth (n,).

    The residual motion of a rigid body is proportional to the distance from the plane (Irani and
    Anandan, plane + parallax). On other bodies, it separates the parts that differ most in motion.
    """
    velocity = np.diff(points, axis=0)
    observed = weight[1:] * weight[:-1]
    velocity = velocity / np.sqrt(1 + np.linalg.norm(velocity, axis=1, keepdims=True))
    depth = (observed * np.abs(velocity)).sum((0, 1))
    for _ in range(PARALLAX_ITERATIONS):
        depth = depth / (depth.std() + 1e-9)
        motion = (observed * velocity * depth).sum(2) / ((observed * depth**2).sum(2) + 1)
        motion = motion[..., None] / (motion.std() + 1e-9)
        depth = (observed * velocity * motion).sum((0, 1)) / (
            (observed * motion**2).sum((0, 1)) + 1
        )
    low, high = np.percentile(depth, (3, 97))
    return ((depth - low) / (high - low + 1e-9)).clip(0, 1)
