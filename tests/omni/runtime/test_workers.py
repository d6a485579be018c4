"""Calls in a worker process: their results, errors, messages and cancellation."""

import io
import logging
import os
import threading
import time

import pytest
from tqdm import tqdm

from omni.errors import OmniError
from omni.runtime import progress
from omni.runtime.threads import is_canceled, run_tasks
from omni.runtime.workers import use_workers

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


def save_when_canceled(path):
    path.write_text("running")
    while not is_canceled():
        time.sleep(0.01)
    path.write_text("saved")


@pytest.fixture
def workers():
    """One worker, which gets every call because this process is kept busy."""
    busy, done = threading.Event(), threading.Event()
    with use_workers(2, 1, [__name__]), use_workers(1, 1, [__name__]) as workers:
        thread = threading.Thread(target=workers.call, args=[lambda: (busy.set(), done.wait())])
        thread.start()
        busy.wait()
        yield workers
        done.set()
        thread.join()


def test_results_messages_errors_and_a_crash_reach_the_caller(workers, caplog):
    bars = []

    def open_bar(title, total, done, unit):
        bars.append(tqdm(desc=title, total=total, initial=done, file=io.StringIO()))
        return bars[-1]

    with progress.redirect_progress(open_bar):
        assert workers.call(report) != os.getpid()
    assert "from the worker" in caplog.text
    assert [(bar.desc, bar.n) for bar in bars] == [("counting", 5)]
    with pytest.raises(OmniError, match="bad input"):
        workers.call(fail)
    with pytest.raises(OmniError, match="code 9"):
        workers.call(os._exit, 9)


def test_a_native_crash_is_quoted_and_not_blamed_on_memory(workers):
    with pytest.raises(OmniError, match="libfoo: corrupt table.* in crash") as raised:
        workers.call(crash)
    assert "memory" not in str(raised.value)


def test_an_interrupt_waits_until_the_worker_has_saved(workers, tmp_path):
    def work(path):
        if path:
            return workers.call(save_when_canceled, path)
        while not (tmp_path / "state").exists():
            time.sleep(0.01)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        list(run_tasks(work, [None, tmp_path / "state"], 2))
    assert (tmp_path / "state").read_text() == "saved"
