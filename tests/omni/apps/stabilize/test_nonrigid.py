"""The `warp` model on tracks of deforming surfaces."""

import numpy as np
import pytest
from camera_motion import (
    NUM_FRAMES,
    REFERENCE_FRAME,
    fit_shot,
    make_grid,
)


def deform(points):
    """Return the (N, T, 2) tracks of (N, 2) reference points on a waving cloth."""
    wave = np.sin(points[:, None, ::-1] / 90 + 0.3 * np.arange(NUM_FRAMES)[:, None])
    start = np.sin(points[:, None, ::-1] / 90 + 0.3 * REFERENCE_FRAME)
    return (
        points[:, None]
        + 6 * (wave - start)
        + 3 * (np.arange(NUM_FRAMES) - REFERENCE_FRAME)[:, None]
    )


def test_warp_removes_non_rigid_motion():
    points = make_grid(40)
    visible = np.ones((len(points), NUM_FRAMES), bool)
    transforms = fit_shot(
        deform(points), visible, np.full(visible.shape, 0.05), REFERENCE_FRAME, "warp"
    )
    others = points[(points < (540, 420)).all(1)] + 17
    error = transforms.apply(deform(others)) - others[:, None]
    assert np.abs(error).max() < 0.25
    positions = transforms.compute_source_xy(9, (480, 640))
    column, row = others.astype(int).T
    np.testing.assert_allclose(
        positions[row, column], deform(np.floor(others) + 0.5)[:, 9], atol=0.3
    )


@pytest.mark.parametrize("sigma", [0.1, 3.0], ids=["overconfident", "calibrated"])
@pytest.mark.slow
def test_warp_ignores_outlier_tracks(sigma):
    points, rng = make_grid(20), np.random.default_rng(0)
    wrong = (rng.random((len(points), 1)) < 0.1) & (np.arange(NUM_FRAMES) != REFERENCE_FRAME)
    paths = deform(points) + wrong[..., None] * rng.normal(size=(len(points), NUM_FRAMES, 2)) * 3
    transforms = fit_shot(
        paths, np.ones_like(wrong), np.where(wrong, sigma, 0.1), REFERENCE_FRAME, "warp"
    )
    error = np.linalg.norm(transforms.apply(deform(points)) - points[:, None], axis=-1)
    assert np.quantile(error[wrong], 0.9) < 0.5


@pytest.mark.parametrize("width", [500, 600], ids=["most", "all"])
def test_warp_uses_occluded_points_when_few_are_visible(width):
    points = make_grid(40)
    visible = (points[:, :1] > width) | (np.arange(NUM_FRAMES) < 8)
    transforms = fit_shot(
        deform(points), visible, np.where(visible, 0.1, 0.5), REFERENCE_FRAME, "warp"
    )
    assert np.abs(transforms.apply(deform(points)) - points[:, None]).max() < 0.25
    lost = np.where(visible[..., None], deform(points), 1e4)
    transforms = fit_shot(lost, visible, np.where(visible, 0.1, np.inf), REFERENCE_FRAME, "warp")
    assert np.abs(transforms.apply(deform(points)) - points[:, None])[visible].max() < 0.25


@pytest.mark.parametrize("shift", [(-90, 0), (90, 0), (0, 90)])
def test_large_articulated_motion_does_not_fold_the_image(shift):
    grids = np.mgrid[220.0:420:5, 150.0:200:5], np.mgrid[310.0:330:5, 200.0:300:5]
    body, limb = (np.stack(grid, -1).reshape(-1, 2) for grid in grids)
    points = np.concatenate([body, limb])
    swing = np.clip((points[:, 1:] - 200) / 60, 0, 1) * shift
    paths = np.stack([points, points + swing], 1)
    visible = np.ones(paths.shape[:2], bool)
    transforms = fit_shot(paths, visible, np.full(visible.shape, 0.5), 0, "warp")
    down, across = np.gradient(transforms.compute_source_xy(1, (480, 640)), axis=(0, 1))
    assert np.linalg.det(np.stack([across, down], -1)).min() > 0
    upper = body[:, 1] < 180
    assert np.abs(transforms.apply(paths)[: len(body)][upper, 1] - body[upper]).max() < 1
