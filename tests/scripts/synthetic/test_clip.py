import runpy
import sys
from functools import cache
from pathlib import Path

import numpy as np
import pytest
from scipy.ndimage import map_coordinates

from omni.errors import OmniError
from omni.evaluation.truth import load_truth
from omni.geometry.coords import grid_queries
from omni.io.video.source import open_video
from scripts.synthetic.clip import make_clip
from scripts.synthetic.scenes import SCENES
from scripts.synthetic.surfaces import Camera, Ellipsoid, Joint, Motion, Ripple, Sheet
from scripts.synthetic.textures import noise

ROOT = Path(__file__).resolve().parents[3]
SIZE = (72, 96)
FRAMES = 8


FAST_SCENES = "demo", "walk"


def select_scenes(*names):
    return [n if n in FAST_SCENES else pytest.param(n, marks=pytest.mark.slow) for n in names]


ALL_SCENES = select_scenes(*SCENES)


@cache
def cached_clip(name):
    return make_clip(name, FRAMES, SIZE, seed=3)


def colors_at(image, xy):
    """Sample an image (H, W, 3) bilinearly at pixel positions (N, 2)."""
    coordinates = xy.T[::-1] - 0.5
    channels = [
        map_coordinates(image[..., c].astype(float), coordinates, order=1) for c in range(3)
    ]
    return np.stack(channels, axis=-1)


@pytest.mark.parametrize("name", ALL_SCENES)
def test_track_at_the_query_time_is_the_query_point_and_visible(name):
    rng = np.random.default_rng(0)
    queries = np.concatenate([rng.integers(0, FRAMES, (150, 1)), rng.random((150, 2)) * SIZE], 1)
    tracks, visible = cached_clip(name).track(queries)
    query_frames = queries[:, 0].astype(int)
    np.testing.assert_allclose(tracks[np.arange(150), query_frames], queries[:, :0:-1], atol=1e-6)
    assert visible[np.arange(150), query_frames].all()
    assert tracks.shape == (150, FRAMES, 2) and visible.shape == (150, FRAMES)


@pytest.mark.parametrize("name", ALL_SCENES)
def test_requerying_a_visible_point_gives_the_same_track(name):
    clip = cached_clip(name)
    tracks, visible = clip.track(grid_queries(SIZE, 0, 16))
    for t in (3, FRAMES - 1):
        is_visible = visible[:, t]
        new_queries = np.column_stack([np.full(is_visible.sum(), t), tracks[is_visible, t, ::-1]])
        back, back_visible = clip.track(new_queries)
        # A point exactly on a silhouette may land on either side of it.
        same = np.abs(back - tracks[is_visible]).max(axis=(1, 2)) < 1e-3
        assert same.mean() > 0.98
        assert (back_visible == visible[is_visible])[same].mean() > 0.99


@pytest.mark.parametrize("name", ALL_SCENES)
def test_flow_is_the_displacement_of_tracks_and_valid_where_they_stay_visible(name):
    clip = cached_clip(name)
    assert clip.flow_fwd.shape == (FRAMES - 1, *SIZE, 2)
    for t in (0, 4):
        queries = grid_queries(SIZE, t, 7)
        tracks, visible = clip.track(queries)
        row, column = np.floor(queries[:, 1:]).astype(int).T
        moved = tracks[:, t + 1] - tracks[:, t]
        np.testing.assert_allclose(clip.flow_fwd[t, row, column], moved, atol=1e-3)
        np.testing.assert_array_equal(clip.flow_valid[t, row, column], visible[:, t + 1])
    assert np.abs(clip.flow_fwd).max() > (0.03 if name == "creep" else 0.3), "nothing moves"


@pytest.mark.parametrize("name", select_scenes("demo", "cloth", "bars", "blocks"))
def test_visible_tracks_keep_their_color(name):
    """Shading and shadows change colors slowly, interpolation blurs: hence the median."""
    clip = cached_clip(name)
    queries = grid_queries(SIZE, 2, 3)
    tracks, visible = clip.track(queries)
    first = colors_at(clip.video[2], queries[:, :0:-1])
    later = colors_at(clip.video[6], tracks[:, 6])
    is_visible = visible[:, 6]
    unmoved = colors_at(clip.video[6], queries[:, :0:-1])
    error = np.abs(later - first)[is_visible].mean(-1)
    assert np.median(error) < 6
    assert error.mean() < 0.65 * np.abs(unmoved - first)[is_visible].mean(), (
        "no better than no motion"
    )


@pytest.mark.parametrize("name", select_scenes("demo", "cloth", "bars", "blocks"))
def test_occlusion_matches_the_segmentation(name):
    """Background points must be occluded exactly where the segmentation shows an object."""
    clip = cached_clip(name)
    tracks, visible = clip.track(grid_queries(SIZE, 0, 3))
    row, column = np.floor(grid_queries(SIZE, 0, 3)[:, 1:]).astype(int).T
    background = clip.segmentation[0, row, column] == 0
    covered = uncovered = 0
    for t in range(1, FRAMES):
        xy = tracks[background, t]
        in_frame = ((xy > 1) & (xy < np.array(SIZE[::-1]) - 1)).all(-1)
        x, y = np.floor(xy[in_frame]).astype(int).T
        # Labels describe pixel centers, so compare only where a 3 x 3 neighborhood agrees.
        around = np.stack(
            [clip.segmentation[t, y + dy, x + dx] > 0 for dy in (-1, 0, 1) for dx in (-1, 0, 1)]
        )
        is_visible = visible[background, t][in_frame]
        assert not is_visible[around.all(0)].any()
        assert is_visible[~around.any(0)].all()
        covered, uncovered = covered + around.all(0).sum(), uncovered + is_visible.sum()
    assert covered > (0 if name == "bars" else 10) and uncovered > 100
    outside = (tracks < 0).any(-1) | (tracks > SIZE[::-1]).any(-1)
    assert not visible[outside].any()


@pytest.mark.slow
def test_same_seed_gives_the_same_bytes_and_another_seed_another_clip():
    first, repeated, other = (make_clip("bars", 2, (32, 48), seed) for seed in (5, 5, 6))
    assert first.video.tobytes() == repeated.video.tobytes()
    assert (first.video != other.video).mean() > 0.5


@pytest.mark.slow
def test_motion_blur_changes_the_frames_but_not_the_flow():
    sharp, default, blurred = (
        make_clip("blocks", 2, SIZE, 3, shutter) for shutter in (0.0, None, 0.9)
    )
    np.testing.assert_array_equal(sharp.video, default.video)
    assert default.scene.shutter == 0 and blurred.scene.shutter == 0.9
    edges = [
        np.abs(np.diff(clip.video.astype(float), axis=2)).mean() for clip in (default, blurred)
    ]
    assert edges[1] < edges[0]
    np.testing.assert_array_equal(default.flow_fwd, blurred.flow_fwd)


def test_camera_projects_its_own_rays_back_and_marks_points_behind():
    camera = Camera(SIZE, Motion((0.3, 0.1, 0)), Motion((0.2, -0.4, 0.1)), focal=0.8, zoom=1.01)
    xy = np.random.default_rng(0).random((50, 2)) * SIZE[::-1]
    origin, directions = camera.rays(xy, 7)
    back, depth = camera.project(origin + 3.0 * directions, 7)
    np.testing.assert_allclose(back, xy, atol=1e-9)
    np.testing.assert_allclose(depth, 3.0)
    assert np.isnan(camera.project(origin - directions, 7)[0]).all()


def test_ripple_inverts_to_rounding_and_refuses_to_fold():
    ripple = Ripple((((0.1, 0.05), (3, 1), 0.3, 1.0), ((0.05, -0.1), (1, 2.5), 0.2, 0.0)))
    u = np.random.default_rng(0).normal(size=(500, 2))
    np.testing.assert_allclose(ripple.inverse(ripple.forward(u, 4.5), 4.5), u, atol=1e-8)
    with pytest.raises(ValueError, match="fold"):
        Ripple((((0.5, 0.5), (3.0, 3.0), 0.0, 0.0),))


def test_ellipsoid_normals_and_bounding_radius():
    texture = noise(np.random.default_rng(0), [(0, 0, 0), (1, 1, 1)])
    pulse = (((0.1, -0.1, 0.05), 10, 0.5),)
    ball = Ellipsoid(
        texture,
        Motion((0.1, 0.2, 4)),
        Motion((0.1, 0.5, 0), (0.1, 0, 0)),
        radii=Motion((0.5, 0.8, 0.6), waves=pulse),
    )
    rays = np.random.default_rng(1).normal(size=(4000, 3)) * (0.2, 0.2, 0) + (0, 0, 1)
    for t in range(12):
        depth, material = ball.intersect(np.zeros(3), rays, t)
        is_hit = np.isfinite(depth)
        material, points = material[is_hit], rays[is_hit] * depth[is_hit, None]
        np.testing.assert_allclose(ball.to_world(material, t), points, atol=1e-9)
        assert np.linalg.norm(points - ball.position(t), axis=1).max() <= ball.radius
        normal = ball.normal(material, t)
        for step in np.eye(3) * 1e-6:
            near = material + step - (material @ step)[:, None] * material
            along = ball.to_world(near / np.linalg.norm(near, axis=1, keepdims=True), t) - points
            assert np.abs((along * normal).sum(-1)).max() < 1e-10


@pytest.mark.slow
def test_every_bounded_sheet_lies_within_its_radius():
    """Ray culling would clip a sheet that extends beyond its bounding sphere."""
    for name, scene in SCENES.items():
        for surface in scene(SIZE, np.random.default_rng(0)).objects:
            if isinstance(surface, Sheet) and np.isfinite(surface.extent):
                u = np.random.default_rng(1).uniform(-3, 3, (20000, 2))
                u = u[surface.covers(u)]
                for t in range(0, 40, 3):
                    reach = np.linalg.norm(surface.ripple.forward(u, t), axis=1).max()
                    assert reach <= surface.radius, name


def test_saved_clip_has_the_evaluation_format_and_loads_as_truth(tmp_path):
    clip = cached_clip("demo")
    clip.save_clip(tmp_path / "demo.npz", points=40)
    with np.load(tmp_path / "demo.npz", allow_pickle=False) as data:
        shapes = {key: (data[key].shape, data[key].dtype.name) for key in data.files}
    dense = (SIZE[0] // 4) * (SIZE[1] // 4)
    assert shapes["video"] == ((FRAMES, *SIZE, 3), "uint8")
    assert shapes["tracks"] == ((40, FRAMES, 2), "float32")
    assert shapes["visible"] == ((40, FRAMES), "bool")
    assert shapes["query_points"] == ((40, 3), "float32")
    assert shapes["dense_tracks"] == ((dense, FRAMES, 2), "float32")
    assert shapes["dense_visible"] == ((dense, FRAMES), "bool")
    assert shapes["dense_query"] == ((dense, 3), "float32")
    assert shapes["segmentation"] == ((FRAMES, *SIZE), "uint8")
    assert shapes["flow_fwd"] == ((FRAMES - 1, *SIZE, 2), "float16")
    assert shapes["flow_valid"] == ((FRAMES - 1, *SIZE), "bool")
    truth = load_truth(tmp_path / "demo.npz")
    assert tuple(truth.size) == SIZE and len(truth.tracks) == 40


def test_unknown_scene_and_single_frame_are_rejected():
    with pytest.raises(OmniError, match="'dmeo'.*demo"):
        make_clip("dmeo")
    with pytest.raises(OmniError, match="at least 2 frames"):
        make_clip("demo", frames=1)


@pytest.mark.slow
def test_make_demo_writes_a_matching_video_and_ground_truth(tmp_path, monkeypatch):
    script = str(ROOT / "scripts" / "make_demo.py")
    options = ["--frames", "5", "--size", "48x64"]
    monkeypatch.setattr(sys, "argv", [script, str(tmp_path / "out"), *options])
    runpy.run_path(script, run_name="__main__")
    source = open_video(tmp_path / "out" / "demo.mp4")
    truth = load_truth(tmp_path / "out" / "demo_truth.npz")
    assert source.size == tuple(truth.size) == (48, 64)
    assert truth.tracks.shape[1] == source.num_frames == 5
    assert (truth.query_points[:, 0] == 0).any() and len(np.unique(truth.query_points[:, 0])) == 4
    expected = make_clip("demo", 5, (48, 64)).video
    error = np.abs(np.stack(list(source)).astype(float) - expected)
    assert error.mean() < 6, "the encode loses too much"


def test_a_joint_translates_and_rotates_with_its_parent():
    hip = Motion((1, 2, 3), (0.1, 0, 0))
    knee = Joint(hip, Motion(waves=(((0, 0, 0.5), 20, 0),)), (0, 1, 0))
    foot = Joint(knee, Motion(), (0, 2, 0))
    angle = 0.5 * np.sin(2 * np.pi * 3 / 20)
    bent = np.array([1.3 - np.sin(angle), 2 + np.cos(angle), 3])
    np.testing.assert_allclose(knee(3), bent)
    np.testing.assert_allclose(foot(3), bent + (0, 2, 0))
