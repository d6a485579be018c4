"""The replay predicts the times that simple traces must take."""

import pytest

from benchmarks.cores.replay import replay
from benchmarks.cores.trace import Signal, Submit, Trace, Wait, Work


def work(seconds, gil=0.0):
    return Work("stage", "place", seconds, gil, 0, 0, 0, 0, 0, 0)


def predict(cores, width=8, gil=0.0, tasks=None, untraced=0):
    """Replay one serial second, followed by eight tasks of a second."""
    tasks = tasks or {k: [work(1, gil)] for k in range(1, 9)}
    main = [work(1), *(Submit(k, 100, width) for k in tasks), *(Wait(k, True) for k in tasks)]
    return replay(Trace({0: main, **tasks}, cores, 9 + untraced)).wall.total()


@pytest.mark.parametrize("cores, seconds", [(1, 9), (2, 5), (3, 4), (8, 2), (16, 2)])
def test_independent_tasks_fill_the_cores(cores, seconds):
    assert predict(cores) == pytest.approx(seconds)


def test_the_lane_the_gil_and_untraced_time_limit_the_speed():
    assert predict(8, width=2) == pytest.approx(5)
    assert predict(8, gil=0.5) == pytest.approx(5, rel=0.05)
    assert predict(8, untraced=3) == pytest.approx(5)


@pytest.mark.parametrize("cores", [2, 8])
def test_work_under_a_lock_is_serial_even_if_its_first_holder_starts_last(cores):
    tasks = {k: [Wait(11 + k, False), work(1), Signal(10 + k)] for k in range(1, 8)}
    assert predict(cores, tasks=tasks | {8: [work(1), Signal(18)]}) == pytest.approx(9)
