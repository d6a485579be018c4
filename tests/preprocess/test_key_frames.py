"""The choice of key frames on clips whose motion is known."""

import cv2
import numpy as np
import pytest

from omni.preprocess.key_frames.choice import MAX_GAP_FRAMES, choose_key_frames
from scripts.synthetic.slow_clips import DISK, SlowClip

SIZE, TIMES = (128, 160), range(21)
GROUND = SlowClip(num_frames=1, size=SIZE).render(DISK)[0]
PULSE = np.interp(TIMES, (11, 15, 19), (0, 1, 0))


def choose(frames, motion=12, first=0):
    return sum(choose_key_frames(np.array(frames), range(first, len(frames)), motion), [])


def move_square(speed=0.0, degrees=0.0, growth=1.0):
    """Render a textured square of 44 px that travels, turns and grows over ground at rest."""
    texture, mask = cv2.convertScaleAbs(GROUND[::-1], alpha=2, beta=-110), np.zeros(SIZE)
    mask[42:86, 28:72] = 1
    for t in TIMES:
        matrix = cv2.getRotationMatrix2D((50, 64), degrees * t, growth**t)
        matrix[0, 2] += speed * t
        image, alpha = (cv2.warpAffine(v, matrix, SIZE[::-1]) for v in (texture, mask))
        yield np.uint8(GROUND + alpha[..., None] * (1.0 * image - GROUND))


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


def test_a_passing_occluder_is_in_no_skipped_frame():
    clip = SlowClip(("occluder",), 24, SIZE)
    keys = choose(clip.render())
    assert {*range(clip.event, clip.event + 3)} <= {*keys} and len(keys) <= 11


def test_the_turning_point_of_a_tap_is_a_key_frame():
    positions = list(move_square(speed=1))
    keys = choose([positions[round(8 * height)] for height in PULSE])
    assert 15 in keys and keys[1] == 10


@pytest.mark.parametrize("is_plain", [False, True])
def test_a_surface_that_comes_and_goes_keeps_its_frames(is_plain):
    frames = np.array([np.full_like(GROUND, 150) if is_plain else GROUND] * len(TIMES))
    for frame, height in zip(frames, PULSE, strict=True):
        frame[50:70, 60 : 60 + round(12 * height)] = 70
    keys = choose(frames)
    assert {*range(13, 18)} <= {*keys} and keys[1] == 10


@pytest.mark.parametrize("is_plain", [False, True])
def test_neither_flicker_nor_a_soft_shadow_calls_for_key_frames(is_plain):
    ground = np.full_like(GROUND, 150) if is_plain else GROUND
    y, x, _ = np.indices(ground.shape)
    flicker = [0.85 + 0.15 * np.sin(2.1 * t) for t in TIMES]
    shadow = [1 - 0.4 * np.exp(-((x - 50 - 40 * s) ** 2 + (y - 60) ** 2) / 400) for s in PULSE]
    for lights in flicker, shadow:
        assert choose([np.uint8(ground * light) for light in lights]) == [0, 10, 20]


def test_neither_shake_nor_the_noise_of_a_plain_wall_calls_for_key_frames():
    wall = np.uint8(np.random.default_rng(0).normal(120, 5, (len(TIMES), *SIZE, 3)))
    assert (np.diff(choose(wall)) == MAX_GAP_FRAMES).all()
    assert len(choose(SlowClip(("shake",), len(TIMES), SIZE).render())) <= 4


@pytest.mark.parametrize("first", [3, 4, 5, 6, 7])
def test_a_plunger_gets_several_key_frames_wherever_an_interval_ends(first):
    plunger = np.uint8(GROUND[:24, :12] * (1, 0.6, 0.4))
    frames = np.array([GROUND] * len(TIMES))
    for frame, stroke in zip(frames, np.rint(12 * PULSE).astype(int), strict=True):
        frame[50:74, 60 : 60 + stroke] = plunger[:, 12 - stroke :]
    assert {14, 15, 16} <= {*choose(frames, first=first)}
