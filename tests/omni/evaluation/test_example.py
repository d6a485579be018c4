import cv2
import numpy as np

from omni.evaluation.example import render_example


def test_the_disk_moves_against_the_background():
    video = render_example(12, (96, 128))
    first, second = (cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY) for frame in video[:2])
    flow = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_MEDIUM).calc(first, second, None)
    np.testing.assert_allclose(flow[15, 100], (-1.5, -0.4), atol=0.3)
    np.testing.assert_allclose(flow[48, 38], (0.4 * 128 / 12, 0), atol=0.5)
    assert np.array_equal(video, render_example(12, (96, 128)))
