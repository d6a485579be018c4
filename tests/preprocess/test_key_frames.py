"""The choice of key frames on clips whose motion is known."""

import cv2
import numpy as np
import pytest

from omni.preprocess.key_frames.choice import MAX_GAP_FRAMES, choose_key_frames
from scripts.synthetic.slow_clips import DISK, SlowClip

SIZE, TIMES = (128, 160), range(21)


def choose(frames, motion=12, first=0):
    return list(choose_key_frames(np.array(frames), range(first, len(frames)), motion))


def move_square(speed=0.0, degrees=0.0, growth=1.0):
    """Render a textured square of 44 px that travels, turns and grows over ground at rest."""
    ground = SlowClip(num_frames=1, size=SIZE).render(DISK)[0]
    texture, mask = cv2.convertScaleAbs(ground[::-1], alpha=2, beta=-110), np.zeros(SIZE)
    mask[42:86, 28:72] = 1
    for t in TIMES:
        matrix = cv2.getRotationMatrix2D((50, 64), degrees * t, growth**t)
        matrix[0, 2] += speed * t
        image, alpha = (cv2.warpAffine(v, matrix, SIZE[::-1]) for v in (texture, mask))
        yield np.uint8(ground + alpha[..., None] * (1.0 * image - ground))


@pytest.mark.parametrize(
    "motion, gaps",
    [({}, [10]), ({"speed": 2.5}, [4]), ({"degrees": 2}, [2, 3, 4]), ({"growth": 1.04}, [4, 5, 6])],
)
def test_the_gap_follows_travel_turning_and_deformation(motion, gaps):
    keys = choose(list(move_square(**motion)))
    assert keys[0] == 0 and keys[1] in gaps and keys[-1] == TIMES[-1]


def test_more_allowed_motion_gives_longer_gaps_and_any_key_frame_resumes_the_choice():
    frames = list(move_square(speed=2.5))
    keys = choose(frames, 16)
    assert keys[1] in (5, 6) and choose(frames, 16, keys[1]) == keys[1:]


@pytest.mark.parametrize("trait, length", [("flash", 1), ("occluder", 3)])
def test_an_event_is_enclosed_by_key_frames(trait, length):
    clip = SlowClip((trait,), 24, SIZE)
    keys = choose(clip.render())
    assert {*range(clip.event - 1, clip.event + length + 1)} <= {*keys} and len(keys) <= length + 6


def test_neither_shake_nor_the_noise_of_a_plain_wall_calls_for_key_frames():
    wall = np.uint8(np.random.default_rng(0).normal(120, 5, (len(TIMES), *SIZE, 3)))
    assert (np.diff(choose(wall)) == MAX_GAP_FRAMES).all()
    assert len(choose(SlowClip(("shake",), len(TIMES), SIZE).render())) <= 4
