import cv2
import numpy as np
import pytest
from pictures import pale_cells, shifted, texture

from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.mixed import MixedFlow


class Learned:
    """Stands in for a learned method: one flow for all pixels. Keeps the targets that it saw."""

    name, workers, batch = "learned-1", 1, 1

    def __init__(self, *flow):
        self.flow, self.seen = np.float32(flow), []

    def estimate(self, image1, image2, flow_init=None):
        self.seen.append(image2)
        return np.broadcast_to(self.flow, (*image1.shape[:2], 2)).copy()


@pytest.mark.parametrize("flow_init", [None, np.zeros((96, 128, 2), np.float32)])
def test_a_learned_flow_is_refined_and_finds_what_nothing_else_does(flow_init):
    image = texture((96, 128))
    flow = MixedFlow(Learned(38.5, 1)).estimate(image, shifted(image, 40, 0), flow_init)
    assert np.median(np.abs(flow[20:-20, :70] - np.float32([40, 0]))) < 0.2


@pytest.mark.parametrize("wrong", [(25, -25), (np.nan, np.inf)])
@pytest.mark.parametrize("flow_init", [None, np.full((96, 128, 2), 2, np.float32)])
def test_a_wrong_learned_flow_does_no_harm(flow_init, wrong):
    image = texture((96, 128))
    images = image, shifted(image, 2, 0)
    flows = [one.estimate(*images, flow_init) for one in (DisFlow(), MixedFlow(Learned(*wrong)))]
    error = [np.abs(flow[20:-20, 20:-20] - np.float32([2, 0])).mean() for flow in flows]
    assert error[1] < error[0] + 0.02


def test_a_preferred_network_wins_at_equal_cost():
    """Stripes moved by nearly a period look the same as if they had moved back a little."""
    x = np.arange(160) + np.zeros((96, 1))
    image = (127 + 100 * np.sin(2 * np.pi * x / 16))[..., None].repeat(3, 2).astype(np.uint8)
    plain, mixed = (
        np.median(provider.estimate(image, shifted(image, 14, 0))[20:-20, 30:-30, 0])
        for provider in (DisFlow(), MixedFlow(Learned(13, 0), prefer_learned=True))
    )
    assert abs(plain + 2) < 0.5 and abs(mixed - 14) < 0.5


def test_a_network_that_blurs_motion_boundaries_is_no_worse_than_dis():
    first, patch = texture((96, 128)), texture((40, 40), 1)
    second, truth = first.copy(), np.zeros((96, 128, 2), np.float32)
    first[28:68, 40:80] = second[28:68, 43:83] = patch
    truth[28:68, 40:80, 0] = 3
    blurry = Learned(*cv2.GaussianBlur(truth, (0, 0), 8))
    classical, mixed, preferred = (
        (np.linalg.norm(provider.estimate(first, second) - truth, axis=-1) > 0.25).mean()
        for provider in (DisFlow(), MixedFlow(blurry), MixedFlow(blurry, prefer_learned=True))
    )
    assert mixed < classical + 0.002 < preferred


def test_a_learned_flow_gives_hidden_points_no_way_forth_and_back():
    """A network finds one for anything. By it they would be called visible."""
    first = texture((128, 160))
    second, hidden = shifted(first, 2, 0), np.s_[40:88, 56:104]
    second[hidden] = texture((128, 160), 1)[hidden]
    flow = MixedFlow(Learned(12, 0)).estimate(first, second)
    taken = np.abs(flow[46:82, 60:86] - np.float32([12, 0])).max(-1) < 4
    assert taken.mean() < 0.2


@pytest.mark.parametrize("gain", [1, 7], ids=["as filmed", "stretched with their noise"])
def test_pale_cells_move_although_the_network_takes_them_to_rest(gain):
    images, where, motion = pale_cells(gain)
    flow = MixedFlow(Learned(0, 0)).estimate(*images)
    assert np.linalg.norm(flow[where] - motion, axis=1).mean() < 0.5


def test_light_is_evened_for_the_choice_but_not_for_the_network():
    image, learned = texture((96, 128)), Learned(25, -25)
    darker = cv2.convertScaleAbs(shifted(image, 4, 0), alpha=0.5)
    flow = MixedFlow(learned).estimate(image, darker)
    assert np.abs(flow[20:-20, 20:-20] - np.float32([4, 0])).mean() < 0.05
    np.testing.assert_array_equal(learned.seen, [darker])


@pytest.mark.parametrize("size", [(1, 1), (1, 50), (7, 5), (300, 2), (31, 33)])
def test_tiny_frames_give_finite_flow_of_their_size(size):
    flow = MixedFlow(Learned(1, 0)).estimate(texture(size), texture(size, 1))
    assert flow.shape == (*size, 2) and np.isfinite(flow).all()
