import numpy as np
import pytest

from omni.maths import Timeline
from omni.tracking import Corrections, Edit, Tracks, doubt

T = 21


def moves(track, seen):
    """No pinned point rests."""


def tracks_of(x, trust, queries):
    """Tracks along x (N, T) from queries at (frame, x)."""
    x, trust = np.asarray(x, np.float32), np.asarray(trust, np.float32)
    return Tracks(
        tracks=np.stack([x, np.full_like(x, 50)], -1),
        visible=trust > 0.4,
        visibility=np.ones_like(trust),
        trust=trust,
        sigma=1 - trust,
        query_points=np.array([(t, 50, at) for t, at in queries], np.float32),
        size=(256, 256),
        timeline=Timeline.counting(T),
    )


def pinned(first, last):
    """The track of a point at 0 in frame 0 that is pinned to 200 in the last frame, from the tracks
    (x, trust) that start at either place."""
    starts = (0, 0), (T - 1, 200)
    both = tracks_of(*zip(first, last, strict=True), starts)
    corrections = Corrections([Edit("pin", (0, 50, 0), T - 1, x=200, y=50)])
    return corrections.apply(both.subset(slice(0, 1)), lambda *_: both, moves)


def test_between_two_true_positions_the_drift_of_a_lost_track_is_taken_back():
    """Both stay with the ground, while the point moves over it at a constant speed."""
    lost = np.full(T, 0.5)
    found = pinned((np.zeros(T), lost), (np.full(T, 200.0), lost))
    np.testing.assert_allclose(found.tracks[0, :, 0], np.linspace(0, 200, T), atol=1e-3)


def test_a_track_is_kept_until_it_jumps():
    truth, frames = np.linspace(0, 200, T), np.arange(T)
    early, late = frames <= 10, frames >= 8
    found = pinned(
        (truth + 90 * ~early, np.where(early, 0.99, 0.1)),
        (truth - 70 * ~late, np.where(late, 0.99, 0.1)),
    )
    np.testing.assert_allclose(found.tracks[0, :, 0], truth, atol=1)
    assert found.trust.min() > 0.9


def test_a_doubted_track_is_hardly_bent_by_what_is_missed_where_both_are_lost():
    truth, frames = np.linspace(0, 200, T), np.arange(T)
    doubted = truth * (frames <= 5), np.where(frames <= 5, 0.3, 0)
    found = pinned(doubted, (np.full(T, 200.0), 1.0 * (frames == T - 1)))
    np.testing.assert_allclose(found.tracks[0, :6, 0], truth[:6], atol=3)


def test_a_track_that_only_crosses_the_wrong_path_is_not_led_by_the_pinned_one():
    """The point jumps from 0 to 200 after frame 10; its neighbour goes on, and back for a frame."""
    frames, sure = np.arange(T), np.full(T, 0.95)
    lost, trust = 1.0 * frames, np.where(frames <= 10, 0.99, 0.1)
    both = tracks_of([lost, lost + 200], [trust, 1.09 - trust], [(0, 0), (T - 1, T + 199)])
    other = lost + 2 + np.where(frames == T - 2, 0, 10 * np.maximum(frames - 10, 0))
    tracks = tracks_of([lost, other], [trust, sure], [(0, 0), (0, 2)])
    corrections = Corrections([Edit("pin", (0, 50, 0), T - 1, x=T + 199, y=50)])
    found = corrections.apply(tracks, lambda *_: both, moves).tracks
    np.testing.assert_allclose(found[0, 11:, 0], lost[11:] + 200, atol=5)
    np.testing.assert_array_equal(found[1, 11:], tracks.tracks[1, 11:])


@pytest.mark.parametrize("speed", [0, 1])
def test_a_pinned_track_leads_what_moved_like_it_but_not_what_only_rested_beside_it(speed):
    """Both are lost after frame 10; if they rested until then, the other may be the ground."""
    frames = np.arange(T)
    lost, trust = 1.0 * speed * frames, np.where(frames <= 10, 0.99, 0.1)
    end = lost[-1] + 200
    both = tracks_of([lost, lost + 200], [trust, 1.09 - trust], [(0, 0), (T - 1, end)])
    tracks = tracks_of([lost, lost + 2], [trust, trust], [(0, 0), (0, 2)])
    corrections = Corrections([Edit("pin", (0, 50, 0), T - 1, x=end, y=50)])
    found = corrections.apply(tracks, lambda *_: both, moves).tracks
    np.testing.assert_allclose(found[1, -3:, 0] - lost[-3:], 202 if speed else 2, atol=5)


def test_a_track_without_any_trust_is_not_led_by_a_pin_far_away():
    lost = np.arange(T, dtype=float)
    trust = 1.0 * (lost <= 10)
    both = tracks_of([lost, lost + 200], [trust, 1 - trust], [(0, 0), (T - 1, T + 199)])
    tracks = tracks_of([lost, lost + 40], [trust, trust], [(0, 0), (0, 40)])
    corrections = Corrections([Edit("pin", (0, 50, 0), T - 1, x=T + 199, y=50)])
    found = corrections.apply(tracks, lambda *_: both, moves).tracks
    np.testing.assert_array_equal(found[1], tracks.tracks[1])


def test_one_place_does_not_tell_where_a_resting_point_is():
    track = tracks_of([np.arange(T)], [np.full(T, 0.9)], [(0, 0)])
    corrections = Corrections([Edit("pin", (0, 50, 0), 0, x=0, y=50)])
    found = corrections.apply(track, lambda *_: track, lambda *_: pytest.fail("was asked"))
    np.testing.assert_array_equal(found.tracks, track.tracks)


def test_doubt_is_where_a_point_is_seen_and_its_position_wrong():
    trust = np.full((3, T), 0.95)
    trust[1:, 8:13] = 0.3
    tracks = tracks_of(np.zeros((3, T)), trust, [(0, 0)] * 3)
    tracks.visibility[2] = trust[2]
    assert np.unravel_index(doubt(tracks).argmax(), trust.shape) == (1, 10)
    assert doubt(tracks)[2] == pytest.approx(0), "it is hidden there, and not lost"
    tracks.trust[1, 10] = 1
    assert doubt(tracks)[1, 10] == 0, "a pin is there"
