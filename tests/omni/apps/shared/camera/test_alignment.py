"""Alignment of tracks with a known motion, on a target and on the background."""

from dataclasses import replace

import cv2
import numpy as np
import pytest
from camera_motion import (
    NUM_FRAMES,
    REFERENCE_FRAME,
    fit_shot,
    make_grid,
    make_motion,
    make_roll,
)
from footage import SIZE

from omni.apps.shared.camera.dominant_motion import weigh_dominant_motion
from omni.apps.stabilize import Transforms
from omni.errors import OmniError
from omni.geometry.coords import length, transform_points
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks

COLLINEAR_POINTS = np.linspace((100.0, 100), (300, 200), 12)


@pytest.mark.parametrize("model", ["translation", "similarity", "affine", "perspective"])
def test_fit_tolerates_one_third_outliers(model):
    rng, maps = np.random.default_rng(0), make_motion(model)
    points = rng.uniform((0, 0), (640, 480), (120, 2))
    outlier_velocity = np.where(np.arange(120)[:, None] < 40, rng.normal(size=(120, 2)) * 5, 0)
    moved = (
        points[:, None]
        + outlier_velocity[:, None] * (np.arange(NUM_FRAMES) - REFERENCE_FRAME)[:, None]
    )
    paths = transform_points(maps, moved)
    visible = rng.random(paths.shape[:2]) < 0.8
    noisy = paths + 0.1 * rng.normal(size=paths.shape)
    transforms = fit_shot(noisy, visible, np.full(visible.shape, 0.1), REFERENCE_FRAME, model)
    stabilized = transforms.apply(transform_points(maps, np.repeat(points[:, None], NUM_FRAMES, 1)))
    assert np.abs(stabilized - points[:, None]).max() < 0.25
    np.testing.assert_allclose(transforms.matrices[REFERENCE_FRAME], np.eye(3), atol=1e-9)
    between = transforms.apply(transform_points(maps[5:6], points[:, None]), np.array([5.0]))
    np.testing.assert_allclose(between[:, 0], stabilized[:, 5], atol=1e-9)


@pytest.mark.parametrize(
    ("model", "points"),
    [
        ("similarity", COLLINEAR_POINTS[[0] * 12]),
        ("affine", COLLINEAR_POINTS),
        ("perspective", np.vstack([COLLINEAR_POINTS, (100, 300)])),
        ("warp", COLLINEAR_POINTS),
    ],
)
def test_degenerate_points_are_rejected(model, points):
    paths = transform_points(make_motion("similarity"), np.repeat(points[:, None], NUM_FRAMES, 1))
    visible = np.ones(paths.shape[:2], bool)
    with pytest.raises(OmniError, match=f"--model {model} .*collinear"):
        fit_shot(paths, visible, np.full(visible.shape, 0.1), REFERENCE_FRAME, model)


@pytest.mark.parametrize("model", ["similarity", "affine", "perspective", "warp"])
def test_one_frame_with_collinear_points_is_tolerated(model):
    points = np.vstack([COLLINEAR_POINTS, [(100, 300), (400, 50), (350, 400)]])
    paths = transform_points(make_motion("similarity"), np.repeat(points[:, None], NUM_FRAMES, 1))
    visible = (np.arange(len(points))[:, None] < len(COLLINEAR_POINTS)) | (
        np.arange(NUM_FRAMES) != 8
    )
    transforms = fit_shot(paths, visible, np.full(visible.shape, 0.1), REFERENCE_FRAME, model)
    assert np.abs(transforms.apply(paths) - points[:, None]).max() < 0.5


def test_alignment_is_chained_through_short_tracks():
    """No point is visible for more than five frames."""
    maps, begin = make_motion("similarity"), np.arange(90) % NUM_FRAMES
    points = np.random.default_rng(1).uniform((0, 0), (640, 480), (90, 2))
    visible = np.abs(np.arange(NUM_FRAMES) - begin[:, None]) < 3
    paths = transform_points(maps, np.repeat(points[:, None], NUM_FRAMES, 1))
    transforms = fit_shot(
        paths, visible, np.full(visible.shape, 0.1), REFERENCE_FRAME, "similarity"
    )
    assert np.abs(transforms.apply(paths) - points[:, None]).max() < 0.01


def test_a_roll_keeps_its_scale_while_the_target_is_occluded():
    points = np.array([[300.0, 240], [340, 240]])
    paths = transform_points(
        make_roll(range(NUM_FRAMES), 15), np.repeat(points[:, None], NUM_FRAMES, 1)
    )
    visible = np.tile(np.abs(np.arange(NUM_FRAMES) - 6) > 3, (2, 1))
    transforms = fit_shot(paths, visible, np.full(visible.shape, 0.1), 0, "similarity")
    assert np.abs(transforms.apply(paths) - points[:, None]).max() < 1e-6


def measure_background_drift(paths, visible, shake, model):
    """Return the largest motion of a static corner point after locking onto the dominant motion."""
    paths = paths + shake + np.random.default_rng(1).normal(0, 0.1, paths.shape)
    weights = weigh_dominant_motion(paths, visible, 0.25)
    transforms = fit_shot(paths, visible, np.full(visible.shape, 0.25), 0, model, weights)
    return np.abs(transforms.apply(60 + shake) - 60 - shake[0]).max()


@pytest.mark.parametrize("model", ["translation", "similarity", "affine", "perspective"])
@pytest.mark.parametrize("center", [(310, 240), (0, 240)], ids=["centered", "at the side"])
def test_a_large_densely_tracked_foreground_is_ignored(model, center):
    grid, t = make_grid(40), np.arange(16)
    distance = length(grid - center)
    on_object = distance < np.quantile(distance, 0.45)
    swaying = grid[on_object, None] + np.outer(np.sin(t / 3), (10, 0))
    paths = np.concatenate([np.repeat(grid[~on_object, None], 16, 1), swaying, swaying])
    shake = np.random.default_rng(0).uniform(-3, 3, (16, 2))
    assert measure_background_drift(paths, np.ones(paths.shape[:2], bool), shake, model) < 0.25


def test_a_passing_object_may_briefly_cover_most_of_the_frame():
    grid, top = make_grid(20), 15.0 * np.arange(48) - 260
    static = np.repeat(grid[:, None], 48, 1)
    truck = grid[grid[:, 1] < 320, None] + np.outer(top - 40, (0, 1))
    visible = np.r_[np.abs(static[..., 1] - top - 140) > 140, np.abs(truck[..., 1] - 240) <= 200]
    shake = np.random.default_rng(0).uniform(-3, 3, (48, 2))
    assert measure_background_drift(np.r_[static, truck], visible, shake, "similarity") < 0.25


def test_flickering_tracks_with_parallax_add_no_jitter():
    grid, t = make_grid(40), np.arange(30)
    speed = np.linspace(0, 0.4, len(grid))[:, None]
    paths = grid[:, None] + (speed * t)[..., None]
    visible = (speed < 0.25) | (t % 2 == 0)
    transforms = fit_shot(paths, visible, 0.25 * visible, 0, "translation", np.ones(len(grid)))
    assert np.abs(np.diff(transforms.apply(paths), 2, axis=1)).max() < 0.05


def test_the_background_lock_restarts_after_all_tracks_break():
    paths = make_grid(40)[:, None] + np.random.default_rng(0).uniform(-3, 3, (NUM_FRAMES, 2))
    visible = np.arange(len(paths))[:, None] % 2 == np.arange(NUM_FRAMES) // 6
    transforms = fit_shot(paths, visible, 0.1 * visible, 0, "similarity", np.ones(len(paths)))
    assert np.ptp(transforms.apply(paths)[:, 6:], axis=1).max() < 1e-6


def test_transformed_covariances_match_monte_carlo_samples():
    matrices = np.array([np.eye(3), [[1.2, -1.6, 5], [1.6, 1.2, 9], [1e-3, 0, 1]]])
    transforms = replace(Transforms.identity(2), matrices=matrices)
    one = np.ones((1, 2), np.float32)
    xy, metadata = np.full((1, 2, 2), 40.0), (np.zeros((1, 3)), SIZE, Timeline.uniform(2, 24.0))
    tracks = Tracks(
        xy, one > 0, one, one, one / 2, *metadata, aspect=3 * one, correlation=-0.4 * one
    )
    samples = np.random.default_rng(0).multivariate_normal(xy[0, 0], tracks.covariance[0, 0], 10**5)
    expected = [np.cov(cv2.perspectiveTransform(samples[None], matrix)[0].T) for matrix in matrices]
    np.testing.assert_allclose(
        transforms.apply_to_tracks(tracks).covariance[0], expected, rtol=0.03
    )
