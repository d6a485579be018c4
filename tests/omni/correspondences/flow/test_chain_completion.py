"""Gap filling and smoothing of flow chains."""

import numpy as np
import pytest

from omni.correspondences.flow.chaining import LOST, STRICT, UNVERIFIED, Chains, complete_chains
from omni.correspondences.smoothing import smooth_positions
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.gaps import bridge_gaps

FRAMES = 20
TIMES = np.arange(FRAMES)
GAP = slice(7, 13)
SIZE = (48, 64)
STATIC_CAMERA = GlobalAffineMotion(np.tile(np.eye(3)[:2], (FRAMES, 1, 1)), SIZE)


def make_curves(count=4):
    """Create smooth, strongly curved paths (N, T, 2)."""
    phase = np.arange(count)[:, None] + TIMES / 3
    return np.stack([30 + 12 * np.cos(phase), 20 + 9 * np.sin(phase)], -1)


def make_lines(count=4):
    speed = np.random.default_rng(0).uniform(-2, 2, (count, 1, 2))
    return 30 + speed * TIMES[:, None]


def make_levels(count=4, gap_level=LOST):
    level = np.full((count, FRAMES), STRICT)
    level[:, GAP] = gap_level
    return level


def corrupt_lost(xy, level, value=70.0):
    """Replace lost positions with an arbitrary value."""
    return np.where((level == LOST)[..., None], value, xy)


def make_chains(xy, level, frames, sigma=0.3):
    """Create chains as `chain_flows` would return them."""
    chains = Chains.start(FRAMES, frames, xy[np.arange(len(xy)), frames].astype(np.float32))
    known = level > UNVERIFIED
    chains.xy[:] = xy.transpose(1, 0, 2)
    chains.level[:] = level.T
    chains.sigma[:] = np.where(known, np.where(level == STRICT, sigma, 3.0), np.inf).T
    chains.sigma[frames, np.arange(len(xy))] = 0
    return chains


def test_gaps_are_linear():
    level = make_levels()
    np.testing.assert_allclose(
        bridge_gaps(corrupt_lost(make_lines(), level), level > LOST), make_lines(), atol=1e-4
    )
    curved = bridge_gaps(corrupt_lost(make_curves(), level), level > LOST)
    np.testing.assert_allclose(np.diff(curved[:, 6:14], 2, axis=1), 0, atol=1e-4)
    np.testing.assert_allclose(curved[:, [6, 13]], make_curves()[:, [6, 13]], atol=1e-4)


def test_position_is_constant_beyond_known_frames():
    truth = make_curves()
    level = np.full((4, FRAMES), LOST)
    level[:, 5:10] = STRICT
    plain = bridge_gaps(corrupt_lost(truth, level), level > LOST)
    np.testing.assert_allclose(plain[:, :5], np.repeat(truth[:, 5:6], 5, 1), atol=1e-4)
    np.testing.assert_allclose(plain[:, 10:], np.repeat(truth[:, 9:10], 10, 1), atol=1e-4)


def test_multiple_gaps_are_bridged_independently():
    truth = make_curves()
    level = np.where(np.random.default_rng(1).uniform(size=(4, FRAMES)) < 0.5, LOST, STRICT)
    level[:, 3] = STRICT
    alone = [
        bridge_gaps(corrupt_lost(truth, level)[n : n + 1], level[n : n + 1] > LOST)
        for n in range(4)
    ]
    np.testing.assert_array_equal(
        bridge_gaps(corrupt_lost(truth, level), level > LOST), np.concatenate(alone)
    )


@pytest.mark.parametrize("frame", [0, 9, 19])
def test_a_smoothed_path_passes_through_the_query(frame):
    rng, frames = np.random.default_rng(2), np.full(40, frame)
    noisy = make_curves(40) + rng.normal(0, 0.4, (40, FRAMES, 2))
    query, sigma = make_curves(40)[:, frame], np.full((40, FRAMES), 0.4)
    curves = smooth_positions(noisy, sigma, frames, query, STATIC_CAMERA, smoothing=0.2)
    assert np.linalg.norm(curves[:, frame] - query, axis=-1).max() < 0.1
    assert np.linalg.norm(noisy - make_curves(40), axis=-1).mean() > 0.4


def test_completing_a_chain_keeps_its_known_positions():
    truth, level, frames = make_curves(), make_levels(), np.zeros(4, int)
    chains = make_chains(corrupt_lost(truth, level), level, frames)
    completed, known = complete_chains(chains, STATIC_CAMERA), level == STRICT
    np.testing.assert_allclose(completed[known], truth[known], atol=1e-3)


def test_point_lost_after_its_query_is_static():
    truth, frames = make_curves(), np.array([3, 0, 19, 10])
    level = np.full((4, FRAMES), LOST)
    level[np.arange(4), frames] = STRICT
    chains = make_chains(corrupt_lost(truth, level), level, frames)
    query = truth[np.arange(4), frames]
    static = complete_chains(chains, STATIC_CAMERA)
    np.testing.assert_allclose(static, np.repeat(query[:, None], FRAMES, 1), atol=1e-3)


def test_an_unverified_chain_extends_a_path_but_never_bridges_a_gap():
    truth, frames = make_lines(), np.full(4, 5)
    level = np.full((4, FRAMES), STRICT)
    level[:, GAP] = level[:, 16:] = UNVERIFIED
    unverified = truth.copy()
    unverified[:, GAP] += 6
    completed = complete_chains(make_chains(unverified, level, frames), STATIC_CAMERA)
    error = np.linalg.norm(completed - truth, axis=-1)
    assert error[:, 16:].max() < 0.3, "the chain is used at the end"
    assert error[:, GAP].max() < 2, "the gap is interpolated"


@pytest.fixture(scope="module")
def shaky_camera():
    """Create a camera that rotates, zooms and shifts by several pixels per frame."""
    rng = np.random.default_rng(4)
    maps = np.eye(3)[:2] + rng.normal(0, 0.02, (FRAMES, 2, 3))
    maps[..., 2] += rng.normal(0, 0.1, (FRAMES, 2))
    return GlobalAffineMotion(maps, SIZE)


def test_bridging_preserves_camera_shake(shaky_camera):
    stabilized, level, frames = make_lines(), make_levels(), np.zeros(4, int)
    truth = shaky_camera.restore(stabilized, TIMES)
    assert np.abs(np.diff(truth - stabilized, axis=1)).mean() > 2, "the camera shakes"
    chains = make_chains(corrupt_lost(truth, level), level, frames)
    np.testing.assert_allclose(complete_chains(chains, shaky_camera), truth, atol=0.02)
    np.testing.assert_allclose(shaky_camera.stabilize(truth), stabilized, atol=1e-3)


def test_smoothing_preserves_camera_shake(shaky_camera):
    frames = np.array([0, 7, 13, 19])
    truth, points = shaky_camera.restore(make_lines(), TIMES), np.arange(4)
    query = truth[points, frames]
    curves = smooth_positions(
        truth, np.full((4, FRAMES), 0.3), frames, query, shaky_camera, smoothing=0.2
    )
    np.testing.assert_allclose(curves, truth, atol=0.1)
