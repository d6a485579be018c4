"""The depth order of objects follows from their occlusions."""

import numpy as np
import pytest

from omni.apps.layers.depth_order import find_occlusions, order_by_occlusion


def draw_crossing(order, offset):
    """Let squares 1 and 2, the lower by `offset` pixels, pass each other; the last is in front."""
    labels = np.zeros((9, 60, 100), np.uint8)
    for t in range(9):
        for label in order:
            y, x = (5, 5 + 8 * t) if label == 1 else (5 + offset, 70 - 8 * t)
            labels[t, y : y + 20, x : x + 20] = label
    return dict(enumerate(labels))


@pytest.mark.parametrize(("back", "front"), [(1, 2), (2, 1)])
def test_an_occlusion_overrides_the_guess(back, front):
    occlusions = find_occlusions(draw_crossing((back, front), 8))
    assert list(order_by_occlusion([1, 2], occlusions).items()) == [(back, set()), (front, {back})]


@pytest.mark.parametrize("offset", [20, 30])
def test_objects_that_only_touch_or_stay_apart_have_no_order(offset):
    assert not find_occlusions(draw_crossing((1, 2), offset))


def test_the_order_is_transitive():
    assert order_by_occlusion([1, 2, 3], {(1, 2), (2, 3)})[1] == {2, 3}
