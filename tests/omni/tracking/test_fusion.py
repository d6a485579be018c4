import numpy as np
import pytest

from omni.geometry.affine_motion import GlobalAffineMotion
from omni.tracking.chaining import LOST, STRICT, UNVERIFIED, Chains
from omni.tracking.fusion import FieldEstimate, bridge_gaps, complete_chains, smooth_positions

FRAMES = 20
TIMES = np.arange(FRAMES)
GAP = slice(7, 13)
SIZE = (48, 64)
STILL = GlobalAffineMotion(np.tile(np.eye(3)[:2], (FRAMES, 1, 1)), SIZE)


def path(count=4):
    """(N, T, 2) smooth, strongly curved paths."""
    phase = np.arange(count)[:, None] + TIMES / 3
    return np.stack([30 + 12 * np.cos(phase), 20 + 9 * np.sin(phase)], -1)


def line(count=4):
    speed = np.random.default_rng(0).uniform(-2, 2, (count, 1, 2))
    return 30 + speed * TIMES[:, None]


def levels(count=4, inside=LOST):
    level = np.full((count, FRAMES), STRICT)
    level[:, GAP] = inside
    return level


def spoilt(xy, level, by=70.0):
    """Chains have arbitrary positions where they are lost."""
    return np.where((level == LOST)[..., None], by, xy)


def chains_of(xy, level, frames, sigma=0.3):
    """States as `integrate` leaves them."""
    chains = Chains.start(FRAMES, frames, xy[np.arange(len(xy)), frames].astype(np.float32))
    known = level > UNVERIFIED
    chains.xy[:] = xy.transpose(1, 0, 2)
    chains.level[:] = level.T
    chains.sigma[:] = np.where(known, np.where(level == STRICT, sigma, 3.0), np.inf).T
    chains.error[:] = np.where(known, 0.1, np.inf).T
    chains.num_fused[:] = known.T
    query = frames, np.arange(len(xy))
    chains.sigma[query], chains.error[query] = 0, 0
    return chains


def field_at(xy):
    ones = np.ones(xy.shape[:2], np.float32)
    return FieldEstimate(xy.astype(np.float32), ones, 0 * ones)


@pytest.mark.parametrize("drift", [0.0, 0.4])
def test_a_field_off_by_a_constant_or_drifting_offset_bridges_a_gap_exactly(drift):
    truth, level = path(), levels()
    field = truth + [4.0, -3.0] + drift * TIMES[:, None]
    np.testing.assert_allclose(bridge_gaps(spoilt(truth, level), level > LOST, field), truth, atol=1e-4)


def test_without_a_field_the_bridge_is_a_straight_line_in_time():
    level = levels()
    np.testing.assert_allclose(bridge_gaps(spoilt(line(), level), level > LOST, None), line(), atol=1e-4)
    curved = bridge_gaps(spoilt(path(), level), level > LOST, None)
    np.testing.assert_allclose(np.diff(curved[:, 6:14], 2, axis=1), 0, atol=1e-4)
    np.testing.assert_allclose(curved[:, [6, 13]], path()[:, [6, 13]], atol=1e-4)


def test_beyond_the_known_frames_position_or_offset_is_held():
    truth = path()
    level = np.full((4, FRAMES), LOST)
    level[:, 5:10] = STRICT
    plain = bridge_gaps(spoilt(truth, level), level > LOST, None)
    np.testing.assert_allclose(plain[:, :5], np.repeat(truth[:, 5:6], 5, 1), atol=1e-4)
    np.testing.assert_allclose(plain[:, 10:], np.repeat(truth[:, 9:10], 10, 1), atol=1e-4)
    guided = bridge_gaps(spoilt(truth, level), level > LOST, truth + [3.0, 8.0])
    np.testing.assert_allclose(guided, truth, atol=1e-4)


def test_a_bridge_meets_several_gaps_of_each_track_on_their_own():
    truth = path()
    level = np.where(np.random.default_rng(1).uniform(size=(4, FRAMES)) < 0.5, LOST, STRICT)
    level[:, 3] = STRICT
    np.testing.assert_allclose(
        bridge_gaps(spoilt(truth, level), level > LOST, truth - 2.0), truth, atol=1e-4
    )
    alone = [
        bridge_gaps(spoilt(truth, level)[n : n + 1], level[n : n + 1] > LOST, None) for n in range(4)
    ]
    np.testing.assert_array_equal(
        bridge_gaps(spoilt(truth, level), level > LOST, None), np.concatenate(alone)
    )


@pytest.mark.parametrize("frame", [0, 9, 19])
def test_a_smoothed_path_passes_through_the_query(frame):
    rng, frames = np.random.default_rng(2), np.full(40, frame)
    noisy = path(40) + rng.normal(0, 0.4, (40, FRAMES, 2))
    query, sigma = path(40)[:, frame], np.full((40, FRAMES), 0.4)
    curves = smooth_positions(noisy, sigma, frames, query, STILL)
    assert np.linalg.norm(curves.at_per_point(frames) - query, axis=-1).max() < 0.1
    assert np.linalg.norm(noisy - path(40), axis=-1).mean() > 0.4


def test_chains_are_bridged_along_the_field():
    truth, level, frames = path(), levels(), np.zeros(4, int)
    chains = chains_of(spoilt(truth, level), level, frames)
    guided = complete_chains(chains, STILL, field_at(truth + [3.0, -3.0]))
    straight = complete_chains(chains, STILL)
    error = [np.linalg.norm(xy - truth, axis=-1) for xy in (guided, straight)]
    assert error[0][:, GAP].mean() < 0.3 * error[1][:, GAP].mean()
    assert max(e[level == STRICT].max() for e in error) < 1e-3


def test_a_point_known_at_its_query_alone_stays_there_or_follows_the_field():
    truth, frames = path(), np.array([3, 0, 19, 10])
    level = np.full((4, FRAMES), LOST)
    level[np.arange(4), frames] = STRICT
    chains = chains_of(spoilt(truth, level), level, frames)
    query = truth[np.arange(4), frames]
    still = complete_chains(chains, STILL)
    np.testing.assert_allclose(still, np.repeat(query[:, None], FRAMES, 1), atol=1e-3)
    np.testing.assert_allclose(complete_chains(chains, STILL, field_at(truth + 5)), truth, atol=1e-3)


@pytest.mark.parametrize("with_field", [False, True])
def test_an_unverified_chain_extends_a_path_but_never_bridges_a_gap(with_field):
    truth, frames = line(), np.full(4, 5)
    level = np.full((4, FRAMES), STRICT)
    level[:, GAP] = level[:, 16:] = UNVERIFIED
    unverified = truth.copy()
    unverified[:, GAP] += 6
    field = field_at(np.repeat(truth[:, 5:6], FRAMES, 1)) if with_field else None
    found = complete_chains(chains_of(unverified, level, frames), STILL, field)
    error = np.linalg.norm(found - truth, axis=-1)
    assert error[:, 16:].max() < 0.3, "followed to the end"
    assert error[:, GAP].max() < 2, "bridged: there an unverified chain follows the occluder"


@pytest.fixture(scope="module")
def shaking():
    """Turns, zooms and jumps by several pixels from frame to frame."""
    rng = np.random.default_rng(4)
    maps = np.eye(3)[:2] + rng.normal(0, 0.02, (FRAMES, 2, 3))
    maps[..., 2] += rng.normal(0, 0.1, (FRAMES, 2))
    return GlobalAffineMotion(maps, SIZE)


def test_camera_shake_is_kept_and_bridged_as_if_the_camera_stood_still(shaking):
    stabilised, level, frames = line(), levels(), np.zeros(4, int)
    truth = shaking.restore(stabilised, TIMES)
    assert np.abs(np.diff(truth - stabilised, axis=1)).mean() > 2, "the camera shakes"
    chains = chains_of(spoilt(truth, level), level, frames)
    np.testing.assert_allclose(complete_chains(chains, shaking), truth, atol=0.02)
    field = field_at(shaking.restore(stabilised + [0.2, -0.1], TIMES))
    np.testing.assert_allclose(complete_chains(chains, shaking, field), truth, atol=0.02)
    np.testing.assert_allclose(shaking.stabilize(truth), stabilised, atol=1e-3)


def test_under_a_shaking_camera_too_a_smoothed_path_passes_through_the_query(shaking):
    frames = np.array([0, 7, 13, 19])
    truth, points = shaking.restore(path(), TIMES), np.arange(4)
    query = truth[points, frames]
    curves = smooth_positions(truth, np.full((4, FRAMES), 0.3), frames, query, shaking)
    np.testing.assert_allclose(curves.at_per_point(frames), query, atol=0.1)
    np.testing.assert_allclose(curves.at(TIMES)[points, frames], query, atol=0.1)
