import numpy as np
import pytest
from scipy.ndimage import map_coordinates

from omni.preprocess.consistency.cycle import check_consistency
from omni.preprocess.flow.tensors import upload
from omni.storage.codec import Consistency, upsample_map
from omni.storage.store import UNKNOWN_LABEL

SIZE = 24, 32


def constant_flow(dx, dy=0):
    return np.broadcast_to(np.float32([dx, dy]), (*SIZE, 2)).copy()


def check(forward, backward, threshold=1.5, labels=None, spacing=1):
    """Check one pair of NumPy flows."""
    flows = (upload([flow], "cpu") for flow in (forward, backward))
    labels = labels and [upload([image[..., None]], "cpu") for image in labels]
    checks = check_consistency(*flows, SIZE, threshold, labels, spacing)
    return Consistency(*(values[0].numpy() for values in vars(checks).values()))


def compose(first, second):
    ends = np.indices(SIZE) + first.transpose(2, 0, 1)[::-1]
    axes = [map_coordinates(second[..., axis], ends, order=1, mode="nearest") for axis in (0, 1)]
    return first + np.dstack(axes)


def compute_second_error(forward, backward):
    return np.linalg.norm(compose(compose(forward, backward), forward) - forward, axis=-1)


def test_cycle_error_is_the_round_trip_distance():
    assert check(constant_flow(3, -2), constant_flow(-3, 2)).error.max() < 1e-6
    np.testing.assert_allclose(check(constant_flow(3, 0), constant_flow(0, 4)).error, 5, atol=1e-5)


def test_targets_outside_the_frame_are_invalid():
    valid = check(constant_flow(10), constant_flow(-10), 1.5).valid
    columns = np.flatnonzero(valid.all(axis=0))
    assert columns.tolist() == list(range(22)), "31.5 lies in a frame 32 wide, 32.5 does not"
    assert not valid[:, 22:].any()


def make_occluder_flows():
    """Return flows for a block in columns 8..15 that moves right and occludes columns 16..23."""
    forward, backward = constant_flow(0), constant_flow(0)
    forward[:, 8:16] = 8, 0
    backward[:, 16:24] = -8, 0
    return forward, backward


def test_double_cycle_finds_exactly_the_points_behind_an_occluder():
    consistency = check(*make_occluder_flows(), threshold=1.5)
    expected = np.zeros(SIZE, bool)
    expected[:, 16:24] = True
    np.testing.assert_array_equal(consistency.occluded, expected)
    np.testing.assert_array_equal(consistency.error > 1.5, expected)
    assert consistency.valid.all()


def test_random_flow_is_not_marked_as_occluded():
    forward, backward = constant_flow(0), constant_flow(9, 3)
    backward[:, ::2] *= -1
    forward[:, ::3] = 0, 7
    second = compute_second_error(forward, backward)
    consistency = check(forward, backward, 1.5)
    assert not consistency.occluded[second >= 1.5].any()
    assert (consistency.error > 1.5).mean() > 0.9


def test_labels_agree_where_the_landing_label_is_the_same_or_unknown():
    source = np.zeros(SIZE, np.uint8)
    source[:, 4:8] = 1
    target = np.zeros(SIZE, np.uint8)
    target[:, 6:10] = 1
    target[10] = UNKNOWN_LABEL
    assert check(constant_flow(2), constant_flow(-2), labels=(source, target)).valid[:, :-2].all()
    disagree = ~check(constant_flow(0), constant_flow(0), labels=(source, target)).valid
    assert disagree[0].tolist() == [c in (4, 5, 8, 9) for c in range(32)]
    assert not disagree[10].any()
    coarse = constant_flow(0)[::2, ::2]
    valid = check(coarse, coarse, labels=(source, target), spacing=2).valid
    np.testing.assert_array_equal(valid, ~disagree[::2, ::2])


@pytest.mark.parametrize("spacing", [1, 2])
def test_errors_equal_the_norms_of_both_cycles_of_the_upsampled_flows(spacing):
    nodes = np.s_[::spacing, ::spacing]
    noise = np.random.default_rng(0).normal(0, 3, (2, *SIZE, 2)).astype(np.float32)
    stored = [flow[nodes].copy() for flow in noise]
    forward, backward = (upsample_map(flow, SIZE) for flow in stored)
    first = np.linalg.norm(compose(forward, backward), axis=-1)[nodes]
    second = compute_second_error(forward, backward)[nodes]
    consistency = check(*stored, spacing=spacing)
    np.testing.assert_allclose(consistency.error, first, atol=1e-4)
    expected = (first > 2.25) & (second < 1.5) & consistency.valid
    np.testing.assert_array_equal(consistency.occluded, expected)
