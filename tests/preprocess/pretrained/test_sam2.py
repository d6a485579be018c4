"""Test SAM 2 on synthetic frames with two identical balls, one of which is masked."""

import cv2
import numpy as np
import pytest
import torch

from omni import OmniError
from omni.preprocess.objects.segmenter import Segmenter
from omni.preprocess.pretrained.sam2 import Sam2

pytestmark = pytest.mark.slow

SIZE, NUM_FRAMES = (180, 240), 7


def ball_mask(x, y):
    rows, columns = np.mgrid[: SIZE[0], : SIZE[1]]
    return (rows - y) ** 2 + (columns - x) ** 2 < 18**2


@pytest.fixture(scope="module")
def segmentation(weights_of_the_user):
    """Return true masks and predicted logits for a ball that is masked in frame 2.

    The ball passes behind a post while an identical one enters the frame.
    """
    weights = weights_of_the_user["sam2"]
    if weights is None:
        pytest.skip("needs the published weights: omni weights get sam2")
    background = np.random.default_rng(0).normal(110, 25, (*SIZE, 3))
    background = cv2.GaussianBlur(background, (0, 0), 3)
    true_masks = [ball_mask(40 + 26 * t, 60) for t in range(NUM_FRAMES)]
    frames = []
    for t in range(NUM_FRAMES):
        frame = background.copy()
        frame[true_masks[t]] = frame[ball_mask(240 - 18 * t, 140)] = (200, 60, 40)
        frame[:, 112:132] = (60, 70, 160)
        frames.append(frame.clip(0, 255).astype(np.uint8))
        true_masks[t][:, 112:132] = False
    network = Sam2(weights.path, torch.device("cpu"))
    segmenter = Segmenter(np.stack(frames), lambda: network, recent_frames=15)
    return true_masks, list(segmenter.propagate([{2: true_masks[2]}]))


def test_object_is_distinguished_from_its_twin_across_an_occlusion(segmentation):
    true_masks, steps = segmentation
    assert sorted(t for _, t, _ in steps) == list(range(NUM_FRAMES))
    for _, t, logits in steps:
        predicted, truth = cv2.resize(logits, SIZE[::-1]) > 0, true_masks[t]
        assert (predicted & truth).sum() / (predicted | truth).sum() > 0.8


def test_damaged_weights_name_the_remedy(tmp_path):
    with pytest.raises(OmniError, match="omni weights get sam2"):
        Sam2(tmp_path / "model.safetensors", torch.device("cpu"))
