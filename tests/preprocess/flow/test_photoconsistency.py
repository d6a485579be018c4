import cv2
import numpy as np
import pytest
from flow_images import compute_reference_cost, make_texture

from omni.preprocess.flow.frame import Frame, matching_features
from omni.preprocess.flow.guided_filter import GuidedFilter
from omni.preprocess.flow.matching import compute_warped_cost
from omni.preprocess.flow.photoconsistency import (
    PhotoConsistency,
    _differentiate_flow,
    _extrapolate_neighbors,
)
from omni.preprocess.flow.warp import pixel_grid, sample

SIZE = (96, 128)
SQUARE = np.s_[30:66, 40:90]
MOTION = np.float32([[-2, 1], [5, -3]])
"""Pixels by which the background and the square move."""


@pytest.fixture(scope="module")
def scene():
    """Return two frames of a square moving over a background, the true flow and the square mask."""
    background, foreground, mask = (
        make_texture(SIZE),
        make_texture(SIZE, 1),
        np.zeros(SIZE, np.uint8),
    )
    mask[SQUARE] = 1
    moved = [
        cv2.warpAffine(image, np.float32([[1, 0, dx], [0, 1, dy]]), SIZE[::-1])
        for image, (dx, dy) in ((background, MOTION[0]), (foreground, MOTION[1]), (mask, MOTION[1]))
    ]
    first = np.where(mask[..., None] == 1, foreground, background)
    second = np.where(moved[2][..., None] == 1, moved[1], moved[0])
    return first, second, MOTION[mask], mask == 1


@pytest.fixture
def pair():
    """Return two strongly textured frames with independent noise."""
    rng = np.random.default_rng(0)
    noise = rng.integers(0, 256, (2, *SIZE, 3), dtype=np.uint8)
    return [cv2.addWeighted(make_texture(SIZE), 0.5, n, 0.5, 0) for n in noise]


def make_consistency(first, second):
    return PhotoConsistency(Frame(first), Frame(second))


def boundary_band(mask, width):
    kernel = np.ones((2 * width + 1, 2 * width + 1))
    return cv2.morphologyEx(mask.astype(np.uint8), cv2.MORPH_GRADIENT, kernel) > 0


def test_only_the_true_flow_has_zero_cost(scene):
    first, second, truth, mask = scene
    consistency = make_consistency(first, second)
    inner = mask & ~boundary_band(mask, 7)
    assert consistency.cost(truth)[inner].max() < 0.1
    assert consistency.cost(truth + np.float32([1, 0]))[inner].min() > 1


def test_propagation_restores_a_blurred_motion_boundary(scene):
    first, second, truth, mask = scene
    leaked = cv2.blur(truth, (11, 11))
    sharp = make_consistency(first, second).propagate(leaked)
    near = boundary_band(mask, 6)
    before, after = (np.linalg.norm(flow - truth, axis=-1)[near] > 1 for flow in (leaked, sharp))
    assert before.mean() > 0.5
    assert after.mean() < 0.35 * before.mean(), "most remaining errors are occluded pixels"


def test_propagation_covers_the_documented_distance(scene):
    first, second, truth, _ = scene
    corrupted = truth.copy()
    corrupted[:, 100:118] = 30
    sharp = make_consistency(first, second).propagate(corrupted)
    assert (np.abs(sharp - truth).max(-1)[10:-10, 100:118] < 0.1).mean() > 0.9


@pytest.mark.parametrize("hole", [np.s_[24:72, 58:70], np.s_[42:54, 40:88]])
def test_propagation_extrapolates_rotating_flow(hole):
    first, rotation = make_texture(SIZE), cv2.getRotationMatrix2D((64, 48), 15, 1)
    truth = cv2.transform(pixel_grid(SIZE), rotation) - pixel_grid(SIZE)
    corrupted = truth.copy()
    corrupted[hole] = 30
    actual = make_consistency(first, cv2.warpAffine(first, rotation, SIZE[::-1])).propagate(
        corrupted
    )
    assert (np.linalg.norm(actual - truth, axis=-1)[hole] < 0.5).mean() > 0.8


def test_selection_applies_penalties_and_prefers_the_first_on_ties(scene):
    first, second, truth, mask = scene
    consistency = make_consistency(first, second)
    wrong = truth + np.float32([3, 0])
    inner = mask & ~boundary_band(mask, 7)
    assert (consistency.choose(wrong, truth) == truth)[inner].all()
    assert (consistency.choose(truth, truth + 0) == truth).all()
    assert (consistency.choose(wrong, truth, 1000) == wrong).all()


def test_propagation_changes_nothing_without_texture():
    gray = np.full((*SIZE, 3), 90, np.uint8)
    flow = np.random.default_rng(0).normal(0, 3, (*SIZE, 2)).astype(np.float32)
    np.testing.assert_array_equal(make_consistency(gray, gray).propagate(flow), flow)


@pytest.mark.parametrize("size", [(1, 1), (2, 40), (33, 5)])
def test_tiny_frames_give_finite_flow(size):
    images = np.random.default_rng(0).integers(0, 256, (2, *size, 3), dtype=np.uint8)
    flow = make_consistency(*images).propagate(np.ones((*size, 2), np.float32))
    assert flow.shape == (*size, 2) and np.isfinite(flow).all()


def test_matching_cost_is_the_truncated_color_and_gradient_difference(pair):
    source, target = map(matching_features, pair)
    flow = np.random.default_rng(1).integers(-40, 40, (*SIZE, 2)).astype(np.float32) / 8
    expected = compute_reference_cost(source, np.rint(sample(target.astype(np.float32), flow)))
    np.testing.assert_array_equal(compute_warped_cost(source, target, flow), expected)
    assert expected.max() == 20 and expected.min() < 4, "covers truncated and untruncated costs"


@pytest.mark.parametrize("radius", [1, 3])
def test_cost_equals_the_guided_filter(pair, radius):
    source, target = map(matching_features, pair)
    flow = np.random.default_rng(1).normal(0, 4, (*SIZE, 2)).astype(np.float32)

    def mean(values):
        return cv2.blur(values, (2 * radius + 1, 2 * radius + 1))

    cost = compute_warped_cost(source, target, flow)
    guide = source[..., 0].astype(np.float32)
    variance = mean(guide**2) - mean(guide) ** 2 + 25
    slope = (mean(cost * guide) - mean(guide) * mean(cost)) / variance
    expected = mean(slope) * guide + mean(mean(cost) - slope * mean(guide))
    actual = PhotoConsistency(*map(Frame, pair), radius).cost(flow)
    np.testing.assert_allclose(actual, expected, atol=1e-3)


@pytest.mark.parametrize("value", [np.nan, -np.inf, np.inf, 1e30])
def test_invalid_flow_reads_a_corner_of_the_target(pair, value):
    source, target = map(matching_features, pair)
    expected = compute_reference_cost(source, target[-1, -1] if value > 0 else target[0, 0])
    actual = compute_warped_cost(source, target, np.full((*SIZE, 2), value))
    np.testing.assert_array_equal(actual, expected)


def test_propagation_and_selection_match_a_reference_and_preserve_their_input(pair):
    flow = np.random.default_rng(2).normal(0, 4, (*SIZE, 2)).astype(np.float32)
    consistency, original, expected = make_consistency(*pair), flow.copy(), flow
    min_cost = consistency.cost(flow) - np.float32(0.5)
    for distance in (12, 6, 3):
        for candidate in list(
            _extrapolate_neighbors(expected, _differentiate_flow(flow), distance)
        ):
            cost = consistency.cost(candidate)
            expected = np.where((cost < min_cost)[..., None], candidate, expected)
            min_cost = np.minimum(cost, min_cost)
    np.testing.assert_array_equal(consistency.propagate(flow), expected)
    for other, penalty in (flow + 1, 0.5), (flow * 2, -0.3):
        is_better = consistency.cost(other) + penalty < consistency.cost(flow)
        best = np.where(is_better[..., None], other, flow)
        np.testing.assert_array_equal(consistency.choose(flow, other, penalty), best)
    np.testing.assert_array_equal(flow, original)


@pytest.mark.parametrize("size", [(1, 1), (2, 9), (7, 3), (8, 8)])
def test_guided_filter_mirrors_images_as_small_as_its_window(size):
    values = np.random.default_rng(0).random(size, np.float32)
    expected = cv2.blur(cv2.blur(values, (7, 7)), (7, 7))  # a plain guide has no edges to keep
    np.testing.assert_allclose(GuidedFilter(np.zeros(size), 3).apply(values), expected, atol=1e-6)


def test_candidates_are_shifted_copies_where_the_flow_has_no_slope():
    flow = np.zeros((40, 44, 2), np.float32)
    flow[0, 20], flow[20, -1], flow[-1, 8], flow[8, 0] = (1, 2), (3, 4), (5, 6), (7, 8)
    padded = np.pad(flow, ((3, 3), (3, 3), (0, 0)), "edge")
    expected = [padded[y : y + 40, x : x + 44] for y, x in ((3, 0), (3, 6), (0, 3), (6, 3))]
    candidates = _extrapolate_neighbors(flow, _differentiate_flow(flow), 3)
    np.testing.assert_array_equal(list(candidates), expected)
