"""The selection network, and its training on candidates whose error is encoded in a feature."""

import runpy
from pathlib import Path

import numpy as np
import pytest
import torch
from torch.optim.optimizer import register_optimizer_step_post_hook

from omni.correspondences.interface import FrameQueries, Selection
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.selection.candidates import Candidates
from omni.correspondences.selection.network import (
    AVERAGING_RADIUS_PX,
    SelectionNetwork,
    compute_survival,
    load_default_network,
)
from omni.correspondences.selection.selector import generate_candidates

SCRIPT = Path(__file__).resolve().parents[4] / "scripts" / "train_selection.py"
POINTS = 5
TIMES = 7
FEATURES = 9
UNIFORM_WEIGHTS = torch.ones(1, TIMES)
QUERY_FRAMES = np.zeros(POINTS, np.int64)


@pytest.fixture(scope="module")
def network():
    torch.manual_seed(0)
    return SelectionNetwork(FEATURES, 16).eval()


def make_inputs(num_candidates=12, seed=0):
    generator = torch.Generator().manual_seed(seed)
    features = torch.randn(POINTS, TIMES, num_candidates, FEATURES, generator=generator)
    valid = torch.rand(POINTS, num_candidates, generator=generator) < 0.7
    valid[:, 0] = True
    xy = 6 * torch.rand(POINTS, TIMES, num_candidates, 2, generator=generator)
    return features, valid, xy, torch.from_numpy(QUERY_FRAMES)


def make_candidates(xy, source=None, scale=1.0):
    """Create candidates at positions (N, T, K, 2), with placeholder attributes."""
    count = xy.shape[2]
    zeros = np.zeros((len(xy), count, 2))
    return Candidates(
        xy=xy.astype(np.float32),
        features=np.zeros((*xy.shape[:3], 1)),
        source=np.zeros(count, int) if source is None else source,
        valid=np.ones((len(xy), count), bool),
        offset=zeros,
        contrast=zeros,
        similarity=np.ones(xy.shape[:2], np.complex64),
        weights=np.ones(xy.shape[:2], np.float32),
        frames=QUERY_FRAMES[: len(xy)],
        scale=scale,
    )


def test_network_is_equivariant_to_candidate_order(network):
    features, valid, xy, frames = make_inputs()
    order = torch.tensor([0, *torch.randperm(11).add(1).tolist()])
    score, predicted = network(features, valid, xy, frames, UNIFORM_WEIGHTS)
    new_score, new_predicted = network(
        features[:, :, order], valid[:, order], xy[:, :, order], frames, UNIFORM_WEIGHTS
    )
    torch.testing.assert_close(new_score, score[:, :, order])
    torch.testing.assert_close(new_predicted, predicted)


def test_invalid_candidates_have_no_effect(network):
    features, valid, xy, frames = make_inputs()
    score, predicted = network(features, valid, xy, frames, UNIFORM_WEIGHTS)
    known = valid[:, None].expand(score.shape)
    assert torch.isneginf(score[~known]).all() and torch.isfinite(score[known]).all()
    arbitrary = torch.where(known[..., None], features, 1e3)
    elsewhere = torch.where(known[..., None], xy, 1e3)
    new_score, new_predicted = network(arbitrary, valid, elsewhere, frames, UNIFORM_WEIGHTS)
    torch.testing.assert_close(new_score, score)
    torch.testing.assert_close(new_predicted, predicted)


def test_pooling_is_local_and_translation_invariant(network):
    features, valid, xy, _ = make_inputs()
    valid = torch.ones_like(valid)
    xy[:, :, 6:] += 400
    embedding = torch.randn(*features.shape[:3], 16, generator=torch.Generator().manual_seed(3))
    changed = embedding.clone()
    changed[:, :, -1] += 1
    before, after = (network._pool_candidates(tensor, valid, xy) for tensor in (embedding, changed))
    # Skip every 17th channel: it is a fraction of the total weight, which all candidates affect.
    messages = [k for k in range(before.shape[-1]) if k % 17 != 16]
    torch.testing.assert_close(before[:, :, :6][..., messages], after[:, :, :6][..., messages])
    assert (before[:, :, 6:] != after[:, :, 6:]).any(-1).all()
    moved = network._pool_candidates(embedding, valid, xy + 17)
    torch.testing.assert_close(moved, before, atol=1e-3, rtol=1e-3)


@pytest.mark.parametrize("scale", [1.0, 3.0])
def test_two_distant_groups_of_candidates_are_not_averaged(network, scale):
    groups = np.zeros((POINTS, TIMES, 8, 2))
    groups[..., ::2, 0] = 1.5 * AVERAGING_RADIUS_PX * scale
    groups += np.random.default_rng(0).uniform(-0.2, 0.2, groups.shape) * scale
    features = 9 * torch.randn(
        POINTS, TIMES, 8, FEATURES, generator=torch.Generator().manual_seed(1)
    )
    selected = network.select(make_candidates(groups, scale=scale), features)
    x = selected.xy[..., 0] / (1.5 * AVERAGING_RADIUS_PX * scale)
    assert ((abs(x) < 0.1) | (abs(x - 1) < 0.1)).all()
    assert (x < 0.5).any() and (x > 0.5).any()


def test_selection_reports_the_two_best_sources(network):
    features, _, xy, frames = make_inputs(8)
    source = np.array([0, 1, 2, 3, 4, 4, 4, 4])
    candidates = make_candidates(xy.numpy(), source)
    selected = network.select(candidates, features)
    with torch.no_grad():
        score, _ = network(features, torch.ones(POINTS, 8).bool(), xy, frames, UNIFORM_WEIGHTS)
    score[torch.arange(POINTS), frames, 0] = torch.inf  # the own chain wins at the query
    best = score.argsort(-1, descending=True)[..., :2].numpy()
    np.testing.assert_array_equal(selected.source, source[best])


def test_the_selection_scales_with_the_frame_size(network):
    xy = np.random.default_rng(0).uniform(0, 3, (POINTS, TIMES, 8, 2))
    features = torch.randn(POINTS, TIMES, 8, FEATURES)
    small, large = (network.select(make_candidates(xy * s, scale=s), features) for s in (1.0, 2.0))
    np.testing.assert_allclose(large.xy, 2 * small.xy, rtol=1e-5)
    np.testing.assert_allclose(large.sigma, 2 * small.sigma, rtol=1e-5)
    np.testing.assert_array_equal(large.confidence, small.confidence)


def test_batches_concatenate_to_the_full_result(network):
    xy = np.random.default_rng(0).uniform(0, 3, (POINTS, TIMES, 8, 2))
    features = torch.randn(POINTS, TIMES, 8, FEATURES)
    whole = network.select(make_candidates(xy), features)
    parts = [
        network.select(make_candidates(xy[rows]), features[rows])
        for rows in (slice(0, 2), slice(2, POINTS))
    ]
    for name, value in vars(Selection.concatenate(parts)).items():
        np.testing.assert_allclose(value, getattr(whole, name), atol=1e-5)


def test_features_are_finite_and_match_the_shipped_network(small_store):
    analysis = SceneAnalysis(small_store)
    queries = np.array([[0, 5, 5], [2, 30.3, 40.2], [5, 47.9, 63.9], [3, 0.1, 0.1]])
    starts = FrameQueries.from_points(queries, small_store.region, analysis.flow_graph)
    ((_, features),) = generate_candidates(analysis, starts)
    assert features.shape == (4, 6, 14, len(load_default_network().mean))
    assert torch.isfinite(features).all()


@pytest.fixture(scope="module")
def script():
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(str(SCRIPT.parent))
        yield runpy.run_path(str(SCRIPT))


@pytest.fixture(scope="module")
def clips(script):
    """Create examples in which one feature encodes the error and another the occlusion."""
    generator = torch.Generator().manual_seed(0)

    def clip(times):
        distance = 40 * torch.rand(64, times, 10, generator=generator) ** 3
        occluded = torch.rand(64, times, generator=generator) < 0.5
        features = torch.randn(64, times, 10, FEATURES, generator=generator)
        features[..., 3] = distance.add(0.1).log()
        features[..., 5] = occluded[..., None].float()
        angle = 6.3 * torch.rand(distance.shape, generator=generator)
        error = distance[..., None] * torch.stack([angle.cos(), angle.sin()], -1)
        frames = torch.zeros(64, dtype=torch.int64)
        return script["Example"](
            features.half(),
            torch.ones(64, 10).bool(),
            error,
            ~occluded,
            frames,
            torch.ones(64, times),
        )

    return [clip(TIMES), clip(2 * TIMES), clip(TIMES)]


@pytest.mark.slow
def test_training_selects_the_best_candidate_and_predicts_its_error(script, clips):
    *training, test = clips
    network = script["train"](training, steps=300)
    with torch.no_grad():
        score, predicted = network(
            test.features.float(), test.valid, test.error, test.frames, UNIFORM_WEIGHTS
        )
    score, predicted, error = (x[:, 1:].flatten(0, 1) for x in (score, predicted, test.error))
    distance = error.norm(dim=-1)
    selected = (score.softmax(-1) * distance).sum(-1)
    assert selected.mean() < 1.5 * distance.amin(-1).mean() < 0.2 * distance.mean()
    visible = test.visible[:, 1:].flatten()
    assert (
        (predicted[visible, 1] > 0).float().mean()
        > 0.99
        < (predicted[~visible, 1] < 0).float().mean()
    )
    assert (predicted[visible, 0] > 0).float().mean() > 0.95
    best = score.argmax(-1)[:, None, None]
    axis = error.take_along_dim(best, 1)[:, 0][visible].abs()
    within = (axis.clamp(min=0.02) <= predicted[visible, 2:].exp()).float().mean()
    assert 0.45 < within < 0.95, "the target quantile is 72%"


@pytest.mark.slow
def test_resumed_training_gives_identical_weights(script, clips, tmp_path):
    train = script["train"]
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(train.__globals__, "CHECKPOINT_INTERVAL_STEPS", 4)
        whole = train(clips, steps=10)
        train(clips, steps=10, checkpoint=tmp_path / "selection.pt")
    assert torch.load(tmp_path / "selection.pt", weights_only=True)["step"] == 8
    resumed = train(clips, steps=10, checkpoint=tmp_path / "selection.pt")
    for tensor, other in zip(whole.parameters(), resumed.parameters(), strict=True):
        assert torch.equal(tensor, other)


@pytest.mark.slow
def test_training_averages_the_weights_of_its_second_half(script, clips):
    history = []

    def record(optimizer, *_):
        history.append([p.detach().clone() for p in optimizer.param_groups[0]["params"]])

    with register_optimizer_step_post_hook(record):
        network = script["train"](clips, steps=10)
    assert len(history) == 10
    for (name, result), *steps in zip(network.named_parameters(), *history[5:], strict=True):
        torch.testing.assert_close(result, torch.stack(steps).mean(0))
        # The error model is trained separately.
        assert torch.equal(steps[0], steps[-1]) == name.startswith("error_model.")


def test_survival_accumulates_hazard_in_both_directions():
    hazard = torch.tensor([[0.1, 0.2, 0.4, 0.8, 1.6], [0.1, 0.2, 0.4, 0.8, 1.6]])[..., None]
    cumulative = -compute_survival(hazard, torch.tensor([2, 0])).log()[..., 0]
    expected = [[0.3, 0.2, 0, 0.8, 2.4], [0, 0.2, 0.6, 1.4, 3.0]]
    torch.testing.assert_close(cumulative, torch.tensor(expected))


def test_scores_depend_on_all_frames_but_not_on_other_points(network):
    features = torch.randn(2, TIMES, 8, FEATURES, generator=torch.Generator().manual_seed(0))
    valid, frames = torch.ones(2, 8, dtype=torch.bool), torch.tensor([0, 4])
    xy = torch.zeros(2, TIMES, 8, 2)
    score, predicted = network(features, valid, xy, frames, UNIFORM_WEIGHTS)
    assert score.shape == (2, TIMES, 8) and predicted.shape == (2, TIMES, 3)
    changed = features.clone()
    changed[0, 3] += 1
    new_score, _ = network(changed, valid, xy, frames, UNIFORM_WEIGHTS)
    assert (new_score[0] != score[0]).any(-1).all() and torch.equal(new_score[1], score[1])
    alone, _ = network(features[1:], valid[1:], xy[1:], frames[1:], UNIFORM_WEIGHTS)
    torch.testing.assert_close(alone[0], score[1])
