from dataclasses import fields, replace

import numpy as np
import pytest
import torch

from omni.config import SamplingConfig
from omni.field.sampling import Batch, CorrespondenceSampler, LongTracks, Residuals

BASE_CONFIG = SamplingConfig(pairs=64, points=16, mining=0.0, held_out=0.0)


def make_sampler(store, seed=0, **changes):
    generator = torch.Generator().manual_seed(seed)
    config = replace(BASE_CONFIG, **changes)
    return CorrespondenceSampler(store, config, 1.5, torch.device("cpu"), generator)


def sampled_blocks(batch, weight):
    """Return the (source, target, column, row) of each 8 x 8 block with a weighted point."""
    pair = torch.stack([batch.source, batch.target], -1)[:, None].expand(*batch.xy.shape)
    key = torch.cat([pair, (batch.xy / 8).long()], dim=-1)[weight > 0]
    return set(map(tuple, key.tolist()))


def batches_equal(a: Batch, b: Batch):
    return all(torch.equal(getattr(a, f.name), getattr(b, f.name)) for f in fields(Batch))


def gap_fractions(batch):
    gap, count = (batch.target - batch.source).abs().unique(return_counts=True)
    return {int(g): float(c) / len(batch.source) for g, c in zip(gap, count, strict=True)}


def test_held_out_blocks_never_appear_in_training_draws(small_store):
    sampler = make_sampler(small_store, held_out=0.3, mining=0.5)
    held_out = sampler.held_out(30000)
    held = sampled_blocks(held_out, held_out.visible)
    trained = set()
    for _ in range(60):
        batch = sampler.draw()
        trained |= sampled_blocks(batch, batch.visible + batch.occluded)
    assert not held & trained
    assert len(trained) > 150, "nearly every other block is trained on"
    assert 0.2 < len(held) / (len(held) + len(trained)) < 0.4


def test_zero_held_out_fraction_holds_out_nothing(small_store):
    assert make_sampler(small_store, held_out=0.0).held_out(500).visible.sum() == 0


def test_held_out_correspondences_are_the_same_for_a_seed_and_all_reliable(small_store):
    first, repeated = (
        make_sampler(small_store, seed, held_out=0.3).held_out(2000) for seed in (0, 9)
    )
    assert batches_equal(first, repeated)
    assert (first.visible + first.occluded).mean() > 0.95
    assert first.visible.mean() > 0.8 and first.occluded.any()


def test_a_batch_measures_the_true_motion_at_pixel_centers(small_store, scene):
    batch = make_sampler(small_store).draw()
    assert batch.xy.shape == (64, 16, 2) and (batch.xy % 1 == 0.5).all()
    weighted = batch.visible + batch.occluded
    assert set(weighted.unique().tolist()) <= {0.0, 1.0} and weighted.mean() > 0.99
    for k in range(64):
        t, xy = int(batch.source[k]), batch.xy[k].double().numpy()
        expected = scene.track(xy, t, int(batch.target[k]))
        np.testing.assert_allclose(batch.target_xy[k], expected, atol=1 / 60)
        column, row = batch.xy[k].long().unbind(-1)
        assert torch.equal(
            batch.color[k], torch.from_numpy(small_store.frames[t])[row, column] / 255
        )
    assert batch.sigma[batch.visible > 0].min() >= 0.25


def test_occluded_points_are_background_covered_by_the_square(small_store, scene):
    """Allow exceptions at the square's edge, where the backward flow mixes both layers."""
    sampler, correct = make_sampler(small_store), []
    for _ in range(10):
        batch = sampler.draw()
        for k, n in batch.occluded.nonzero().tolist():
            source, target = (batch.xy[k, n].numpy(), batch.target_xy[k, n].numpy())
            i, j = int(batch.source[k]), int(batch.target[k])
            correct.append(not scene.on_square(source, i) and scene.on_square(target, j))
    assert len(correct) > 50 and np.mean(correct) > 0.9


def test_balanced_draws_take_every_gap_equally_often(small_store):
    fractions = gap_fractions(make_sampler(small_store, pairs=9000, points=1).draw())
    assert fractions == pytest.approx({1: 1 / 3, 2: 1 / 3, 4: 1 / 3}, abs=0.02)


def in_tile(xy):
    """Return whether points lie in the top-right tile."""
    return (xy[..., 0] >= 16) & (xy[..., 1] < 16)


def fraction_in_tile(sampler, frame):
    """Return the fraction of a frame's sampled points that lie in the top-right tile."""
    batch = sampler.draw()
    return float(in_tile(batch.xy[batch.source == frame]).float().mean())


def report_large_residuals(sampler, frame):
    for _ in range(30):
        batch = sampler.draw()
        is_hard = (batch.source == frame)[:, None] & in_tile(batch.xy)
        sampler.record_residuals(batch, Residuals(torch.where(is_hard, 20.0, 0.1), None))


def test_mining_draws_more_where_the_residual_is_large(small_store):
    sampler = make_sampler(small_store, pairs=2000, mining=0.5)
    before = fraction_in_tile(sampler, 2)
    report_large_residuals(sampler, 2)
    batch = sampler.draw()
    assert fraction_in_tile(sampler, 2) > 1.5 * before
    assert (batch.source == 2).float().mean() > 1.5 / 6, "its frame is drawn more often too"


def test_without_mining_residuals_change_nothing(small_store):
    sampler = make_sampler(small_store, pairs=2000, mining=0.0)
    before = fraction_in_tile(sampler, 2)
    report_large_residuals(sampler, 2)
    assert fraction_in_tile(sampler, 2) == pytest.approx(before, abs=0.03)


def test_mining_clamps_huge_residuals_and_ignores_unweighted_ones(small_store):
    sampler = make_sampler(small_store, pairs=500, mining=0.5)
    batch = sampler.draw()
    sampler.record_residuals(batch, Residuals(torch.full(batch.visible.shape, float("inf")), None))
    assert sampler.residual.max() <= 3
    unreliable = replace(batch, visible=torch.zeros_like(batch.visible))
    before = sampler.residual.clone()
    sampler.record_residuals(unreliable, Residuals(torch.full(batch.visible.shape, 9.0), None))
    assert torch.equal(sampler.residual, before)


def test_the_same_generator_state_gives_the_same_batch(small_store):
    first, repeated, other = (make_sampler(small_store, seed, mining=0.5) for seed in (4, 4, 5))
    for _ in range(3):
        batch = first.draw()
        assert batches_equal(batch, repeated.draw()) and not batches_equal(batch, other.draw())


def test_state_dict_continues_mining_and_draws(small_store):
    first, second = (make_sampler(small_store, seed, mining=0.5) for seed in (0, 1))
    report_large_residuals(first, 3)
    state = first.state_dict()
    second.load_state_dict(state)
    assert batches_equal(first.draw(), second.draw())
    report_large_residuals(second, 0)
    assert not torch.equal(first.residual, second.residual), "the state is a copy"


def test_a_store_without_one_reliable_pixel_still_gives_batches(write_store, scene, tmp_path):
    from omni.storage.codec import Consistency

    pairs = [(0, 1), (1, 0)]
    all_false = np.zeros(scene.size, bool)
    unreliable = {
        pair: Consistency(np.full(scene.size, 9.0), all_false, all_false) for pair in pairs
    }
    frames = np.stack([scene.frame(t) for t in range(2)])
    flows = {pair: scene.flow(*pair) for pair in pairs}
    sampler = make_sampler(write_store(tmp_path, frames, pairs, flows, unreliable), held_out=0.05)
    assert sampler.draw().visible.sum() == 0 and sampler.held_out(100).visible.sum() == 0


def true_tracks(scene, count=300, seed=0):
    """Create exact tracks on both layers, with a third of their positions marked occluded."""
    rng = np.random.default_rng(seed)
    xy = rng.uniform([8, 6], [24, 18], (count, 2))
    positions = np.stack([scene.track(xy, 0, t) for t in range(scene.num_frames)], 1)
    visible = rng.uniform(size=positions.shape[:2]) < 2 / 3
    masked = np.where(visible[..., None], positions, -1000)
    sigma = rng.uniform(0.3, 2, visible.shape)
    return LongTracks(*(torch.from_numpy(v.astype(np.float32)) for v in (masked, sigma, visible)))


def make_track_sampler(store, long_tracks, **changes):
    generator, config = torch.Generator().manual_seed(0), replace(BASE_CONFIG, **changes)
    return CorrespondenceSampler(store, config, 1.5, torch.device("cpu"), generator, long_tracks)


def test_tracks_are_sampled_at_any_gap_where_both_ends_are_visible(small_store, scene):
    tracks = true_tracks(scene)
    batch = make_track_sampler(small_store, tracks, tracks=0.5).draw()
    assert batch.xy.shape == (64, 16, 2)
    gaps = (batch.target - batch.source).abs()
    assert set(gaps[:32].tolist()) == {1, 2, 4}, "the gaps of the stored flows"
    assert set(gaps[32:].tolist()) >= {2, 3, 4, 5}
    for k in range(32, 64):
        source, target = int(batch.source[k]), int(batch.target[k])
        distance = (batch.xy[k][:, None] - tracks.xy[:, source]).norm(dim=-1)
        nearest = distance.argmin(1)
        assert distance.min(1).values.max() == 0, "every point lies on a track"
        assert torch.equal(batch.target_xy[k], tracks.xy[nearest, target])
        assert tracks.visible[nearest, source].all() and tracks.visible[nearest, target].all()
        assert (batch.visible[k] == float(source != target)).all() and not batch.occluded[k].any()
        sigma = torch.hypot(tracks.sigma[nearest, source], tracks.sigma[nearest, target])
        assert torch.allclose(batch.sigma[k], sigma)
        row, column = batch.xy[k].long().flip(-1).clamp(min=0).unbind(-1)
        color = torch.from_numpy(small_store.frames[source])[
            row.clamp(max=23), column.clamp(max=31)
        ]
        assert torch.equal(batch.color[k], color / 255)


def test_a_track_visible_in_only_one_frame_has_no_weight(small_store, scene):
    tracks = true_tracks(scene, 40)
    tracks.visible.zero_()
    tracks.visible[:, 2] = 1
    batch = make_track_sampler(small_store, tracks, tracks=0.5).draw()
    assert batch.visible[32:].sum() == 0


def test_fraction_of_track_pairs_matches_the_setting(small_store, scene):
    tracks = true_tracks(scene)
    for fraction, flows in ((0.0, 64), (0.25, 48), (0.9, 6)):
        batch = make_track_sampler(small_store, tracks, tracks=fraction).draw()
        centered = (batch.xy % 1 == 0.5).all(-1).all(-1)
        assert int(centered.sum()) == flows and len(batch.source) == 64
    plain = make_track_sampler(small_store, None, tracks=0.5).draw()
    assert len(plain.source) == 64 and (plain.xy % 1 == 0.5).all()


def test_residuals_of_tracks_are_mined_like_those_of_flows(small_store, scene):
    """Include tracks that have left the frame."""
    tracks = true_tracks(scene)
    tracks.xy += 20
    sampler = make_track_sampler(small_store, tracks, tracks=0.5, mining=0.5)
    batch = sampler.draw()
    sampler.record_residuals(batch, Residuals(torch.full(batch.visible.shape, 5.0), None))
    assert torch.isfinite(sampler.residual).all() and sampler.draw().xy.shape == (64, 16, 2)


def test_concatenated_tracks_contain_both_sets(small_store, scene):
    first, second = true_tracks(scene, 7), true_tracks(scene, 5, seed=1)
    both = LongTracks.concatenate([first, second])
    assert both.xy.shape == (12, 6, 2) and both.sigma.shape == both.visible.shape == (12, 6)
    for name, value in vars(both).items():
        assert torch.equal(value[:7], getattr(first, name))
        assert torch.equal(value[7:], getattr(second, name))


@pytest.mark.parametrize("pairs", [1, 2, 4])
def test_small_batches_keep_one_pair_of_flow(small_store, scene, pairs):
    batch = make_track_sampler(small_store, true_tracks(scene), tracks=0.9, pairs=pairs).draw()
    assert (batch.xy % 1 == 0.5).all((1, 2)).tolist() == [True] + [False] * (pairs - 1)
