"""The record of a run's tasks, which has only CPU clocks and dependencies.

A *strand* is the main thread or one task of omni's pool, as a list of the records below.
"""

from typing import NamedTuple

__all__ = ["MAIN_STRAND", "Event", "Signal", "Submit", "Trace", "Wait", "Work"]

MAIN_STRAND = 0


class Work(NamedTuple):
    """A stretch without any dependency. The numbers are the counters of `probe.c`, in its order.

    Attributes:
        stage: Name of the stage that it belongs to.
        place: The innermost functions of omni that were running, or that started its task.
        cpu: CPU seconds of the thread.
        gil: Those for which it held the GIL.
        takes: Number of times that it took the GIL.
        blocking: Integral over these holds of the time that another thread would wait, in s².
        openmp_own: CPU seconds of the thread within OpenMP regions.
        openmp_span: Sum of the longest share of each region.
        openmp_work: Sum of all shares.
        openmp_regions: Number of the regions.
    """

    stage: str
    place: str
    cpu: float
    gil: float
    takes: float
    blocking: float
    openmp_own: float
    openmp_span: float
    openmp_work: float
    openmp_regions: float

    @property
    def total_cpu(self) -> float:
        """CPU seconds of the thread and of its OpenMP team."""
        return self.cpu - self.openmp_own + self.openmp_work


class Submit(NamedTuple):
    """Queue a `strand` in a `lane`, which runs `width` of them at once."""

    strand: int
    lane: int
    width: int


class Wait(NamedTuple):
    """Wait for the end of a strand or for a `Signal`. Only a task `lends` its core, not a lock."""

    token: int
    lends: bool


class Signal(NamedTuple):
    """Release the strands that wait for a `token`."""

    token: int


Event = Work | Submit | Wait | Signal


class Trace(NamedTuple):
    """The `strands` by their number, the `cores` that omni believed in, and all its CPU seconds."""

    strands: dict[int, list[Event]]
    cores: int
    cpu: float
