"""Tasks in worker processes: their results, errors, messages and cancellation."""

import io
import logging
import os
import signal
import subprocess
import sys
import time

import psutil
import pytest
from tqdm import tqdm

from omni.errors import OmniError
from omni.runtime import progress
from omni.runtime.executor import LostJobError
from omni.runtime.processes import ProcessExecutor
from omni.runtime.tasks import map_tasks

pytestmark = pytest.mark.slow


def report():
    logging.getLogger("omni.test").warning("from the worker")
    with progress.progress_bar("counting", 5) as bar:
        bar.update(5)
    return os.getpid()


def fail():
    raise OmniError("bad input")


def crash():
    os.write(2, b"libfoo: corrupt table")
    os.abort()


def wait_until(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def test_results_messages_and_errors_reach_the_caller(caplog):
    bars = []

    def open_bar(title, total, done, unit, delay):
        bars.append(tqdm(desc=title, total=total, initial=done, file=io.StringIO()))
        return bars[-1]

    with ProcessExecutor([None], 1) as executor, progress.redirect_progress(open_bar):
        worker = executor.submit(report).result()
        with pytest.raises(OmniError, match="bad input"):
            executor.submit(fail).result()
    assert worker != os.getpid() and not psutil.pid_exists(worker)
    assert "from the worker" in caplog.text
    assert [(bar.desc, bar.n) for bar in bars] == [("counting", 5)]


def test_a_crash_is_reported_and_spares_the_other_workers(tmp_path, capfd):
    with ProcessExecutor(["4", "6"], 1) as executor:
        other = executor.submit(wait_until, (tmp_path / "crashed").exists)
        with pytest.raises(LostJobError, match="a worker process ended") as raised:
            executor.submit(crash).result()
        assert executor.submit(os.getenv, "CUDA_VISIBLE_DEVICES").result() in ("4", "6")
        (tmp_path / "crashed").touch()
        other.result()
    assert "memory" not in str(raised.value) and "libfoo" in capfd.readouterr().err


def test_the_caller_takes_part_without_starting_a_worker():
    with ProcessExecutor([None], 1, take_part=True) as executor:
        assert list(map_tasks(executor, lambda _: os.getpid(), range(3), 1)) == [os.getpid()] * 3


def save_slowly_when_stopped(path):
    try:
        path.write_text(str(os.getpid()))
        wait_until(lambda: False)
    except KeyboardInterrupt:
        time.sleep(1)  # further requests to stop must not interrupt this
        path.write_text("saved")
        raise


SCRIPT = """
import pathlib, sys
from omni.runtime.processes import ProcessExecutor
from omni.runtime.signals import interruptible
from omni.runtime.tasks import map_tasks
from test_processes import save_slowly_when_stopped

print("started", flush=True)
with interruptible(), ProcessExecutor([None], 1) as executor:
    list(map_tasks(executor, save_slowly_when_stopped, [pathlib.Path(sys.argv[1])]))
"""


@pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX signals")
@pytest.mark.parametrize(
    ("kill", "name"), [("killpg", "SIGINT"), ("kill", "SIGTERM"), ("kill", "SIGKILL")]
)
def test_the_worker_of_an_unguarded_script_saves_and_ends_with_it(tmp_path, kill, name):
    script, state = tmp_path / "script.py", tmp_path / "state"
    script.write_text(f"import sys; sys.path[:] = {sys.path!r}{SCRIPT}")
    command = [sys.executable, script, state]
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as parent:
        wait_until(lambda: state.exists() and state.read_text())
        getattr(os, kill)(parent.pid, getattr(signal, name))
        # The output ends only when the worker, which shares it, has ended too.
        assert parent.communicate(timeout=20)[0].split() == [b"started"]
    assert state.read_text() == "saved"
