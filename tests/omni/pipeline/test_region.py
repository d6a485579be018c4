"""Runs that process only a region, with results in full-frame coordinates."""

import numpy as np
import pytest

import omni
from omni import export
from omni.apps.masks import propagate_masks
from omni.apps.paint import paint_frames
from omni.errors import OmniError
from omni.geometry.region import Region
from omni.io.video.writing import write_video
from omni.pipeline.loading import load
from omni.pipeline.optimize import preprocess_video
from scripts.synthetic.clip import make_clip

SIZE = (96, 128)
REGION_XYWH = (40, 24, 64, 48)
SETTINGS = ["data.resolution=0", "threads=1", "flow.workers=1", "descriptors.provider=none"]


@pytest.fixture(scope="module")
def clip():
    return make_clip("demo", 6, SIZE, 3)


@pytest.fixture(scope="module")
def run(clip, tmp_path_factory):
    folder = tmp_path_factory.mktemp("region")
    write_video(folder / "clip.mp4", clip.video, 24.0, 10)
    rectangle = f"data.region={','.join(map(str, REGION_XYWH))}"
    preprocess_video(
        folder / "clip.mp4", folder / "run", config="cpu", overrides=[*SETTINGS, rectangle]
    )
    return load(folder / "run", device="cpu")


def test_region_coordinates_round_trip():
    region = Region(SIZE, REGION_XYWH[:2], (48, 64), (24, 32))
    xy = np.array([[40, 24], [104, 72], [72, 48]], np.float32)
    np.testing.assert_allclose(region.to_processing(xy), [[0, 0], [32, 24], [16, 12]])
    np.testing.assert_allclose(region.to_original(region.to_processing(xy)), xy)
    image = np.arange(96 * 128).reshape(SIZE)
    pasted = region.paste(region.crop(image), -1)
    assert pasted[24, 40] == image[24, 40] and pasted[23, 40] == pasted[72, 104] == -1


def test_tracks_use_full_frame_coordinates(run, clip):
    assert run.store.frames.shape[1:3] == (48, 64) and run.store.video_size == SIZE
    queries = run.queries()
    assert (queries[:, 1:] > (24, 40)).all() and (queries[:, 1:] < (72, 104)).all()
    tracks, visible = clip.track(queries)
    predicted = run.tracks(queries)
    assert predicted.size == SIZE
    errors = np.linalg.norm(predicted.tracks - tracks, axis=-1)
    assert np.median(errors[visible & predicted.visible]) < 0.5


def test_a_point_outside_is_refused(run):
    with pytest.raises(OmniError, match="outside the region: only 40,24,64,48"):
        run.tracks(np.array([[0, 10.0, 10.0]]))


def test_painting_keeps_the_frame_size_and_pixels_outside_the_region(run, clip):
    painted = np.asarray(clip.video[0]).copy()
    painted[40:56, 60:80] = 255, 0, 0
    frames = list(paint_frames(run, {0: painted}))
    assert frames[-1].shape == (*SIZE, 3)
    originals = list(run.video.native_frames())
    np.testing.assert_array_equal(frames[-1][:, :36], originals[-1][:, :36])
    assert (np.abs(frames[-1].astype(int) - originals[-1]) > 60).any()


def test_masks_are_propagated_within_the_region(run):
    labels = np.zeros(SIZE, np.uint8)
    labels[40:56, 60:80] = 7
    propagated = list(propagate_masks(run, {0: labels}))
    assert propagated[-1].shape == SIZE and (propagated[-1] == 7).any()


@pytest.mark.parametrize("rectangle", ["0,0,500,20", "1,2,3", "-4,0,20,20"])
def test_a_region_that_does_not_fit_is_refused(run, tmp_path, rectangle):
    video = run.folder.parent / "clip.mp4"
    with pytest.raises(OmniError, match="region"):
        preprocess_video(
            video, tmp_path / "run", config="cpu", overrides=[*SETTINGS, f"data.region={rectangle}"]
        )


@pytest.mark.slow
def test_dense_export_covers_only_the_region(run, tmp_path):
    export(run, tmp_path / "dense.npz", dense=True, grid=4)
    images = omni.Tracks.load(tmp_path / "dense.npz").to_images()
    assert images["mask"].shape == (24, 32) and images["mask"].sum() == 12 * 16
    flow, visible = run.flow(0, 1)
    assert flow.shape == (*SIZE, 2) and np.isfinite(flow).sum() == 2 * 48 * 64
    assert not visible[np.isnan(flow[..., 0])].any()


def test_region_contains_its_corners_at_any_size():
    for width in range(300, 900, 7):
        region = Region((480, width), (0, 0), (480, width), (256, round(width * 256 / 480)))
        assert region.contains(np.array([[width, 480], [0, 0]], np.float32)).all()
