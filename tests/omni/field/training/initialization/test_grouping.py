"""Homographies, clusters and groups, on tracks with known motion."""

import cv2
import numpy as np
import pytest

from omni.field.training.initialization.clustering import cluster_tracks
from omni.field.training.initialization.grouping import group_tracks
from omni.field.training.initialization.homography import fit_homographies, to_matrices
from omni.geometry.coords import length

FRAMES = 12
TILT = np.array([[0.01, -0.01, 2], [0.008, 0, -1], [1e-4, -5e-5, 0]])


def move(points, rate):
    """Return the tracks (T, N, 2) of points (N, 2) under a homography that changes linearly."""
    steps = (np.eye(3) + t * np.asarray(rate) for t in range(FRAMES))
    return np.concatenate([cv2.perspectiveTransform(points[None], step) for step in steps])


@pytest.mark.parametrize("hidden", [[], [5, 6]], ids=["seen", "hidden in two frames"])
def test_homographies_are_recovered_despite_noise_outliers_and_occlusion(hidden):
    rng = np.random.default_rng(0)
    truth = move(rng.uniform(0, 256, (200, 2)), TILT)
    xy, weight = truth + rng.normal(0, 0.2, truth.shape), 1.0 * (rng.random((FRAMES, 200)) > 0.3)
    xy[:, :30] += rng.normal(0, 4, (FRAMES, 30, 2)).cumsum(0)
    weight[hidden] = 0
    xy[weight == 0] = 0
    motion = to_matrices(fit_homographies(xy.mT, weight, iterations=8))
    moved = [cv2.perspectiveTransform(truth[:1], h)[0] for h in motion @ np.linalg.inv(motion[0])]
    assert length(moved - truth).mean(1).max() < 0.25


def cluster(xy, objects=None, max_clusters=6):
    """Return the index of each track's cluster, or -1."""
    objects = np.zeros(xy.shape[1], int) if objects is None else objects
    clusters = cluster_tracks(np.float32(xy.mT), np.ones(xy.shape[:2]), objects, max_clusters, 0)
    indices = np.full(len(objects), -1)
    for index, members in enumerate(clusters):
        indices[members] = index
    return indices


def test_tracks_are_clustered_by_motion_even_if_they_are_interleaved():
    rng = np.random.default_rng(0)
    groups = [
        move(rng.uniform(0, 256, (300, 2)), TILT),
        move(rng.uniform(0, 256, (150, 2)), [[0, 0, -6], [0, 0, 3], [0, 0, 0]]),
        move(rng.uniform(60, 100, (50, 2)), [[0, 0.03, 3], [-0.03, 0, 7], [0, 0, 0]]),
        rng.uniform(0, 256, (FRAMES, 20, 2)),
    ]
    xy = np.concatenate(groups, 1) + rng.normal(0, 0.1, (FRAMES, 520, 2))
    *planes, noise = (np.unique(part).tolist() for part in np.split(cluster(xy), [300, 450, 500]))
    assert sorted(planes) == [[0], [1], [2]] and noise == [-1]
    assert cluster(xy, max_clusters=2).max() == 1


def test_a_segmented_object_gets_a_cluster_even_if_it_moves_only_slightly():
    points = np.random.default_rng(0).uniform(0, 256, (400, 2))
    xy, objects = move(points, TILT), (length(points - 128) < 60).astype(int)
    xy[:, objects == 1, 0] += 0.13 * np.arange(FRAMES)[:, None]
    assert not cluster(xy).any()
    assert cluster(xy, objects).tolist() in (objects.tolist(), (1 - objects).tolist())


def test_tracks_without_a_common_motion_form_one_cluster():
    assert not cluster(np.random.default_rng(0).uniform(0, 256, (FRAMES, 50, 2))).any()


def test_a_rigid_body_gets_a_depth_that_follows_its_parallax():
    rng = np.random.default_rng(0)
    points, depth = rng.uniform(0, 256, (300, 2)), rng.random(300)
    xy = move(points, TILT) + np.arange(FRAMES)[:, None, None] * depth[:, None] * [0.8, 0.2]
    (group,) = group_tracks(np.float32(xy.mT), np.ones(xy.shape[:2]), np.zeros(300, int), 1, 0)
    assert abs(np.corrcoef(group.parallax, depth[group.members])[0, 1]) > 0.95


def test_the_knots_of_many_objects_can_be_counted_in_a_byte(monkeypatch):
    """Each object moves erratically, so no cluster explains it."""
    rng, labels = np.random.default_rng(0), np.repeat(np.arange(50), 30)
    xy = np.float32(rng.uniform(0, 256, (3, 2, len(labels))))
    clusters = [np.flatnonzero(labels == 0)]
    monkeypatch.setattr(
        "omni.field.training.initialization.grouping.cluster_tracks", lambda *_: clusters
    )
    groups = group_tracks(xy, np.ones((3, len(labels))), labels, 1, 0)
    assert sorted(np.concatenate([group.members for group in groups])) == [*range(len(labels))]
    assert 10 < len(groups) <= 256 // 7
