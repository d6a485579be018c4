"""A run that has moved without its video finds it again."""

import shutil
from pathlib import Path

import numpy as np
import pytest
from footage import pan

import omni
from omni.pipeline.optimize import preprocess_video
from omni.pipeline.saved_request import read_request

SETTINGS = ["threads=1", "flow.workers=1", "data.resolution=32"]


@pytest.mark.parametrize("place", ["run", "runs/old/january/run"])
def test_inputs_are_found_from_another_depth_but_never_guessed(place, tmp_path):
    video = tmp_path / "clips/clip.npy"
    video.parent.mkdir()
    np.save(video, pan(3)[:, :32, :48].astype(np.uint8))
    made = preprocess_video(video, tmp_path / "runs/run", config="draft", overrides=SETTINGS)
    moved = Path(shutil.copytree(made.folder, tmp_path / place))
    assert omni.load(moved).video.path == read_request(moved).video == video

    # In a project that was copied from elsewhere, only the content identifies the video.
    project = tmp_path / "project"
    project.mkdir()
    video = Path(shutil.move(video.parent, project)) / video.name
    moved = Path(shutil.move(moved, project))
    assert omni.load(moved).video.path == video
    np.save(video, np.load(video)[::-1])
    with pytest.raises(omni.OmniError, match="is not at"):
        print(omni.load(moved).video)
