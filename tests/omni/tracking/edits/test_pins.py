"""Manual pins and their effect on nearby tracks."""

from dataclasses import replace

import numpy as np
import pytest

from omni.geometry.region import Region
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.tracking.edits.corrections import Corrections, Edit, compute_review_priority
from omni.tracking.edits.pins import join_at_pins, track_with_supporters

T = 21
FULL_FRAME = Region((256, 256), (0, 0), (256, 256), (256, 256))


def apply_pin(corrections, tracks, pin_tracks, edge=0):
    """Apply one pin, in black frames whose first column has the gray level `edge`."""
    frames = np.zeros((T, 256, 256, 3), np.uint8)
    frames[:, :, 0] = edge
    return corrections.apply(
        tracks, lambda *_: join_at_pins(pin_tracks, 2, FULL_FRAME), FULL_FRAME, frames
    )


def make_tracks(x, confidence, queries):
    """Create horizontal tracks from positions x (N, T) and queries (frame, x)."""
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


def join_end_pin(first, last, *supporters):
    """Join (x, confidence) tracks for a query at x = 0 and a last-frame pin at x = 200."""
    starts = (0, 0), (T - 1, 200), *((0, x[0]) for x, _ in supporters)
    return join_at_pins(
        make_tracks(*zip(first, last, *supporters, strict=True), starts), 2, FULL_FRAME
    )


def test_closure_error_is_spread_evenly_between_lost_tracks():
    """Both tracks stick to the background while the point moves at constant speed."""
    lost = np.full(T, 0.5)
    result = join_end_pin((np.zeros(T), lost), (np.full(T, 200.0), lost))
    np.testing.assert_allclose(result.corrected.tracks[0, :, 0], np.linspace(0, 200, T), atol=1e-3)


def test_confident_segments_are_preserved():
    truth, frames = np.linspace(0, 200, T), np.arange(T)
    early, late = frames <= 10, frames >= 8
    result = join_end_pin(
        (truth + 90 * ~early, np.where(early, 0.99, 0.1)),
        (truth - 70 * ~late, np.where(late, 0.99, 0.1)),
    )
    np.testing.assert_allclose(result.corrected.tracks[0, :, 0], truth, atol=1)
    assert result.corrected.confidence.min() > 0.9


def test_closure_error_goes_to_the_least_confident_frames():
    truth, frames = np.linspace(0, 200, T), np.arange(T)
    uncertain = truth * (frames <= 5), np.where(frames <= 5, 0.3, 0)
    result = join_end_pin(uncertain, (np.full(T, 200.0), 1.0 * (frames == T - 1)))
    np.testing.assert_allclose(result.corrected.tracks[0, :6, 0], truth[:6], atol=3)


def test_pin_does_not_move_a_track_that_only_crosses_the_wrong_path():
    """After frame 10 the neighbor diverges, and returns to the wrong path for a single frame."""
    frames, confident = np.arange(T), np.full(T, 0.95)
    lost, confidence = 1.0 * frames, np.where(frames <= 10, 0.99, 0.1)
    pin_tracks = make_tracks(
        [lost, lost + 200], [confidence, 1.09 - confidence], [(0, 0), (T - 1, T + 199)]
    )
    other = lost + 2 + np.where(frames == T - 2, 0, 10 * np.maximum(frames - 10, 0))
    tracks = make_tracks([lost, other], [confidence, confident], [(0, 0), (0, 2)])
    corrections = Corrections([Edit("pin", (0, 50, 0), T - 1, x=T + 199, y=50)])
    result = apply_pin(corrections, tracks, pin_tracks).tracks
    np.testing.assert_allclose(result[0, 11:, 0], lost[11:] + 200, atol=5)
    np.testing.assert_array_equal(result[1, 11:], tracks.tracks[1, 11:])


@pytest.mark.parametrize("speed", [0, 1])
def test_pin_propagates_only_after_common_motion(speed):
    """Both are lost after frame 10. If they were static until then, one may be background."""
    frames = np.arange(T)
    lost, confidence = 1.0 * speed * frames, np.where(frames <= 10, 0.99, 0.1)
    end = lost[-1] + 200
    pin_tracks = make_tracks(
        [lost, lost + 200], [confidence, 1.09 - confidence], [(0, 0), (T - 1, end)]
    )
    tracks = make_tracks([lost, lost + 2], [confidence, confidence], [(0, 0), (0, 2)])
    corrections = Corrections([Edit("pin", (0, 50, 0), T - 1, x=end, y=50)])
    result = apply_pin(corrections, tracks, pin_tracks).tracks
    np.testing.assert_allclose(result[1, -3:, 0] - lost[-3:], 202 if speed else 2, atol=5)


@pytest.mark.parametrize("edge, end", [(0, 202), (40, T + 1)])
def test_pin_does_not_propagate_across_an_edge(edge, end):
    """Both tracks move with the background, but only the pinned point lies on the object."""
    background, confident = np.arange(T, dtype=float), np.full(T, 0.9)
    pin_tracks = make_tracks(
        [background, 10 * background], [confident, confident + 0.09], [(0, 0), (T - 1, 200)]
    )
    tracks = make_tracks([background, background + 2], [confident, confident], [(0, 0), (0, 2)])
    corrections = Corrections([Edit("pin", (0, 50, 0), T - 1, x=200, y=50)])
    result = apply_pin(corrections, tracks, pin_tracks, edge)
    np.testing.assert_allclose(result.tracks[:, -1, 0], [200, end], atol=0.1)


def test_distant_pin_does_not_move_a_track_with_zero_confidence():
    lost = np.arange(T, dtype=float)
    confidence = 1.0 * (lost <= 10)
    pin_tracks = make_tracks(
        [lost, lost + 200], [confidence, 1 - confidence], [(0, 0), (T - 1, T + 199)]
    )
    tracks = make_tracks([lost, lost + 40], [confidence, confidence], [(0, 0), (0, 40)])
    corrections = Corrections([Edit("pin", (0, 50, 0), T - 1, x=T + 199, y=50)])
    result = apply_pin(corrections, tracks, pin_tracks).tracks
    np.testing.assert_array_equal(result[1], tracks.tracks[1])


def test_point_moves_with_the_supporter_that_connects_query_and_pin():
    """The point is on a rod that slides along its axis, so its flow is confidently zero."""
    truth, confident = 200 * np.linspace(0, 1, T) ** 3, np.full(T, 0.99)
    wall, gripper = (np.full(T, 10.0), confident), (truth + 40, confident)
    result = join_end_pin((np.zeros(T), confident), (np.full(T, 200.0), confident), wall, gripper)
    np.testing.assert_allclose(result.corrected.tracks[0, :, 0], truth, atol=0.5)
    assert result.source_override.tolist() == ["", *["supporters"] * (T - 2), ""]


@pytest.mark.parametrize("drift_px", [3, 40])
def test_pendulum_pinned_after_one_period_does_not_stick_to_the_wall(drift_px):
    """The pendulum's track drifts, while the wall meets the pin exactly and is more confident."""
    swing, drift = 100 + 30 * np.sin(np.linspace(0, 2 * np.pi, T)), np.linspace(0, drift_px, T)
    wall = (80, 110, 120)
    x = [swing + drift, swing + drift - drift_px, *(np.full(T, at) for at in wall)]
    confidence = np.repeat([[0.95]] * 2 + [[0.99]] * len(wall), T, 1)
    starts = [(0, 100), (T - 1, 100), *((0, at) for at in wall)]
    result = join_at_pins(make_tracks(x, confidence, starts), 2, FULL_FRAME)
    np.testing.assert_allclose(result.corrected.tracks[0, :, 0], swing, atol=0.01)
    assert not result.source_override.any()


@pytest.mark.parametrize("frames", [(9,), (9, 2), (9, 20, 0, 10, 3)])
def test_track_passes_through_keypoints_in_any_order(frames):
    rng = np.random.default_rng(0)
    x, confidence = rng.uniform(0, 256, (8, T)), rng.uniform(0, 1, (8, T))
    starts = [(t, x[k, t]) for k, t in enumerate(np.resize(frames, 8))]
    confidence[np.arange(8), np.resize(frames, 8)] = 1
    result = join_at_pins(make_tracks(x, confidence, starts), len(frames), FULL_FRAME)
    for k, t in enumerate(frames):
        assert result.corrected.tracks[0, t, 0] == pytest.approx(x[k, t], abs=1e-3)
    assert result.keypoint_index[list(frames)].tolist() == list(range(len(frames)))
    assert result.keypoint_index[0] == np.argmin(frames) and result.keypoint_index[-1] == np.argmax(
        frames
    )


@pytest.mark.parametrize("query, pin", [(3.5, 3), (4.5, 5)])
def test_pin_next_to_a_half_frame_query_is_respected(query, pin):
    x, confidence = np.repeat([[10.0], [30.0]], T, 1), np.ones((2, T))
    result = join_at_pins(make_tracks(x, confidence, [(query, 10), (pin, 30)]), 2, FULL_FRAME)
    assert result.corrected.tracks[0, [round(query), pin], 0].tolist() == [10, 30]


@pytest.mark.parametrize("x, farthest", [(955, 0), (990, 50)])
def test_supporters_are_added_only_for_lost_tracks_and_inside_the_region(x, farthest):
    region = Region((1080, 1920), (800, 448), (200, 300), (100, 150))

    def track_static(queries):
        result = make_tracks(queries[:, [2] * T], np.ones((len(queries), T)), [])
        return replace(result, tracks=queries[:, None, :0:-1].repeat(T, 1), query_points=queries)

    keypoints = np.float32([(0, 450, 950), (7, 450, x)])
    result = track_with_supporters(keypoints, track_static, region).query_points
    assert region.contains(result[:, :0:-1]).all()
    for keypoint in keypoints:
        distance = np.linalg.norm(result[result[:, 0] == keypoint[0]] - keypoint, axis=1)
        assert distance.max() == pytest.approx(farthest, abs=5)


def test_review_priority_peaks_where_a_visible_point_is_mislocated():
    confidence = np.full((3, T), 0.95)
    confidence[1:, 8:13] = 0.3
    tracks = make_tracks(np.zeros((3, T)), confidence, [(0, 0)] * 3)
    tracks.visibility[2] = confidence[2]
    assert np.unravel_index(compute_review_priority(tracks).argmax(), confidence.shape) == (1, 10)
    assert compute_review_priority(tracks)[2] == pytest.approx(0), "occluded, not mislocated"
    tracks.confidence[1, 10] = 1
    assert compute_review_priority(tracks)[1, 10] == 0, "already pinned"
