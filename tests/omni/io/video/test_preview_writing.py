"""Progress reporting and frame timing of previews."""

import itertools
import logging

import numpy as np
import pytest
from PIL import Image, ImageSequence

from omni.io.video.previews import write_preview
from omni.runtime import progress


@pytest.mark.parametrize("name", ["preview.mp4", "preview.gif", "preview.####.png"])
def test_writing_reports_progress(name, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(progress, "LOG_INTERVAL_SECONDS", 0.0)
    monkeypatch.setattr(progress, "FIRST_LOG_INTERVAL_SECONDS", 0.0)
    monkeypatch.setattr("tqdm.std.time", itertools.count().__next__)  # a second per item
    frames = (np.full((16, 16, 3), 80 * t, np.uint8) for t in range(3))
    with caplog.at_level(logging.INFO, "omni"):
        write_preview(tmp_path / name, frames, 10.0, np.arange(3))
    assert any(line.startswith(f"{name}: 2 of 3 frames") for line in caplog.messages)


@pytest.mark.parametrize("name", ["preview.gif", "preview.webp"])
def test_animation_loops_without_accumulating_rounding_errors(name, tmp_path):
    frames = (np.full((8, 8, 3), 80 * t, np.uint8) for t in range(3))
    write_preview(tmp_path / name, frames, 30.0, np.arange(3))
    with Image.open(tmp_path / name) as image:
        assert image.info["loop"] == 0
        frames = [frame.convert("L") for frame in ImageSequence.Iterator(image)]
    assert [frame.info["duration"] for frame in frames] == [30, 40, 30]
    assert [frame.getpixel((0, 0)) for frame in frames] == pytest.approx([0, 80, 160], abs=2)
