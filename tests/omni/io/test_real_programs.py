"""The exports, read by the programs that they are for."""

import json
import subprocess
from dataclasses import replace

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.io.video.writing import write_video

pytestmark = pytest.mark.slow

NUM_FRAMES = 12
SIZE = HEIGHT, WIDTH = 240, 320

CAMERA_CENTERS = np.array([(0.3 * t, 0.02 * t**2, 0) for t in range(NUM_FRAMES)])

READ_MARKERS = """
import bpy, json, runpy
clip = bpy.data.movieclips.load("//clip.mp4")
runpy.run_path("tracks.py")
markers = [
    [(marker.frame, *marker.co) for marker in track.markers if not marker.mute]
    for track in clip.tracking.tracks
]
open("markers.json", "w").write(json.dumps(markers))
"""


@pytest.fixture
def tracks(tmp_path, monkeypatch):
    """Random points in space, seen by a moving camera, and hidden a fifth of the time."""
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    points = rng.uniform((-1, -1, 5), (4, 3, 9), (400, 3))
    views = [
        Rotation.from_rotvec((0.01 * t, 0.03 * t, 0)).apply(points - center)
        for t, center in enumerate(CAMERA_CENTERS)
    ]
    in_camera = np.stack(views, 1)
    xy = np.float32(350 * in_camera[..., :2] / in_camera[..., 2:] + (WIDTH / 2, HEIGHT / 2))
    visible = ((xy > 0) & (xy < (WIDTH, HEIGHT))).all(-1) & (rng.random(xy.shape[:2]) > 0.2)
    names = np.array([f"{t:02d}.png" for t in range(NUM_FRAMES)])
    return Tracks(
        tracks=xy,
        visible=visible,
        visibility=np.float32(visible),
        confidence=np.float32(visible),
        sigma=np.ones(visible.shape, np.float32),
        query_points=np.pad(xy[:, 0, ::-1], ((0, 0), (1, 0))),
        size=SIZE,
        timeline=replace(Timeline.uniform(NUM_FRAMES, 24.0), names=names),
    )


def run(*command):
    result = subprocess.run(command, capture_output=True, text=True, timeout=300)
    assert result.returncode == 0, result.stdout[-2000:] + result.stderr[-2000:]


def assert_has_true_cameras(reconstruction):
    """Compare the distances between the cameras, which are known up to a common scale."""
    images = sorted(reconstruction.images.values(), key=lambda image: image.name)
    assert len(images) == reconstruction.num_reg_images() == NUM_FRAMES
    centers = np.array([image.projection_center() for image in images])
    found, true = (np.linalg.norm(c - c[:, None], axis=-1) for c in (centers, CAMERA_CENTERS))
    np.testing.assert_allclose(found / found.max(), true / true.max(), atol=0.01)


def test_colmap_recovers_the_cameras(tracks, tmp_path, require_program):
    require_program("colmap", "colmap")
    pycolmap = pytest.importorskip("pycolmap", reason="needs pycolmap: pip install pycolmap")
    tracks.save("tracks.db")
    run("colmap", "mapper", "--database_path=tracks.db", "--image_path=.", "--output_path=.")
    assert_has_true_cameras(pycolmap.Reconstruction(tmp_path / "0"))


def test_pycolmap_recovers_the_cameras(tracks):
    pycolmap = pytest.importorskip("pycolmap", reason="needs pycolmap: pip install pycolmap")
    tracks.save("tracks.db")
    assert_has_true_cameras(pycolmap.incremental_mapping("tracks.db", ".", ".")[0])


@pytest.mark.parametrize("num_resting", [0, 20])
def test_pycolmap_calibrates_the_camera_for_its_global_mapper(tracks, num_resting):
    """Frames of a resting camera, moving objects and noise must not distort the focal length."""
    pycolmap = pytest.importorskip("pycolmap", reason="needs pycolmap: pip install pycolmap")
    tracks.tracks[:40] += np.arange(NUM_FRAMES, dtype=np.float32)[:, None] * (1, 3)
    count = NUM_FRAMES + num_resting
    tracks = tracks.select_times(np.arange(count).clip(max=NUM_FRAMES - 1))
    tracks.tracks[:] += np.random.default_rng(1).normal(0, 0.1, tracks.tracks.shape)
    names = np.array([f"{t:02d}.png" for t in range(count)])
    replace(tracks, timeline=replace(Timeline.uniform(count), names=names)).save("tracks.db")
    assert pycolmap.calibrate_view_graph("tracks.db")
    with pycolmap.Database.open("tracks.db") as database:
        assert database.read_camera(1).params[0] == pytest.approx(350, rel=0.03)
    if not num_resting:
        assert_has_true_cameras(pycolmap.global_mapping("tracks.db", ".", ".")[0])


def test_blender_asks_for_a_clip_if_none_is_open(tracks, tmp_path, require_program):
    require_program("blender", "blender")
    tracks.save("tracks.py")
    command = ["blender", "--background", "--factory-startup", "--python", tmp_path / "tracks.py"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=300)
    assert "RuntimeError: open the clip" in result.stdout + result.stderr


def test_blender_has_a_marker_at_each_visible_position(tracks, tmp_path, require_program):
    require_program("blender", "blender")
    write_video(tmp_path / "clip.mp4", iter(np.zeros((NUM_FRAMES, *SIZE, 3), np.uint8)), 24.0)
    tracks.save("tracks.py")
    script = READ_MARKERS.replace("//", f"{tmp_path.as_posix()}/")
    options = "--background --factory-startup --python-exit-code 1 --python-expr"
    run("blender", *options.split(), script)

    markers = json.loads((tmp_path / "markers.json").read_text())
    for xy, visible, found in zip(tracks.tracks, tracks.visible, markers, strict=True):
        frames, u, v = np.reshape(found, (-1, 3)).T
        np.testing.assert_array_equal(frames, np.flatnonzero(visible) + 1)
        np.testing.assert_allclose(np.c_[u * WIDTH, (1 - v) * HEIGHT], xy[visible], atol=1e-3)
