"""A mask gets the limbs that cover the known background, and nothing else."""

import numpy as np
import pytest
from footage import SIZE, pan

from omni.geometry.affine_motion import GlobalAffineMotion
from omni.preprocess.objects.background import Plate
from omni.preprocess.objects.completion import complete_labels

Y, X = np.indices(SIZE)
NUM_FRAMES = 12
FIXED_CAMERA = GlobalAffineMotion(np.tile(np.eye(2, 3), (NUM_FRAMES, 1, 1)), SIZE)
BODY = (abs(X - 40) < 16) & (abs(Y - 48) < 40)
HAND = (abs(X - 61) < 6) & (abs(Y - 30) < 6)
SKIN = 220, 150, 120


def make_scene(speed=0):
    frames = pan(NUM_FRAMES, speed, 0)[..., None] * [0.4, 0.6, 0.3]
    frames[:, BODY] = 60, 70, 140
    frames[:, BODY & (Y < 20)] = SKIN
    return frames, np.tile(BODY, (NUM_FRAMES, 1, 1)).astype(np.uint8)


def complete(frames, labels):
    """Return the completed labels of the first frame."""
    video = np.uint8(frames + np.random.default_rng(0).normal(0, 1, frames.shape))
    plate = Plate(video, labels, FIXED_CAMERA, list(range(NUM_FRAMES)))
    return complete_labels(labels[0], video[0], plate.compare(0))


def test_a_hand_joins_the_body_of_its_color_and_not_the_ball_that_it_touches():
    frames, labels = make_scene()
    ball = np.hypot(X - 81, Y - 30) < 15
    frames[0, HAND], frames[0, ball], labels[0, ball] = SKIN, 240, 2
    completed = complete(frames, labels)
    assert (completed[HAND & ~ball] == 1).mean() > 0.9
    assert (completed[ball] == 2).all()
    assert ((completed != labels[0]) & ~HAND).sum() < HAND.sum() / 2


@pytest.mark.parametrize("kind", ["shadow", "apart", "passer-by", "ghost"])
def test_other_changes_stay_out_of_the_mask(kind):
    frames, labels = make_scene()
    if kind == "shadow":
        frames[0, HAND] *= 0.5
    elif kind == "apart":
        frames[0, np.roll(HAND, 8, 1)] = SKIN
    elif kind == "passer-by":
        frames[0, np.roll(BODY & (X < 38), 31, 1)] = SKIN
    else:  # the hand rests there in all other frames
        frames[1:, HAND] = SKIN
    assert np.array_equal(complete(frames, labels), labels[0])


def test_there_is_no_plate_unless_the_camera_aligns_the_frames():
    frames, labels = make_scene(speed=2)
    assert not Plate(np.uint8(frames), labels, FIXED_CAMERA, list(range(NUM_FRAMES))).exists
