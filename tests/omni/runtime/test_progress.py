import logging
import math

from omni.runtime import progress


def test_without_a_terminal_a_line_tells_what_begins_and_then_is_silent_for_a_while(
    caplog, monkeypatch
):
    monkeypatch.setattr(progress._Log, "last", -math.inf)
    with (
        caplog.at_level(logging.INFO, "omni"),
        progress.progress_bar("fit", 3, unit="steps") as bar,
    ):
        for _ in range(3):
            bar.update()
    with caplog.at_level(logging.INFO, "omni"), progress.progress_bar("export", 3):
        pass
    assert caplog.messages == ["fit: 0 of 3 steps"]
