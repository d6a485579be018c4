"""Which objects get a cutout, over which frames, and what it shows."""

import numpy as np
import pytest

from omni.geometry.cutout import Cutout
from omni.preprocess.objects.cutouts import make_cutout_renderer, plan_cutouts

NUM_FRAMES = 120


@pytest.fixture
def plan(write_store, tmp_path, monkeypatch):
    """Plan the cutouts of a static object, which the flow of some frames wrongly leaves."""

    def plan(unreliable=(), hidden=()):
        labels = np.zeros((NUM_FRAMES, 24, 24), np.uint8)
        labels[:, 4:12, 4:12] = 1
        labels[list(hidden)] = 0
        pairs = [(t + k, t + 1 - k) for t in range(NUM_FRAMES - 1) for k in (0, 1)]
        flows = {p: np.full((24, 24, 2), 10 * (p[0] in unreliable), np.float32) for p in pairs}
        store = write_store(tmp_path, np.zeros((*labels.shape, 3), np.uint8), pairs, flows)
        monkeypatch.setattr(type(store), "tracked_objects", labels)
        return [(cutout.frames[0], cutout.frames[-1]) for cutout in plan_cutouts(store, 2)]

    return plan


def test_an_object_with_reliable_flow_gets_no_cutout(plan):
    assert plan() == []


@pytest.mark.parametrize("cause", ["unreliable", "hidden"])
def test_a_cutout_covers_only_the_frames_around_the_difficult_ones(plan, cause):
    assert plan(**{cause: range(50, 70)}) == [(49 - 32, 70 + 32)]


@pytest.mark.parametrize("shade", [0.35, 0.7])
def test_only_a_deep_shadow_is_removed_from_a_cutout(write_store, tmp_path, monkeypatch, shade):
    """The edge of a shadow sweeps over an object that fills the frame."""
    texture = 200 + np.random.default_rng(0).normal(0, 8, (48, 48, 1)).repeat(3, -1)
    is_shaded = np.arange(48)[:, None, None] < 12 * np.arange(-1, 6)[:, None, None, None]
    frames = np.uint8(texture * np.where(is_shaded, shade, 1))
    pairs = [(t + k, t + 1 - k) for t in range(6) for k in (0, 1)]
    store = write_store(tmp_path, frames, pairs, {p: np.zeros((48, 48, 2), "f4") for p in pairs})
    monkeypatch.setattr(type(store), "tracked_objects", np.ones(frames.shape[:3], np.uint8))
    render = make_cutout_renderer(Cutout(1, np.arange(7), np.zeros((7, 2)), np.ones(7)), store)
    lit, half_lit, dark = (render(t, frames[t].repeat(2, 0).repeat(2, 1)) for t in (0, 3, 6))

    if shade > 0.5:
        assert dark.mean() / lit.mean() == pytest.approx(shade, abs=0.01)
    else:
        for image in half_lit, dark:
            assert np.median(np.abs(image - 1.0 * lit)) < lit.std() / 3
