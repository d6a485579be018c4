"""Homographies, clustering and depth order, on tracks with known motion."""

import cv2
import numpy as np
import pytest

from omni.field.layers.clustering import UNASSIGNED, cluster_tracks
from omni.field.layers.homography import fit_homographies
from omni.field.layers.labeling import LayerTracks, estimate_depth_order
from omni.geometry.coords import length, pixel_centers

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
    motion = fit_homographies(xy.mT, weight, iterations=8)
    moved = [cv2.perspectiveTransform(truth[:1], h)[0] for h in motion @ np.linalg.inv(motion[0])]
    assert length(moved - truth).mean(1).max() < 0.25


def cluster(xy, objects=None, max_layers=6):
    objects = np.zeros(xy.shape[1], int) if objects is None else objects
    return cluster_tracks(np.float32(xy.mT), np.ones(xy.shape[:2]), objects, max_layers, 0)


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
    assert sorted(planes) == [[0], [1], [2]] and noise == [UNASSIGNED]
    assert cluster(xy, max_layers=2).max() == 1


def test_a_segmented_object_gets_a_layer_even_if_it_moves_only_slightly():
    points = np.random.default_rng(0).uniform(0, 256, (400, 2))
    xy, objects = move(points, TILT), (length(points - 128) < 60).astype(int)
    xy[:, objects == 1, 0] += 0.13 * np.arange(FRAMES)[:, None]
    assert not cluster(xy).any()
    assert cluster(xy, objects).tolist() in (objects.tolist(), (1 - objects).tolist())


def test_tracks_without_a_common_motion_form_one_layer():
    assert not cluster(np.random.default_rng(0).uniform(0, 256, (FRAMES, 50, 2))).any()


@pytest.mark.parametrize("fronts", [(0, 0), (1, 1), (0, 1), (1, 0)])
def test_depth_order_follows_the_occlusions_even_if_it_changes(fronts):
    """One bar crosses another in frame 20, and again on its way back in frame 60."""
    lefts = np.column_stack([np.abs(np.arange(80) - 40), np.full(80, 20)])
    labels = np.full((80, 4, 48), 2, np.uint8)
    for t, left in enumerate(lefts):
        for bar in (1 - fronts[t // 40], fronts[t // 40]):
            labels[t, :, left[bar] : left[bar] + 8] = bar
    layer = np.repeat([0, 1], 32)
    xy = np.tile(pixel_centers((4, 8)).reshape(-1, 2), (2, 1)) + lefts[:, layer, None] * [1, 0]
    visible = np.take_along_axis(labels[:, 0], xy[..., 0].astype(int), 1) == layer
    frames = 255 * np.eye(3, dtype=np.uint8)[labels]
    ranks = estimate_depth_order(frames, labels, LayerTracks(xy, 1.0 * visible, layer), 3)
    assert (ranks[12:28, fronts[0]] == 0).all() and (ranks[52:68, fronts[1]] == 0).all()
    assert (ranks[:, 2] == 2).all()
