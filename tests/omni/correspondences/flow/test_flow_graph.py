"""Flow sampling, links and connected components."""

import numpy as np
import pytest
from footage import sample_image

from omni.correspondences.flow.graph import FlowGraph, sample_flow
from omni.geometry.coords import pixel_centers
from omni.storage.codec import (
    COARSE_SPACING_PX,
    Consistency,
    decode_flow,
    encode_flow,
    unpack_consistency,
)

QUANTIZATION_PX = 1 / 64
"""Largest rounding error of a stored flow along one axis, pixels."""

CORNERS = np.array([[-1, -1], [-1, 1], [1, -1], [1, 1]])
"""Offsets, in flow samples, that bound the support of bilinear interpolation."""


@pytest.fixture(scope="module")
def graph(small_store):
    return FlowGraph(small_store)


def sample_interior_points(scene, frame, target, square):
    """Sample subpixel points whose four neighbors lie on one layer in both frames."""
    rng = np.random.default_rng(0)
    xy = rng.uniform([2, 2], [30, 22], (4000, 2)).astype(np.float32)
    moved = scene.move(xy, frame, target, square)
    corners = CORNERS * (1 if abs(target - frame) == 1 else COARSE_SPACING_PX)
    in_source = [scene.on_square(xy + corner, frame) == square for corner in corners]
    in_target = [scene.on_square(moved + corner, target) == square for corner in corners]
    inside = ((moved > 1) & (moved < [31, 23])).all(1)
    return xy[np.all(in_source + in_target, axis=0) & inside]


@pytest.mark.parametrize("square", [True, False])
@pytest.mark.parametrize("source, target", [(0, 1), (5, 1), (2, 4)])
def test_advection_matches_true_subpixel_motion(graph, scene, source, target, square):
    xy = sample_interior_points(scene, source, target, square)
    assert len(xy) > 50
    target_xy, error = graph.advect(source, target, xy)
    expected = scene.move(xy, source, target, square)
    np.testing.assert_allclose(target_xy, expected, atol=1.5 * QUANTIZATION_PX)
    assert np.linalg.norm(expected - xy, axis=1).max() > 0.5
    assert error.max() < 4 * QUANTIZATION_PX


def test_cycle_error_of_an_occluded_point_is_the_relative_motion(graph, scene):
    xy = np.random.default_rng(1).uniform([1, 1], [31, 23], (4000, 2)).astype(np.float32)
    target_xy = scene.move(xy, 0, 4, False)
    in_source = [~scene.on_square(xy + corner, 0) for corner in COARSE_SPACING_PX * CORNERS]
    in_target = [scene.on_square(target_xy + corner, 4) for corner in COARSE_SPACING_PX * CORNERS]
    xy, target_xy = (points[np.all(in_source + in_target, axis=0)] for points in (xy, target_xy))
    _, error = graph.advect(0, 4, xy)
    distance = np.linalg.norm(scene.move(target_xy, 4, 0, True) - xy, axis=1)
    assert len(xy) > 20 and distance.min() > 5
    np.testing.assert_allclose(error, distance, atol=4 * QUANTIZATION_PX)


def test_has_pair_requires_both_directions(write_store, scene, tmp_path):
    pairs = [(0, 1), (1, 0), (1, 2), (0, 2), (2, 0)]
    frames = np.stack([scene.frame(t) for t in range(3)])
    flows = {pair: scene.flow(*pair) for pair in [*pairs, (2, 1)]}
    store = write_store(tmp_path, frames, pairs, flows, make_consistency(pairs, scene.size))
    graph = FlowGraph(store)
    assert graph.gaps == [1, 2] and graph.num_frames == 3 and graph.size == scene.size
    known = {(i, j) for i in range(-1, 4) for j in range(-1, 4) if graph.has_pair(i, j)}
    assert known == {(0, 1), (1, 0), (0, 2), (2, 0)}


def make_consistency(pairs, size):
    yes, no = np.ones(size, bool), np.zeros(size, bool)
    return {pair: Consistency(np.zeros(size), no, yes) for pair in pairs}


def test_sigma_is_linear_in_the_cycle_error(graph, small_store):
    last = graph.gaps[-1]
    xy = np.stack([pixel_centers(graph.size).reshape(-1, 2)] * len(graph.gaps)).astype(np.float32)
    result = graph.advect_from_many([last - gap for gap in graph.gaps], last, xy)
    for gap, error, sigma in zip(graph.gaps, result.error, result.sigma, strict=True):
        floor, slope = small_store.meta("evidence")["sigma"][str(gap)]
        assert slope > 0 and np.ptp(error) > 0.5
        np.testing.assert_allclose(sigma, floor + slope * error, rtol=1e-6)
        assert sigma[error.argmax()] > sigma[error.argmin()]


def test_batched_advection_matches_per_pair_sampling(write_store, tmp_path):
    """Maps of different sizes are stored contiguously; no point may read from an adjacent map."""
    rng, size = np.random.default_rng(5), (21, 26)
    pairs = [(3, 4), (4, 3), (0, 4), (4, 0), (2, 4), (4, 2)]
    flows = {pair: rng.uniform(-6, 6, (*size, 2)).astype(np.float32) for pair in pairs}
    store = write_store(tmp_path, np.zeros((5, *size, 3), np.uint8), pairs, flows)
    xy = rng.uniform(-3, 29, (3, 500, 2)).astype(np.float32)
    result = FlowGraph(store).advect_from_many([3, 0, 2], 4, xy)

    def motion(k, at):
        spacing, flow = store.flow.spacing[k], decode_flow(store.flow[k])
        position = (at - 0.5) / np.float32(spacing) + 0.5
        return sample_image(flow, position)

    for k, start in enumerate(xy):
        target_xy = start + motion(2 * k, start)
        np.testing.assert_allclose(result.xy[k], target_xy, atol=1e-3)
        back = target_xy + motion(2 * k + 1, target_xy)
        np.testing.assert_allclose(result.error[k], np.hypot(*(back - start).T), atol=1e-2)
        column, row = start.clip(0, (25, 20)).astype(int).T // store.flow.spacing[2 * k]
        occluded = unpack_consistency(store.consistency[2 * k]).occluded[row, column]
        assert occluded.any() and np.array_equal(result.occluded[k], occluded)


def test_stretch_responds_to_zoom_but_not_rotation(write_store, tmp_path):
    size, angle = (40, 40), 0.3
    xy = pixel_centers(size).astype(np.float32) - 20
    rotation = np.array(
        [[np.cos(angle), -np.sin(angle)], [np.sin(angle), np.cos(angle)]], np.float32
    )
    flows = {(0, 1): xy @ rotation.T - xy, (1, 2): 0.5 * xy}
    flows |= {(1, 0): -flows[0, 1], (2, 1): -flows[1, 2]}
    frames = np.zeros((3, *size, 3), np.uint8)
    graph = FlowGraph(write_store(tmp_path, frames, list(flows), flows))
    points = np.random.default_rng(4).uniform(12, 28, (1, 50, 2)).astype(np.float32)
    np.testing.assert_allclose(graph.advect_from_many([0], 1, points).stretch, 1, atol=0.03)
    np.testing.assert_allclose(graph.advect_from_many([1], 2, points).stretch, 1.5, atol=0.03)


@pytest.mark.parametrize("shape", [(7, 9), (1, 9), (7, 1), (1, 1), (2, 2)])
def test_sampling_is_bilinear_with_replicated_border(shape):
    rng = np.random.default_rng(2)
    flow = rng.uniform(-30, 30, (*shape, 2)).astype(np.float32)
    flow = decode_flow(encode_flow(flow))
    xy = rng.uniform([-3, -3], [shape[1] + 3, shape[0] + 3], (300, 2)).astype(np.float32)
    xy = np.concatenate([xy, pixel_centers(shape).reshape(-1, 2), [[0, 0], [shape[1], shape[0]]]])
    xy = xy.astype(np.float32)
    expected = sample_image(flow, xy)
    np.testing.assert_allclose(sample_flow(encode_flow(flow), xy), expected, atol=1e-4)


def test_sampling_reads_views_that_are_not_contiguous():
    flow = np.random.default_rng(3).uniform(-9, 9, (8, 10, 2)).astype(np.float32)
    flow = encode_flow(flow)
    view, xy = flow[::2, ::-1], np.array([[1.7, 2.2], [9.5, 0.5]], np.float32)
    assert np.array_equal(sample_flow(view, xy), sample_flow(view.copy(), xy))


def test_advection_accepts_no_points(graph):
    target_xy, error = graph.advect(0, 1, np.zeros((0, 2), np.float32))
    assert target_xy.shape == (0, 2) and error.shape == (0,)


@pytest.mark.parametrize(
    ("blocked", "gaps", "groups"),
    [
        ((), (1, 2, 4), [range(12)]),
        ((5, 6), (1, 2, 4), [[0, 1, 2, 3, 4, 7, 8, 9, 10, 11]]),  # a brief occlusion
        ((5, 6), (1, 2), [range(5), range(7, 12)]),  # no flow is long enough
        (range(12), (2,), []),  # every other frame looks the same
    ],
)
def test_long_flows_connect_frames_across_brief_interruptions(
    write_store, tmp_path, blocked, gaps, groups
):
    pairs = [(i, i + gap) for gap in (1, 2, 4) for i in range(12 - gap)]
    pairs += [pair[::-1] for pair in pairs]
    flows = {pair: np.zeros((8, 8, 2), np.float32) for pair in pairs}
    consistency = {}
    for pair in pairs:
        consistency |= make_consistency([pair], (8, 8))
        is_blocked = 1 in gaps and set(pair) & set(blocked)
        consistency[pair].valid[:] = abs(pair[1] - pair[0]) in gaps and not is_blocked
    store = write_store(tmp_path, np.zeros((12, 8, 8, 3), np.uint8), pairs, flows, consistency)
    graph = FlowGraph(store)
    result = graph.find_components(graph.find_breaks(), np.zeros(12, bool))
    components = [np.flatnonzero(result == group).tolist() for group in np.unique(result)]
    assert [group for group in components if len(group) > 1] == list(map(list, groups))
