"""Mesh fitting on analytic motion."""

import numpy as np
import pytest

from omni.apps.paint.mesh import fit_global_motion, fit_planar_motion, refine_mesh
from omni.geometry.coords import length, pixel_centers, transform_points

NODES = pixel_centers((80, 120), 4)
WEIGHT = np.ones((1, *NODES.shape[:2]), np.float32)


def add_reflection(truth):
    tracks = np.float32(truth[None]).copy()
    tracks[0, 7:12, 10:16] += (14, -6)
    return tracks


def test_mesh_follows_a_bend_but_not_a_reflection():
    truth = 0.9 * NODES + 4 * np.sin(NODES[..., ::-1] / 20)
    tracks = add_reflection(truth)
    mesh = refine_mesh(fit_global_motion(NODES, tracks, WEIGHT), tracks, WEIGHT, 2)
    error = length(mesh[0] - truth)
    assert np.median(error) < 0.1 and error.max() < 1.5


def test_homography_ignores_a_reflection():
    truth = transform_points(np.array([[1, 0.2, 30], [-0.1, 0.8, 5], [0.002, 0, 1]]), NODES)
    mesh = fit_planar_motion(NODES, add_reflection(truth), WEIGHT)
    np.testing.assert_allclose(mesh[0], truth, atol=0.01)


def test_homography_does_not_jump_between_two_faces():
    times, far = np.arange(16, dtype=np.float32)[:, None, None], NODES[..., 0] > 60
    tracks = NODES + (times * far * (NODES[..., 0] - 60) / 30)[..., None]
    weight = np.where(far == (times % 4 < 2), 1, 0.2)
    assert length(np.diff(fit_planar_motion(NODES, tracks, weight), 2, axis=0)).max() < 1.5


def test_homography_follows_a_shaking_plane_behind_a_passing_occluder():
    rng = np.random.default_rng(0)
    truth = NODES + rng.normal(0, 5, (16, 1, 1, 2))
    hidden = np.abs(NODES[..., 0] - 8 * np.arange(16)[:, None, None]) < 12
    tracks = truth + rng.normal(0, 0.2, truth.shape) + 10 * hidden[..., None]
    mesh = fit_planar_motion(NODES, tracks, np.where(hidden, 0.3, 1))
    assert length(mesh - truth).mean() < 0.2


@pytest.mark.parametrize("count", [1, 9])
def test_a_dot_or_a_line_gets_a_simpler_model(count):
    weight = 0 * WEIGHT
    weight[0, 5, :count] = 1
    mesh = fit_planar_motion(NODES, NODES[None] + 7, weight)
    np.testing.assert_allclose(mesh[0], NODES + 7, atol=0.01)
