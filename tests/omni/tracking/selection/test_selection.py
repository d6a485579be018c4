"""The selection network, and its training on candidates whose errors are known from a feature."""

import runpy
from pathlib import Path

import numpy as np
import pytest
import torch
from torch.optim.optimizer import register_optimizer_step_post_hook

from omni.tracking.predictor import TrackPredictor
from omni.tracking.selection.candidates import Candidates
from omni.tracking.selection.network import (
    AVERAGING_RADIUS_PX,
    Selection,
    SelectionNetwork,
    compute_survival,
    load_default_network,
)

SCRIPT = Path(__file__).resolve().parents[4] / "scripts" / "train_selection.py"
POINTS, TIMES, FEATURES = 5, 7, 9
EQUAL = torch.ones(1, TIMES)
QUERIED = np.zeros(POINTS, np.int64)


@pytest.fixture(scope="module")
def network():
    torch.manual_seed(0)
    return SelectionNetwork(FEATURES, 16).eval()


def random_inputs(num_candidates=12, seed=0):
    generator = torch.Generator().manual_seed(seed)
    values = torch.randn(POINTS, TIMES, num_candidates, FEATURES, generator=generator)
    valid = torch.rand(POINTS, num_candidates, generator=generator) < 0.7
    valid[:, 0] = True
    xy = 6 * torch.rand(POINTS, TIMES, num_candidates, 2, generator=generator)
    return values, valid, xy, torch.from_numpy(QUERIED)


def candidates_at(xy, source=None, scale=1.0):
    """Candidates with these positions (N, T, K, 2); nothing else of them matters."""
    count = xy.shape[2]
    none = np.zeros((len(xy), count, 2))
    return Candidates(
        xy=xy.astype(np.float32),
        features=np.zeros((*xy.shape[:3], 1)),
        source=np.zeros(count, int) if source is None else source,
        valid=np.ones((len(xy), count), bool),
        offset=none,
        contrast=none,
        similarity=np.ones(xy.shape[:2], np.complex64),
        weights=np.ones(xy.shape[:2], np.float32),
        frames=QUERIED[: len(xy)],
        scale=scale,
    )


def test_the_order_of_candidates_does_not_matter_but_for_the_first(network):
    values, valid, xy, frames = random_inputs()
    order = torch.tensor([0, *torch.randperm(11).add(1).tolist()])
    score, predicted = network(values, valid, xy, frames, EQUAL)
    again, same = network(values[:, :, order], valid[:, order], xy[:, :, order], frames, EQUAL)
    torch.testing.assert_close(again, score[:, :, order])
    torch.testing.assert_close(same, predicted)


def test_a_candidate_that_is_not_valid_changes_nothing(network):
    values, valid, xy, frames = random_inputs()
    score, predicted = network(values, valid, xy, frames, EQUAL)
    known = valid[:, None].expand(score.shape)
    assert torch.isneginf(score[~known]).all() and torch.isfinite(score[known]).all()
    arbitrary = torch.where(known[..., None], values, 1e3)
    elsewhere = torch.where(known[..., None], xy, 1e3)
    again, same = network(arbitrary, valid, elsewhere, frames, EQUAL)
    torch.testing.assert_close(again, score)
    torch.testing.assert_close(same, predicted)


def test_candidates_hear_those_nearby_alone(network):
    values, valid, xy, _ = random_inputs()
    valid = torch.ones_like(valid)
    xy[:, :, 6:] += 400
    code = torch.randn(*values.shape[:3], 16, generator=torch.Generator().manual_seed(3))
    changed = code.clone()
    changed[:, :, -1] += 1
    before, after = (network._pool_candidates(one, valid, xy) for one in (code, changed))
    share = slice(None, None, 17)  # of all weight, which the others' changes too
    told = [k for k in range(before.shape[-1]) if k % 17 != 16]
    torch.testing.assert_close(before[:, :, :6][..., told], after[:, :, :6][..., told])
    assert (before[:, :, 6:] != after[:, :, 6:]).any(-1).all() and share
    moved = network._pool_candidates(code, valid, xy + 17)
    torch.testing.assert_close(moved, before, atol=1e-3, rtol=1e-3)


@pytest.mark.parametrize("scale", [1.0, 3.0])
def test_two_distant_groups_of_candidates_are_not_averaged(network, scale):
    """Two groups of candidates, farther from each other than AVERAGING_RADIUS."""
    groups = np.zeros((POINTS, TIMES, 8, 2))
    groups[..., ::2, 0] = 1.5 * AVERAGING_RADIUS_PX * scale
    groups += np.random.default_rng(0).uniform(-0.2, 0.2, groups.shape) * scale
    values = 9 * torch.randn(POINTS, TIMES, 8, FEATURES, generator=torch.Generator().manual_seed(1))
    selected = network.select(candidates_at(groups, scale=scale), values)
    x = selected.xy[..., 0] / (1.5 * AVERAGING_RADIUS_PX * scale)
    assert ((abs(x) < 0.1) | (abs(x - 1) < 0.1)).all()
    assert (x < 0.5).any() and (x > 0.5).any()


def test_a_selection_tells_which_sources_were_best(network):
    values, _, xy, frames = random_inputs(8)
    source = np.array([0, 1, 2, 3, 4, 4, 4, 4])
    candidates = candidates_at(xy.numpy(), source)
    selected = network.select(candidates, values)
    with torch.no_grad():
        score, _ = network(values, torch.ones(POINTS, 8).bool(), xy, frames, EQUAL)
    score[torch.arange(POINTS), frames, 0] = torch.inf  # the query itself, on its own chain
    best = score.argsort(-1, descending=True)[..., :2].numpy()
    np.testing.assert_array_equal(selected.source, source[best])


def test_the_selection_scales_with_the_frame_size(network):
    xy = np.random.default_rng(0).uniform(0, 3, (POINTS, TIMES, 8, 2))
    values = torch.randn(POINTS, TIMES, 8, FEATURES)
    small, large = (network.select(candidates_at(xy * s, scale=s), values) for s in (1.0, 2.0))
    np.testing.assert_allclose(large.xy, 2 * small.xy, rtol=1e-5)
    np.testing.assert_allclose(large.sigma, 2 * small.sigma, rtol=1e-5)
    np.testing.assert_array_equal(large.confidence, small.confidence)


def test_parts_are_joined_in_order(network):
    xy = np.random.default_rng(0).uniform(0, 3, (POINTS, TIMES, 8, 2))
    values = torch.randn(POINTS, TIMES, 8, FEATURES)
    whole = network.select(candidates_at(xy), values)
    parts = [
        network.select(candidates_at(xy[rows]), values[rows])
        for rows in (slice(0, 2), slice(2, POINTS))
    ]
    for name, value in vars(Selection.concatenate(parts)).items():
        np.testing.assert_allclose(value, getattr(whole, name), atol=1e-5)


def test_one_frame_does_not_change_a_flag_but_two_do():
    confidence = np.full((2, 9), 0.9)
    confidence[0, 4], confidence[1, 4:6] = 0.1, 0.1
    none = np.zeros((2, 9, 2))
    selected = Selection(none, confidence, np.full((2, 9), 0.5), confidence, none)
    assert selected.visible.tolist() == [[True] * 9, [True] * 4 + [False] * 2 + [True] * 3]


def test_the_shipped_network_fits_the_features(fitted):
    """Of a clip without noise: all finite, and as many features as the network was trained on."""
    predictor = TrackPredictor(fitted.trainer.store, fitted.trainer.field.eval(), chunk=4096)
    queries = np.array([[0, 5, 5], [2, 30.3, 40.2], [5, 47.9, 63.9], [3, 0.1, 0.1]])
    ((_, values),) = predictor.candidates(queries)
    assert values.shape == (4, 6, 15, len(load_default_network().mean))
    assert torch.isfinite(values).all()


@pytest.fixture(scope="module")
def script():
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(str(SCRIPT.parent))
        yield runpy.run_path(str(SCRIPT))


@pytest.fixture(scope="module")
def clips(script):
    """Clips in which one feature is the error of a candidate and another the occlusion."""
    generator = torch.Generator().manual_seed(0)

    def clip(times):
        distance = 40 * torch.rand(64, times, 10, generator=generator) ** 3
        occluded = torch.rand(64, times, generator=generator) < 0.5
        values = torch.randn(64, times, 10, FEATURES, generator=generator)
        values[..., 3] = distance.add(0.1).log()
        values[..., 5] = occluded[..., None].float()
        angle = 6.3 * torch.rand(distance.shape, generator=generator)
        error = distance[..., None] * torch.stack([angle.cos(), angle.sin()], -1)
        frames = torch.zeros(64, dtype=torch.int64)
        return script["Example"](
            values.half(),
            torch.ones(64, 10).bool(),
            error,
            ~occluded,
            frames,
            torch.ones(64, times),
        )

    return [clip(TIMES), clip(2 * TIMES), clip(TIMES)]


@pytest.mark.slow
def test_training_selects_the_best_candidate_and_predicts_its_error(script, clips):
    *known, test = clips
    network = script["train"](known, steps=300)
    with torch.no_grad():
        score, predicted = network(test.values.float(), test.valid, test.error, test.frames, EQUAL)
    score, predicted, error = (x[:, 1:].flatten(0, 1) for x in (score, predicted, test.error))
    distance = error.norm(dim=-1)
    selected = (score.softmax(-1) * distance).sum(-1)
    assert selected.mean() < 1.5 * distance.amin(-1).mean() < 0.2 * distance.mean()
    seen = test.visible[:, 1:].flatten()
    assert (predicted[seen, 1] > 0).float().mean() > 0.99 < (predicted[~seen, 1] < 0).float().mean()
    assert (predicted[seen, 0] > 0).float().mean() > 0.95
    best = score.argmax(-1)[:, None, None]
    axis = error.take_along_dim(best, 1)[:, 0][seen].abs()
    within = (axis.clamp(min=0.02) <= predicted[seen, 2:].exp()).float().mean()
    assert 0.45 < within < 0.95, "the quantile trained for is 72 %"


def test_a_training_that_was_stopped_continues_to_the_same_weights(script, clips, tmp_path):
    train = script["train"]
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(train.__globals__, "SAVED", 4)
        whole = train(clips, steps=10)
        train(clips, steps=10, checkpoint=tmp_path / "selection.pt")
    assert torch.load(tmp_path / "selection.pt", weights_only=True)["step"] == 8
    continued = train(clips, steps=10, checkpoint=tmp_path / "selection.pt")
    for one, other in zip(whole.parameters(), continued.parameters(), strict=True):
        assert torch.equal(one, other)


def test_a_training_results_in_the_mean_of_the_weights_of_its_second_half(script, clips):
    seen = []

    def record(optimizer, *_):
        seen.append([p.detach().clone() for p in optimizer.param_groups[0]["params"]])

    with register_optimizer_step_post_hook(record):
        network = script["train"](clips, steps=10)
    assert len(seen) == 10
    for (name, result), *steps in zip(network.named_parameters(), *seen[5:], strict=True):
        torch.testing.assert_close(result, torch.stack(steps).mean(0))
        # Errors of finished tracks are learned afterwards.
        assert torch.equal(steps[0], steps[-1]) == name.startswith("errors.")


def test_survival_falls_from_the_query_both_ways_by_the_breaks_between():
    breaks = torch.tensor([[0.1, 0.2, 0.4, 0.8, 1.6], [0.1, 0.2, 0.4, 0.8, 1.6]])[..., None]
    found = -compute_survival(breaks, torch.tensor([2, 0])).log()[..., 0]
    expected = [[0.3, 0.2, 0, 0.8, 2.4], [0, 0.2, 0.6, 1.4, 3.0]]
    torch.testing.assert_close(found, torch.tensor(expected))


def test_a_track_is_scored_by_all_its_frames_and_by_no_other_point(network):
    values = torch.randn(2, TIMES, 8, FEATURES, generator=torch.Generator().manual_seed(0))
    valid, frames = torch.ones(2, 8, dtype=torch.bool), torch.tensor([0, 4])
    xy = torch.zeros(2, TIMES, 8, 2)
    score, predicted = network(values, valid, xy, frames, EQUAL)
    assert score.shape == (2, TIMES, 8) and predicted.shape == (2, TIMES, 3)
    changed = values.clone()
    changed[0, 3] += 1
    again, _ = network(changed, valid, xy, frames, EQUAL)
    assert (again[0] != score[0]).any(-1).all() and torch.equal(again[1], score[1])
    alone, _ = network(values[1:], valid[1:], xy[1:], frames[1:], EQUAL)
    torch.testing.assert_close(alone[0], score[1])
