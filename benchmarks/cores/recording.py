"""Run omni and record its tasks. The machine may be small and busy.

    python -m benchmarks.cores.recording CORES TRACE ARGUMENTS...

`benchmarks.cores` starts this with `probe.c` preloaded, and with PyTorch believing in the cores.
"""

import ctypes
import importlib
import itertools
import os
import pickle
import resource
import signal
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import wraps
from pathlib import Path
from time import thread_time
from types import FrameType, ModuleType
from typing import Any

from benchmarks.cores.trace import MAIN_STRAND, Event, Signal, Submit, Trace, Wait, Work

SAMPLE_SECONDS = 0.025
"""Interval at which the place of the main thread is noted."""

MIN_HOLD_SECONDS = 1e-3
"""Work under a lock from which its next holder counts as depending on it."""

NUM_COUNTERS = len(Work._fields) - 2

strands: dict[int, list[Event]] = {}
tokens = itertools.count(MAIN_STRAND + 1)


class _Thread(threading.local):
    """The strand that a thread is running. Its work between two strands counts toward the next."""

    events: list[Event] | None = None
    stage = "start-up"
    place = ""
    is_cutting = False
    counters = [0.0] * NUM_COUNTERS


thread = _Thread()
overhead: list[float] = []
probe = ctypes.PyDLL(os.environ["LD_PRELOAD"])


def read_counters() -> list[float]:
    """Return the counters of this thread."""
    values = (ctypes.c_double * NUM_COUNTERS)()
    probe.read_sums(values)
    return values[:]


def cut(*events: Event, frame: FrameType | None = None) -> str:
    """End the current stretch of work, append some events, and return its place."""
    if thread.events is None or thread.is_cutting:
        return ""
    thread.is_cutting = True
    now = read_counters()
    place = thread.place or locate(frame or sys._getframe(1))
    spent = (after - before for after, before in zip(now, thread.counters, strict=True))
    thread.events += Work(thread.stage, place, *spent), *events
    thread.counters = read_counters()
    overhead.append(thread.counters[0] - now[0])
    thread.is_cutting = False
    return place


def locate(frame: FrameType | None) -> str:
    """Name the three innermost functions of omni on a stack."""
    names: list[str] = []
    while frame and len(names) < 3:
        module = frame.f_globals.get("__name__", "")
        if module.startswith("omni.") and not module.startswith("omni.runtime"):
            names.insert(0, f"{module.rpartition('.')[2]}:{frame.f_code.co_name}")
        frame = frame.f_back
    return sys.intern(" ".join(names) or "-")


def replace_method(owner: Any, name: str) -> Callable[[Callable], None]:
    """Return a decorator that installs a function, whose first argument is the original."""

    def install(function: Callable) -> None:
        original = getattr(owner, name)
        setattr(owner, name, wraps(original)(lambda *a, **k: function(original, *a, **k)))

    return install


def trace_pool(pool: ModuleType) -> None:
    """Make each task a strand."""
    pool.ForkSafeLock = threading.Lock  # the replay has its own scheduler

    @replace_method(pool.Cores, "add")
    def add(original: Callable, cores: Any, future: Any) -> None:
        lane = vars(future.lane).setdefault("identity", (next(tokens), future.lane.vacancies))
        future.strand = next(tokens)
        future.labels = thread.stage, cut(Submit(future.strand, *lane))
        original(cores, future)

    @replace_method(pool.PoolFuture, "_run_with_cores")
    def run(original: Callable, future: Any, work: Callable) -> Any:
        cut()
        outer = thread.events, thread.stage, thread.place
        thread.events = strands[future.strand] = []
        thread.stage, thread.place = future.labels
        try:
            return original(future, work)
        finally:
            cut()
            thread.events, thread.stage, thread.place = outer


def trace_waits(tasks: ModuleType) -> None:
    """Record every wait for a task, even if that happened to be finished."""

    @replace_method(tasks, "wait_for")
    def wait_for(original: Callable, future: Future, *args: Any) -> Any:
        if strand := getattr(future, "strand", None):
            cut(Wait(strand, lends=True))
        return original(future, *args)


def trace_stages(plan: ModuleType) -> None:
    """Label the work by stage, and make a stage wait for its inputs in whatever order they end."""

    def run(method: Callable, self: Any, stage: Any, sources: Any, **options: Any) -> None:
        finished = vars(self).setdefault("tokens", {})
        cut(*(Wait(finished[source], lends=True) for source in sources if source in finished))
        outer = thread.stage, thread.place
        if self.job.parent is None:
            thread.stage, thread.place = stage.name, ""
        try:
            method(self, stage, **options)
        finally:
            if stage in self.job.completed:
                cut(Signal(finished.setdefault(stage, next(tokens))))
            cut()
            thread.stage, thread.place = outer if outer[0] != "start-up" else ("between", "")

    @replace_method(plan.Plan, "complete")
    def complete(original: Callable, self: Any, stage: Any, **options: Any) -> None:
        run(original, self, stage, stage.sources, **options)

    @replace_method(plan.Plan, "prepare")
    def prepare(original: Callable, self: Any, stage: Any) -> None:
        run(original, self, stage, stage.prepared_after)


def trace_lock(cls: type, acquire: Callable, release: Callable) -> None:
    """Make each holder of a lock wait for the last one that has worked under it."""

    def enter(lock: Any) -> None:
        acquire(lock)
        if token := vars(lock).get("token"):
            cut(Wait(token, lends=False))
        vars(lock).setdefault("starts", []).append(thread_time())

    def leave(lock: Any, *_: object) -> None:
        if thread_time() - lock.starts.pop() > MIN_HOLD_SECONDS and thread.events is not None:
            lock.token = next(tokens)
            cut(Signal(lock.token))
        release(lock)

    cls.__enter__, cls.__exit__ = enter, leave


PATCHES: dict[str, Callable[[Any], None]] = {
    "omni.runtime.pool": trace_pool,
    "omni.runtime.tasks": trace_waits,
    "omni.pipeline.plan": trace_stages,
    "omni.runtime.cores": lambda module: setattr(module, "_read_quotas", list),
    "omni.runtime.forking": lambda module: trace_lock(
        module.ForkSafeLock, lambda s: s._lock.get().acquire(), lambda s: s._lock.get().release()
    ),
    "numba.core.compiler_lock": lambda module: trace_lock(
        module._CompilerLock, module._CompilerLock.acquire, module._CompilerLock.release
    ),
}
"""By module. They apply once omni has imported it, since the order of the imports takes time."""


def main() -> None:
    """Run omni's command line, and save the trace."""
    cores, path, *arguments = sys.argv[1:]
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))  # a woken thread waits its turn
    ctypes.CDLL(os.environ["LD_PRELOAD"]).learn_drop()
    probe.learn_take()

    @replace_method(importlib._bootstrap, "_load_unlocked")
    def load(original: Callable, spec: Any) -> ModuleType:
        module = original(spec)
        PATCHES.get(spec.name, lambda _: None)(module)
        return module

    thread.events = strands[MAIN_STRAND] = []
    signal.signal(signal.SIGPROF, lambda _, frame: cut(frame=frame))
    signal.setitimer(signal.ITIMER_PROF, SAMPLE_SECONDS, SAMPLE_SECONDS)
    importlib.import_module("omni.cli").main(arguments)
    signal.setitimer(signal.ITIMER_PROF, 0)
    cut()
    usage = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    cpu = sum(each.ru_utime + each.ru_stime for each in usage) - sum(overhead)
    Path(path).write_bytes(pickle.dumps(Trace(strands, int(cores), cpu)))


if __name__ == "__main__":
    main()
