import logging
import math

from omni.runtime import progress


def test_log_output_announces_task_and_is_throttled(caplog, monkeypatch):
    monkeypatch.setattr(progress._ThrottledLog, "last_logged", -math.inf)
    with (
        caplog.at_level(logging.INFO, "omni"),
        progress.progress_bar("fit", 3, unit="steps") as bar,
    ):
        for _ in range(3):
            bar.update()
    with caplog.at_level(logging.INFO, "omni"), progress.progress_bar("export", 3):
        pass
    assert caplog.messages == ["fit: 0 of 3 steps"]
