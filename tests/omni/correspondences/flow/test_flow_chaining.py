"""Combination of correlated estimates and flow chaining."""

from dataclasses import replace

import numpy as np
import pytest

from omni.correspondences.flow.chaining import (
    LOOSE,
    LOST,
    STRICT,
    STRICT_TOLERANCE_PX,
    UNVERIFIED,
    Chains,
    chain_flows,
    merge_proposals,
)
from omni.correspondences.flow.graph import FlowGraph
from omni.preprocess.flow.pairs import schedule_pairs

CORRELATIONS = [0.0, 0.1, 0.25, 0.6, 0.9]


def log_pairs(num_frames, max_gap):
    return [tuple(map(int, pair)) for pair in schedule_pairs(num_frames, "log", max_gap)]


@pytest.fixture(scope="module")
def make_graph(write_store, tmp_path_factory):
    """Return a factory of flow graphs with a scene's exact flow, optionally time-reversed."""

    def make(scene, pairs, reverse=False):
        scene_time = (lambda t: scene.num_frames - 1 - t) if reverse else (lambda t: t)
        frames = np.stack([scene.frame(scene_time(t)) for t in range(scene.num_frames)])
        flows = {(i, j): scene.flow(scene_time(i), scene_time(j)) for i, j in pairs}
        return FlowGraph(write_store(tmp_path_factory.mktemp("store"), frames, pairs, flows))

    return make


@pytest.fixture(scope="module")
def small_graph(small_store):
    return FlowGraph(small_store)


@pytest.fixture(scope="module")
def occlusion_scene(scene):
    """Create a scene where a square passes over a panning background at 2.3 px per frame."""

    class OcclusionScene(type(scene)):
        def background_pose(self, t):
            return np.eye(2), t * np.array([0.3, -0.1])

        def square_pose(self, t):
            return np.eye(2), t * np.array([-2.0, 0.0])

    return OcclusionScene(num_frames=16, size=(24, 40))


def sample_points(scene, count=200, seed=0):
    height, width = scene.size
    rng = np.random.default_rng(seed)
    return rng.uniform([1, 1], [width - 1, height - 1], (count, 2)).astype(np.float32)


def compute_truth(scene, xy, frame):
    """Return the true positions (T, N, 2) and occlusion flags (T, N) of points in one frame."""
    tracks = np.stack([scene.track(xy, frame, t) for t in range(scene.num_frames)])
    square = scene.on_square(xy, frame)
    occluded = [~square & scene.on_square(at, t) for t, at in enumerate(tracks)]
    return tracks, np.stack(occluded)


def is_far_from_boundary(scene, xy, frame, margin=2.0):
    """Return an (N,) mask of the points farther than `margin` from the layer boundary."""
    offsets = margin * np.array([[-1, -1], [-1, 1], [1, -1], [1, 1], [0, 1], [0, -1], [1, 0]])
    on_square = scene.on_square(xy, frame)
    return np.all([scene.on_square(xy + offset, frame) == on_square for offset in offsets], axis=0)


def merge(xy, sigma, correlation=0.75):
    """Merge proposals (K, N); return the means, their sigma and the number of proposals in each."""
    sigma = sigma.copy()
    merged = np.array([merge_proposals(xy[:, n], s, correlation) for n, s in enumerate(sigma.T)])
    return merged[:, :2], merged[:, 2], np.isfinite(sigma).sum(0)


def solve_least_squares(sigma, correlation):
    """Return the weights `C^-1 1 / 1^T C^-1 1` and sigma of the best linear unbiased estimate."""
    covariance = np.outer(sigma, sigma) * correlation
    np.fill_diagonal(covariance, sigma**2)
    weight = np.linalg.solve(covariance, np.ones(len(sigma)))
    return weight / weight.sum(), weight.sum() ** -0.5


def test_two_independent_sources_are_weighted_by_inverse_variance():
    xy = np.array([[[10, 20]], [[10.5, 19]]], np.float32)
    sigma = np.array([[0.5], [1.0]], np.float32)
    mean, deviation, num_merged = merge(xy, sigma, correlation=0.0)
    np.testing.assert_allclose(mean, [[10.1, 19.8]], rtol=1e-6)
    np.testing.assert_allclose(deviation, [0.2**0.5], rtol=1e-6)
    assert num_merged == 2


@pytest.mark.parametrize("correlation", CORRELATIONS)
@pytest.mark.parametrize("count", [2, 3, 6])
def test_correlated_sources_match_generalized_least_squares(correlation, count):
    rng = np.random.default_rng(count)
    # Similar sigmas avoid negative weights, and nearby positions avoid outlier gating.
    sigma = rng.uniform(1, 1 + 0.1 * (1 - correlation), (count, 50)).astype(np.float32)
    xy = rng.uniform(-0.5, 0.5, (count, 50, 2)).astype(np.float32) + 30
    mean, deviation, num_merged = merge(xy, sigma, correlation)
    for n in range(50):
        weight, expected = solve_least_squares(sigma[:, n].astype(float), correlation)
        assert (weight > 0).all()
        np.testing.assert_allclose(mean[n], weight @ xy[:, n], rtol=1e-5)
        np.testing.assert_allclose(deviation[n], expected, rtol=1e-4)
    assert (num_merged == count).all()


@pytest.mark.parametrize("correlation", CORRELATIONS)
def test_fusion_is_never_worse_than_the_best_source_and_ignores_missing_ones(correlation):
    rng = np.random.default_rng(5)
    shape = (6, 4000)
    sigma = (10 ** rng.uniform(-1.5, 1.5, shape)).astype(np.float32)
    missing = rng.uniform(size=shape) < 0.4
    missing[0] &= ~missing.all(0)
    sigma[missing] = np.inf
    xy = rng.uniform(0, 3, (*shape, 2)).astype(np.float32)
    xy[missing] = 1e7
    mean, deviation, num_merged = merge(xy, sigma, correlation)
    assert (deviation <= sigma.min(0) * (1 + 1e-6)).all() and (deviation > 0).all()
    assert ((mean >= 0) & (mean <= 3)).all(), "a convex combination"
    assert (num_merged <= (~missing).sum(0)).all() and (num_merged >= 1).all()


def test_source_with_negative_weight_is_excluded():
    xy = np.array([[[5, 5]], [[6, 5]]], np.float32)
    sigma = np.array([[1], [10]], np.float32)
    assert solve_least_squares(sigma[:, 0], 0.5)[0].min() < 0
    mean, deviation, num_merged = merge(xy, sigma, correlation=0.5)
    assert np.allclose(mean, 5) and np.allclose(deviation, 1) and num_merged == 1


def test_outlier_does_not_affect_fusion():
    rng = np.random.default_rng(6)
    xy = (rng.normal(0, 0.2, (4, 30, 2)) + 50).astype(np.float32)
    sigma = rng.uniform(0.5, 0.6, (4, 30)).astype(np.float32)
    far, poor = xy[:1] + np.float32([9, -9]), sigma[:1] + np.float32(0.3)
    both = np.concatenate([far, xy]), np.concatenate([poor, sigma])
    mean, deviation, num_merged = merge(*both, correlation=0.2)
    expected = merge(xy, sigma, correlation=0.2)
    np.testing.assert_allclose(mean, expected[0], rtol=1e-6)
    np.testing.assert_allclose(deviation, expected[1], rtol=1e-6)
    assert (num_merged == 4).all()


def test_the_order_of_sources_does_not_matter():
    rng = np.random.default_rng(7)
    xy = rng.uniform(0, 3, (5, 300, 2)).astype(np.float32)
    sigma = rng.uniform(0.2, 3, (5, 300)).astype(np.float32)
    forward, backward = merge(xy, sigma), merge(xy[::-1], sigma[::-1])
    for a, b in zip(forward, backward, strict=True):
        np.testing.assert_allclose(a, b, rtol=1e-4)


def test_source_with_zero_sigma_is_returned_unchanged():
    xy = np.array([[[5, 5]], [[6, 5]]], np.float32)
    mean, deviation, _ = merge(xy, np.array([[0], [0.7]], np.float32))
    np.testing.assert_allclose(mean, [[5, 5]], atol=1e-4)
    assert deviation == 0


def test_initial_states_are_lost_except_at_the_queries():
    frames, xy = np.array([2, 0]), np.array([[3, 4], [5, 6]], np.float32)
    chains = Chains.start(4, frames, xy)
    known = np.isfinite(chains.sigma)
    assert known.sum() == 2 and known[2, 0] and known[0, 1]
    assert np.array_equal(chains.xy[known], [[5, 6], [3, 4]])
    assert (chains.level[known] == STRICT).all() and (chains.level[~known] == LOST).all()


@pytest.mark.parametrize("frame", [0, 3, 5])
def test_queries_are_tracked_forward_and_backward(small_graph, scene, frame):
    xy = sample_points(scene, 400)
    xy = xy[is_far_from_boundary(scene, xy, frame)]
    chains = chain_flows(small_graph, np.full(len(xy), frame), xy)
    tracks, occluded = compute_truth(scene, xy, frame)
    distance = np.linalg.norm(chains.xy - tracks, axis=-1)
    inner = ((tracks > 1) & (tracks < np.array(scene.size)[::-1] - 1)).all(-1)
    for t in range(scene.num_frames):
        clear = inner[t] & ~occluded[t] & is_far_from_boundary(scene, tracks[t], t)
        assert clear.sum() > 100
        strict = clear & (chains.level[t] == STRICT)
        assert strict.sum() > 0.95 * clear.sum()
        assert np.quantile(distance[t, strict], 0.99) < 0.1
        assert np.isfinite(chains.sigma[t, strict]).all()
    assert np.array_equal(chains.xy[frame], xy) and (chains.sigma[frame] == 0).all()


@pytest.fixture(scope="module")
def briefly_occluded(occlusion_scene):
    """Select points of frame 0 that are fully occluded for several frames and then reappear."""
    xy = sample_points(occlusion_scene, 1500)
    tracks, occluded = compute_truth(occlusion_scene, xy, 0)
    chosen = (
        ~occluded[0]
        & ~occluded[-5:].any(0)
        & (occluded.sum(0) >= 5)
        & ~occlusion_scene.on_square(xy, 0)
    )
    chosen &= (abs(xy[:, 1] - 10) < 3) & is_far_from_boundary(occlusion_scene, xy, 0)
    chosen &= ((tracks > 1) & (tracks < np.array(occlusion_scene.size)[::-1] - 1)).all((0, 2))
    return xy[chosen], tracks[:, chosen], occluded[:, chosen]


def test_point_is_recovered_after_occlusion(make_graph, occlusion_scene, briefly_occluded):
    xy, tracks, occluded = briefly_occluded
    chains = chain_flows(make_graph(occlusion_scene, log_pairs(16, 8)), np.zeros(len(xy), int), xy)
    distance = np.linalg.norm(chains.xy - tracks, axis=-1)
    assert len(xy) > 20 and occluded.sum(0).max() <= 7
    deep = occluded & [
        is_far_from_boundary(occlusion_scene, at, t, 0.5) for t, at in enumerate(tracks)
    ]
    assert deep.sum() > 0.8 * occluded.sum()
    assert not (chains.level[deep] == STRICT).any(), "no point is confused with the occluder"
    last = 15 - occluded[::-1].argmax(0)
    since = np.arange(16)[:, None] - last
    reappeared = since >= 2
    assert (chains.level[reappeared] == STRICT).all() and distance[reappeared].max() < 0.5
    before = np.arange(16)[:, None] < occluded.argmax(0) - 1
    assert (chains.level[before] == STRICT).all() and distance[before].max() < 0.5
    loose = chains.level == LOOSE
    assert np.median(chains.sigma[occluded & loose]) > 1.2 * np.median(chains.sigma[reappeared])


def test_recovery_needs_a_flow_across_the_occlusion(make_graph, occlusion_scene, briefly_occluded):
    xy, _, _ = briefly_occluded
    chains = chain_flows(make_graph(occlusion_scene, log_pairs(16, 2)), np.zeros(len(xy), int), xy)
    assert not (chains.level[-1] == STRICT).any()


def test_backward_sweep_recovers_frames_before_a_long_link(
    make_graph, occlusion_scene, briefly_occluded
):
    """The store has adjacent flows and one long flow, from frame 0 to frame 14."""
    xy, tracks, occluded = briefly_occluded
    graph = make_graph(occlusion_scene, [*log_pairs(16, 1), (0, 14), (14, 0)])
    chains = chain_flows(graph, np.zeros(len(xy), int), xy)
    last = 15 - occluded[::-1].argmax(0)
    reappeared = np.arange(16)[:, None] >= last + 2
    distance = np.linalg.norm(chains.xy - tracks, axis=-1)
    assert reappeared[:14].any(0).all()
    assert (chains.level[reappeared] == STRICT).all() and distance[reappeared].max() < 0.5


def test_a_strict_candidate_is_not_mixed_with_a_loose_one(write_store, tmp_path):
    """Two links in a row are just within the strict tolerance; the direct one is not."""
    size, xy, margin = (16, 16), np.array([[5, 8]], np.float32), STRICT_TOLERANCE_PX / 8
    below, above = STRICT_TOLERANCE_PX - margin, STRICT_TOLERANCE_PX + margin
    motion = {(0, 1): 2.0, (1, 0): below - 2, (1, 2): 2.0, (2, 1): below - 2}
    motion |= {(0, 2): 5.0, (2, 0): above - 5}
    flows = {pair: np.full((*size, 2), (x, 0.0)) for pair, x in motion.items()}
    frames = np.zeros((3, *size, 3), np.uint8)
    graph = FlowGraph(write_store(tmp_path, frames, list(motion), flows))
    chains = chain_flows(graph, np.zeros(1, int), xy)
    assert (chains.level[:, 0] == STRICT).all()
    np.testing.assert_allclose(chains.xy[2], [[9, 8]], atol=1e-3)


@pytest.mark.parametrize(("cycle_error", "frames"), [(0, 9), (2 * STRICT_TOLERANCE_PX, 5)])
def test_long_flow_aliased_by_repetitive_texture_is_outvoted(
    cycle_error, frames, write_store, tmp_path
):
    """The flow over 4 frames is off by one period but perfectly cycle consistent."""
    size, xy, period = (16, 48), np.array([[5, 8]], np.float32), 12
    pairs = log_pairs(9, 4)
    flows = {(i, j): j - i + np.sign(j - i) * period * (abs(j - i) == 4) for i, j in pairs}
    flows |= {(i, j): x + cycle_error for (i, j), x in flows.items() if i > j and i - j < 4}
    flows = {pair: np.full((*size, 2), (x, 0.0)) for pair, x in flows.items()}
    graph = FlowGraph(write_store(tmp_path, np.zeros((9, *size, 3), np.uint8), pairs, flows))
    chains = chain_flows(graph, np.zeros(1, int), xy)
    np.testing.assert_allclose(chains.xy[:frames, 0, 0], 5 + np.arange(frames), atol=1e-3)


def test_inconsistent_adjacent_flow_gives_an_unverified_state(write_store, tmp_path):
    size, xy = (16, 16), np.array([[5, 8]], np.float32)
    motion = {(0, 1): 2.0, (1, 0): -2.0, (1, 2): 3.0, (2, 1): 4.0, (2, 3): 1.0, (3, 2): -1.0}
    flows = {pair: np.full((*size, 2), (x, 0.0)) for pair, x in motion.items()}
    frames = np.zeros((4, *size, 3), np.uint8)
    chains = chain_flows(
        FlowGraph(write_store(tmp_path, frames, list(motion), flows)), np.zeros(1, int), xy
    )
    assert chains.level[:, 0].tolist() == [STRICT, STRICT, UNVERIFIED, UNVERIFIED]
    np.testing.assert_allclose(chains.xy[2:, 0], [[10, 8], [11, 8]], atol=1e-3)
    assert chains.sigma[3, 0] > chains.sigma[2, 0] > 5 * chains.sigma[1, 0]


@pytest.mark.parametrize("frame", [0, 15])
def test_time_reversal_is_exact_for_queries_at_the_ends(make_graph, occlusion_scene, frame):
    xy, pairs = sample_points(occlusion_scene), log_pairs(16, 8)
    forward = chain_flows(make_graph(occlusion_scene, pairs), np.full(200, frame), xy)
    backward = chain_flows(
        make_graph(occlusion_scene, pairs, reverse=True), np.full(200, 15 - frame), xy
    )
    for name, values in vars(forward).items():
        assert np.array_equal(values, getattr(backward, name)[::-1]), name


def test_time_reversal_is_approximate_for_queries_in_the_middle(make_graph, occlusion_scene):
    """The backward sweep also uses links from frames after the query, which breaks the symmetry."""
    xy, pairs = sample_points(occlusion_scene), log_pairs(16, 8)
    forward = chain_flows(make_graph(occlusion_scene, pairs), np.full(200, 7), xy)
    backward = chain_flows(make_graph(occlusion_scene, pairs, reverse=True), np.full(200, 8), xy)
    assert (forward.level == backward.level[::-1]).mean() > 0.98
    strict = (forward.level == STRICT) & (backward.level[::-1] == STRICT)
    distance = np.linalg.norm(forward.xy - backward.xy[::-1], axis=-1)[strict]
    assert np.quantile(distance, 0.99) < 0.2


def test_points_are_independent(small_graph, scene):
    xy = sample_points(scene, 60)
    frames = np.random.default_rng(8).integers(0, scene.num_frames, 60)
    together = chain_flows(small_graph, frames, xy)
    subset = np.random.default_rng(9).permutation(60)[:13]
    for index in (subset, subset[:1]):
        part = chain_flows(small_graph, frames[index], xy[index])
        for name, values in vars(together).items():
            assert np.array_equal(values[:, index], getattr(part, name)), name


def test_points_are_lost_beyond_a_cut(make_graph, scene):
    whole = replace(scene, num_frames=8)
    pairs = [(i, j) for i, j in log_pairs(8, 4) if (i < 4) == (j < 4)]
    graph, xy = make_graph(whole, pairs), sample_points(whole, 50)
    frames = np.repeat([1, 6], 25)
    chains = chain_flows(graph, frames, xy)
    first = np.arange(8)[:, None] < 4
    beyond = first != (frames < 4)
    assert (chains.level[beyond] == LOST).all() and np.isinf(chains.sigma[beyond]).all()
    assert np.isfinite(chains.xy).all()
    assert (chains.level[~beyond] > LOST).mean() > 0.7


def test_a_point_that_leaves_the_frame_is_lost(small_graph, scene):
    xy = np.array([[30.5, 12.0]], np.float32)
    tracks, _ = compute_truth(scene, xy, 0)
    outside = tracks[:, 0, 0] > scene.size[1]
    assert outside.any() and not scene.on_square(xy, 0)
    chains = chain_flows(small_graph, np.zeros(1, int), xy)
    assert (chains.level[outside, 0] == LOST).all()


@pytest.mark.parametrize("cycle_error", [0, 2 * STRICT_TOLERANCE_PX])
@pytest.mark.parametrize("order", [1, -1])
def test_exited_object_is_not_recovered_on_the_background(
    order, cycle_error, write_store, tmp_path
):
    """The object moves 6 px per frame; the flow over 4 frames sees only the static background."""
    size, frames, pairs = (16, 48), range(12)[::order], log_pairs(12, 4)
    pairs = [(i, j) for i, j in pairs if abs(i - j) != 2]
    flows = {pair: np.zeros((*size, 2)) for pair in pairs}
    for i, j in pairs:
        if abs(i - j) == 1:
            left = 23 + 6 * frames[i]
            flows[i, j][:, left : left + 8, 0] = 6 * (frames[j] - frames[i])
        else:
            flows[i, j][..., 1] = cycle_error / 2
    graph = FlowGraph(write_store(tmp_path, np.zeros((12, *size, 3), np.uint8), pairs, flows))
    chains = chain_flows(graph, np.array([frames[0]]), np.array([[26, 8]], np.float32))
    assert chains.level[frames, 0].tolist() == [STRICT] * 4 + [LOST] * 8


@pytest.mark.parametrize(("cycle_error", "level"), [(0, STRICT), (2 * STRICT_TOLERANCE_PX, LOST)])
def test_reentry_requires_a_strict_link(cycle_error, level, write_store, tmp_path):
    size, pan, pairs = (16, 48), np.array([0, 0, 8, 16, 24, 4, -4]), log_pairs(7, 4)
    motion = {(i, j): (pan[j] - pan[i], cycle_error / 2 * (abs(i - j) > 1)) for i, j in pairs}
    flows = {pair: np.full((*size, 2), shift, float) for pair, shift in motion.items()}
    graph = FlowGraph(write_store(tmp_path, np.zeros((7, *size, 3), np.uint8), pairs, flows))
    chains = chain_flows(graph, np.zeros(1, int), np.array([[36, 8]], np.float32))
    assert chains.level[:, 0].tolist() == [STRICT] * 3 + [LOST] * 2 + [level] * 2
    if level:
        np.testing.assert_allclose(chains.xy[5:, 0, 0], 36 + pan[5:], atol=1e-3)


def test_no_points_give_empty_chains(small_graph):
    chains = chain_flows(small_graph, np.zeros(0, int), np.zeros((0, 2), np.float32))
    assert chains.xy.shape == (6, 0, 2) and chains.level.shape == (6, 0)


def test_chains_stay_on_their_mask_label(scene, write_store, tmp_path):
    """The flow is exact, but the masks label the right half as another object from frame 3 on."""
    pairs = log_pairs(scene.num_frames, 4)
    frames = np.stack([scene.frame(t) for t in range(scene.num_frames)])
    store = write_store(tmp_path, frames, pairs, {pair: scene.flow(*pair) for pair in pairs})
    masks = np.zeros(frames.shape[:3], np.uint8)
    masks[3:, :, 16:] = 1
    with store.stage("masks", "k", {"masks": (masks.shape, np.uint8)}, 1) as stage:
        stage.arrays["masks"][:] = masks
    xy = np.array([[6.0, 20.0], [27.0, 20.0]], np.float32)
    chains = chain_flows(FlowGraph(store), np.zeros(2, int), xy)
    assert (chains.level[:, 0] == STRICT).all()
    assert (chains.level[:3, 1] == STRICT).all() and (chains.level[3:, 1] == LOST).all()
    masks[3:, :, 16:] = 255
    store = write_store(tmp_path / "unknown", frames, pairs, {p: scene.flow(*p) for p in pairs})
    with store.stage("masks", "k", {"masks": (masks.shape, np.uint8)}, 1) as stage:
        stage.arrays["masks"][:] = masks
    assert (chain_flows(FlowGraph(store), np.zeros(2, int), xy).level == STRICT).all()
