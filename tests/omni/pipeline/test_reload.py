"""An open run never mixes the results of two commands."""

import pickle

import cv2
import numpy as np
import pytest

import omni
from omni.errors import OmniError
from omni.io.video.writing import write_video
from omni.pipeline.optimize import preprocess_video

SETTINGS = """
    data.resolution=32 threads=1 flow.workers=1 objects.provider=none descriptors.provider=none
    sampling.num_tracks=100
""".split()
PAN_PX = np.array([0, 1, 4, 5, 9, 10, 11, 15])
"""Uneven, so that no two ranges of frames have the same motion."""
QUERY = [[0, 30, 50]]


@pytest.fixture
def run(tmp_path):
    """Return the run of the first four frames, which holds its video open."""
    ground = cv2.resize(np.random.default_rng(0).integers(40, 220, (16, 28), np.uint8), (112, 64))
    frames = [np.dstack([ground[:, x : x + 96]] * 3) for x in PAN_PX]
    write_video(tmp_path / "clip.mp4", frames, 25)
    return preprocess_video(
        tmp_path / "clip.mp4", tmp_path / "run", config="cpu", overrides=SETTINGS, frames="0-3"
    )


@pytest.mark.parametrize("first, last", [(0, 7), (3, 6)], ids=["longer", "shifted"])
def test_a_reloaded_run_its_views_and_its_pickles_use_the_new_frames(run, first, last):
    view = run.without_fit()
    unrefined = run.unrefined()
    pickled = pickle.dumps(run)
    preprocess_video(run.folder, frames=f"{first}-{last}", overwrite=True)
    expected = omni.load(run.folder).tracks(QUERY)
    true_x = 50 - (PAN_PX[first : last + 1] - PAN_PX[first])
    np.testing.assert_allclose(expected.tracks[0, :, 0], true_x, atol=0.3)

    run.reload()
    for current in (view, run, pickle.loads(pickled)):
        np.testing.assert_equal(current.tracks(QUERY).arrays, expected.arrays)
        assert len(current.video) == len(true_x)
        assert current.config.data.frames == f"{first}-{last}"
    assert not unrefined.tracks(QUERY).refined


def test_reloading_keeps_a_moved_video(run, tmp_path):
    moved = run.video.path.rename(tmp_path / "moved.mp4")
    run = omni.load(run.folder, video=moved)
    run.reload()
    assert run.tracks(QUERY).refined


def test_reloading_finds_a_moved_video_that_a_command_has_recorded(run, tmp_path):
    moved = run.video.path.rename(tmp_path / "moved.mp4")
    preprocess_video(moved, run.folder, config="cpu", overrides=SETTINGS, frames="0-3")
    run.reload()
    assert run.tracks(QUERY).refined


def test_a_store_is_never_paired_with_other_frames(run):
    stale = omni.load(run.folder)
    preprocess_video(run.folder, frames="3-6", overwrite=True)
    with pytest.raises(OmniError, match="reload"):
        _ = stale.video
    assert not stale.original_frames.load()
    with pytest.raises(OmniError, match="other frames"):
        omni.load(run.folder, video=run.video)


def test_frames_beyond_the_video_cannot_be_read(run):
    assert run.original_frames.load()
    with pytest.raises(IndexError):
        run.original_frames.sample_colors(4, 0, np.ones((1, 2)), np.zeros((1, 2)))
