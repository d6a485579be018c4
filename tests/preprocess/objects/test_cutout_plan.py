"""Which objects get a cutout, and over which frames."""

import numpy as np
import pytest

from omni.preprocess.objects.cutouts import plan_cutouts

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
        monkeypatch.setattr(type(store), "objects", labels)
        return [(cutout.frames[0], cutout.frames[-1]) for cutout in plan_cutouts(store, 2)]

    return plan


def test_an_object_with_reliable_flow_gets_no_cutout(plan):
    assert plan() == []


@pytest.mark.parametrize("cause", ["unreliable", "hidden"])
def test_a_cutout_covers_only_the_frames_around_the_difficult_ones(plan, cause):
    assert plan(**{cause: range(50, 70)}) == [(49 - 32, 70 + 32)]
