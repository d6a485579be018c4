import numpy as np
import pytest

from omni.preprocess.static_overlay import find_overlay


@pytest.fixture(scope="module")
def film():
    """A wall without texture, whose edge is not straight, past which a camera pans."""
    noise = np.random.default_rng(0).integers(60, 250, (12, 40, 3), np.uint8)
    picture = np.kron(noise, np.ones((8, 8, 1), np.uint8))
    wall = np.arange(96)[:, None] < 40 + 12 * np.sin(np.arange(320) / 9)
    picture[wall] = 128
    return np.stack([picture[:, 3 * t : 3 * t + 128] for t in range(24)])


def test_bars_borders_and_logos_are_found_to_the_pixel(film):
    y, x = np.mgrid[:96, :128] + 0.5
    outside = np.hypot(x - 64, y - 48) > 44  # as in an endoscope
    for place in (np.s_[:10], np.s_[:, :16], np.s_[70:80, 100:120], outside):
        frames, truth = film.copy(), np.zeros(film.shape[1:3], bool)
        truth[place] = True
        frames[:, truth] = 10
        found = find_overlay(frames)
        assert found is not None and (found ^ truth).mean() < 0.01


def test_a_wall_without_texture_is_no_overlay(film):
    assert find_overlay(film) is None


def test_what_moves_is_no_overlay():
    """A ball that crosses an even panel between the frames looked at, and a bar that slides along
    itself.
    """
    rng = np.random.default_rng(0)
    panel = np.full((640, 48, 96, 3), 60, np.uint8)
    panel[:, :, 72:] = rng.integers(0, 255, (48, 24, 3))
    ball = rng.integers(100, 255, (12, 12, 3), np.uint8)
    for t in range(101, 119):
        x = 4 * (t - 101)
        panel[t, 20:32, x : min(x + 12, 72)] = ball[:, : 72 - x]
    found = find_overlay(panel)
    assert found is None or not found[20:32, 12:60].any()
    bar = np.kron(rng.integers(60, 120, (12, 24, 3), np.uint8), np.ones((8, 8, 1), np.uint8))
    frames = np.repeat(bar[None], 6, axis=0)
    for t in range(6):
        frames[t, 30:55, 20 + 4 * t : 130 + 4 * t] = 220
    found = find_overlay(frames)
    assert found is None or not found[32:53, 45:125].any()
