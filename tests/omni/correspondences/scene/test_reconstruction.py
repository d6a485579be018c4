"""Structure from motion on exact synthetic projections."""

import shutil

import numpy as np
import pytest

from omni.correspondences.interface import FrameQueries
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.scene.bundle_adjustment import estimate_structure, to_normalized
from omni.correspondences.scene.reconstruction import Reconstruction
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.runtime.threads import torch_threads
from omni.storage.store import Store

SIZE = (96, 128)
FRAMES = 60


def make_rotation(yaw, pitch):
    (a, b), (c, d) = ((np.cos(angle), np.sin(angle)) for angle in (yaw, pitch))
    pitch_matrix, yaw_matrix = (
        [[1, 0, 0], [0, c, -d], [0, d, c]],
        [[a, 0, b], [0, 1, 0], [-b, 0, a]],
    )
    return np.array(pitch_matrix) @ np.array(yaw_matrix)


@pytest.fixture(scope="module")
def projections():
    """Project 400 static points into a moving, rotating and zooming camera: (N, T, 2) pixels."""
    rng = np.random.default_rng(0)
    points = rng.uniform((-3, -2, 3), (3, 2, 7), (400, 3))
    xy = np.empty((len(points), FRAMES, 2))
    for t, fraction in enumerate(np.linspace(0, 1, FRAMES)):
        moved = (points - (1.2 * fraction, 0.2 * np.sin(9 * fraction), 0)) @ make_rotation(
            0.1 * fraction, 0.05
        ).T
        xy[:, t] = (90 + 20 * fraction) * moved[:, :2] / moved[:, 2:] + np.divide(SIZE[::-1], 2)
    return xy.astype(np.float32)


@pytest.fixture(scope="module")
def static_scene(projections):
    """Reconstruct from 300 points that are visible for 25 frames each; every fifth one drifts."""
    rng = np.random.default_rng(1)
    xy = projections[:300] + rng.normal(0, 0.1, (300, FRAMES, 2)).astype(np.float32)
    first = rng.integers(0, FRAMES - 25, 300)[:, None]
    known = (np.arange(FRAMES) >= first) & (np.arange(FRAMES) < first + 25)
    xy[::5] += np.linspace(0, 30, FRAMES, dtype=np.float32)[:, None]
    return reconstruct(xy, known)


def reconstruct(xy, known):
    """Reconstruct a scene from chains (N, T, 2)."""
    motion, weights = (
        GlobalAffineMotion(np.tile(np.eye(3)[:2], (FRAMES, 1, 1)), SIZE),
        np.ones(FRAMES),
    )
    solution = estimate_structure(to_normalized(xy, SIZE), known / 0.3**2, motion, weights)
    return Reconstruction(*solution, SIZE, weights)


def reproject(scene, xy, known, frame):
    """Return the static paths (N, D, T, 2) of chains (N, T, 2) that start in a frame."""
    queries = FrameQueries(np.full(len(xy), frame), xy[:, frame])
    points = scene.propose_points(queries, xy, known, np.ones(known.shape))
    return scene.reproject(points, np.arange(FRAMES))


def test_static_point_is_reprojected_where_its_chain_is_lost(projections, static_scene):
    """Each chain is correct within 6 frames of its query and wrong elsewhere."""
    xy = projections[300:].copy()
    known = np.abs(np.arange(FRAMES) - 30)[None].repeat(100, 0) <= 6
    xy[~known] = 0
    error = np.linalg.norm(
        reproject(static_scene, xy, known, 30)[:, 0] - projections[300:], axis=-1
    )
    displacement = np.linalg.norm(projections[300:] - projections[300:, [30]], axis=-1)
    assert np.median(displacement[:, [0, -1]]) > 8
    assert np.median(error) < 0.5 and np.quantile(error, 0.9) < 2
    assert error[:, 30].max() < 0.1


def test_a_camera_that_travels_forward_is_reconstructed():
    rng = np.random.default_rng(0)
    points = rng.uniform((-3, -2, 3.5), (3, 2, 20), (300, 1, 3))
    moved = points - np.outer(np.linspace(0, 1.5, FRAMES), (0, 0, 1))
    xy = np.float32(90 * moved[..., :2] / moved[..., 2:] + np.divide(SIZE[::-1], 2))
    known = np.ones(xy.shape[:2], bool)
    paths = reproject(reconstruct(xy, known), xy, known, 0)[:, 0]
    assert np.quantile(np.linalg.norm(paths - xy, axis=-1)[:, -1], 0.95) < 0.5


def test_static_camera_gives_constant_positions():
    rng = np.random.default_rng(0)
    xy = rng.uniform(0, 96, (50, 1, 2)).repeat(FRAMES, 1).astype(np.float32)
    known = np.ones((50, FRAMES), bool)
    scene = reconstruct(xy, known)
    assert np.abs(reproject(scene, xy, known, 0) - xy[:, None]).max() < 0.05


def test_reconstruction_is_cached_in_the_run(small_store, tmp_path):
    """It is recomputed if the file is corrupted or the flow has changed."""
    store = Store(shutil.copytree(small_store.run, tmp_path / "run"))
    file = store.folder / "structure.npz"
    first = SceneAnalysis(store).reconstruction
    written = file.read_bytes()
    file.write_bytes(written[:-100])
    for _ in range(2):
        reloaded = SceneAnalysis(store).reconstruction
        assert np.array_equal(reloaded.cameras, first.cameras)
        assert np.array_equal(reloaded.points, first.points)
        assert file.read_bytes() == written
    store.manifest["stages"]["flow"]["key"] = "other"
    assert SceneAnalysis(store).reconstruction and file.read_bytes() != written


def test_reconstruction_is_independent_of_the_thread_count(projections):
    """The result is cached, so it must be bitwise equal whichever command computes it first."""
    results = []
    for count in (1, 2):
        with torch_threads(count):
            results.append(reconstruct(projections[:100], np.ones((100, FRAMES), bool)))
    assert np.array_equal(results[0].cameras, results[1].cameras)
