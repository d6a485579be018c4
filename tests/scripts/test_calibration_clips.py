"""The ground truth of the clips that calibrate the flow agrees with their video."""

import numpy as np
import pytest

from omni.config import load_config
from omni.io.video.source import open_video
from scripts.calibration_clips import Recipe, prepare_clip, read_truth


@pytest.mark.slow
def test_a_visible_point_keeps_its_color_in_the_encoded_video(tmp_path):
    config = load_config("cpu", ["objects.provider=none", "descriptors.provider=none"])
    folder = prepare_clip(Recipe("blocks", 5, 4), tmp_path, config)
    queries, tracks, visible = read_truth(folder)
    video = np.stack(list(open_video(folder / "clip.mp4"))).astype(float)
    assert (tracks[visible] < video.shape[2:0:-1]).all()

    def colors(t, xy):
        column, row = xy.astype(int).T
        return video[t, row, column]

    chosen = (queries[:, 0] == 0) & visible[:, 3]
    tracked_error, static_error = (
        np.abs(colors(3, xy[chosen]) - colors(0, queries[chosen][:, :0:-1])).mean()
        for xy in (tracks[:, 3], queries[:, :0:-1])
    )
    assert tracked_error < static_error
