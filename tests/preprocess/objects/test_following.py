"""Parts keep their identity among look-alikes, and need no network while they rest."""

import numpy as np
import torch
from footage import SIZE, pan

from omni.preprocess.objects.following import PartHistory, follow_parts
from omni.preprocess.objects.regions import FrameMask
from omni.preprocess.objects.segmenter import Segmenter
from omni.preprocess.pretrained.sam2 import Sam2
from omni.preprocess.pretrained.weights import find_weights

Y, X = np.indices(SIZE)


def follow_twins(turn, load_network):
    """Return the found and the true last masks of two disks that circle each other."""
    offsets = np.outer(22 * np.exp(1j * np.linspace(0, turn, 5)), (1, -1))
    masks = abs(X + 1j * Y - (64 + 48j) - offsets[..., None, None]) < 15
    frames = np.uint8(pan(5, 0, 0)[..., None] * [0.5, 0.6, 0.5])
    frames[masks.any(1)] = 230, 30, 30
    histories = [PartHistory.start(True, FrameMask(0, mask)) for mask in masks[0]]
    parts = follow_parts(Segmenter(frames, load_network), histories, [4])
    return np.array([part.masks[4] for part in parts]), masks[4]


def test_twins_that_swap_places_between_segmented_frames_keep_their_labels(sam2):
    network = Sam2(find_weights("sam2").path, torch.device("cpu"), 352)
    found, truth = follow_twins(np.pi, lambda: network)
    assert (found & truth).sum() / (found | truth).sum() > 0.8


def test_resting_parts_need_no_network():
    np.testing.assert_array_equal(*follow_twins(0, load_network=lambda: None))
