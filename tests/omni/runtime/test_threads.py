import threading

import cv2
import pytest
import torch

from omni.runtime.threads import MIN_ITEMS_PER_THREAD, map_in_order, run_in_slices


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
    barrier, thread_limits = threading.Barrier(3, timeout=20), set()

    def work(rows):
        thread_limits.add((torch.get_num_threads(), cv2.getNumThreads()))
        return barrier.wait()

    assert len(run_in_slices(work, 3 * MIN_ITEMS_PER_THREAD, 1000, 1)) == 3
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
        assert limits() == before
        results.append(pair)
    assert limits() == before
    assert results == [(str(index), (1, 1)) for index in range(7)]


def fail(rows):
    raise MemoryError
