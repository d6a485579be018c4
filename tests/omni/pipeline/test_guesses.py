"""Axis orders and frame numbers are unambiguous, announced or refused."""

import numpy as np
import pytest
from PIL import Image

from omni.config import Config
from omni.errors import OmniError
from omni.io.masks import load_masks
from omni.io.video.arrays import convert_frames
from omni.io.video.source import open_video
from omni.pipeline.videos import open_run_video


def write_images(folder, stems):
    folder.mkdir()
    for stem in stems:
        Image.fromarray(np.full((32, 48), 255, np.uint8)).save(folder / f"{stem}.png")
    return folder


@pytest.mark.parametrize("shape", [(1, 3, 4, 32, 48), (3, 4, 32, 48), (3, 9, 32, 48)])
def test_channels_before_time_are_refused(shape):
    with pytest.raises(OmniError, match="shape"):
        convert_frames(np.zeros(shape, np.uint8))


@pytest.mark.parametrize("count", [2, 3, 4])
def test_only_three_frames_of_three_channels_are_announced(caplog, count):
    assert convert_frames(np.zeros((count, 3, 32, 48), np.uint8)).shape == (count, 32, 48, 3)
    assert ("(3, T, H, W)" in caplog.text) == (count == 3)


@pytest.mark.parametrize(("shape", "announced"), [((64, 96, 32), True), ((32, 64, 96), False)])
def test_an_array_that_may_end_with_time_is_announced(tmp_path, caplog, shape, announced):
    np.save(tmp_path / "video.npy", np.zeros(shape, np.uint8))
    open_run_video(tmp_path / "video.npy", tmp_path / "run", Config())
    assert ("last axis is time" in caplog.text) == announced


@pytest.mark.parametrize(
    ("stems", "frames", "announced"),
    [
        (["f2"], [2], False),
        (["0002"], [2], False),
        (["m0", "m1", "m2"], [0, 1, 2], False),
        (["object_2"], [2], True),
        (["a", "b", "c"], [0, 1, 2], True),
    ],
)
def test_guessed_frames_of_masks_are_announced(tmp_path, caplog, stems, frames, announced):
    video = open_video(write_images(tmp_path / "frames", ["f0", "f1", "f2"]))
    assert list(load_masks(write_images(tmp_path / "masks", stems), video)) == frames
    assert ("assuming" in caplog.text) == announced


def test_the_order_of_frames_without_numbers_is_announced(tmp_path, caplog):
    open_video(write_images(tmp_path / "frames", ["one", "two", "three"]))
    assert "one.png, three.png, two.png" in caplog.text
