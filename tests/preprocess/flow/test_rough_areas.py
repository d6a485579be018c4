"""Sharpening flow only where it is rough gives the flow of sharpening it everywhere."""

import cv2
import numpy as np
import pytest

from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.rough_areas import find_rough_boxes

SIZE = 192, 320


def make_texture(seed, size):
    noise = np.random.default_rng(seed).normal(size=(*size, 3)).astype(np.float32)
    return (128 + 250 * cv2.GaussianBlur(noise, (0, 0), 1.5)).clip(0, 255).astype(np.uint8)


def test_smooth_flow_has_no_boxes_however_fast_it_is():
    y, x = np.indices(SIZE, np.float32)
    assert find_rough_boxes(np.dstack([30 + 0.02 * x, 0.03 * y - 0.01 * x])) == []


def test_boxes_are_disjoint_and_hold_every_motion_boundary():
    flow = np.zeros((*SIZE, 2), np.float32)
    flow[20:50, 20:50] = flow[150:, 290:] = 5
    count = np.zeros(SIZE, int)
    for box in find_rough_boxes(flow):
        count[box] += 1
    assert count.max() == 1 and count[flow.any(-1)].all() and count.mean() < 0.25


@pytest.mark.parametrize("pan", [0, 14])
@pytest.mark.parametrize("left", [2, 140, 262])
def test_a_moving_square_is_as_sharp_as_at_the_full_effort(pan, left):
    ground = make_texture(0, (SIZE[0], SIZE[1] + 20))
    first, second = ground[:, pan:][:, : SIZE[1]].copy(), ground[:, : SIZE[1]].copy()
    first[70:110, left : left + 40] = second[76:116, left + 5 : left + 45] = make_texture(
        1, (40, 40)
    )
    truth = np.full((*SIZE, 2), (pan, 0), np.float32)
    truth[70:110, left : left + 40] = 5, 6
    full, spared = (
        np.hypot(*(DisFlow(spares_smooth_flow=spares).estimate(first, second) - truth).T).T < 0.5
        for spares in (False, True)
    )
    square = np.s_[70:110, left : left + 40]
    assert spared[square].mean() > max(0.8, full[square].mean() - 0.03)
    assert spared.mean() > full.mean() - 0.01
