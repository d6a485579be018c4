from dataclasses import replace

import numpy as np
import pytest

from omni.errors import OmniError
from omni.geometry.timeline import Timeline


def test_resampling_interpolates_and_extrapolates():
    names = np.array(["a.1001.png", "a.1003.png", "a.1005.png"])
    clip = Timeline.from_files([1001, 1003, 1005], names)
    clip = replace(clip, seconds=np.array([0, 0.5, 2]))
    resampled = clip.at(np.array([0, 0.5, 1.5, 2, 3, -1]))
    assert resampled.numbers.tolist() == [1001, 1002, 1004, 1005, 1007, 999]
    assert resampled.seconds.tolist() == [0, 0.25, 1.25, 2, 3.5, -0.5]
    assert resampled.names.tolist() == ["a.1001.png", "", "", "a.1005.png", "", ""]


def test_single_frame_extrapolates_as_constant():
    assert Timeline.uniform(1, 24.0).at(np.array([0.0, 2.0])).numbers.tolist() == [0, 0]


def test_excerpt_preserves_source_numbering():
    """Select every second frame of a sequence in which frame 1004 is missing."""
    source = Timeline.from_files([1001, 1002, 1003, 1005, 1006, 1007], list("abcdef"))
    excerpt = source.with_rate(24).select_range(range(2, 6, 2))
    assert (excerpt.times.tolist(), excerpt.numbers.tolist()) == ([0, 1], [1003, 1006])
    assert (excerpt.positions.tolist(), excerpt.names.tolist()) == ([2, 4], ["c", "e"])
    assert (
        excerpt.seconds.tolist() == [2 / 24, 5 / 24] and excerpt.first == 1001 and excerpt.fps == 12
    )
    assert excerpt.renumber(1).numbers.tolist() == [3, 6]


def test_unknown_rate_is_nan_until_set():
    unknown = Timeline.from_files([5, 7, 9], list("abc"))
    assert np.isnan(unknown.seconds).all() and np.isnan(unknown.fps) and np.isnan(unknown.rate)
    assert unknown.time_based_numbers.tolist() == [5, 7, 9]
    known = unknown.with_rate(100)
    assert known.seconds.tolist() == [0, 0.02, 0.04] and (known.fps, known.rate) == (50, 100)


def test_retiming_preserves_variable_frame_spacing():
    phone = replace(Timeline.uniform(4, 30), seconds=np.array([0, 0.03, 0.08, 0.1]))
    assert phone.time_based_numbers.tolist() == pytest.approx([0, 0.9, 2.4, 3])
    assert phone.with_rate(240).seconds.tolist() == pytest.approx([0, 0.00375, 0.01, 0.0125])


def test_index_looks_up_source_frame_number():
    timeline = Timeline.from_files([1001, 1003], ["a", "b"])
    assert timeline.index(1003) == 1
    with pytest.raises(OmniError, match="1002.* 1001 to 1003"):
        timeline.index(1002)
