"""Interleaved channels are recognized, and the suggested `--frames` selects one of them."""

import re

import numpy as np
import pytest
from footage import pan

import omni
from omni.pipeline.outputs.interleaving import count_channels

SETTINGS = ["data.resolution=0", "threads=1", "flow.workers=1"]


def interleave(num_channels, num_frames=12):
    """Return a drifting specimen whose channels stain different gray levels."""
    stains = [(0, 128, 255), (255, 128, 0), (0, 255, 0)]
    frames = [
        np.interp(frame[:48, :64], (80, 144, 208), stains[t % num_channels])
        for t, frame in enumerate(pan(num_frames, 1, 0)[np.arange(num_frames) // num_channels])
    ]
    return np.uint8(frames)[..., None].repeat(3, -1)


@pytest.mark.parametrize("count", [1, 2, 3])
def test_channels_are_counted(count):
    assert count_channels(interleave(count)) == count


def test_stills_repeated_frames_a_flash_and_noise_have_one_channel():
    video = interleave(1)
    flash = np.where((np.arange(12) == 5)[:, None, None, None], 255, video)
    noise = np.random.default_rng(0).integers(256, size=video.shape, dtype=np.uint8)
    for frames in video[[0] * 12], video.repeat(2, 0), flash, noise, interleave(2)[:2]:
        assert count_channels(frames) == 1


def test_the_suggested_frames_cure_the_warning(tmp_path):
    def assess(frames):
        options = {"config": "draft", "overrides": SETTINGS, "frames": frames, "previews": False}
        return omni.track(interleave(2, 10), tmp_path / frames, **options).report["stages"][
            "quality"
        ]

    assert re.findall(r"--frames ([\dx-]+)", assess("1-8")["suggestion"]) == ["1-8x2"]
    assert not assess("1-8x2")["warnings"]
