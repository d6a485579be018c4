import io
import logging
import math
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from omni.runtime import progress


def test_log_output_announces_task_and_is_throttled(caplog, monkeypatch):
    monkeypatch.setattr(progress.LoggedBar, "_last_logged", -math.inf)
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
    """Replace the clocks of the module and of tqdm by one that the test sets."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(progress, "time", clock)
    monkeypatch.setattr("tqdm.std.time", clock.monotonic)
    return clock


STAGES = ["flow", "fit"]


def open_terminal(monkeypatch):
    terminal = io.StringIO()
    monkeypatch.setattr(terminal, "isatty", lambda: True)
    monkeypatch.setattr("sys.stderr", terminal)
    monkeypatch.setattr(progress, "REFRESH_INTERVAL_SECONDS", 0.001)
    return terminal


def read_screen(terminal):
    """Return the visible lines, in which text after a carriage return overwrites earlier text."""
    lines = []
    for written in terminal.getvalue().removesuffix("\n").split("\n"):
        line = ""
        for text in written.split("\r"):
            line = text + line[len(text) :]
        lines.append(line.rstrip())
    return lines


def wait_until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.001)


def test_steps_of_all_threads_share_one_bar_that_follows_the_oldest(monkeypatch):
    terminal = open_terminal(monkeypatch)
    with progress.show_stage("fit", STAGES), progress.progress_bar("windows", 4, 2, "windows"):
        with ThreadPoolExecutor() as pool:
            pool.submit(progress.progress_bar, "warm start", 9, 1, "steps").result()
        wait_until(lambda: "2 of 4 windows, warm start: 1 of 9 steps" in terminal.getvalue())
        assert "|#####     |" in read_screen(terminal)[0]
    (line,) = read_screen(terminal)
    assert line.startswith("2/2 fit") and line.endswith("done")


def test_messages_appear_above_the_bar_and_a_failed_stage_is_not_done(monkeypatch):
    terminal = open_terminal(monkeypatch)
    handler = logging.StreamHandler()
    monkeypatch.setattr(logging.getLogger(), "handlers", [handler])
    with pytest.raises(KeyboardInterrupt), progress.show_stage("flow", STAGES):
        logging.getLogger("omni").warning("logged")
        raise KeyboardInterrupt
    *messages, bar = read_screen(terminal)
    assert messages == ["logged"]
    assert bar.startswith("1/2 flow") and "done" not in bar
    assert logging.getLogger().handlers == [handler]


def test_without_a_terminal_a_short_stage_logs_one_line(caplog, capsys):
    caplog.set_level(logging.INFO, "omni")
    for name in "flow", "fit":
        with progress.show_stage(name, STAGES), progress.progress_bar("step", 3) as bar:
            bar.update(3)
    assert caplog.messages == ["1/2 flow", "2/2 fit"] and "\r" not in capsys.readouterr().err


def test_time_left_of_a_resumed_step_follows_from_its_new_items(clock, caplog, monkeypatch):
    caplog.set_level(logging.INFO, "omni")
    monkeypatch.setattr(progress, "LOG_INTERVAL_SECONDS", 0.001)
    with (
        progress.show_stage("flow", STAGES),
        progress.progress_bar("evidence", 20, 10, "pairs") as bar,
    ):
        clock.now = 30
        bar.update(2)
        expected = "1/2 flow: 00:30 so far, evidence: 12 of 20 pairs (02:00 left)"
        wait_until(lambda: expected in caplog.messages)


def test_a_finished_step_gives_way_to_one_that_is_unfinished(clock, caplog, monkeypatch):
    caplog.set_level(logging.INFO, "omni")
    monkeypatch.setattr(progress, "LOG_INTERVAL_SECONDS", 0.001)
    with (
        progress.show_stage("fit", STAGES),
        progress.progress_bar("frames", 5, 5),
        progress.progress_bar("windows", 2, unit="windows") as bar,
    ):
        clock.now = 30
        bar.update()
        clock.now = 50
        wait_until(lambda: "2/2 fit: 00:50 so far, 1 of 2 windows (00:30 left)" in caplog.messages)


def test_a_stage_of_a_batch_stays_off_the_terminal(caplog, monkeypatch):
    caplog.set_level(logging.INFO, "omni")
    terminal = open_terminal(monkeypatch)
    with progress.redirect_progress(progress.LoggedBar), progress.show_stage("fit", STAGES):
        pass
    assert caplog.messages == ["2/2 fit"] and not terminal.getvalue()


def test_a_long_task_is_logged_periodically(clock, caplog, monkeypatch):
    caplog.set_level(logging.INFO, "omni")
    monkeypatch.setattr(progress.LoggedBar, "_last_logged", 0.0)
    with progress.progress_bar("export", 50) as bar:
        for clock.now in range(1, 51):
            bar.update()
    counts = (6, 44), (27, 23), (48, 2)
    assert caplog.messages == [f"export: {n} of 50 items (00:{s:02} left)" for n, s in counts]


@pytest.mark.parametrize("seconds", [0.5, 1])
def test_only_slow_decoding_is_shown(clock, monkeypatch, seconds):
    terminal = open_terminal(monkeypatch)
    frames = []
    for frame in progress.report_slow_decoding(range(9), 3):
        frames.append(frame)
        clock.now += seconds
    assert frames == list(range(9))
    assert ("3/3" in terminal.getvalue()) == bool(terminal.getvalue()) == (seconds == 1)


def test_a_stage_lists_a_delayed_step_only_after_its_delay(clock, caplog, monkeypatch):
    caplog.set_level(logging.INFO, "omni")
    monkeypatch.setattr(progress, "LOG_INTERVAL_SECONDS", 0.001)
    with (
        progress.show_stage("flow", STAGES),
        progress.progress_bar("reading", None, delay=2) as bar,
    ):
        wait_until(lambda: "1/2 flow: 00:00 so far" in caplog.messages)
        clock.now = 3
        bar.update()
        wait_until(lambda: "1/2 flow: 00:03 so far, reading: 1 items" in caplog.messages)


@pytest.mark.parametrize(
    "code",
    [
        "with ProcessExecutor([None], 1) as pool: pool.submit(tqdm.write, 'text').result()",
        "with suppress(SystemExit): main(['edit', 'missing'])\ntqdm.get_lock(); os._exit(0)",
    ],
    ids=["worker", "command"],
)
def test_a_process_that_ends_abruptly_leaks_no_semaphore(code):
    imports = (
        "import os; from contextlib import suppress; from tqdm import tqdm\n"
        "from omni.cli import main; from omni.runtime.processes import ProcessExecutor\n"
    )
    result = subprocess.run([sys.executable, "-c", imports + code], capture_output=True, text=True)
    assert result.returncode == 0 and "leaked" not in result.stderr, result.stderr
