import logging

import numpy as np
import pytest

from omni.io.video.previews import write_preview
from omni.runtime import progress


@pytest.mark.parametrize("name", ["film.mp4", "film.gif", "film.####.png"])
def test_pictures_are_counted_while_they_are_written(name, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(progress, "LOG_INTERVAL_SECONDS", 0.0)
    pictures = (np.full((16, 16, 3), 80 * t, np.uint8) for t in range(3))
    with caplog.at_level(logging.INFO, "omni"):
        write_preview(tmp_path / name, pictures, 10.0, np.arange(3))
    assert any(line.startswith(f"{name}: 2 of 3 frames") for line in caplog.messages)
