"""The shipped error model keeps the promise of sigma on a clip that it has not seen."""

import numpy as np
import pytest
import torch

import omni
from omni.tracking.errors.model import WEIGHTS_PATH, ErrorModel
from scripts.synthetic.clip import make_clip


@pytest.fixture(scope="module")
def clip():
    return make_clip("demo", 12, (96, 128), seed=3)


@pytest.fixture(scope="module")
def run(clip, tmp_path_factory):
    settings = ["data.resolution=0", "sampling.num_tracks=1500"]
    folder = tmp_path_factory.mktemp("errors")
    return omni.track(clip.video, folder, config="draft", overrides=settings, previews=False)


def test_sigma_and_confidence_mean_what_they_say(clip, run):
    queries = clip.queries(600)
    tracks, (truth, is_seen) = run.tracks(queries), clip.track(queries)
    error = np.linalg.norm(tracks.tracks - truth, axis=-1)
    is_scored = np.arange(12) != queries[:, :1]
    covered = error < 2 * tracks.sigma
    for is_part in (tracks.sigma < np.median(tracks.sigma), tracks.sigma > np.median(tracks.sigma)):
        assert 0.8 < covered[is_part & is_seen & is_scored].mean() < 0.98

    is_right = is_seen & (error < 6 * 96 / 256)
    assert is_right[is_scored & (tracks.confidence > 0.9)].mean() > 0.9
    assert is_right[is_scored & (tracks.confidence < 0.1)].mean() < 0.1


def test_a_verdict_depends_neither_on_other_queries_nor_on_other_times(clip, run):
    queries = clip.queries(200)
    together = run.tracks(queries).subset(slice(3)).select_times([2, 11])
    alone = run.tracks(queries[:3], times=[2, 11])
    for name, values in alone.arrays.items():
        np.testing.assert_allclose(
            values, together.arrays[name], rtol=1e-3, atol=1e-4, err_msg=name
        )


def test_loading_the_weights_draws_no_random_numbers():
    state = torch.get_rng_state()
    assert "provisional_sigma" in ErrorModel.load(WEIGHTS_PATH).names
    assert torch.equal(state, torch.get_rng_state())
