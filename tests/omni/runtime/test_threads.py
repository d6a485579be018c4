import subprocess
import sys
import threading

import cv2
import pytest
import torch

from omni.runtime.tasks import is_canceled
from omni.runtime.threads import (
    MIN_ITEMS_PER_THREAD,
    map_in_order,
    run_in_slices,
    torch_threads,
)


@pytest.fixture(autouse=True)
def three_threads():
    before = torch.get_num_threads()
    torch.set_num_threads(3)
    yield
    torch.set_num_threads(before)


@pytest.mark.parametrize("count, max_size", [(0, 10), (1, 10), (500, 10), (500, 1000), (700, 0)])
def test_slices_cover_all_items_in_order(count, max_size):
    parts = run_in_slices(lambda rows: list(range(rows.start, rows.stop)), count, max_size, 1)
    assert sum(parts, []) == list(range(count))
    assert all(len(part) <= max(1, max_size) for part in parts)


def test_slices_run_in_parallel_with_single_threaded_libraries():
    barrier, thread_limits = threading.Barrier(2, timeout=20), set()

    def work(rows):
        thread_limits.add((torch.get_num_threads(), cv2.getNumThreads()))
        return barrier.wait()

    assert len(run_in_slices(work, 3 * MIN_ITEMS_PER_THREAD, 1000, 1)) == 2
    assert thread_limits == {(1, 1)}


def test_small_workload_runs_in_calling_thread():
    assert (
        run_in_slices(lambda rows: threading.get_ident(), 10, 5, 1) == [threading.get_ident()] * 2
    )


def test_thread_limits_are_restored_after_failure():
    threads = cv2.getNumThreads()
    with pytest.raises(MemoryError):
        run_in_slices(fail, 1000, 10, 1)
    assert torch.get_num_threads() == 3 and cv2.getNumThreads() == threads


def test_memory_limits_thread_count(monkeypatch):
    monkeypatch.setattr("omni.runtime.threads.available_memory", lambda: 250)
    running, concurrency = [], []

    def work(rows):
        running.append(rows)
        concurrency.append(len(running))
        threading.Event().wait(0.05)
        running.remove(rows)

    run_in_slices(work, 1000, 100, 100)
    assert max(concurrency) == 2
    concurrency.clear()
    run_in_slices(work, 1000, 500, 1000)
    assert max(concurrency) == 1


def test_interleaved_generators_leave_thread_limits_unchanged():
    def limits(_=None):
        return torch.get_num_threads(), cv2.getNumThreads()

    before, results = limits(), []
    for pair in zip(map_in_order(str, range(7)), map_in_order(limits, range(7)), strict=True):
        assert torch.get_num_threads() == 3
        results.append(pair)
    assert limits() == before
    assert results == [(str(index), (1, 1)) for index in range(7)]


def test_slices_do_not_depend_on_the_number_of_threads():
    with torch_threads(1):
        serial = run_in_slices(lambda rows: rows, 3000, 700, 1)
    assert run_in_slices(lambda rows: rows, 3000, 700, 1) == serial


def test_a_slow_item_does_not_idle_the_other_threads_and_few_are_taken_ahead():
    fifth_done, taken = threading.Event(), []
    items = (taken.append(item) or item for item in range(100))
    results = map_in_order(
        lambda k: fifth_done.set() if k == 5 else k or fifth_done.wait(20), items
    )
    assert next(results) is True and len(taken) == 6
    results.close()


@pytest.mark.parametrize("outer", [1, 2, 6])
def test_nested_tasks_share_the_cores(outer):
    # An outer task that ends its wait does not wait for the task to which it has lent its core.
    barrier, slots = threading.Barrier(3, timeout=20), threading.Semaphore(3 + min(outer, 3))

    def inner(item):
        assert slots.acquire(blocking=False)
        if outer == 1:
            barrier.wait()
        threading.Event().wait(0.002)
        slots.release()
        return item

    results = map_in_order(lambda _: list(map_in_order(inner, range(3))), range(outer))
    assert list(results) == [[0, 1, 2]] * outer


@pytest.mark.parametrize("failing", [0, 1])
def test_any_failure_cancels_and_awaits_the_running_tasks(failing):
    started, stopped = threading.Barrier(2, timeout=20), []

    def work(item):
        started.wait()
        if item == failing:
            raise MemoryError
        while not is_canceled():
            threading.Event().wait(0.001)
        stopped.append(item)

    with pytest.raises(MemoryError):
        list(map_in_order(work, range(2)))
    assert stopped == [1 - failing] and not is_canceled()


def fail(rows):
    raise MemoryError


CONVERT_BESIDE_LIMITS = """
import threading, time
import cv2, numpy as np
from omni.runtime.threads import single_threaded_opencv

def convert():
    for _ in range(5000):
        cv2.cvtColor(np.zeros((480, 640, 3), np.uint8), cv2.COLOR_RGB2GRAY)

cv2.setNumThreads(2)
(thread := threading.Thread(target=convert)).start()
while thread.is_alive():
    with single_threaded_opencv():
        time.sleep(1e-5)
    time.sleep(1e-5)
"""


def test_limiting_opencv_does_not_crash_another_thread_that_uses_it():
    subprocess.run([sys.executable, "-c", CONVERT_BESIDE_LIMITS], check=True, timeout=120)
