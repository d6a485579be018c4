"""A plain area rests unless its grain moves, however far that is below the noise."""

import cv2
import numpy as np
import pytest

from omni.preprocess.rest import RestTest
from omni.preprocess.static_overlay import find_overlay

SIZE, TIMES = (128, 192), np.arange(16)
Y, X = np.indices(SIZE, np.float32)
GRAIN = cv2.GaussianBlur(np.random.default_rng(0).normal(size=(400, 400)), (0, 0), 0.8)
GRAIN = np.float32(GRAIN / GRAIN.std())


def view(x, y):
    return cv2.remap(GRAIN, np.float32(x + 150), np.float32(y + 100), cv2.INTER_CUBIC)


def slide(speed):
    return np.array([view(X - speed * t, Y) for t in TIMES])


def record(frames, noise=1.0):
    noisy = frames + np.random.default_rng(1).normal(0, noise, np.shape(frames))
    return np.rint(noisy).clip(0, 255).astype(np.uint8)[..., None].repeat(3, -1)


@pytest.mark.parametrize(("amplitude", "speed"), [(0.3, 1.5), (0.5, 8), (0.7, 0.15), (4, 1.5)])
def test_a_belt_moves_and_the_plain_bench_beside_it_does_not(amplitude, speed):
    belt = Y < 64
    moving = RestTest(record(np.where(belt, 170 + amplitude * slide(speed), 90))).find_motion(5)
    assert moving[:60].mean() > 0.95
    assert not moving[66:].any()


def test_a_turntable_moves_although_its_mean_motion_is_zero():
    turns = [(X - 96 + 1j * (Y - 64)) * np.exp(0.03j * t) for t in TIMES]
    frames = 170 + 1.5 * np.array([view(z.real + 50, z.imag + 50) for z in turns])
    assert RestTest(record(frames)).find_motion(5).mean() > 0.9


@pytest.mark.parametrize("noise", [0, 1, 3])
@pytest.mark.parametrize("kind", ["plain", "grain", "flicker", "hard shadow", "soft shadow"])
def test_a_resting_wall_is_not_shown_to_move(kind, noise):
    frames = 180 + (kind == "grain") * slide(0)
    for t, frame in enumerate(frames):
        disk = np.float32(np.hypot(X - 60 - 1.5 * t, Y - 64) < 30)
        frame += 6 * (t % 3) * (kind == "flicker")
        if kind.endswith("shadow"):
            frame *= 1 - 0.3 * cv2.GaussianBlur(disk, (0, 0), 12 if kind == "soft shadow" else 1.5)
    assert RestTest(record(frames, noise)).find_motion(5).mean() < 0.01


@pytest.mark.parametrize("shape", [(1, 40, 40), (2, 5, 3), (3, 20, 200)])
def test_tiny_videos_rest(shape):
    assert not RestTest(record(np.full(shape, 100.0))).find_motion(0).any()


@pytest.mark.parametrize(("amplitude", "is_overlay"), [(0, True), (0.5, False)])
def test_a_dark_band_is_an_overlay_unless_it_slides_with_the_scene(amplitude, is_overlay):
    frames = np.where(Y < 48, 20 + amplitude * slide(2), 150 + 30 * slide(2))
    overlay = find_overlay(RestTest(record(frames, 0.7)))
    assert (overlay[:44].mean() > 0.9) == is_overlay
