"""Splitting frames into windows."""

from itertools import pairwise, product

import numpy as np
from hypothesis import example, given
from hypothesis import strategies as st

from omni.geometry.windows import split_into_windows


def test_windows_are_bounded_and_cover_every_frame_once_or_twice():
    for count, limit in product(range(1, 60), range(2, 25)):
        windows = split_into_windows(range(7, 7 + count), limit)
        assert max(map(len, windows)) <= limit
        frames, uses = np.unique(np.concatenate(windows), return_counts=True)
        assert frames.tolist() == list(range(7, 7 + count)) and uses.max() <= 2
        assert all(window.start in windows[k] for k, window in enumerate(windows[1:]))


@given(st.lists(st.tuples(st.integers(2, 100), st.integers(1, 80)), min_size=1, max_size=8))
@example([(100, 70), (16, 30), (100, 100)])  # a whip pan just after the first window
def test_no_window_is_nested_however_the_limit_varies(stretches):
    limits = np.repeat(*np.transpose(stretches))
    windows = split_into_windows(range(len(limits)), lambda start: int(limits[start]))
    assert windows[0].start == 0 and windows[-1].stop == len(limits)
    assert all(len(window) <= limits[window.start] for window in windows)
    assert all(a.start < b.start < a.stop < b.stop for a, b in pairwise(windows))
    assert np.bincount(np.concatenate(windows)).max() <= 2


def test_windows_without_overlap_are_the_fewest_equal_parts():
    for count, limit in product(range(1, 60), range(1, 25)):
        expected = np.array_split(range(count), np.ceil(count / limit))
        windows = split_into_windows(range(count), limit, overlap=False)
        assert list(map(list, windows)) == list(map(list, expected))


def test_the_limit_may_depend_on_the_first_frame():
    windows = split_into_windows(range(30), lambda start: 5 if start < 10 else 20, overlap=False)
    assert windows == [range(5), range(5, 10), range(10, 30)]
