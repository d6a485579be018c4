"""Robust spline smoothing of tracks."""

import numpy as np
import pytest

from omni.correspondences.smoothing import (
    ACCELERATION_HUBER_PX,
    BASIS_STENCIL,
    RESIDUAL_HUBER_SIGMAS,
    _solve_banded,
    fit_splines,
)
from omni.geometry.affine_motion import GlobalAffineMotion

SMOOTHING = 0.2
FRAMES = 24
TIMES = np.arange(FRAMES)


def fit_static(xy, weight):
    """Fit splines for a static camera."""
    return fit_splines(
        xy,
        weight,
        GlobalAffineMotion(np.tile(np.eye(2, 3), (xy.shape[1], 1, 1)), (100, 100)),
        SMOOTHING,
    )


def make_lines(count=3, frames=FRAMES):
    rng = np.random.default_rng(0)
    start, speed = rng.uniform(0, 90, (count, 1, 2)), rng.uniform(-4, 4, (count, 1, 2))
    return start + speed * np.arange(frames)[:, None]


def make_weights(shape):
    """Sample weights that span four orders of magnitude."""
    return 10 ** np.random.default_rng(1).uniform(-2, 2, shape)


def extract_bands(matrices):
    """Extract the main and three upper diagonals (N, C, 4) of symmetric matrices (N, C, C)."""
    bands = np.zeros((*matrices.shape[:2], 4))
    for d in range(4):
        bands[:, : matrices.shape[1] - d, d] = np.diagonal(matrices, d, 1, 2)
    return bands


@pytest.mark.parametrize("size", [4, 5, 19])
def test_the_banded_solver_agrees_with_a_dense_one(size):
    rng = np.random.default_rng(size)
    rows = np.triu(np.tril(rng.normal(size=(6, size, size)), 3))
    dense = rows @ rows.transpose(0, 2, 1) + 0.1 * np.eye(size)
    assert np.allclose(dense, np.tril(np.triu(dense, -3), 3)), "three bands on either side"
    rhs = rng.normal(size=(6, size, 2))
    bands, untouched = extract_bands(dense), rhs.copy()
    np.testing.assert_allclose(_solve_banded(bands, rhs), np.linalg.solve(dense, rhs), rtol=1e-6)
    assert np.array_equal(rhs, untouched) and np.array_equal(bands, extract_bands(dense))


def test_fit_matches_dense_normal_equations_without_outliers():
    rng = np.random.default_rng(2)
    xy = make_lines()
    weight = make_weights(xy.shape[:2])
    noise = rng.uniform(-1, 1, xy.shape) * np.minimum(
        0.02 * RESIDUAL_HUBER_SIGMAS, 0.05 * ACCELERATION_HUBER_PX
    )
    curves = fit_static(xy + noise, weight)
    count = FRAMES + 2
    basis, second = np.zeros((FRAMES, count)), np.diff(np.eye(count), 2, axis=0)
    for t in range(FRAMES):
        basis[t, t : t + 3] = BASIS_STENCIL
    for n, w in enumerate(weight):
        normal = basis.T @ (w[:, None] * basis) + SMOOTHING * second.T @ second
        expected = np.linalg.solve(normal, basis.T @ (w[:, None] * (xy + noise)[n]))
        np.testing.assert_allclose(curves[n], basis @ expected, atol=1e-5)


@pytest.mark.parametrize("frames", [2, 3, 4, 5, FRAMES])
def test_straight_lines_are_reproduced_exactly(frames):
    xy = make_lines(frames=frames)
    curves = fit_static(xy, make_weights(xy.shape[:2]))
    np.testing.assert_allclose(curves, xy, atol=1e-3)


def test_a_cubic_is_reproduced_where_measurements_outweigh_roughness():
    t = TIMES[:, None] / FRAMES
    xy = (np.array([50, -30]) * t**3 + np.array([-60, 40]) * t**2 + np.array([20, 5]) * t)[None]
    curves = fit_static(xy, 1e3 * make_weights((1, FRAMES)))
    np.testing.assert_allclose(curves, xy, atol=5e-3)


def test_smoothing_removes_jitter():
    rng = np.random.default_rng(3)
    angle = TIMES[:, None] / 6
    truth = np.concatenate([40 * np.cos(angle), 25 * np.sin(angle)], 1)[None].repeat(50, 0)
    noisy = truth + rng.normal(0, 0.5, truth.shape)
    smooth = fit_static(noisy, np.full(truth.shape[:2], 2.0))
    assert np.square(smooth - truth).mean() < 0.8 * np.square(noisy - truth).mean()


def test_sharp_turns_are_preserved():
    """With a squared penalty of the same weight the curve would cut the corner by 4.4 px."""
    elapsed = np.abs(TIMES - FRAMES // 2)[:, None]
    xy = (elapsed * np.array([[6.0, -4.0]]))[None]
    error = np.linalg.norm(fit_static(xy, np.ones((1, FRAMES))) - xy, axis=-1)
    assert error.max() < 1


def test_ten_percent_gross_outliers_hardly_move_the_curve():
    """Plain least squares is 1.4 px off in the median and 3.7 px on average."""
    rng = np.random.default_rng(4)
    xy = make_lines(200)
    outliers = rng.uniform(size=xy.shape[:2]) < 0.1
    corrupted = xy + outliers[..., None] * rng.normal(0, 40, xy.shape)
    curves = fit_static(corrupted, np.full(xy.shape[:2], 10.0))
    distance = np.linalg.norm(curves - xy, axis=-1)
    assert np.linalg.norm(corrupted - xy, axis=-1)[outliers].mean() > 40
    assert np.median(distance) < 0.15 and distance[~outliers].mean() < 1.5


def test_zero_weight_measurements_are_ignored():
    xy = make_lines()
    weight = np.ones(xy.shape[:2])
    weight[:, 9:12] = 1e-9
    corrupted = xy.copy()
    corrupted[:, 9:12] += 300
    np.testing.assert_allclose(fit_static(corrupted, weight), xy, atol=0.01)


def test_tracks_do_not_influence_each_other():
    rng = np.random.default_rng(5)
    xy, weight = rng.uniform(0, 50, (5, FRAMES, 2)), make_weights((5, FRAMES))
    together = fit_static(xy, weight)
    for n in range(5):
        alone = fit_static(xy[n : n + 1], weight[n : n + 1])
        np.testing.assert_allclose(alone[0], together[n], atol=1e-4)


def test_nan_track_does_not_affect_other_tracks():
    xy, weight = make_lines(5), np.ones((5, FRAMES))
    xy[1, 4], weight[3, 7] = np.nan, np.nan
    smoothed = fit_static(xy, weight)
    assert np.isnan(smoothed[1::2]).all()
    np.testing.assert_allclose(smoothed[::2], xy[::2], atol=1e-4)


@pytest.mark.parametrize("dropped", [1, 3, 30])
def test_constant_velocity_is_preserved_across_dropped_frames(dropped):
    timestamps = TIMES + dropped * (TIMES >= 12)
    xy = timestamps[None, :, None] * np.array([3.0, -1])
    camera = GlobalAffineMotion(np.tile(np.eye(2, 3), (FRAMES, 1, 1)), (100, 100))
    curves = fit_splines(xy, np.ones((1, FRAMES)), camera, SMOOTHING, timestamps)
    np.testing.assert_allclose(curves, xy, atol=1e-4)
