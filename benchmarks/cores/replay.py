"""Predict the wall time of a trace on idle cores.

Strands start and wait as recorded, and get cores as in `omni.runtime.pool`. Those that run queue
for the GIL, which mean value analysis models. CPU time outside the strands counts as serial. Memory
bandwidth, clock rates, hyperthreads and disks are left out, so real machines are somewhat slower.

Source: Reiser and Lavenberg, "Mean-Value Analysis of Closed Multichain Queuing Networks", 1980.
"""

from collections import Counter, defaultdict, deque
from typing import NamedTuple

from benchmarks.cores.trace import MAIN_STRAND, Signal, Submit, Trace, Wait, Work
from omni.runtime.isolation import SWITCH_SECONDS

__all__ = ["Replay", "replay"]

WAKING_SECONDS = 20e-6
"""Assumed time to wake a thread."""

SIGNALING_FRACTION = 0.15
"""Assumed part of that time in which nobody can use the GIL."""


class Replay(NamedTuple):
    """Predicted seconds.

    Attributes:
        wall: By the stage that the main thread is in.
        serial: Those in which only one core works, by stage and place.
    """

    wall: Counter[str]
    serial: Counter[str]


class _Stretch:
    """Work in progress. `left` is its time alone, and the other numbers are per second of that."""

    def __init__(self, work: Work, cores: int):
        self.work = work
        plain = work.cpu - work.openmp_own
        regions = max(work.openmp_span, work.openmp_work / cores)
        self.left = max(1e-9, plain + regions + work.openmp_regions * WAKING_SECONDS)
        self.demand = max(1, work.total_cpu / self.left)
        self.gil = min(1, work.gil / self.left)
        self.takes = work.takes / self.left
        self.blocking = work.blocking / self.left


def _find_rates(running: list[_Stretch], cores: int) -> list[float]:
    """Return the speed of each stretch, relative to running alone."""
    rates = [1.0] * len(running)
    queued = [0.0] * len(running)
    for _ in range(12 if len(running) > 1 else 0):
        busy = sum(rate * s.gil for rate, s in zip(rates, running, strict=True))
        blocking = sum(rate * s.blocking for rate, s in zip(rates, running, strict=True))
        all_queued = sum(queued)
        costs = []  # of each stretch: its hold of the GIL, and its whole time
        for k, (rate, s) in enumerate(zip(rates, running, strict=True)):
            asleep = s.takes * WAKING_SECONDS * min(1, max(0, busy - rate * s.gil))
            hold = s.gil + SIGNALING_FRACTION * asleep
            wait = s.takes * max(0, blocking - rate * s.blocking + all_queued - queued[k])
            time = 1 + asleep + wait
            queued[k] += (wait / time * min(SWITCH_SECONDS, hold / max(s.takes, 1)) - queued[k]) / 2
            costs.append((hold, time))

        extra = 0.0  # Newton's method finds the delay at which the GIL is just saturated
        while (load := sum(h / (t + extra * h) for h, t in costs)) > 1.001:
            extra += (load - 1) / sum((h / (t + extra * h)) ** 2 for h, t in costs)
        new = [1 / (t + extra * h) for h, t in costs]
        share = min(1, cores / sum(rate * s.demand for rate, s in zip(new, running, strict=True)))
        pairs = [(old, rate * share) for old, rate in zip(rates, new, strict=True)]
        if max(abs(old - rate) for old, rate in pairs) < 0.01:
            break
        rates = [(old + rate) / 2 for old, rate in pairs]
    return rates


class _Machine:
    """The strands of a trace that run, are queued or wait."""

    def __init__(self, trace: Trace):
        self.running: dict[int, _Stretch] = {}
        self.signaled: set[int] = set()
        self._cores = trace.cores
        self._free = trace.cores - 1
        self._events = {number: iter(events) for number, events in trace.strands.items()}
        self._ready = deque([MAIN_STRAND])
        self._waiting: defaultdict[int, list[tuple[int, bool]]] = defaultdict(list)
        self._queues: dict[int, deque[int]] = {}
        self._vacancies: dict[int, int] = {}
        self._lanes: dict[int, int] = {}
        self.resume([])

    def resume(self, strands: list[int]) -> None:
        """Take strands whose stretch has ended, and all that they release, to their next one."""
        for number in strands:
            del self.running[number]
        self._ready += strands
        while self._ready or self._start_next():
            self._advance(self._ready.popleft())

    def _start_next(self) -> bool:
        lane = next((lane for lane in reversed(self._queues) if self._vacancies[lane]), None)
        if lane is None or self._free <= 0:
            return False
        self._start(self._queues[lane][0])
        return True

    def _start(self, number: int) -> None:
        lane = self._lanes[number]
        self._free -= 1
        self._vacancies[lane] -= 1
        self._queues[lane].remove(number)
        self._ready.append(number)
        if not self._queues[lane]:
            del self._queues[lane]

    def _advance(self, number: int) -> None:
        for event in self._events.get(number, ()):  # a canceled task has none
            match event:
                case Work():
                    self.running[number] = _Stretch(event, self._cores)
                    return
                case Signal(token):
                    self._signal(token)
                case Submit(strand, lane, width):
                    self._lanes[strand] = lane
                    self._vacancies.setdefault(lane, width)
                    self._queues.setdefault(lane, deque()).append(strand)
                case Wait(token, lends) if token not in self.signaled:
                    self._waiting[token].append((number, lends))
                    self._free += lends
                    lane = self._lanes.get(token, MAIN_STRAND)
                    if token in self._queues.get(lane, ()) and self._vacancies[lane]:
                        self._start(token)
                    return
        if number != MAIN_STRAND:
            self._free += 1
            self._vacancies[self._lanes[number]] += 1
        self._signal(number)

    def _signal(self, token: int) -> None:
        self.signaled.add(token)
        for number, has_lent in self._waiting.pop(token, ()):
            self._free -= has_lent
            self._ready.append(number)

    def unblock(self) -> bool:
        """Lend the cores of the strands at locks, whose recorded holders have yet to start."""
        while not self.running and not all(lent for w in self._waiting.values() for _, lent in w):
            for waiters in self._waiting.values():
                self._free += sum(not has_lent for _, has_lent in waiters)
                waiters[:] = [(number, True) for number, _ in waiters]
            self.resume([])
        return bool(self.running)


def replay(trace: Trace) -> Replay:
    """Run a trace on the cores that it was recorded for."""
    machine = _Machine(trace)
    result = Replay(Counter(), Counter())
    stage = ""
    while machine.running or machine.unblock():
        if main := machine.running.get(MAIN_STRAND):
            stage = main.work.stage
        stretches = list(machine.running.values())
        rates = _find_rates(stretches, trace.cores)
        step = min(s.left / rate for s, rate in zip(stretches, rates, strict=True))
        result.wall[stage] += step
        if sum(s.demand for s in stretches) < 1.5:
            result.serial[f"{stretches[0].work.stage}: {stretches[0].work.place}"] += step
        for stretch, rate in zip(stretches, rates, strict=True):
            stretch.left -= rate * step
        machine.resume([number for number, s in machine.running.items() if s.left < 1e-10])
    assert MAIN_STRAND in machine.signaled, "the trace has a cycle"

    events = (event for events in trace.strands.values() for event in events)
    traced = sum(event.total_cpu for event in events if isinstance(event, Work))
    result.wall["untraced"] = max(0, trace.cpu - traced)
    return result
