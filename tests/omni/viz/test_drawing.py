"""Track overlays and their encoding as animations."""

import io

import numpy as np
import pytest
from PIL import Image

from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.viz.animation import encode_animation
from omni.viz.tracks import draw_tracks, track_colors

SIZE = (480, 640)
GRAY = 100


def make_tracks(xy, visible=True, size=SIZE) -> Tracks:
    """Build tracks from (N, T, 2) positions, with queries in the first frame."""
    xy = np.asarray(xy, np.float32)
    visible = np.broadcast_to(np.asarray(visible), xy.shape[:2]).copy()
    queries = np.concatenate([np.zeros((len(xy), 1)), xy[:, 0, ::-1]], 1).astype(np.float32)
    sigma = np.ones(visible.shape, np.float32)
    return Tracks(
        xy,
        visible,
        visible.astype(np.float32),
        visible.astype(np.float32),
        sigma,
        queries,
        size,
        Timeline.uniform(xy.shape[1], 24.0),
    )


def make_gray_frames(num_frames, size=SIZE) -> np.ndarray:
    return np.full((num_frames, *size, 3), GRAY, np.uint8)


def find_changes(image) -> np.ndarray:
    return (image != GRAY).any(-1)


@pytest.mark.parametrize("scale", [1, 2])
@pytest.mark.parametrize("xy", [(100.5, 200.5), (100.3, 200.8), (320.0, 240.0)])
def test_disc_is_centered_on_the_point(xy, scale):
    size = (SIZE[0] * scale, SIZE[1] * scale)
    black = np.zeros((1, *size, 3), np.uint8)
    white = np.full((1, 3), 255, np.uint8)
    (image,) = draw_tracks(black, make_tracks([[xy]]), colors=white)
    # The rim is nearly black, so the weight is the disc.
    weight = image[..., 0].astype(float) * (image[..., 0] > 14)
    rows, columns = np.indices(size)
    center = [(columns * weight).sum() / weight.sum(), (rows * weight).sum() / weight.sum()]
    np.testing.assert_allclose(np.add(center, 0.5), np.multiply(xy, scale), atol=0.12)


def test_nothing_is_drawn_away_from_the_tracks():
    images = list(draw_tracks(make_gray_frames(3), make_tracks(np.tile((320.0, 240.0), (1, 3, 1)))))
    for image in images:
        rows, columns = np.nonzero(find_changes(image))
        assert 0 < len(rows) < 150
        assert np.hypot(rows - 239.5, columns - 319.5).max() < 7


@pytest.mark.parametrize("x", [np.nan, np.inf, -1e9, 1e9, 1e30])
def test_points_far_outside_or_not_finite_are_harmless(x):
    xy = np.full((1, 4, 2), 50.0)
    xy[0, 1:3, 0] = x
    images = list(draw_tracks(make_gray_frames(4), make_tracks(xy)))
    assert not find_changes(images[2]).any() or np.isfinite(x)
    assert find_changes(images[3]).any()
    assert not find_changes(images[2])[100:].any()


def test_empty_tracks_leave_frames_unchanged():
    images = list(draw_tracks(make_gray_frames(2), make_tracks(np.zeros((0, 2, 2)))))
    assert len(images) == 2 and not find_changes(images[1]).any()


def test_occluded_point_is_hollow_and_visible_point_is_filled():
    xy = [[(100.5, 100.5)], [(300.5, 100.5)]]
    (image,) = draw_tracks(make_gray_frames(1), make_tracks(xy, [[True], [False]]))
    drawn = find_changes(image)
    assert drawn[100, 100] and not drawn[100, 300]
    assert drawn[90:111, 290:311].sum() >= 8


def test_trail_fades_with_age_and_leaves_no_ghost():
    xy = np.stack([np.minimum(20 * np.arange(60), 400) + 20.5, np.full(60, 240.5)], -1)
    images = list(draw_tracks(np.zeros((60, *SIZE, 3), np.uint8), make_tracks(xy[None]), trail=12))
    middles = images[12][240, 30:230:20].max(-1).astype(int)
    assert (np.diff(middles) > 0).all()
    assert middles[-1] > 3 * middles[0] > 0
    assert not images[-1][:, :400].any()


def test_dense_fast_trails_do_not_cover_the_frame():
    start = np.stack(np.meshgrid(np.arange(10, 640, 20), np.arange(10, 480, 20)), -1).reshape(
        -1, 1, 2
    )
    steps = np.array([25, 3]) * np.arange(-8, 9)[:, None]
    fractions = []
    for subset in (start, start[::100]):
        *_, image = draw_tracks(make_gray_frames(17), make_tracks(subset + steps), trail=12)
        fractions.append(find_changes(image).mean() / len(subset))
    assert 100 * fractions[0] * len(start) < 60 and fractions[1] > 3 * fractions[0]


def test_occluded_trail_is_dashed():
    xy = np.stack([10.0 * np.arange(12) + 50, np.full(12, 240.5)], -1)[None]
    visible = list(draw_tracks(make_gray_frames(12), make_tracks(xy)))[-1]
    occluded = list(draw_tracks(make_gray_frames(12), make_tracks(xy, visible=False)))[-1]
    row = find_changes(occluded)[240, 60:150]
    assert row.any() and not row.all()
    assert find_changes(visible)[240, 60:150].all()


def test_tracks_disappear_after_a_cut():
    path = np.stack([np.linspace(200, 320, 6), np.full(6, 240)], -1)
    tracks = make_tracks([path], np.arange(6) < 4)
    tracks.sigma[:, 4:] = 0.3 * min(SIZE)
    before, after = list(draw_tracks(make_gray_frames(6), tracks))[3:5]
    assert find_changes(before).any() and not find_changes(after).any()


def test_trail_0_draws_only_points():
    xy = np.stack([40.0 * np.arange(6) + 50, np.full(6, 240.5)], -1)[None]
    image = list(draw_tracks(make_gray_frames(6), make_tracks(xy), trail=0))[-1]
    assert not find_changes(image)[:, :240].any()


@pytest.mark.parametrize(
    ("size", "drawn"),
    [((120, 160), (480, 640)), ((256, 256), (512, 512)), ((480, 854), (480, 854))],
)
def test_small_frames_are_enlarged_by_a_whole_factor(size, drawn):
    tracks = make_tracks([[(320.0, 240.0)]])
    (image,) = draw_tracks(make_gray_frames(1, size), tracks)
    assert image.shape == (*drawn, 3)
    rows, columns = np.nonzero(find_changes(image))
    # The tracks' video is scaled to the frame, whatever its aspect.
    np.testing.assert_allclose([rows.mean(), columns.mean()], np.array(drawn) / 2 - 0.5, atol=0.3)


def test_input_frames_are_not_modified():
    frames = make_gray_frames(2)
    list(draw_tracks(frames, make_tracks(np.full((1, 2, 2), 50.0))))
    assert not find_changes(frames).any()


def test_color_of_a_track_does_not_depend_on_the_others():
    points = np.random.default_rng(0).uniform(0, 480, (50, 3)).astype(np.float32)
    colors = track_colors(points, SIZE)
    np.testing.assert_array_equal(track_colors(points[7:9], SIZE), colors[7:9])
    assert colors.dtype == np.uint8 and colors.max(1).min() > 120
    assert len(np.unique(colors, axis=0)) > 45


def encode_and_open(frames, fps=12.0) -> Image.Image:
    data = encode_animation(iter(frames), len(frames), fps)
    assert len(data) <= 2_000_000
    return Image.open(io.BytesIO(data))


def test_small_animation_is_a_true_color_apng():
    frames = list(
        draw_tracks(make_gray_frames(8, (240, 320)), make_tracks(np.arange(16.0).reshape(1, 8, 2)))
    )
    animation = encode_and_open(frames)
    assert (animation.format, animation.mode) == ("PNG", "RGB")
    assert animation.n_frames > 1 and animation.width == 480


def test_large_animation_falls_back_to_gif():
    noise = np.random.default_rng(0).integers(0, 256, (6, 400, 600, 3), np.uint8)
    animation = encode_and_open(
        np.repeat(noise, 5, axis=0) ^ np.arange(30, dtype=np.uint8)[:, None, None, None]
    )
    assert animation.format == "GIF" and animation.n_frames == 30 and animation.width <= 480


def test_long_animation_is_subsampled_and_keeps_its_duration():
    frames = np.zeros((90, 20, 30, 3), np.uint8)
    frames[np.arange(90), :, np.arange(90) % 30] = 255
    animation = encode_and_open(frames, fps=30.0)
    assert animation.n_frames == 30
    assert animation.info["duration"] == pytest.approx(100)


def test_one_frame_is_a_still():
    assert encode_and_open(np.zeros((1, 20, 30, 3), np.uint8)).size == (30, 20)
