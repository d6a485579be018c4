"""The path of a track through its manual pins."""

import os
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest

from omni.geometry.region import Region
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.tracking.edits import reuse
from omni.tracking.edits.corrections import compute_review_priority
from omni.tracking.edits.pins import join_at_pins, track_through_pins, track_with_supporters
from omni.tracking.edits.reuse import TrackCache

T = 21
FULL_FRAME = Region((256, 256), (0, 0), (256, 256), (256, 256))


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
        make_tracks(*zip(first, last, *supporters, strict=True), starts), FULL_FRAME
    )


class StaticPredictor:
    """Leaves every point at its query, and records the frames of the queries and of each call."""

    store = SimpleNamespace(region=FULL_FRAME)
    checks_colors = False

    def __init__(self):
        self.calls = []

    def tracks(self, queries, times, check_appearance):
        self.calls.append((sorted(set(queries[:, 0].tolist())), times[0], times[-1]))
        confidence = np.where(times == queries[:, :1].round(), 1, 0.5)
        tracks = make_tracks(queries[:, [2] * len(times)], confidence, queries[:, ::2])
        return replace(tracks, timeline=Timeline.uniform(T).at(times))

    def to_tracks(self, queries, times, arrays):
        return Tracks(**arrays, query_points=queries, size=(256, 256), timeline=None)


def solve(keypoints, cache=None, times=range(T)):
    """Return the track through keypoints (frame, x), and the calls that it has taken."""
    predictor = StaticPredictor()
    points = np.float32([(t, 50, x) for t, x in keypoints])
    pinned = track_through_pins(predictor, cache or TrackCache(), points, np.float64(times))
    return pinned, predictor.calls


@pytest.mark.parametrize("admits_loss", [True, False])
def test_precise_positions_stay_if_their_track_admits_its_later_loss(admits_loss):
    """The first track is lost after frame 10. The second is off there, but ends right by luck."""
    t = np.arange(T)
    is_lost, is_off = t > 10, (t > 0) & (t < 10)
    x = 10 * t + np.array([40 * is_lost, 10 * is_off])
    tracks = make_tracks(x, np.where([is_lost, is_off], 0.5, 0.98), [(0, 0), (T - 1, 200)])
    sigma = np.where([is_lost & admits_loss, is_off], 20, 0.3).astype(np.float32)
    joined = join_at_pins(replace(tracks, sigma=sigma), FULL_FRAME).track
    error = np.abs(joined.tracks[0, :, 0] - 10 * t)
    assert (error.max() < 0.5) == admits_loss and (error <= 3 * joined.sigma[0]).all()


def test_closure_error_is_spread_evenly_between_lost_tracks():
    """Both tracks stick to the background while the point moves at constant speed."""
    lost = np.full(T, 0.5)
    result = join_end_pin((np.zeros(T), lost), (np.full(T, 200.0), lost))
    np.testing.assert_allclose(result.track.tracks[0, :, 0], np.linspace(0, 200, T), atol=1e-3)


def test_confident_segments_are_preserved():
    truth, frames = np.linspace(0, 200, T), np.arange(T)
    early, late = frames <= 10, frames >= 8
    result = join_end_pin(
        (truth + 90 * ~early, np.where(early, 0.99, 0.1)),
        (truth - 70 * ~late, np.where(late, 0.99, 0.1)),
    )
    np.testing.assert_allclose(result.track.tracks[0, :, 0], truth, atol=1)
    assert result.track.confidence.min() > 0.9


def test_closure_error_goes_to_the_least_confident_frames():
    truth, frames = np.linspace(0, 200, T), np.arange(T)
    uncertain = truth * (frames <= 5), np.where(frames <= 5, 0.3, 0)
    result = join_end_pin(uncertain, (np.full(T, 200.0), 1.0 * (frames == T - 1)))
    np.testing.assert_allclose(result.track.tracks[0, :6, 0], truth[:6], atol=3)


def test_point_moves_with_the_supporter_that_connects_query_and_pin():
    """The point is on a rod that slides along its axis, so its flow is confidently zero."""
    truth, confident = 200 * np.linspace(0, 1, T) ** 3, np.full(T, 0.99)
    wall, gripper = (np.full(T, 10.0), confident), (truth + 40, confident)
    result = join_end_pin((np.zeros(T), confident), (np.full(T, 200.0), confident), wall, gripper)
    np.testing.assert_allclose(result.track.tracks[0, :, 0], truth, atol=0.5)
    assert result.uses_supporters.tolist() == [False, *[True] * (T - 2), False]


@pytest.mark.parametrize("drift_px", [3, 40])
def test_pendulum_pinned_after_one_period_does_not_stick_to_the_wall(drift_px):
    """The pendulum's track drifts, while the wall meets the pin exactly and is more confident."""
    swing, drift = 100 + 30 * np.sin(np.linspace(0, 2 * np.pi, T)), np.linspace(0, drift_px, T)
    wall = (80, 110, 120)
    x = [swing + drift, swing + drift - drift_px, *(np.full(T, at) for at in wall)]
    confidence = np.repeat([[0.95]] * 2 + [[0.99]] * len(wall), T, 1)
    starts = [(0, 100), (T - 1, 100), *((0, at) for at in wall)]
    result = join_at_pins(make_tracks(x, confidence, starts), FULL_FRAME)
    np.testing.assert_allclose(result.track.tracks[0, :, 0], swing, atol=0.01)
    assert not result.uses_supporters.any()


@pytest.mark.parametrize("frames", [(9,), (9, 2), (9, 20, 0, 10, 3)])
def test_track_passes_through_keypoints_in_any_order(frames):
    x = np.random.default_rng(0).uniform(0, 256, len(frames))
    result, _ = solve(zip(frames, x, strict=True))
    np.testing.assert_allclose(result.corrected.tracks[0, frames, 0], x, atol=1e-3)
    assert result.keypoint_index[list(frames)].tolist() == list(range(len(frames)))
    assert result.keypoint_index[0] == np.argmin(frames) and result.keypoint_index[-1] == np.argmax(
        frames
    )


@pytest.mark.parametrize("query, pin", [(3.5, 3), (4.5, 5)])
def test_pin_next_to_a_half_frame_query_is_respected(query, pin):
    result, _ = solve([(query, 10), (pin, 30)])
    assert result.corrected.tracks[0, [round(query), pin], 0].tolist() == [10, 30]


def test_a_new_pin_costs_only_the_two_stretches_that_it_bounds(tmp_path):
    keypoints = [(3, 10), (15, 14), (9, 12)]
    _, calls = solve(keypoints, TrackCache(tmp_path, "run"))
    assert calls == [([3], 0, 3), ([3, 9], 3, 9), ([9, 15], 9, 15), ([15], 15, 20)]
    keypoints.append((11, 20))
    result, calls = solve(keypoints, TrackCache(tmp_path, "run"))
    assert calls == [([9, 11], 9, 11), ([11, 15], 11, 15)]
    fresh, _ = solve(keypoints)
    np.testing.assert_equal(result.corrected.arrays, fresh.corrected.arrays)
    np.testing.assert_equal(result.keypoint_index, fresh.keypoint_index)
    assert len(solve(keypoints, TrackCache(tmp_path, "another run"))[1]) == 5

    stored = set(tmp_path.iterdir())
    result, calls = solve(keypoints, TrackCache(tmp_path, "run"), sorted([*range(T), 9.5]))
    assert calls == [([9, 11], 9, 11)] and set(tmp_path.iterdir()) == stored
    assert 12 < result.corrected.tracks[0, 10, 0] < 20


def test_the_cache_may_be_damaged_or_unwritable(tmp_path):
    keypoints = [(0, 10), (9, 12)]
    expected, calls = solve(keypoints, TrackCache(tmp_path))
    for path in tmp_path.iterdir():
        path.write_bytes(path.read_bytes()[:-99])
    for folder in (tmp_path, path / "below a file"):
        cache = TrackCache(folder)
        result, repeated = solve(keypoints, cache)
        np.testing.assert_equal(result.corrected.arrays, expected.corrected.arrays)
        assert repeated == calls and not solve(keypoints, cache)[1]


def test_the_cache_drops_its_oldest_parts_and_no_other_file(tmp_path, monkeypatch):
    monkeypatch.setattr(reuse, "MAX_STORED_BYTES", 10_000)
    (tmp_path / "notes.npz").write_bytes(bytes(20_000))
    for part in range(5):
        for path in tmp_path.iterdir():  # the clock of a file system is coarse
            os.utime(path, (0, path.stat().st_mtime - 10))
        TrackCache(tmp_path).save(part, np.zeros((100, 10), np.float32))
    kept = [TrackCache(tmp_path).load(part, (100, 10)) is not None for part in range(5)]
    assert kept == [False, False, True, True, True] and (tmp_path / "notes.npz").exists()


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
