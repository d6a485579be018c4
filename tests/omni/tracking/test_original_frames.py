"""Colors of the original video."""

import numpy as np
import pytest

from omni.geometry.coords import pixel_centers
from omni.io.video.source import open_video
from omni.tracking.original_frames import OriginalFrames


@pytest.mark.parametrize("level", [0, 1, 2])
@pytest.mark.parametrize("xy", [(40.3, 21.8), (1.5, 62), (-500, 1e9), (np.nan, np.inf)])
def test_a_patch_has_the_colors_of_its_samples(tmp_path, level, xy):
    frames = np.random.default_rng(0).integers(0, 256, (2, 64, 90, 3), np.uint8)
    np.save(tmp_path / "clip.npy", frames)
    source = open_video(tmp_path / "clip.npy")
    video = OriginalFrames(lambda: source, source.region(32))
    video.load()
    offsets = pixel_centers((9, 9)).reshape(-1, 2) - 4.5
    expected = video.sample_colors(1, level, np.array([xy]), offsets).reshape(9, 9, 3)
    np.testing.assert_allclose(video.read_patch(1, level, np.array(xy), 4), expected, atol=0.01)
