"""A film's ground truth: what moves or hides points changes it along with the picture."""

import numpy as np
import pytest

from omni.evaluation.synthetic.clip import make_clip
from omni.evaluation.synthetic.degradation import (
    DARK,
    DegradedClip,
    _lit,
    _skewed,
    _skewed_picture,
    _unskewed,
    degrade_clip,
)

SIZE, FRAMES = (72, 96), 6


@pytest.fixture(scope="module")
def clip():
    return make_clip("blocks", FRAMES, SIZE, seed=3)


def plain(clip, **effects):
    """A film of a clip with no effects but the given ones."""
    none = {
        "skew": np.zeros((FRAMES, 2)),
        "graphics": np.zeros(SIZE, bool),
        "brightness": np.ones(FRAMES),
    }
    return DegradedClip(clip, clip.video, **none | effects)


def test_a_skewed_point_is_where_the_skewed_picture_shows_it(clip):
    skew = np.array([9.0, -5.0])
    xy = np.random.default_rng(0).uniform((15, 10), (80, 60), (50, 1, 2))
    moved = _skewed(xy, skew, SIZE[0])
    np.testing.assert_allclose(_unskewed(moved, skew, SIZE[0]), xy, atol=1e-9)
    row = moved[:, 0, 1] / SIZE[0] - 0.5
    np.testing.assert_allclose(moved[:, 0] - xy[:, 0], row[:, None] * skew, atol=1e-9)
    # A bright dot lands where the point does.
    image = np.zeros((*SIZE, 3), np.uint8)
    image[50, 30] = 255
    picture = _skewed_picture(image, skew)[..., 0].astype(float)
    rows, columns = np.mgrid[: SIZE[0], : SIZE[1]] + 0.5
    found = [(picture * axis).sum() / picture.sum() for axis in (columns, rows)]
    np.testing.assert_allclose(found, _skewed(np.array([[[30.5, 50.5]]]), skew, 72)[0, 0], atol=0.1)


def test_a_rolling_shutter_moves_tracks_and_queries_alike(clip):
    skewed = plain(clip, skew=np.linspace((-8, 2), (8, -2), FRAMES))
    points = skewed.queries(60)
    tracks, visible = skewed.track(points)
    at = np.arange(len(points)), points[:, 0].astype(int)
    np.testing.assert_allclose(tracks[at], points[:, :0:-1], atol=1e-4)
    assert visible[at].all() and len(points) > 40
    straight, _ = clip.track(
        np.insert(_unskewed(tracks[:, 2], skewed.skew[2], 72)[:, ::-1], 0, 2, 1)
    )
    seen = visible[:, 2]
    again = _skewed(straight, skewed.skew, SIZE[0])
    same = np.abs(again - tracks)[seen].max((1, 2)) < 1e-2
    assert same.mean() > 0.95


def test_what_bars_cover_is_hidden_and_bars_stay(clip):
    bars = np.zeros(SIZE, bool)
    bars[:20] = True
    boxed = plain(clip, graphics=bars)
    tracks, visible = boxed.track(np.array([[2, 10.5, 30.5], [2, 60.5, 30.5]]))
    assert (tracks[0] == [30.5, 10.5]).all() and visible[0].all()
    points = clip.queries(200)
    ideal, seen = clip.track(points)
    _, filmed = boxed.track(points)
    off = points[:, 1] > 20
    assert not filmed[off][ideal[off][..., 1] < 20].any()
    np.testing.assert_array_equal(filmed[off], seen[off] & (ideal[off][..., 1] >= 20))
    on_bars = boxed.queries(200)[:, 1] < 20
    assert 0 < on_bars.mean() < 0.1


def test_nothing_is_seen_in_black_frames_and_nothing_is_asked_there(clip):
    faded = plain(clip, brightness=np.array([1, 1, 0.5, DARK / 2, 0, 0.7]))
    points = faded.queries(100)
    _, visible = faded.track(points)
    assert not visible[:, 3:5].any() and visible[:, 2].any()
    assert not np.isin(points[:, 0], (3, 4)).any()


def test_shadows_and_highlights_move_over_a_picture_that_rests():
    still = np.full((FRAMES, *SIZE, 3), 120, np.uint8)
    lit = np.stack([_lit(still, np.random.default_rng(seed)) for seed in range(40)]).astype(int)
    darker, brighter = ((lit < 90).any((1, 2, 3, 4)), (lit > 170).any((1, 2, 3, 4)))
    assert 2 < darker.sum() < 20 and 2 < brighter.sum() < 20
    assert (lit[~darker & ~brighter] == 120).mean() > 0.9
    moving = np.abs(np.diff(lit[darker], axis=1)).max((1, 2, 3, 4)) > 2
    assert moving.mean() > 0.7, "in the others the whole picture is dark"


@pytest.mark.slow
def test_a_seed_decides_the_effects_and_every_effect_occurs(clip):
    films = [degrade_clip(clip, seed) for seed in range(40)]
    assert (degrade_clip(clip, 7).video == films[7].video).all()
    assert all(one.video.shape == clip.video.shape for one in films)
    assert 5 < sum(one.graphics.any() for one in films) < 35
    assert 0 < sum(one.brightness.min() < 1 for one in films) < 20
    assert 5 < sum(np.abs(one.skew).max() > 0 for one in films) < 35
