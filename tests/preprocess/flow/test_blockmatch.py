import cv2
import numpy as np
import pytest
from flow_images import compute_reference_cost, make_texture

from omni.preprocess.flow.blockmatch import _DISPLACEMENTS, block_match
from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.frame import matching_features

SIZE = (256, 320)
SQUARE = np.s_[100:124, 60:84]
INNER = np.s_[104:120, 64:80]


def make_moving_square(motion):
    """Render two frames of a small square that moves over a static background."""
    first, foreground = make_texture(SIZE), make_texture(SIZE, 1)
    second, (dx, dy) = first.copy(), motion
    first[SQUARE] = foreground[SQUARE]
    second[100 + dy : 124 + dy, 60 + dx : 84 + dx] = foreground[SQUARE]
    return first, second


@pytest.mark.parametrize("motion", [(30, 0), (-26, 18), (2, -32)])
def test_small_object_is_found_within_the_search_radius(motion):
    flow = block_match(*make_moving_square(motion))
    assert flow.shape == (*SIZE, 2) and flow.dtype == np.float32
    assert np.abs(np.median(flow[INNER], axis=(0, 1)) - motion).max() <= 1
    assert np.median(np.abs(flow[:90]), axis=(0, 1)).max() == 0, "the background stands still"


def test_search_radius_scales_with_the_short_side():
    large = [cv2.resize(image, (640, 512)) for image in make_moving_square((30, 0))]
    flow = block_match(*large)
    assert np.abs(np.median(flow[208:240, 128:160], axis=(0, 1)) - (60, 0)).max() <= 2


def test_textureless_frames_give_zero_flow():
    gray = np.full((70, 90, 3), 120, np.uint8)
    assert (block_match(gray, gray) == 0).all()


def test_dis_flow_recovers_an_object_that_moves_farther_than_its_size():
    """Coarse-to-fine search alone fails: at the scale of its motion the object has vanished."""
    motion = np.float32([-26, 18])
    flow = DisFlow().estimate(*make_moving_square((-26, 18)))
    assert np.median(np.linalg.norm(flow[INNER] - motion, axis=-1)) < 0.1
    grays = [cv2.cvtColor(image, cv2.COLOR_RGB2GRAY) for image in make_moving_square((-26, 18))]
    search = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_MEDIUM)
    coarse_to_fine = search.calc(*grays, None)
    assert np.median(np.linalg.norm(coarse_to_fine[INNER] - motion, axis=-1)) > 5


@pytest.mark.parametrize("size", [(50, 60), (33, 7), (2, 90)])
def test_result_matches_brute_force_including_ties(size):
    images = make_texture(size), cv2.blur(np.roll(make_texture(size), (1, -2), (0, 1)), (5, 5))
    source, target = map(matching_features, images)
    padded = np.pad(target, ((16, 16), (16, 16), (0, 0)), "edge")
    costs = []
    for dx, dy in _DISPLACEMENTS + 16:
        moved = padded[dy : dy + size[0], dx : dx + size[1]]
        cost = compute_reference_cost(source, moved)
        costs.append(cv2.blur(cost.astype(np.float32), (7, 7)))
    expected = _DISPLACEMENTS[np.argmin(costs, axis=0)]
    np.testing.assert_array_equal(block_match(*images), expected)
