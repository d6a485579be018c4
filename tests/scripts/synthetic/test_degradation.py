"""Test that degradations change the ground truth consistently with the frames."""

import numpy as np
import pytest

from scripts.synthetic.clip import make_clip
from scripts.synthetic.degradation import (
    MIN_VISIBLE_BRIGHTNESS,
    DegradedClip,
    _add_moving_light,
    _skew_image,
    _skew_points,
    _unskew_points,
    degrade_clip,
)

SIZE = (72, 96)
FRAMES = 6


@pytest.fixture(scope="module")
def clip():
    return make_clip("blocks", FRAMES, SIZE, seed=3)


def with_effects(clip, **effects):
    """Create a degraded clip that has only the given effects."""
    defaults = {
        "skew": np.zeros((FRAMES, 2)),
        "graphics": np.zeros(SIZE, bool),
        "brightness": np.ones(FRAMES),
    }
    return DegradedClip(clip, clip.video, **defaults | effects)


def test_skewed_points_match_the_skewed_image(clip):
    skew = np.array([9.0, -5.0])
    xy = np.random.default_rng(0).uniform((15, 10), (80, 60), (50, 1, 2))
    moved = _skew_points(xy, skew, SIZE[0])
    np.testing.assert_allclose(_unskew_points(moved, skew, SIZE[0]), xy, atol=1e-9)
    row = moved[:, 0, 1] / SIZE[0] - 0.5
    np.testing.assert_allclose(moved[:, 0] - xy[:, 0], row[:, None] * skew, atol=1e-9)
    # A bright dot lands where the point does.
    image = np.zeros((*SIZE, 3), np.uint8)
    image[50, 30] = 255
    warped = _skew_image(image, skew)[..., 0].astype(float)
    rows, columns = np.mgrid[: SIZE[0], : SIZE[1]] + 0.5
    centroid = [(warped * axis).sum() / warped.sum() for axis in (columns, rows)]
    np.testing.assert_allclose(
        centroid, _skew_points(np.array([[[30.5, 50.5]]]), skew, 72)[0, 0], atol=0.1
    )


def test_rolling_shutter_moves_tracks_and_queries_consistently(clip):
    skewed = with_effects(clip, skew=np.linspace((-8, 2), (8, -2), FRAMES))
    points = skewed.queries(60)
    tracks, visible = skewed.track(points)
    query_index = np.arange(len(points)), points[:, 0].astype(int)
    np.testing.assert_allclose(tracks[query_index], points[:, :0:-1], atol=1e-4)
    assert visible[query_index].all() and len(points) > 40
    straight, _ = clip.track(
        np.insert(_unskew_points(tracks[:, 2], skewed.skew[2], 72)[:, ::-1], 0, 2, 1)
    )
    was_visible = visible[:, 2]
    retracked = _skew_points(straight, skewed.skew, SIZE[0])
    same = np.abs(retracked - tracks)[was_visible].max((1, 2)) < 1e-2
    assert same.mean() > 0.95


def test_bars_are_static_and_occlude_the_scene(clip):
    bars = np.zeros(SIZE, bool)
    bars[:20] = True
    boxed = with_effects(clip, graphics=bars)
    tracks, visible = boxed.track(np.array([[2, 10.5, 30.5], [2, 60.5, 30.5]]))
    assert (tracks[0] == [30.5, 10.5]).all() and visible[0].all()
    points = clip.queries(200)
    ideal, was_visible = clip.track(points)
    _, degraded_visible = boxed.track(points)
    below_bars = points[:, 1] > 20
    assert not degraded_visible[below_bars][ideal[below_bars][..., 1] < 20].any()
    np.testing.assert_array_equal(
        degraded_visible[below_bars], was_visible[below_bars] & (ideal[below_bars][..., 1] >= 20)
    )
    on_bars = boxed.queries(200)[:, 1] < 20
    assert 0 < on_bars.mean() < 0.1


def test_black_frames_have_no_visible_points_or_queries(clip):
    faded = with_effects(clip, brightness=np.array([1, 1, 0.5, MIN_VISIBLE_BRIGHTNESS / 2, 0, 0.7]))
    points = faded.queries(100)
    _, visible = faded.track(points)
    assert not visible[:, 3:5].any() and visible[:, 2].any()
    assert not np.isin(points[:, 0], (3, 4)).any()


def test_shadows_and_highlights_move_over_a_static_scene():
    static = np.full((FRAMES, *SIZE, 3), 120, np.uint8)
    lit = np.stack(
        [_add_moving_light(static, np.random.default_rng(seed)) for seed in range(40)]
    ).astype(int)
    darker, brighter = ((lit < 90).any((1, 2, 3, 4)), (lit > 170).any((1, 2, 3, 4)))
    assert 2 < darker.sum() < 20 and 2 < brighter.sum() < 20
    assert (lit[~darker & ~brighter] == 120).mean() > 0.9
    moving = np.abs(np.diff(lit[darker], axis=1)).max((1, 2, 3, 4)) > 2
    assert moving.mean() > 0.7, "the remaining shadows cover the whole frame"


@pytest.mark.slow
def test_effects_are_seeded_and_all_occur(clip):
    clips = [degrade_clip(clip, seed) for seed in range(40)]
    assert (degrade_clip(clip, 7).video == clips[7].video).all()
    assert all(degraded.video.shape == clip.video.shape for degraded in clips)
    assert 5 < sum(degraded.graphics.any() for degraded in clips) < 35
    assert 0 < sum(degraded.brightness.min() < 1 for degraded in clips) < 20
    assert 5 < sum(np.abs(degraded.skew).max() > 0 for degraded in clips) < 35
