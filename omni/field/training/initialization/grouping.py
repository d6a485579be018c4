"""Divide the tracks into groups that move together. Each group gets a depth band of its own.

Shapes: T frames, N tracks, n tracks of a group. Positions are in pixels at a 256 px short side.
"""

import math
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
from scipy.spatial import cKDTree

from omni.field.training.initialization.clustering import cluster_tracks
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

PARALLAX_PERCENTILES = (3, 97)
"""Percentiles of a group's parallax that become the relative depths 0 and 1."""

MAX_DEVIATION_PX = 8
"""Value at which the deviation of a track from its plane is truncated in a group's residual."""


@dataclass(frozen=True)
class MotionGroup:
    """Tracks that move roughly like one plane.

    Attributes:
        members: (n,) indices of the tracks.
        label: Label of the segmented object that most of the tracks lie on, or 0.
        motion: (T, 8) homographies of the plane; see `fit_homographies`.
        points: (T, 2, n) positions of the tracks on the plane, which vary unless it explains them.
        residual: Typical variation of `points` over time, in pixels.
        parallax: (n,) relative depth of the tracks in [0, 1], in unknown direction.
    """

    members: np.ndarray
    label: int
    motion: np.ndarray
    points: np.ndarray
    residual: float
    parallax: np.ndarray


class _Core(NamedTuple):
    """The indices of the tracks that define a group's motion, and their object label or 0."""

    members: np.ndarray
    label: int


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
    stride = math.ceil(len(xy) / MAX_CLUSTERED_FRAMES)
    sparse_xy = np.ascontiguousarray(xy[::stride])
    sparse_weight = np.ascontiguousarray(weight[::stride])
    clusters = cluster_tracks(sparse_xy, sparse_weight, labels, max_groups, seed)

    cores = _find_cores(clusters, labels)
    motions = [_fit_motion(xy[..., core.members], weight[:, core.members]) for core in cores]

    # The tracks of a core stay in its group, and every other track joins the nearest group.
    costs = []
    for core, motion in zip(cores, motions, strict=True):
        mismatch = _measure_mismatch(xy, weight, core.members, motion)
        costs.append(mismatch + OTHER_OBJECT_PX * (labels != core.label))
    track_group = np.array(costs).argmin(0)
    for k, core in enumerate(cores):
        track_group[core.members] = k

    return [
        _make_group(xy, weight, np.flatnonzero(track_group == k), cores[k].label, motion)
        for k, motion in enumerate(motions)
    ]


def _find_cores(clusters: list[np.ndarray], labels: np.ndarray) -> list[_Core]:
    """Make a core of each cluster, and of the unassigned tracks of each object without a cluster.

    Args:
        clusters: Indices of the tracks of each cluster.
        labels: (N,) object label of each track, or 0.
    """
    cores = []
    for members in clusters:
        majority_label = int(np.bincount(labels[members]).argmax())
        cores.append(_Core(members, majority_label))

    clustered_labels = {core.label for core in cores}
    for label in np.flatnonzero(np.bincount(labels) >= MIN_OBJECT_TRACKS).tolist():
        if label == 0 or label in clustered_labels:
            continue
        members = np.setdiff1d(np.flatnonzero(labels == label), np.concatenate(clusters))
        if len(members) >= MIN_OBJECT_TRACKS and len(cores) < MAX_GROUPS:
            cores.append(_Core(members, label))
    return cores


def _fit_motion(xy: np.ndarray, weight: np.ndarray) -> np.ndarray:
    """Fit homographies (T, 8) to a subset of the tracks (T, 2, n) with weights (T, n)."""
    stride = math.ceil(weight.shape[1] / MAX_FITTED_TRACKS)
    return fit_homographies(xy[..., ::stride], weight[:, ::stride], iterations=8)


def _measure_mismatch(
    xy: np.ndarray, weight: np.ndarray, members: np.ndarray, motion: np.ndarray
) -> np.ndarray:
    """Return the distance (N,) of each track from a group, in position and in velocity."""
    points = apply_homographies(np.linalg.inv(to_matrices(motion)), xy)
    query_frames = weight.argmax(0)
    queries = points[query_frames, :, np.arange(len(query_frames))]

    # Unlike a count, a list of ranks keeps the axis of the neighbors even if there is only one.
    ranks = list(range(1, min(NUM_NEIGHBORS, len(members)) + 1))
    distances, _ = cKDTree(queries[members]).query(queries, k=ranks)

    # A track that moves with the group is static on its plane.
    speed = np.linalg.norm(np.diff(points, axis=0), axis=1)
    step_weight = weight[1:] * weight[:-1] + 1e-6
    mean_speed = np.average(speed, axis=0, weights=step_weight)
    return np.mean(distances, axis=1) + DISTANCE_PER_RESIDUAL * mean_speed


def _make_group(
    xy: np.ndarray, weight: np.ndarray, members: np.ndarray, label: int, motion: np.ndarray
) -> MotionGroup:
    """Map the tracks `members` to the plane of `motion`, and measure how they deviate from it."""
    points = apply_homographies(np.linalg.inv(to_matrices(motion)), xy[..., members])
    weight = weight[:, None, members] + 1e-9
    mean_points = (weight * points).sum(0) / weight.sum(0)
    deviation = np.linalg.norm(points - mean_points, axis=1).clip(max=MAX_DEVIATION_PX)
    residual = float(np.average(deviation, weights=weight[:, 0]))
    return MotionGroup(members, label, motion, points, residual, _estimate_parallax(points, weight))


def _estimate_parallax(points: np.ndarray, weight: np.ndarray) -> np.ndarray:
    """Factor the velocities of points (T, 2, n) on a plane into a motion and a depth (n,).

    The residual motion of a rigid body is proportional to the distance from the plane (Irani and
    Anandan, plane + parallax). On other bodies, it separates the parts that differ most in motion.
    """
    step_weight = weight[1:] * weight[:-1]
    velocity = np.diff(points, axis=0)
    # Compressing high speeds limits the influence of outliers.
    velocity = velocity / np.sqrt(1 + np.linalg.norm(velocity, axis=1, keepdims=True))

    # Each factor is a ridge regression of the velocity on the other factor, which is normalized.
    depth = (step_weight * np.abs(velocity)).sum((0, 1))
    for _ in range(PARALLAX_ITERATIONS):
        depth = depth / (depth.std() + 1e-9)
        depth_energy = (step_weight * depth**2).sum(2)
        motion = (step_weight * velocity * depth).sum(2) / (depth_energy + 1)

        motion = motion[..., None] / (motion.std() + 1e-9)
        motion_energy = (step_weight * motion**2).sum((0, 1))
        depth = (step_weight * velocity * motion).sum((0, 1)) / (motion_energy + 1)

    low, high = np.percentile(depth, PARALLAX_PERCENTILES)
    return ((depth - low) / (high - low + 1e-9)).clip(0, 1)
