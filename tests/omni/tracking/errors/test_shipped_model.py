"""The shipped error model keeps the promise of sigma on clips that it has not seen."""

from functools import partial

import numpy as np
import pytest
import torch

import omni
from omni.tracking.errors.model import WEIGHTS_PATH, ErrorModel
from scripts.synthetic.clip import make_clip


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """Pairs of a clip and its run. Figures vary by several points from one clip to the next."""
    settings = ["data.resolution=0", "sampling.num_tracks=1500"]
    track = partial(omni.track, config="draft", overrides=settings, previews=False)
    clips = [make_clip("demo", 12, (96, 128), seed=seed) for seed in (3, 4, 5)]
    return [(clip, track(clip.video, tmp_path_factory.mktemp("errors"))) for clip in clips]


def score_tracks(clip, run):
    """Return the error, true visibility, sigma and confidence outside the query frames."""
    queries = clip.queries(600)
    tracks, (truth, is_seen) = run.tracks(queries), clip.track(queries)
    error = np.linalg.norm(tracks.tracks - truth, axis=-1)
    is_scored = np.arange(12) != queries[:, :1]
    return [values[is_scored] for values in (error, is_seen, tracks.sigma, tracks.confidence)]


def test_sigma_and_confidence_mean_what_they_say(runs):
    scores = [score_tracks(clip, run) for clip, run in runs]
    error, is_seen, sigma, confidence = map(np.concatenate, zip(*scores, strict=True))
    covered = error < 2 * sigma
    for is_part in (sigma < np.median(sigma), sigma > np.median(sigma)):
        assert 0.8 < covered[is_part & is_seen].mean() < 0.98

    is_right = is_seen & (error < 6 * 96 / 256)
    assert is_right[confidence > 0.9].mean() > 0.9
    assert is_right[confidence < 0.1].mean() < 0.1


def test_a_verdict_depends_neither_on_other_queries_nor_on_other_times(runs):
    clip, run = runs[0]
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
