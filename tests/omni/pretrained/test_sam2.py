"""SAM 2 on generated frames: balls that look alike, one of which is masked."""

import cv2
import numpy as np
import pytest
import torch

from omni import OmniError
from omni.pretrained.sam2 import propagate_object_masks

pytestmark = pytest.mark.slow

SIZE, COUNT = (180, 240), 7


def ball(x, y):
    rows, columns = np.mgrid[: SIZE[0], : SIZE[1]]
    return (rows - y) ** 2 + (columns - x) ** 2 < 18**2


@pytest.fixture(scope="module")
def found(weights_of_the_user):
    """Frames and what is found in them: the first ball goes behind a post and comes out; another
    one like it comes into the picture meanwhile. Masked in the third frame.
    """
    weights = weights_of_the_user["sam2"]
    if weights is None:
        pytest.skip("needs the published weights: omni weights get sam2")
    ground = np.random.default_rng(0).normal(110, 25, (*SIZE, 3))
    ground = cv2.GaussianBlur(ground, (0, 0), 3)
    own = [ball(40 + 26 * t, 60) for t in range(COUNT)]
    frames = []
    for t in range(COUNT):
        frame = ground.copy()
        frame[own[t]] = frame[ball(240 - 18 * t, 140)] = (200, 60, 40)
        frame[:, 112:132] = (60, 70, 160)
        frames.append(frame.clip(0, 255).astype(np.uint8))
        own[t][:, 112:132] = False
    masks = {2: own[2][None]}
    return own, dict(
        propagate_object_masks(weights.path, torch.device("cpu"), frames, COUNT, masks)
    )


def test_a_thing_is_told_from_another_of_its_kind_before_and_after_it_is_covered(found):
    own, odds = found
    assert list(odds) == [2, 3, 4, 5, 6, 1, 0]
    for t, true in enumerate(own):
        (labelled,) = (cv2.resize(each, SIZE[::-1]) > 0 for each in odds[t].astype("f4"))
        assert (labelled & true).sum() / (labelled | true).sum() > 0.8


def test_damaged_weights_give_complete_advice(tmp_path):
    frames, masks = [np.zeros((*SIZE, 3), np.uint8)], {0: ball(40, 60)[None]}
    with pytest.raises(OmniError, match=r"\): delete the file and run `omni weights get sam2`$"):
        list(
            propagate_object_masks(
                tmp_path / "model.safetensors", torch.device("cpu"), frames, 1, masks
            )
        )
