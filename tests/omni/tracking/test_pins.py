from dataclasses import replace

import numpy as np
import pytest

from omni.core.region import Region
from omni.core.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.tracking.corrections import Corrections, Edit, compute_review_priority
from omni.tracking.pins import join_at_pins, track_with_supporters

T = 21
WHOLE = Region((256, 256), (0, 0), (256, 256), (256, 256))


def corrected(corrections, tracks, found, edge=0):
    """Tracks after one was pinned, from whose places the first of `found` start. The first column
    of the frames is brighter by `edge`."""
    frames = np.zeros((T, 256, 256, 3), np.uint8)
    frames[:, :, 0] = edge
    return corrections.apply(tracks, lambda *_: join_at_pins(found, 2, WHOLE), WHOLE, frames)


def tracks_of(x, confidence, queries):
    """Tracks along x (N, T) from queries at (frame, x)."""
    x, confidence = np.asarray(x, np.float32), np.asarray(confidence, np.float32)
    return Tracks(
        tracks=np.stack([x, np.full_like(x, 50)], -1),
        visible=confidence > 0.4,
        visibility=np.ones_like(confidence),
        confidence=confidence,
        sigma=1 - confidence,
        query_points=np.array([(t, 50, at) for t, at in queries], np.float32),
        size=(256, 256),
        timeline=Timeline.uniform(T),
    )


def pinned(first, last, *supporters):
    """The track of a point at 0 in frame 0 that is pinned to 200 in the last frame, from the tracks
    (x, confidence) that start at either place, and around the first."""
    starts = (0, 0), (T - 1, 200), *((0, x[0]) for x, _ in supporters)
    return join_at_pins(tracks_of(*zip(first, last, *supporters, strict=True), starts), 2, WHOLE)


def test_between_two_true_positions_the_drift_of_a_lost_track_is_taken_back():
    """Both stay with the ground, while the point moves over it at a constant speed."""
    lost = np.full(T, 0.5)
    found = pinned((np.zeros(T), lost), (np.full(T, 200.0), lost))
    np.testing.assert_allclose(found.corrected.tracks[0, :, 0], np.linspace(0, 200, T), atol=1e-3)


def test_a_track_is_kept_until_it_jumps():
    truth, frames = np.linspace(0, 200, T), np.arange(T)
    early, late = frames <= 10, frames >= 8
    found = pinned(
        (truth + 90 * ~early, np.where(early, 0.99, 0.1)),
        (truth - 70 * ~late, np.where(late, 0.99, 0.1)),
    )
    np.testing.assert_allclose(found.corrected.tracks[0, :, 0], truth, atol=1)
    assert found.corrected.confidence.min() > 0.9


def test_a_doubted_track_is_hardly_bent_by_what_is_missed_where_both_are_lost():
    truth, frames = np.linspace(0, 200, T), np.arange(T)
    doubted = truth * (frames <= 5), np.where(frames <= 5, 0.3, 0)
    found = pinned(doubted, (np.full(T, 200.0), 1.0 * (frames == T - 1)))
    np.testing.assert_allclose(found.corrected.tracks[0, :6, 0], truth[:6], atol=3)


def test_a_track_that_only_crosses_the_wrong_path_is_not_led_by_the_pinned_one():
    """The point jumps from 0 to 200 after frame 10; its neighbour goes on, and back for a frame."""
    frames, sure = np.arange(T), np.full(T, 0.95)
    lost, confidence = 1.0 * frames, np.where(frames <= 10, 0.99, 0.1)
    both = tracks_of(
        [lost, lost + 200], [confidence, 1.09 - confidence], [(0, 0), (T - 1, T + 199)]
    )
    other = lost + 2 + np.where(frames == T - 2, 0, 10 * np.maximum(frames - 10, 0))
    tracks = tracks_of([lost, other], [confidence, sure], [(0, 0), (0, 2)])
    corrections = Corrections([Edit("pin", (0, 50, 0), T - 1, x=T + 199, y=50)])
    found = corrected(corrections, tracks, both).tracks
    np.testing.assert_allclose(found[0, 11:, 0], lost[11:] + 200, atol=5)
    np.testing.assert_array_equal(found[1, 11:], tracks.tracks[1, 11:])


@pytest.mark.parametrize("speed", [0, 1])
def test_a_pinned_track_leads_what_moved_like_it_but_not_what_only_rested_beside_it(speed):
    """Both are lost after frame 10; if they rested until then, the other may be the ground."""
    frames = np.arange(T)
    lost, confidence = 1.0 * speed * frames, np.where(frames <= 10, 0.99, 0.1)
    end = lost[-1] + 200
    both = tracks_of([lost, lost + 200], [confidence, 1.09 - confidence], [(0, 0), (T - 1, end)])
    tracks = tracks_of([lost, lost + 2], [confidence, confidence], [(0, 0), (0, 2)])
    corrections = Corrections([Edit("pin", (0, 50, 0), T - 1, x=end, y=50)])
    found = corrected(corrections, tracks, both).tracks
    np.testing.assert_allclose(found[1, -3:, 0] - lost[-3:], 202 if speed else 2, atol=5)


@pytest.mark.parametrize("edge, end", [(0, 202), (40, T + 1)])
def test_a_pin_leads_no_track_beyond_an_edge(edge, end):
    """Both went with the ground. The pinned point lies on a thing, and the other one beside it."""
    ground, sure = np.arange(T, dtype=float), np.full(T, 0.9)
    both = tracks_of([ground, 10 * ground], [sure, sure + 0.09], [(0, 0), (T - 1, 200)])
    tracks = tracks_of([ground, ground + 2], [sure, sure], [(0, 0), (0, 2)])
    corrections = Corrections([Edit("pin", (0, 50, 0), T - 1, x=200, y=50)])
    found = corrected(corrections, tracks, both, edge)
    np.testing.assert_allclose(found.tracks[:, -1, 0], [200, end], atol=0.1)


def test_a_track_without_any_trust_is_not_led_by_a_pin_far_away():
    lost = np.arange(T, dtype=float)
    confidence = 1.0 * (lost <= 10)
    both = tracks_of([lost, lost + 200], [confidence, 1 - confidence], [(0, 0), (T - 1, T + 199)])
    tracks = tracks_of([lost, lost + 40], [confidence, confidence], [(0, 0), (0, 40)])
    corrections = Corrections([Edit("pin", (0, 50, 0), T - 1, x=T + 199, y=50)])
    found = corrected(corrections, tracks, both).tracks
    np.testing.assert_array_equal(found[1], tracks.tracks[1])


def test_a_point_moves_with_what_leads_from_its_query_to_its_pin():
    """It lies on a rod that slides along itself, so flow is sure that it rests, like the wall."""
    truth, sure = 200 * np.linspace(0, 1, T) ** 3, np.full(T, 0.99)
    wall, gripper = (np.full(T, 10.0), sure), (truth + 40, sure)
    found = pinned((np.zeros(T), sure), (np.full(T, 200.0), sure), wall, gripper)
    np.testing.assert_allclose(found.corrected.tracks[0, :, 0], truth, atol=0.5)
    assert found.source_override.tolist() == ["", *["supporters"] * (T - 2), ""]


@pytest.mark.parametrize("missed", [3, 40])
def test_a_pendulum_that_is_pinned_a_period_later_does_not_stay_with_the_wall(missed):
    """Its track drifts; the wall behind it meets the pin exactly, and is trusted more."""
    swing, drift = 100 + 30 * np.sin(np.linspace(0, 2 * np.pi, T)), np.linspace(0, missed, T)
    wall = (80, 110, 120)
    x = [swing + drift, swing + drift - missed, *(np.full(T, at) for at in wall)]
    confidence = np.repeat([[0.95]] * 2 + [[0.99]] * len(wall), T, 1)
    starts = [(0, 100), (T - 1, 100), *((0, at) for at in wall)]
    found = join_at_pins(tracks_of(x, confidence, starts), 2, WHOLE)
    np.testing.assert_allclose(found.corrected.tracks[0, :, 0], swing, atol=0.01)
    assert not found.source_override.any()


@pytest.mark.parametrize("frames", [(9,), (9, 2), (9, 20, 0, 10, 3)])
def test_a_track_leads_through_all_places_in_any_order(frames):
    random = np.random.default_rng(0)
    x, confidence = random.uniform(0, 256, (8, T)), random.uniform(0, 1, (8, T))
    starts = [(t, x[k, t]) for k, t in enumerate(np.resize(frames, 8))]
    confidence[np.arange(8), np.resize(frames, 8)] = 1
    found = join_at_pins(tracks_of(x, confidence, starts), len(frames), WHOLE)
    for k, t in enumerate(frames):
        assert found.corrected.tracks[0, t, 0] == pytest.approx(x[k, t], abs=1e-3)
    assert found.keypoint_index[list(frames)].tolist() == list(range(len(frames)))
    assert found.keypoint_index[0] == np.argmin(frames) and found.keypoint_index[-1] == np.argmax(frames)


@pytest.mark.parametrize("query, pin", [(3.5, 3), (4.5, 5)])
def test_a_pin_holds_beside_a_query_halfway_between_two_frames(query, pin):
    x, confidence = np.repeat([[10.0], [30.0]], T, 1), np.ones((2, T))
    found = join_at_pins(tracks_of(x, confidence, [(query, 10), (pin, 30)]), 2, WHOLE)
    assert found.corrected.tracks[0, [round(query), pin], 0].tolist() == [10, 30]


@pytest.mark.parametrize("x, farthest", [(955, 0), (990, 50)])
def test_supporters_are_asked_for_a_lost_track_alone_and_lie_in_the_region(x, farthest):
    region = Region((1080, 1920), (800, 448), (200, 300), (100, 150))

    def resting(queries):
        found = tracks_of(queries[:, [2] * T], np.ones((len(queries), T)), [])
        return replace(found, tracks=queries[:, None, :0:-1].repeat(T, 1), query_points=queries)

    places = np.float32([(0, 450, 950), (7, 450, x)])
    found = track_with_supporters(places, resting, region).query_points
    assert region.contains(found[:, :0:-1]).all()
    for place in places:
        away = np.linalg.norm(found[found[:, 0] == place[0]] - place, axis=1)
        assert away.max() == pytest.approx(farthest, abs=5)


def test_doubt_is_where_a_point_is_seen_and_its_position_wrong():
    confidence = np.full((3, T), 0.95)
    confidence[1:, 8:13] = 0.3
    tracks = tracks_of(np.zeros((3, T)), confidence, [(0, 0)] * 3)
    tracks.visibility[2] = confidence[2]
    assert np.unravel_index(compute_review_priority(tracks).argmax(), confidence.shape) == (1, 10)
    assert compute_review_priority(tracks)[2] == pytest.approx(0), (
        "it is hidden there, and not lost"
    )
    tracks.confidence[1, 10] = 1
    assert compute_review_priority(tracks)[1, 10] == 0, "a pin is there"
