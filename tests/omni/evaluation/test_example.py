import cv2
import numpy as np

from omni.evaluation.example import render_example, track_example
from omni.geometry.coords import grid_queries


def test_the_disk_moves_against_the_background():
    video = render_example(12, (96, 128))
    first, second = (cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY) for frame in video[:2])
    flow = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_MEDIUM).calc(first, second, None)
    np.testing.assert_allclose(flow[15, 100], (-1.5, -0.4), atol=0.3)
    np.testing.assert_allclose(flow[48, 38], (0.4 * 128 / 12, 0), atol=0.5)
    assert np.array_equal(video, render_example(12, (96, 128)))


def test_true_tracks_keep_their_color_while_they_are_visible():
    video, queries = render_example(12, (96, 128)), grid_queries((96, 128), 4, 3)
    truth = track_example(queries, 12, (96, 128))
    maps = truth.tracks.swapaxes(0, 1)[:, None] - 0.5  # OpenCV's pixel centers are at integers
    colors = [cv2.remap(*pair, None, cv2.INTER_LINEAR)[0] for pair in zip(video, maps, strict=True)]
    change = np.abs(np.array(colors, float) - colors[4]).mean(-1).T
    np.testing.assert_allclose(truth.tracks[:, 4], queries[:, :0:-1], atol=1e-4)
    on_disk = colors[4][:, 0] > colors[4][:, 2]
    for layer in (on_disk, ~on_disk):
        assert np.median(change[layer][truth.visible[layer]]) < 2
    assert (change[truth.visible] < 20).mean() > 0.98
    assert (change[~truth.visible] > 20).mean() > 0.9
