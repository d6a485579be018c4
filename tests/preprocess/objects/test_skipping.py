"""SAM 2's steps through a video, with true masks in place of the network."""

import numpy as np
import pytest

from omni.preprocess.objects.skipping import Itinerary

SIDE = 64
FORWARD = range(1, 23)


def draw_square(t):
    """Return the logits of a square that moves by one pixel per frame."""
    logits = np.full((SIDE, SIDE), -5, np.float32)
    logits[10:30, 5 + t : 25 + t] = 5
    return logits


def carry(logits, source, target):
    return np.roll(logits, target - source, 1), np.ones(logits.shape, bool)


def walk(frames, draw=draw_square, carry=carry):
    """Return the visited frames, after checking that each frame gets its true mask once."""
    itinerary, visited, found = Itinerary(frames, carry), [], []
    while itinerary:
        visited.append(itinerary.target)
        found += itinerary.advance(draw(visited[-1])).items()
    assert [t for t, _ in found] == list(frames)
    for t, logits in found:
        np.testing.assert_array_equal(logits > 0, draw(t) > 0)
    return visited


@pytest.mark.parametrize(
    ("frames", "expected"),
    [(FORWARD, [1, 2, 4, 8, 12, 16, 20, 22]), (range(13, -1, -1), [13, 12, 10, 8, 4, 0])],
)
def test_both_directions_settle_on_every_fourth_frame(frames, expected):
    assert walk(frames) == expected


@pytest.mark.parametrize(
    "flow",
    [
        None,
        lambda logits, source, target: carry(logits, 4 * source, 4 * target),
        lambda logits, source, target: (carry(logits, source, target)[0], np.False_),
    ],
    ids=["none", "wrong", "unreliable"],
)
def test_every_frame_is_visited_once_without_good_flow(flow):
    assert walk(FORWARD, carry=flow) == list(FORWARD)


def test_the_frames_around_an_occlusion_are_visited():
    visited = walk(FORWARD, lambda t: draw_square(t) - 20 * (11 <= t <= 14))
    assert set(range(10, 16)) <= set(visited) and len(set(visited)) < len(FORWARD) - 4


def test_an_occluder_that_passes_between_two_visits_is_found():
    def carry_around_occluder(logits, source, target):
        return carry(logits, source, target)[0], np.bool_(target != 11)

    assert 11 in walk(FORWARD, lambda t: draw_square(t) - 20 * (t == 11), carry_around_occluder)
