"""The rules that turn probabilities into flags."""

import numpy as np

from omni.config import TrackingConfig
from omni.correspondences.interface import Selection
from omni.tracking.trackers.flow_alone import flag_visible


def test_visibility_flag_ignores_single_frame_flicker():
    confidence = np.full((2, 9), 0.9)
    confidence[0, 4], confidence[1, 4:6] = 0.1, 0.1
    zeros = np.zeros((2, 9, 2))
    selected = Selection(zeros, confidence, np.full((2, 9), 0.5), confidence, zeros)
    assert flag_visible(selected, TrackingConfig()).tolist() == [
        [True] * 9,
        [True] * 4 + [False] * 2 + [True] * 3,
    ]
