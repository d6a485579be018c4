"""Helpers for tests that run `omni` commands on a tiny video."""

import sys

import numpy as np

from omni.cli import main
from omni.io.video.writing import write_video

OMNI = [sys.executable, "-m", "omni.cli"]
FAST_OPTIONS = ["--config", "cpu", "--set", "flow.max_gap=1", "--set", "data.resolution=32"]


def run_cli(*arguments):
    """Run a command in this process and return its exit code."""
    try:
        main([str(argument) for argument in arguments])
    except SystemExit as stop:
        return stop.code
    return 0


def write_clip(path, seed=0, num_frames=4):
    """Write a 48 x 72 video of random blocks that move right by 2 pixels per frame."""
    path.parent.mkdir(parents=True, exist_ok=True)
    noise = np.random.default_rng(seed).integers(0, 255, (4, 6, 3), np.uint8)
    frame = np.kron(noise, np.ones((12, 12, 1), np.uint8))
    write_video(path, (np.roll(frame, 2 * t, axis=1) for t in range(num_frames)), 24.0)
    return path
