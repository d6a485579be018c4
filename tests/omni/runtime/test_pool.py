"""All tasks of a call share its cores, on threads that outlast it."""

import threading
import time

import pytest

from omni.runtime.threads import count_cores, limit_cores, map_in_order, run_tasks


def test_the_last_task_gets_the_cores_that_the_others_have_left():
    barrier = threading.Barrier(3, timeout=20)

    def outer(item):
        return sorted(map_in_order(lambda _: barrier.wait(), range(3))) if item == 2 else None

    with limit_cores(3):
        assert list(map_in_order(outer, range(3))) == [None, None, [0, 1, 2]]


@pytest.mark.parametrize("cores", [1, 2, 5])
def test_deeply_nested_tasks_all_end_and_know_the_cores(cores):
    def descend(depth):
        assert count_cores() == cores
        return sum(run_tasks(descend, [depth - 1] * 3, 3)) if depth else 1

    with limit_cores(cores):
        assert descend(5) == 3**5


def test_more_workers_than_cores_do_not_exceed_the_limit():
    running, counts = [], []

    def work(item):
        running.append(item)
        time.sleep(0.01)
        counts.append(len(running))
        running.remove(item)

    with limit_cores(2):
        list(run_tasks(work, range(20), 8))
    assert max(counts) == 2


def test_later_calls_start_no_threads():
    barrier = threading.Barrier(3, timeout=20)
    counts = []
    with limit_cores(3):
        for _ in range(20):
            list(map_in_order(lambda _: barrier.wait(), range(3)))
            time.sleep(0.005)
            counts.append(threading.active_count())
    assert counts[-1] <= counts[0] + 3
