from functools import lru_cache
from itertools import chain, pairwise

import numpy as np
import pytest

from omni.preprocess.flow.pairs import CACHED_FRAMES, composition_path, order_pairs, schedule_pairs


@pytest.mark.parametrize(("kind", "gaps"), [("log", (1, 2, 4, 8, 16)), ("sparse", (1, 4, 16))])
def test_schedule_contains_both_directions_of_each_gap(kind, gaps):
    pairs = schedule_pairs(20, kind, 17)
    expected = {(i, j) for i in range(20) for j in range(20) if abs(i - j) in gaps}
    assert {tuple(p) for p in pairs.tolist()} == expected
    assert len(pairs) == len(expected)


def test_log_schedule_of_a_hundred_frames_has_1074_pairs():
    assert len(schedule_pairs(100, "log", 32)) == 2 * sum(100 - gap for gap in (1, 2, 4, 8, 16, 32))


def test_exhaustive_schedule_holds_every_ordered_pair_once():
    pairs = schedule_pairs(7, "exhaustive", 1)
    assert len({tuple(p) for p in pairs.tolist()}) == len(pairs) == 7 * 6


@pytest.mark.parametrize("kind", ["log", "sparse", "exhaustive"])
def test_composition_steps_are_scheduled_before_the_long_pair(kind):
    shots = np.array([0] * 9 + [1] * 6 + [0] * 20)
    pairs = [tuple(p) for p in schedule_pairs(len(shots), kind, 16, shots).tolist()]
    index = {pair: k for k, pair in enumerate(pairs)}
    for (source, target), k in index.items():
        assert index[target, source] >= 0
        steps = list(pairwise(composition_path(source, target, index, shots)))
        if len(steps) == 1:
            assert (shots[min(source, target) + 1 : max(source, target)] != shots[source]).all()
        else:
            assert max(index[step] for step in steps) < k


def test_no_pair_connects_different_shots():
    shots = np.array([0] * 3 + [1] * 5 + [2] * 4)
    pairs = schedule_pairs(12, "exhaustive", 1, shots)
    assert (shots[pairs[:, 0]] == shots[pairs[:, 1]]).all()
    assert len(pairs) == 3 * 2 + 5 * 4 + 4 * 3


def test_resumed_shot_is_scheduled_as_if_contiguous():
    shots = np.repeat([0, 1, 0], [10, 100, 10])
    frames = np.flatnonzero(shots == 0)
    pairs = schedule_pairs(120, "log", 8, shots)
    within = pairs[shots[pairs[:, 0]] == 0]
    expected = frames[schedule_pairs(20, "log", 8)]
    assert {tuple(p) for p in within.tolist()} == {tuple(p) for p in expected.tolist()}
    available = {tuple(pair) for pair in pairs.tolist()}
    assert composition_path(8, 112, available, shots) == [8, 110, 112]
    assert composition_path(112, 8, available, shots) == [112, 110, 8]


def test_gaps_longer_than_the_video_are_left_out():
    assert schedule_pairs(2, "log", 32).tolist() == [[0, 1], [1, 0]]


@pytest.mark.parametrize("width", [1, 7, 10**6])
@pytest.mark.parametrize("kind", ["log", "sparse", "exhaustive"])
def test_each_level_needs_only_earlier_ones(kind, width):
    shots = np.array([0] * 9 + [1] * 6 + [0] * 20)
    pairs = schedule_pairs(len(shots), kind, 16, shots)
    available, done = set(map(tuple, pairs.tolist())), set()
    levels = order_pairs(pairs, width)
    assert sorted(chain(*levels)) == [*range(len(pairs))] and max(map(len, levels)) <= width
    for level in levels:
        for source, target in pairs[level].tolist():
            path = composition_path(source, target, available, shots)
            assert len(path) == 2 or done.issuperset(pairwise(path))
        done.update(map(tuple, pairs[level].tolist()))


def test_narrow_levels_load_each_frame_once_and_wide_ones_take_a_gap_each():
    pairs, load = schedule_pairs(240, "sparse", 32), lru_cache(CACHED_FRAMES)(int)
    for level in order_pairs(pairs, CACHED_FRAMES):
        list(map(load, pairs[level].ravel().tolist()))
    assert load.cache_info().misses == 240
    assert len(order_pairs(pairs, len(pairs))) == 3
