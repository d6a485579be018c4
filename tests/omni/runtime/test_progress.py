import io
import logging
import math
import time
from types import SimpleNamespace

import pytest

from omni.runtime import progress
from omni.runtime.progress import Phase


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


def test_remaining_time_follows_the_measured_speed_and_drops_skipped_steps(clock):
    phases = [Phase({"flow": 100}), Phase({"objects": 500}), Phase({"fit": 100}, repeats=2)]
    with progress.show_run_progress(phases) as run:
        assert run._predict_remaining() == 700
        with progress.progress_bar("flow", 20, done=10) as bar:
            clock.now = 300
            bar.update(10)
        assert 1.5 * 600 < run._predict_remaining() <= 3 * 600, "three times slower than planned"
        with progress.progress_bar("fit", 4) as first, progress.progress_bar("fit", 4) as second:
            before = run._predict_remaining()
            assert 150 < before <= 300, "there were no objects"
            clock.now += before / 2
            first.update(3), second.update(1)
            assert run._predict_remaining() == pytest.approx(before / 2, rel=0.1)
            assert "fit: 3 of 4 items, fit: 1 of 4" in run.describe()[1]
        assert run._predict_remaining() == 0, "the fit stopped early"


def test_a_guessed_phase_corrects_only_itself(clock):
    phases = [Phase({"flow": 100}, calibrated=False), Phase({"fit": 50})]
    with progress.show_run_progress(phases) as run, progress.progress_bar("flow", 2) as bar:
        clock.now = 1000
        bar.update()
        assert run._predict_remaining() == pytest.approx(1000 + 50, rel=0.2)
        bar.update()
        assert run._predict_remaining() == pytest.approx(50)


def test_a_terminal_shows_one_bar_that_names_the_step(monkeypatch):
    terminal = io.StringIO()
    monkeypatch.setattr(terminal, "isatty", lambda: True)
    monkeypatch.setattr("sys.stderr", terminal)
    monkeypatch.setattr(progress, "REFRESH_INTERVAL_SECONDS", 0.001)
    with progress.show_run_progress([Phase({"flow": 9})]), progress.progress_bar("flow", 2):
        deadline = time.monotonic() + 30
        while "flow: 0 of 2" not in terminal.getvalue():
            assert time.monotonic() < deadline
            time.sleep(0.001)
    assert terminal.getvalue().count("\n") == 1 and "100%" in terminal.getvalue()
