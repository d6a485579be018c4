"""The clips and the scores of `benchmarks/ordinary_footage.py`, without tracking anything."""

from importlib import import_module
from types import SimpleNamespace

import numpy as np
import pytest
from footage import sample_image

from benchmarks.record import REPO
from scripts.synthetic.ordinary_footage import CLIPS, JudgedClip, make_judged_clip


@pytest.fixture
def benchmark(monkeypatch):
    monkeypatch.syspath_prepend(REPO / "benchmarks")
    return import_module("ordinary_footage")


def test_a_position_is_wrong_only_if_it_is_visible_and_beyond_both_limits(benchmark):
    counts = np.tile([False, True], (5, 1))
    clip = JudgedClip(np.empty(0), np.zeros((5, 2, 2)), counts, np.arange(5) == 4)
    found = SimpleNamespace(
        tracks=np.array([2.9, 5, 5, 5, 0])[:, None, None] * [(9, 9), (1, 0)],
        sigma=np.array([0.1, 1, 2, 1, 1])[:, None],
        visible=counts & (np.arange(5) != 3)[:, None],
    )
    assert benchmark.score_clip(clip, found) == (0.25, 0.25, 0.25, 1)


def test_doubt_passes_only_on_some_clips(benchmark):
    doubtful = benchmark.Scores(followed=0, wrong=0, not_visible=0, controls_followed=1)
    assert benchmark.passes("dark_wall", doubtful) and not benchmark.passes("faint_belt", doubtful)
    assert not benchmark.passes("dark_wall", doubtful._replace(wrong=0.11))
    assert not benchmark.passes("dark_wall", doubtful._replace(controls_followed=0.7))


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(CLIPS.keys() - {"dark_wall"}))  # which has no detail
def test_the_truth_follows_the_detail_of_the_frames(name):
    clip = make_judged_clip(name)
    rows = clip.counts[:, -1] & ~clip.is_control
    assert rows.sum() >= 20 and clip.counts[clip.is_control, -1].sum() >= 10

    def read_detail(t, offset):
        left, right = (
            sample_image(clip.video[t].astype(float), clip.tracks[rows, t] + offset + step)
            for step in (-1, 1)
        )
        return np.sign(right - left).ravel()

    agreement = [read_detail(0, 0) @ read_detail(-1, offset) for offset in (0, -3, 3)]
    assert np.argmax(agreement) == 0
