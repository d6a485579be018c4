import io
import logging
import math
import time
from types import SimpleNamespace

import pytest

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


@pytest.fixture
def clock(monkeypatch):
    """Replace the module's clock by one that the test sets."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(progress, "time", clock)
    return clock


def test_remaining_time_follows_the_measured_rate_and_drops_skipped_steps(clock):
    with progress.show_run_progress([{"flow": 200}, {"objects": 500}, {"fit": 100}]) as run:
        assert run._predict_remaining() == 800
        with progress.progress_bar("flow", 20, done=10) as bar:
            assert run._predict_remaining() == 700, "half of the flow is reused"
            clock.now = 300
            bar.update(10)
        assert 1.5 * 600 < run._predict_remaining() <= 3 * 600, "three times slower than planned"
        with progress.progress_bar("fit", 4):
            assert 100 < run._predict_remaining() <= 300, "there were no objects"
        assert run._predict_remaining() == 0, "the fit stopped early"


@pytest.mark.parametrize("planned", [500, 2000, 8000])
def test_time_left_of_resumed_windows_approaches_the_true_one(clock, planned):
    """Six of ten windows are left. Two run at once, and each takes 400 s."""
    with (
        progress.show_run_progress([{"flow": 100}, {"fit": planned}]) as run,
        progress.progress_bar("windows", 10, 4, "windows"),
    ):
        for _ in range(2):
            with progress.progress_bar("fit", 4) as one, progress.progress_bar("fit", 4) as other:
                clock.now += 400
                one.update(4), other.update(4)
                assert "fit: 4 of 4 items, fit: 4 of 4" in run.describe()[1]
        assert run._predict_remaining() == pytest.approx(400, rel=0.15)


def test_a_terminal_shows_one_bar_that_names_the_step(monkeypatch):
    terminal = io.StringIO()
    monkeypatch.setattr(terminal, "isatty", lambda: True)
    monkeypatch.setattr("sys.stderr", terminal)
    monkeypatch.setattr(progress, "REFRESH_INTERVAL_SECONDS", 0.001)
    with progress.show_run_progress([{"flow": 9}]), progress.progress_bar("flow", 2):
        deadline = time.monotonic() + 30
        while "flow: 0 of 2" not in terminal.getvalue():
            assert time.monotonic() < deadline
            time.sleep(0.001)
    assert terminal.getvalue().count("\n") == 1 and "100%" in terminal.getvalue()
