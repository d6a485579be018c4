from dataclasses import replace

import numpy as np
import pytest
import torch
from bending_flag import SIZE, TIMES, make_tracks, make_video, move
from training_helpers import diff_states

from omni.config import Config, SamplingConfig
from omni.correspondences.long_tracks import LongTracks
from omni.field.training.mining import HardMiner
from omni.field.training.sampling import RaySampler, Residuals, TrackSampler
from omni.storage.codec import NO_FLOW, Consistency, PairMaps, encode_flow

TRACKS = make_tracks(200)[0]
FRAMES = torch.from_numpy(TIMES)[:, None]


@pytest.fixture(scope="module")
def store(write_store, tmp_path_factory):
    return write_store(tmp_path_factory.mktemp("flag"), *make_video())


def make_sampler(store, seed=0, mining=0.5):
    sampling = SamplingConfig(track_rays=800, flow_rays=1200, color_rays=1600, mining=mining)
    return RaySampler(store, Config(seed=seed, sampling=sampling), TRACKS, torch.device("cpu"))


def split_rays(sampler, values):
    """Split values (T, N, ...) into those on tracks, on flow and, if there are any, on pixels."""
    return values.tensor_split(np.cumsum(sampler.counts[:2]).tolist(), 1)


def test_a_batch_holds_the_true_motion_colors_and_pseudo_depths(store):
    sampler = make_sampler(store)
    sampler.depth_maps.random_(9)
    batch = sampler.draw()
    on_tracks, on_flow, on_pixels = split_rays(sampler, batch.xy)
    xy, weighted = torch.cat([on_tracks, on_flow], 1), batch.weight > 0
    expected = move(xy.numpy(), FRAMES.numpy(), batch.target.numpy())
    np.testing.assert_allclose(batch.target_xy[weighted], expected[weighted], atol=1 / 60)
    assert all(part.float().mean() > 0.7 for part in split_rays(sampler, weighted)[:2])
    gaps = [part.unique().tolist() for part in split_rays(sampler, (batch.target - FRAMES).abs())]
    assert gaps[:2] == [TIMES.tolist(), [1, 2]] and not weighted[batch.target == FRAMES].any()
    track = split_rays(sampler, batch.index)[0]
    assert torch.equal(on_tracks, TRACKS.xy[track, FRAMES])
    assert (on_flow % 1 == 0.5).all() and (on_pixels % 1 == 0.5).all()
    column, row = on_pixels.long().unbind(-1)
    assert torch.equal(batch.color, torch.from_numpy(store.frames)[FRAMES, row, column] / 255)
    assert torch.equal(batch.depth, sampler.depth_maps[FRAMES, row, column].float())
    assert (len(column.unique()), len(row.unique())) == SIZE[::-1]
    assert batch.probe.unique().tolist() == TIMES.tolist() and batch.jitter.abs().max() <= 0.5


@pytest.mark.parametrize("max_gap", [None, 1, 3])
def test_tracks_supervise_only_where_both_ends_are_visible(max_gap):
    matches = TrackSampler(TRACKS, SIZE, 0.5, torch.Generator().manual_seed(0)).draw(500, max_gap)
    both = TRACKS.is_confident[matches.example, FRAMES]
    both &= TRACKS.is_confident[matches.example, matches.target]
    assert torch.equal(matches.weight > 0, both & (matches.target != FRAMES))
    assert (matches.target - FRAMES).abs().max() == (max_gap or TIMES[-1])


def write_rejected_store(write_store, folder, occluded):
    """Write a store whose flows of gaps 1 and 4 all fail the cycle check; some frames have none."""
    pairs, mask = [(0, 1), (1, 0), (0, 4), (4, 0)], np.ones(SIZE, bool)
    check = Consistency(error=np.full(SIZE, 9.0), valid=mask, occluded=mask & occluded)
    flows = dict.fromkeys(pairs, np.zeros((*SIZE, 2), np.float32))
    return write_store(folder, make_video()[0], pairs, flows, dict.fromkeys(pairs, check))


@pytest.mark.parametrize("occluded", [False, True])
def test_rejected_flow_supervises_only_occluded_points_at_short_gaps(
    write_store, tmp_path, occluded
):
    sampler = make_sampler(write_rejected_store(write_store, tmp_path, occluded))
    batch = sampler.draw()
    weight, target = (split_rays(sampler, values)[1] for values in (batch.weight, batch.target))
    assert torch.equal(weight > 0, (FRAMES + target == 1) & (FRAMES < 2) & occluded)


def test_chained_flow_replaces_rejected_flow(write_store, tmp_path):
    store = write_rejected_store(write_store, tmp_path, False)
    with store.stage("chained", "k", {"chained": (store.flow.values.shape, np.int16)}, 1) as stage:
        stage.arrays["chained"][:] = NO_FLOW
        maps = PairMaps(stage.arrays["chained"], store.pairs, SIZE)
        maps[2] = encode_flow(np.full((*SIZE, 2), (3.0, -2.0)))
    sampler = make_sampler(store)
    batch = sampler.draw()
    parts = batch.weight, batch.target, batch.xy, batch.target_xy
    weight, target, xy, target_xy = (split_rays(sampler, values)[1] for values in parts)
    assert torch.equal(weight > 0, (FRAMES == 0) & (target == 4))
    assert (target_xy - xy)[weight > 0].unique(dim=0).tolist() == [[3, -2]]


def report_large_errors_on_the_left(sampler):
    for _ in range(15):
        batch = sampler.draw()
        errors = torch.where(batch.xy[..., 0] < SIZE[1] / 4, 100.0, 0.0)
        sampler.record_residuals(batch, Residuals(*errors.tensor_split([batch.target.shape[1]], 1)))


@pytest.mark.parametrize("mining", [0.0, 0.5])
def test_every_kind_of_ray_is_mined(store, mining):
    sampler = make_sampler(store, mining=mining)

    def measure_shares():
        parts = split_rays(sampler, sampler.draw().xy[..., 0] < SIZE[1] / 4)
        return np.array([part.float().mean() for part in parts])

    before = measure_shares()
    report_large_errors_on_the_left(sampler)
    gain = measure_shares() - before
    assert (gain > 0.15).all() if mining else (np.abs(gain) < 0.03).all()


def test_the_miner_mixes_its_prior_with_the_prior_times_the_error():
    prior, error = torch.tensor([[1.0, 1, 2, 0]]), torch.tensor([[0.8, 0.2, 0.5, 1]])
    miner = HardMiner(prior, 0.6)
    miner.restore(error)
    counts = miner.draw(1000, torch.Generator().manual_seed(0))[0].bincount(minlength=4)
    assert counts.tolist() == pytest.approx([100 + 240, 100 + 60, 200 + 300, 0], abs=2)


def test_the_miner_bounds_errors_and_ignores_those_of_invalid_examples():
    miner = HardMiner(torch.ones(1, 4), 0.5)
    initial, error = miner.error[0, 0].item(), torch.tensor([[torch.nan, torch.inf, 0, 9]])
    for _ in range(100):
        miner.record(torch.arange(4)[None], error, torch.tensor([[True, True, True, False]]))
    nan, inf, zero, invalid = miner.error[0].tolist()
    assert 0 < zero < invalid == initial < nan == inf <= 1
    miner.restore(miner.error.clone())


def test_a_restored_sampler_continues_with_the_same_batches(store):
    first, second = (make_sampler(store, seed) for seed in (0, 1))
    assert diff_states(vars(first.draw()), vars(second.draw()))
    report_large_errors_on_the_left(first)
    second.load_state_dict(first.state_dict())
    assert not diff_states(vars(first.draw()), vars(second.draw()))


@pytest.mark.parametrize("count, fraction, held", [(200, 0.25, 50), (200, 0, 0), (1, 0.9, 0)])
def test_every_track_is_either_trained_on_or_held_out(count, fraction, held):
    tracks = replace(TRACKS, sigma=torch.arange(200.0)).subset(slice(count))
    split = tracks.hold_out(fraction, 0)
    assert len(split.held_out.xy) == held
    both = LongTracks.concatenate([split.training, split.held_out])
    assert torch.equal(both.xy[both.sigma.argsort()], tracks.xy)
