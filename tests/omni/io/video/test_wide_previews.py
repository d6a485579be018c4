"""Previews of frames that H.264 cannot hold."""

import numpy as np
import pytest

from omni.io.video.source import open_video
from omni.io.video.writing import write_video


@pytest.mark.parametrize(("width", "expected"), [(16_000, (32, 16_000)), (32_768, (16, 16_384))])
def test_only_frames_beyond_the_limit_are_shrunk(width, expected, tmp_path):
    write_video(tmp_path / "a.mp4", np.zeros((2, 32, width, 3), np.uint8), 24, fast=True)
    assert open_video(tmp_path / "a.mp4").size == expected
