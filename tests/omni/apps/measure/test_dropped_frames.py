"""The warning about sources that have dropped or repeated frames."""

import cv2
import numpy as np
import pytest

from omni.apps.measure.dropped_frames import find_uneven_steps, warn_about_dropped_frames
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks

NOISE = np.random.default_rng(0).integers(0, 256, (12, 40, 3), np.uint8)
SURFACE = cv2.resize(NOISE, (200, 60), interpolation=cv2.INTER_CUBIC)
NO_TRACKS = np.empty((0, 8, 2))
EVEN = np.arange(8.0)
DROPPED = np.array([0, 1, 2, 3, 5, 6, 7, 8])


def pan(offsets):
    return [SURFACE[:, offset : offset + 60] for offset in offsets]


@pytest.mark.parametrize(
    ("offsets", "expected"),
    [
        (2 * DROPPED, ([3], [])),
        ([0, 2, 4, 6, 6, 8, 10, 12], ([], [3])),
        ([0, 2, 4, 6, 8, 10, 12, 14], ([], [])),
        ([0] * 8, ([], [])),
        ([0, 1, 3, 6, 10, 15, 21, 28], ([], [])),  # a fall
        ([0, 2, 4, 6, 6, 4, 2, 0], ([], [])),  # a bounce
        ([0, 1, 2, 3, 7, 11, 15, 19], ([], [])),  # a kick
    ],
)
def test_only_a_single_uneven_step_is_a_fault(offsets, expected):
    assert find_uneven_steps(pan(offsets), EVEN, NO_TRACKS) == expected


def test_the_tracks_stand_in_for_an_object_that_the_flow_misses():
    xy = DROPPED[None, :, None] * np.array([5.0, 0])
    assert find_uneven_steps(pan([0] * 8), EVEN, xy) == ([3], [])
    xy[0, 4:, 1] += 8  # a jump to the side is a fault of the track
    assert find_uneven_steps(pan([0] * 8), EVEN, xy) == ([], [])


@pytest.mark.parametrize(("times", "message"), [(EVEN, "seems"), (DROPPED, "by its timestamps")])
def test_the_warning_tells_whether_the_timestamps_know(caplog, times, message):
    tracks = Tracks.from_fields(
        tracks=NO_TRACKS,
        visible=np.empty((0, 8), bool),
        sigma=np.empty((0, 8)),
        query_points=np.empty((0, 3)),
        size=(60, 60),
        timeline=Timeline.uniform(8).renumber(100),
    )
    warn_about_dropped_frames(pan(2 * DROPPED), times, tracks)
    (warning,) = caplog.messages
    assert message in warning and "dropped frames after frame 103" in warning
