from dataclasses import replace

import numpy as np
import pytest

from omni.core.timeline import Timeline
from omni.errors import OmniError


def test_moments_between_frames_are_interpolated_and_those_beyond_go_on():
    names = np.array(["a.1001.png", "a.1003.png", "a.1005.png"])
    clip = Timeline.from_files([1001, 1003, 1005], names)
    clip = replace(clip, seconds=np.array([0, 0.5, 2]))
    moments = clip.at(np.array([0, 0.5, 1.5, 2, 3, -1]))
    assert moments.numbers.tolist() == [1001, 1002, 1004, 1005, 1007, 999]
    assert moments.seconds.tolist() == [0, 0.25, 1.25, 2, 3.5, -0.5]
    assert moments.names.tolist() == ["a.1001.png", "", "", "a.1005.png", "", ""]


def test_a_single_frame_has_no_motion_in_time():
    assert Timeline.uniform(1, 24.0).at(np.array([0.0, 2.0])).numbers.tolist() == [0, 0]


def test_an_excerpt_knows_the_whole():
    """Every second frame from the third, of a sequence of which 1004 was lost."""
    footage = Timeline.from_files([1001, 1002, 1003, 1005, 1006, 1007], list("abcdef"))
    part = footage.with_rate(24).select_range(range(2, 6, 2))
    assert (part.times.tolist(), part.numbers.tolist()) == ([0, 1], [1003, 1006])
    assert (part.positions.tolist(), part.names.tolist()) == ([2, 4], ["c", "e"])
    assert part.seconds.tolist() == [2 / 24, 5 / 24] and part.first == 1001 and part.fps == 12
    assert part.renumber(1).numbers.tolist() == [3, 6]


def test_a_rate_that_is_not_known_stays_unknown_until_it_is_given():
    unknown = Timeline.from_files([5, 7, 9], list("abc"))
    assert np.isnan(unknown.seconds).all() and np.isnan(unknown.fps) and np.isnan(unknown.rate)
    assert unknown.time_based_numbers.tolist() == [5, 7, 9]
    known = unknown.with_rate(100)
    assert known.seconds.tolist() == [0, 0.02, 0.04] and (known.fps, known.rate) == (50, 100)


def test_slow_motion_that_varies_keeps_its_rhythm():
    phone = replace(Timeline.uniform(4, 30), seconds=np.array([0, 0.03, 0.08, 0.1]))
    assert phone.time_based_numbers.tolist() == pytest.approx([0, 0.9, 2.4, 3])
    assert phone.with_rate(240).seconds.tolist() == pytest.approx([0, 0.00375, 0.01, 0.0125])


def test_a_frame_is_found_by_the_footage_s_number():
    plate = Timeline.from_files([1001, 1003], ["a", "b"])
    assert plate.index(1003) == 1
    with pytest.raises(OmniError, match="there is no frame 1002: the video has 1001 to 1003"):
        plate.index(1002)
