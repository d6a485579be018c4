"""Exports land on the frames and the pixels that the other program gives the footage."""

import json
import re
import sqlite3
from contextlib import closing
from dataclasses import replace

import cv2
import numpy as np
import OpenImageIO as oiio
import pytest

import omni
from omni.apps.stabilize.task import write_transforms
from omni.apps.stabilize.transforms import Transforms
from omni.config import DataConfig
from omni.errors import OmniError
from omni.geometry.coords import grid_queries, pixel_centers
from omni.geometry.raster import Raster
from omni.geometry.region import Region
from omni.geometry.timeline import Timeline
from omni.io.exr_maps import convert_to_stored
from omni.io.flo import Flow, convert_flow
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import read_valid_queries
from omni.io.video.source import open_video
from omni.io.video.stored_raster import add_aperture_rounding, find_raster
from omni.storage.manifest import parse_raster, serialize_raster
from tests.commands import FAST_OPTIONS, run_cli
from tests.footage import ffmpeg, pan, write_movie, write_plate

RASTER = Raster((80, 224), (96, 128), (10, 4, 112, 80), 2.0)
ROUNDED = Raster((79, 111), (96, 128), (9, 3, 111, 79), 1.0, (-1, -1, -1, -1))
SHIFTED = Raster((80, 112), (96, 128), (9, 3, 112, 80), 1.0, (-1, -1, 0, 0))
CORNERS = [(41, 20.5), (181, 20.5), (41, 60.5), (181, 60.5)]
"""Displayed positions. The first is at (30.5, 24.5) in the stored frame, or 71.5 from below."""
MOVIE = Timeline.uniform(3, 24)


def make_tracks(xy=CORNERS, raster=RASTER, timeline=MOVIE):
    """Return static tracks at the displayed positions (N, 2)."""
    xy = np.float32(xy)
    ones = np.ones((len(xy), 3), np.float32)
    queries = np.c_[0 * ones[:, 0], xy[:, ::-1]]
    size = (raster or RASTER).displayed_size
    paths = xy[:, None].repeat(3, 1)
    return Tracks(paths, ones > 0, ones, ones, ones, queries, size, timeline, raster=raster)


def convert(tracks, path, *options):
    """Export by way of a saved file."""
    tracks.save(path.with_name("saved.npz"))
    assert run_cli("convert", path.with_name("saved.npz"), "-o", path, *options) == 0
    return path


@pytest.mark.parametrize("kind", ["nuke", "cornerpin"])
@pytest.mark.parametrize(
    "timeline, options, frames",
    [
        (MOVIE, [], [1]),
        (Timeline.uniform(9).select_range(range(2, 7, 2)), [], [3, 5, 7]),
        (Timeline.from_files([0, 1, 2], ["0.png", "1.png", "2.png"]), [], [0]),
        (Timeline.from_files([7, 8, 9], ["7.png", "8.png", "9.png"]), [], [7]),
        (MOVIE.renumber(1001), [], [1001]),
        (MOVIE, ["--first-frame", 0], [0]),
    ],
)
def test_nuke_counts_only_movies_from_one(tmp_path, kind, timeline, options, frames):
    out = convert(make_tracks(timeline=timeline), tmp_path / "a.nk", "--format", kind, *options)
    curve = re.search(r"\{curve (x\d+ \d.*?)\}", out.read_text())[1]
    assert list(map(int, re.findall(r"x(\d+)", curve))) == frames


@pytest.mark.parametrize(
    "kind, stored, square",
    [
        ("nuke", r"x1 30.5000 .*x1 71.5000 ", r"x1 41.0000 .*x1 59.5000 "),
        ("cornerpin", r"from4 \{30.5000 71.5000", r"from4 \{41.0000 59.5000"),
        ("equalizer", r"\n1 30.5000 71.5000\n", r"\n1 41.0000 59.5000\n"),
        (
            "aftereffects",
            r"Width\t128.*Height\t96.*Ratio\t2.*\t0\t30.5000\t24.5000",
            r"Width\t224.*Height\t80.*Ratio\t1.*\t0\t41.0000\t20.5000",
        ),
        ("blender", r"\[\[0.23828\d*, 0.74479", r"\[\[0.18303\d*, 0.74375"),
        ("deeplabcut", r"\n0,30.0,24.0,", r"\n0,40.5,20.0,"),
        ("csv", r"\n0,0,41.0,20.5,", r"\n0,0,41.0,20.5,"),
    ],
)
def test_text_formats_get_their_programs_pixels(tmp_path, kind, stored, square):
    for raster, expected in (RASTER, stored), (None, square):
        out = convert(make_tracks(raster=raster), tmp_path / "out.txt", "--format", kind)
        assert re.search(expected, out.read_text(), re.DOTALL)


@pytest.mark.parametrize("rotation", [0, 90, 180, 270])
def test_exports_hit_a_dot_in_the_frames_of_opencv_and_ffmpeg(tmp_path, rotation):
    def locate(image):
        return np.argwhere(image[..., 1] > 128).mean(0)[::-1]

    frames = np.zeros((3, 96, 128, 3), np.uint8)
    frames[:, 20:24, 30:34] = 255
    path = write_movie(tmp_path / "clip.mov", frames, 2, rotation, RASTER.aperture)
    video = open_video(path)
    tracks = make_tracks([locate(next(iter(video))) + 0.5], video.raster)

    tracks.save(tmp_path / "dlc.csv", format="deeplabcut")
    xy = np.loadtxt(tmp_path / "dlc.csv", delimiter=",", skiprows=3)[0, 1:3]
    np.testing.assert_allclose(xy, locate(cv2.VideoCapture(str(path)).read()[1]), atol=0.01)

    tracks.save(tmp_path / "cotracker.npz", format="cotracker")
    ffmpeg("-i", path, tmp_path / "%d.png")
    xy = np.load(tmp_path / "cotracker.npz")["pred_tracks"][0, 0, 0]
    np.testing.assert_allclose(xy, locate(cv2.imread(str(tmp_path / "1.png"))), atol=0.01)


@pytest.mark.parametrize(
    "chroma, rotation, aperture",
    [
        (420, 0, (9, 3, 112, 80)),
        (420, 90, (9, 3, 111, 79)),
        (420, 180, (8, 2, 111, 79)),
        (422, 0, (9, 3, 111, 79)),
        (422, 270, (9, 3, 111, 79)),
        (444, 0, (9, 3, 111, 79)),
    ],
)
def test_exports_hit_a_dot_where_ffmpeg_rounds_the_aperture(tmp_path, chroma, rotation, aperture):
    frames = np.zeros((3, 96, 128, 3), np.uint8)
    frames[:, 20, 30] = 255
    path = write_movie(tmp_path / "clip.mov", frames, 1, rotation, aperture, chroma=chroma)
    (images := tmp_path / "images").mkdir()
    ffmpeg("-i", path, images / "%d.png")
    extracted = cv2.imread(str(images / "1.png"))[..., 1] > 128
    video = open_video(path)
    shown = next(iter(video))[..., 1] > 128
    raster = add_aperture_rounding(video.raster, path)
    tracks = make_tracks(np.argwhere(shown)[:, ::-1] + 0.5, raster)
    dot = np.argwhere(extracted)[0, ::-1].tolist()

    tracks.save(tmp_path / "a.npz", format="cotracker")
    assert np.load(tmp_path / "a.npz")["pred_tracks"][0, 0, 0].tolist() == dot
    tracks.save(tmp_path / "out", format="shape_of_motion", images=images)
    assert np.load(tmp_path / "out/1_2.npy")[0, :2].tolist() == dot
    flow = convert_flow(Flow(np.zeros((*video.size, 2), np.float32), shown), raster)
    np.testing.assert_array_equal(flow.visible, extracted)


def test_pixels_that_ffmpeg_adds_or_cuts_off_have_no_tracks(tmp_path):
    tracks = make_tracks([(0.5, 0.5), (110.5, 78.5)], ROUNDED)
    tracks.save(tmp_path / "a.npz", format="mosca")
    assert np.load(tmp_path / "a.npz")["visibility"][0].tolist() == [True, False]
    tracks.save(tmp_path / "out", format="shape_of_motion")
    assert np.load(tmp_path / "out/00001_00002.npy")[:, :2].tolist() == [[1, 1]]
    flow = convert_flow(Flow(np.ones((79, 111, 2), np.float32), np.ones((79, 111), bool)), ROUNDED)
    assert np.isnan(flow.flow[0]).all() and (flow.flow[1:, 1:] == 1).all()


def test_files_without_the_rounding_keep_their_raster(tmp_path):
    arrays = make_tracks().to_arrays()
    del arrays["aperture_rounding"]
    np.savez(tmp_path / "a.npz", **arrays)
    assert Tracks.load(tmp_path / "a.npz").raster == RASTER


@pytest.mark.parametrize("kind", ["npz", "cotracker", "mosca"])
@pytest.mark.parametrize("raster", [RASTER, ROUNDED, SHIFTED])
def test_files_come_back_in_displayed_pixels(tmp_path, kind, raster):
    tracks = make_tracks(CORNERS[::2], raster)
    path = convert(tracks, tmp_path / "out.npz", "--format", kind)
    loaded = Tracks.load(path)
    assert (loaded.size, loaded.raster) == (tracks.size, raster)
    np.testing.assert_allclose(loaded.tracks, tracks.tracks)
    np.testing.assert_allclose(loaded.query_points, tracks.query_points)
    region = Region(tracks.size, (0, 0), tracks.size, tracks.size)
    np.testing.assert_allclose(read_valid_queries(path, MOVIE, region)[0], tracks.query_points)


def test_invalid_raster_is_refused(tmp_path):
    np.savez(tmp_path / "a.npz", **make_tracks().to_arrays() | {"aperture": [90, 0, 112, 80]})
    with pytest.raises(OmniError, match="aperture"):
        Tracks.load(tmp_path / "a.npz")


def test_raster_survives_the_manifest():
    for raster in RASTER, None:
        record = serialize_raster(raster)
        assert json.loads(json.dumps(record)) == record and parse_raster(record) == raster


def test_tracks_for_other_frames_are_not_converted(tmp_path):
    for tracks in make_tracks().resized((160, 224)), replace(make_tracks(), size=(160, 224)):
        tracks.save(tmp_path / "a.txt")
        assert "\n1 41.0000 " in (tmp_path / "a.txt").read_text()


@pytest.mark.parametrize(
    "size, xy", [((80, 112), (20.5, 20.5)), ((96, 128), (30.5, 24.5)), ((80, 224), (41, 20.5))]
)
def test_colmap_gets_the_pixels_of_the_given_images(tmp_path, size, xy):
    for t in range(3):
        cv2.imwrite(str(tmp_path / f"{t}.png"), np.zeros(size, np.uint8))
    make_tracks().save(tmp_path / "a.db", images=tmp_path)
    with closing(sqlite3.connect(tmp_path / "a.db")) as database:
        assert database.execute("SELECT height, width FROM cameras").fetchone() == size
        (camera,) = database.execute("SELECT params FROM cameras").fetchone()
        (points,) = database.execute("SELECT data FROM keypoints").fetchone()
    assert tuple(np.frombuffer(points, np.float32)[:2]) == xy
    fx, *others = np.frombuffer(camera)
    assert len(others) == 3 if size == RASTER.displayed_size else others[0] == 2 * fx


def test_shape_of_motion_gets_one_track_per_stored_pixel(tmp_path):
    tracks = make_tracks(grid_queries(RASTER.displayed_size, 0, 1)[:, :0:-1])
    tracks.save(tmp_path / "out", format="shape_of_motion")
    xy = np.load(tmp_path / "out/00001_00002.npy")[:, :2]
    np.testing.assert_array_equal(xy, pixel_centers((80, 112)).reshape(-1, 2) - 0.5)


def test_stabilization_of_a_movie_moves_its_stored_pixels(tmp_path):
    frames = np.zeros((6, 96, 128, 3), np.uint8)
    video = open_video(
        write_movie(tmp_path / "a.mov", frames, 2, 0, RASTER.aperture),
        DataConfig(start=2, stride=2),
    )
    transforms = Transforms.identity(2)
    transforms = replace(transforms, views=np.array([np.eye(3), [[1, 0, 8], [0, 1, 3], [0, 0, 1]]]))
    write_transforms(tmp_path / "a.nk", transforms, video)
    text = (tmp_path / "a.nk").read_text()
    assert "from1 {10.0000 12.0000}" in text
    assert "to1 {{curve x3 10.0000 x5 14.0000} {curve x3 12.0000 x5 9.0000}}" in text


def test_anamorphic_images_have_a_raster(tmp_path):
    for t in range(2):
        write_plate(tmp_path / f"{t}.exr", np.float32(pan(1)[0]), PixelAspectRatio=2.0)
    assert open_video(tmp_path).raster == Raster((96, 256), (96, 128), (0, 0, 128, 96), 2.0)


def test_stmap_stays_exact_beside_hidden_pixels():
    x, y = np.moveaxis(pixel_centers((80, 224)), -1, 0)
    alpha = np.float32(x < 101)
    channels = {"R": alpha * (x + 8) / 224, "G": alpha * (1 - (y + 3) / 80), "A": alpha}
    stored = convert_to_stored(channels, "stmap", RASTER)
    visible = stored["A"] > 0
    assert visible[4:84, 10:61].all() and visible.sum() == 80 * 51
    xy = np.dstack([128 * stored["R"], 96 * (1 - stored["G"])])
    np.testing.assert_allclose(xy[visible], pixel_centers((96, 128))[visible] + (4, 3), atol=1e-3)


def test_a_run_knows_the_rounding_or_finds_it_in_its_video(tmp_path):
    frames = np.uint8(pan(3)[..., None].repeat(3, -1))
    clip = write_movie(tmp_path / "clip.mov", frames, 1, 0, ROUNDED.aperture)
    assert run_cli("preprocess", clip, "-o", tmp_path / "run", *FAST_OPTIONS) == 0
    store = omni.load(tmp_path / "run").store
    assert parse_raster(store.manifest["video"]) == ROUNDED
    del store.manifest["video"]["raster"]["aperture_rounding"]
    assert find_raster(store) == ROUNDED
    clip.unlink()
    assert find_raster(store) == replace(ROUNDED, aperture_rounding=(0, 0, 0, 0))


def test_all_exports_of_a_run_use_stored_pixels(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    frames = np.uint8(pan(3)[..., None].repeat(3, -1))  # 2 stored pixels left and 1 up per frame
    clip = write_movie(tmp_path / "clip.mov", frames, 2, 0, RASTER.aperture)
    options = *FAST_OPTIONS, "--set", "data.resolution=80"
    assert run_cli("preprocess", clip, "-o", "run", *options) == 0
    clip.unlink()  # the run knows its raster
    run = omni.load("run")

    def read_center(path):
        image = oiio.ImageBuf(str(path))
        spec = image.spec()
        assert (spec.height, spec.width, spec["PixelAspectRatio"]) == (96, 128, 2)
        return dict(zip(spec.channelnames, image.getpixel(64, 48), strict=True))

    paths = omni.export(run, "motion.#.exr", map="motion")
    assert [path.name for path in paths] == ["motion.1.exr", "motion.2.exr", "motion.3.exr"]
    motion = read_center(paths[0])
    assert (motion["forward.u"], motion["forward.v"]) == pytest.approx((-2, 1), abs=0.2)
    omni.export(run, "st.#.exr", map="stmap", grid=8)
    stmap = read_center("st.2.exr")
    assert (128 * stmap["R"], 96 * (1 - stmap["G"])) == pytest.approx((62.5, 47.5), abs=0.2)

    omni.export(run, "flow.flo", times=(1,))
    flow = np.fromfile("flow.flo", "<f4", offset=12).reshape(80, 112, 2)
    np.testing.assert_allclose(flow[40, 56], (-2, -1), atol=0.2)
    for transform in None, lambda tracks: tracks:
        omni.export(run, "dense.npz", dense=True, grid=16, transform=transform)
        assert Tracks.load("dense.npz").raster == RASTER
