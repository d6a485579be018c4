"""A run of a part of the frames: less work, and results in the pixels of the whole ones."""

import numpy as np
import pytest

from omni.core.region import Region
from omni.errors import OmniError
from omni.evaluation.synthetic.clip import make_clip
from omni.geometry.coords import grid_queries
from omni.io.video.writing import write_video
from omni.pipeline.exports import export
from omni.pipeline.loading import load
from omni.pipeline.stages import preprocess_video

SIZE, PART = (96, 128), (40, 24, 64, 48)
SETTINGS = ["data.resolution=0", "threads=1", "flow.workers=1", "descriptors.provider=none"]


@pytest.fixture(scope="module")
def clip():
    return make_clip("demo", 6, SIZE, 3)


@pytest.fixture(scope="module")
def run(clip, tmp_path_factory):
    folder = tmp_path_factory.mktemp("region")
    write_video(folder / "clip.mp4", clip.video, 24.0, 10)
    part = f"data.region={','.join(map(str, PART))}"
    preprocess_video(folder / "clip.mp4", folder / "run", "cpu", [*SETTINGS, part])
    return load(folder / "run", "cpu")


def test_positions_go_to_the_part_and_back():
    region = Region(SIZE, PART[:2], (48, 64), (24, 32))
    xy = np.array([[40, 24], [104, 72], [72, 48]], np.float32)
    np.testing.assert_allclose(region.to_processing(xy), [[0, 0], [32, 24], [16, 12]])
    np.testing.assert_allclose(region.to_original(region.to_processing(xy)), xy)
    picture = np.arange(96 * 128).reshape(SIZE)
    laid = region.paste(region.crop(picture), -1)
    assert laid[24, 40] == picture[24, 40] and laid[23, 40] == laid[72, 104] == -1


def test_tracks_are_those_of_the_whole_frames(run, clip):
    assert run.store.frames.shape[1:3] == (48, 64) and run.store.video_size == SIZE
    queries = run.queries()
    assert (queries[:, 1:] > (24, 40)).all() and (queries[:, 1:] < (72, 104)).all()
    tracks, visible = clip.track(queries)
    found = run.tracks(queries)
    assert found.size == SIZE
    away = np.linalg.norm(found.tracks - tracks, axis=-1)
    assert np.median(away[visible & found.visible]) < 0.5


def test_a_point_outside_is_refused(run):
    with pytest.raises(OmniError, match="outside the region: only 40,24,64,48"):
        run.tracks(np.array([[0, 10.0, 10.0]]))


def test_pictures_keep_their_size_and_what_lies_outside(run, clip):
    painted = np.asarray(clip.video[0]).copy()
    painted[40:56, 60:80] = 255, 0, 0
    frames = list(run.paint({0: painted}))
    assert frames[-1].shape == (*SIZE, 3)
    plates = list(run.video.native_frames())
    np.testing.assert_array_equal(frames[-1][:, :36], plates[-1][:, :36])
    assert (np.abs(frames[-1].astype(int) - plates[-1]) > 60).any()
    warp = run.warper([0]).warp(1, 0)
    assert warp.xy.shape == (*SIZE, 2) and not warp.coverage[:20].any()


def test_masks_are_carried_within_the_part(run):
    labels = np.zeros(SIZE, np.uint8)
    labels[40:56, 60:80] = 7
    carried = list(run.propagate({0: labels}))
    assert carried[-1].shape == SIZE and (carried[-1] == 7).any()


@pytest.mark.parametrize("part", ["0,0,500,20", "1,2,3", "-4,0,20,20"])
def test_a_region_that_does_not_fit_is_refused(run, tmp_path, part):
    video = run.folder.parent / "clip.mp4"
    with pytest.raises(OmniError, match="region"):
        preprocess_video(video, tmp_path / "run", "cpu", [*SETTINGS, f"data.region={part}"])


def test_every_pixel_of_the_part_is_exported(run, tmp_path):
    export(run, tmp_path / "dense.npz", dense=True, grid=4)
    with np.load(tmp_path / "dense.npz") as data:
        assert data["tracks"].shape[:2] == (12, 16) and data["size"].tolist() == list(SIZE)
    whole = grid_queries(SIZE, 0, 4)
    assert len(whole) == 24 * 32


def test_a_point_on_the_border_is_asked_for_at_any_size():
    for width in range(300, 900, 7):
        region = Region((480, width), (0, 0), (480, width), (256, round(width * 256 / 480)))
        assert region.contains(np.array([[width, 480], [0, 0]], np.float32)).all()
