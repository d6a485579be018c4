import numpy as np
import pytest

from omni.io.video.source import open_video
from omni.io.video.writing import write_video
from omni.preprocess.rest import RestTest
from omni.preprocess.static_overlay import find_overlay


@pytest.fixture(scope="module")
def video():
    """Render a pan along a textureless wall with a wavy edge."""
    noise = np.random.default_rng(0).integers(60, 250, (12, 40, 3), np.uint8)
    image = np.kron(noise, np.ones((8, 8, 1), np.uint8))
    wall = np.arange(96)[:, None] < 40 + 12 * np.sin(np.arange(320) / 9)
    image[wall] = 128
    return np.stack([image[:, 3 * t : 3 * t + 128] for t in range(24)])


def test_bars_borders_and_logos_are_segmented_accurately(video):
    y, x = np.mgrid[:96, :128] + 0.5
    outside = np.hypot(x - 64, y - 48) > 44  # as in an endoscope
    for region in (np.s_[:10], np.s_[:, :16], np.s_[70:80, 100:120], outside):
        frames, truth = video.copy(), np.zeros(video.shape[1:3], bool)
        truth[region] = True
        frames[:, truth] = 10
        overlay = find_overlay(RestTest(frames))
        assert (overlay ^ truth).mean() < 0.01


def test_black_bars_are_found_in_a_compressed_video(video, tmp_path):
    frames = video.copy()
    frames[:, :12] = frames[:, 76:] = 0
    write_video(tmp_path / "bars.mp4", frames, 24, crf=23)
    overlay = find_overlay(RestTest(np.array(list(open_video(tmp_path / "bars.mp4")))))
    assert overlay[:8].all() and overlay[80:].all()
    assert not overlay[14:74].any()


def test_textureless_wall_is_not_an_overlay(video):
    assert not find_overlay(RestTest(video)).any()


def test_the_plain_parts_of_a_resting_scene_get_no_tolerance_for_ringing():
    frames = np.full((12, 64, 96, 3), 120, np.uint8)
    frames[:, 40:] = np.random.default_rng(0).integers(160, 255, (24, 96, 3))
    for t in range(12):
        frames[t, 18:22, 8 * t : 8 * t + 4] = 135  # a faint speck
    overlay = find_overlay(RestTest(frames))
    assert not overlay[18:22, :4].any()


def test_moving_objects_are_not_overlays():
    """A ball crosses a uniform panel between sampled frames, and a bar slides lengthwise."""
    rng = np.random.default_rng(0)
    panel = np.full((640, 48, 96, 3), 60, np.uint8)
    panel[:, :, 72:] = rng.integers(0, 255, (48, 24, 3))
    ball = rng.integers(100, 255, (12, 12, 3), np.uint8)
    for t in range(101, 119):
        x = 4 * (t - 101)
        panel[t, 20:32, x : min(x + 12, 72)] = ball[:, : 72 - x]
    overlay = find_overlay(RestTest(panel))
    assert not overlay[20:32, 12:60].any()
    bar = np.kron(rng.integers(60, 120, (12, 24, 3), np.uint8), np.ones((8, 8, 1), np.uint8))
    frames = np.repeat(bar[None], 6, axis=0)
    for t in range(6):
        frames[t, 30:55, 20 + 4 * t : 130 + 4 * t] = 220
    overlay = find_overlay(RestTest(frames))
    assert not overlay[32:53, 45:125].any()
