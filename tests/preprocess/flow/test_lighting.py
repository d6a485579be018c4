"""Flow follows the ground under moving light, and other footage keeps its frames."""

import cv2
import numpy as np
import pytest

from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.lighting import MovingLight, match_lighting
from scripts.synthetic.clip import make_clip

SIZE = 128, 192
Y, X = np.indices(SIZE, np.float32)


def make_noise(sigma, seed):
    noise = cv2.GaussianBlur(np.random.default_rng(seed).normal(size=(200, 300)), (0, 0), sigma)
    return np.float32(noise / noise.std())


GROUND = 160 + 5 * make_noise(0.9, 0) + 8 * make_noise(2, 1)
LIGHT = 0.25 + 0.75 / (1 + np.exp(-4 * make_noise(8, 2)))


def view(surface, x, y=0):
    return cv2.remap(surface, X + 30 - x, Y + 30 - y, cv2.INTER_CUBIC)


def record(frames):
    colors = np.array(frames)[..., None] * [1, 0.9, 0.7]
    noisy = colors + np.random.default_rng(0).normal(0, 1, colors.shape)
    return np.rint(noisy).clip(0, 255).astype(np.uint8)


@pytest.mark.parametrize("speed", [0, -1.5])
def test_flow_follows_the_ground_instead_of_patches_of_sun(speed):
    frames = record([view(GROUND, speed * t) * view(LIGHT, 2.5 * t, t) for t in range(2)])
    assert MovingLight(frames, np.arange(2)).misleads(1, 0)
    before, after = (
        np.linalg.norm(DisFlow().estimate(frames[0], target) - (speed, 0), axis=-1)
        for target in (frames[1], match_lighting(*frames, None))
    )
    assert (before > 0.5).mean() > 0.25
    assert (after > 0.5).mean() < 0.03


def test_an_object_of_another_color_is_not_taken_for_light():
    frames = record([view(GROUND, 0) * view(LIGHT, 2.5 * t, t) for t in range(2)])
    frames[0, 50:70, 40:60] = frames[1, 50:70, 70:90] = 30, 60, 200
    relit = match_lighting(*frames, None)
    assert np.array_equal(relit[55:65, 75:85], frames[1, 55:65, 75:85])


@pytest.mark.parametrize("kind", ["pan", "shadows at rest", "exposure", "sensor", "codec"])
def test_other_footage_is_left_as_it_is(kind):
    soft = 120 + 30 * make_noise(4, 3)
    pixels = np.random.default_rng(1).normal(0, 1.5, SIZE)
    render = {
        "pan": lambda t: view(GROUND, 2 * t),
        "shadows at rest": lambda t: view(GROUND * LIGHT, 2 * t),
        "exposure": lambda t: view(GROUND, 0) * (1 - 0.3 * t),
        "sensor": lambda t: view(soft, 1.5 * t) + pixels,
        "codec": lambda t: view(soft, 3 * t),
    }[kind]
    frames = record([render(0), render(1)])
    if kind == "codec":
        encoded = (cv2.imencode(".jpg", frame, [cv2.IMWRITE_JPEG_QUALITY, 50]) for frame in frames)
        frames = np.array([cv2.imdecode(data, cv2.IMREAD_COLOR) for _, data in encoded])
    assert not MovingLight(frames, np.arange(2)).misleads(0, 1)


def test_the_blur_of_a_shaken_camera_is_no_light():
    frames = make_clip("shake", 12, (288, 320)).video[2:6]
    assert not MovingLight(frames, np.arange(4)).misleads(0, 3)


def test_only_the_pairs_that_span_the_moving_light_are_relit():
    frames = record([view(GROUND, 0) * view(LIGHT, 2.5 * (t > 2)) for t in range(6)])
    light = MovingLight(frames, np.array([0, 1, 4, 5]))
    pairs = (0, 1), (1, 2), (4, 1), (0, 5), (5, 4)
    assert [light.misleads(*pair) for pair in pairs] == [False, True, True, True, False]
