import cv2
import numpy as np
import pytest
from flow_images import FixedNetwork, make_faint_cells, make_texture, translate

from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.mixed import MixedFlow


@pytest.mark.parametrize("flow_init", [None, np.zeros((96, 128, 2), np.float32)])
def test_learned_flow_is_refined_and_recovers_large_motion(flow_init):
    image = make_texture((96, 128))
    flow = MixedFlow(FixedNetwork(38.5, 1)).estimate(image, translate(image, 40, 0), flow_init)
    assert np.median(np.abs(flow[20:-20, :70] - np.float32([40, 0]))) < 0.2


@pytest.mark.parametrize("flow_init", [None, np.full((96, 128, 2), 2, np.float32)])
def test_a_wrong_learned_flow_does_no_harm(flow_init):
    image = make_texture((96, 128))
    images = image, translate(image, 2, 0)
    flows = [
        provider.estimate(*images, flow_init)
        for provider in (DisFlow(), MixedFlow(FixedNetwork(25, -25)))
    ]
    error = [np.abs(flow[20:-20, 20:-20] - np.float32([2, 0])).mean() for flow in flows]
    assert error[1] < error[0] + 0.02


def test_the_flow_of_dis_is_kept_where_both_agree():
    image = make_texture((96, 128))
    images = image, translate(image, 2.5, 0), np.full((96, 128, 2), 1, np.float32)
    mixed, dis = (flow.estimate(*images) for flow in (MixedFlow(FixedNetwork(2, 0)), DisFlow()))
    np.testing.assert_array_equal(mixed[10:-10, 10:-10], dis[10:-10, 10:-10])


def test_a_network_that_blurs_motion_boundaries_is_no_worse_than_dis():
    first, patch = make_texture((96, 128)), make_texture((40, 40), 1)
    second, truth = first.copy(), np.zeros((96, 128, 2), np.float32)
    first[28:68, 40:80] = second[28:68, 43:83] = patch
    truth[28:68, 40:80, 0] = 3
    blurry = FixedNetwork(*cv2.GaussianBlur(truth, (0, 0), 8))
    classical, mixed = (
        (np.linalg.norm(provider.estimate(first, second) - truth, axis=-1) > 0.25).mean()
        for provider in (DisFlow(), MixedFlow(blurry))
    )
    assert mixed < classical + 0.002


def test_learned_flow_is_rejected_at_occlusions():
    """Networks predict consistent flow at occlusions, which would mark the points as visible."""
    first = make_texture((128, 160))
    second, occluded = translate(first, 2, 0), np.s_[40:88, 56:104]
    second[occluded] = make_texture((128, 160), 1)[occluded]
    flow = MixedFlow(FixedNetwork(12, 0)).estimate(first, second)
    uses_learned = np.abs(flow[46:82, 60:86] - np.float32([12, 0])).max(-1) < 4
    assert uses_learned.mean() < 0.2


@pytest.mark.parametrize("gain", [1, 7], ids=["original", "contrast stretched"])
def test_faint_cells_move_although_the_network_predicts_zero_flow(gain):
    images, centers, motion = make_faint_cells(gain)
    flow = MixedFlow(FixedNetwork(0, 0)).estimate(*images)
    assert np.linalg.norm(flow[centers] - motion, axis=1).mean() < 0.5


def test_exposure_is_matched_for_selection_but_not_for_the_network():
    image, learned = make_texture((96, 128)), FixedNetwork(25, -25)
    darker = cv2.convertScaleAbs(translate(image, 4, 0), alpha=0.5)
    flow = MixedFlow(learned).estimate(image, darker)
    assert np.abs(flow[20:-20, 20:-20] - np.float32([4, 0])).mean() < 0.05
    np.testing.assert_array_equal(learned.inputs[0][1], darker)


@pytest.mark.parametrize("size", [(1, 1), (1, 50), (7, 5), (300, 2), (31, 33)])
def test_tiny_frames_give_finite_flow_of_their_size(size):
    flow = MixedFlow(FixedNetwork(1, 0)).estimate(make_texture(size), make_texture(size, 1))
    assert flow.shape == (*size, 2) and np.isfinite(flow).all()
