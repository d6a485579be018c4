"""Start each stage of a plan as soon as its inputs are complete and a core is idle.

The calling thread takes the stages in their order, and waits for any that the pool has begun. So
the progress, the errors and the results that precede an error are those of a single core.
"""

from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress

from omni.pipeline.plan import Plan
from omni.runtime.forking import ForkSafeLock
from omni.runtime.tasks import TaskGroup, raise_if_canceled, wait_for
from omni.runtime.threads import as_task, open_lane
from omni.storage.recipe import Stage

__all__ = ["complete_stages", "schedule"]


def complete_stages(plan: Plan) -> None:
    """Check a plan, and complete all stages of its job."""
    plan.check()
    with schedule(plan) as complete:
        for stage in plan.job.stages:
            complete(stage)


@contextmanager
def schedule(plan: Plan) -> Iterator[Callable[[Stage], None]]:
    """Begin a plan, and yield a function that completes the job's stages when called in order.

    At the end of the block, any work that is under way saves its state and stops.
    """
    plan.begin()
    with as_task(), open_lane(2 * len(plan.steps)) as lane, TaskGroup(lane) as group:
        yield _Scheduler(plan, group).complete


class _Scheduler:
    def __init__(self, plan: Plan, group: TaskGroup):
        self._plan = plan
        self._job = plan.job
        self._group = group
        self._lock = ForkSafeLock()
        self._waiting = list(plan.job.stages)
        self._current: Stage | None = None
        self._begun: dict[Stage, Future] = {}
        self._prepared: dict[Stage, Future] = {}
        # Two stages would exhaust the memory of a GPU, and one would spoil the other's CUDA graph.
        self._may_overlap = plan.job.device == "cpu"

    def complete(self, stage: Stage) -> None:
        raise_if_canceled()
        with self._lock:
            self._current = stage
            self._waiting = [other for other in self._waiting if other is not stage]
            if self._plan.steps[stage].is_written and stage not in self._job.completed:
                self._start_ready()  # or else this thread takes the next stage at once
        _finish_if_begun(self._begun.get(stage))
        if stage not in self._job.completed:
            _finish_if_begun(self._prepared.get(stage))
            self._plan.complete(stage)

    def _start_ready(self) -> None:
        for stage in self._waiting.copy():
            if not self._plan.may_have_work(stage):
                continue
            if self._may_overlap and self._job.is_ready(stage):
                self._waiting.remove(stage)
                self._begun[stage] = self._group.submit(self._complete_early, stage)
            elif stage.prepared_after and stage not in self._prepared:
                if self._job.completed.issuperset(stage.prepared_after):
                    self._prepared[stage] = self._group.submit(self._prepare, stage)

    def _complete_early(self, stage: Stage) -> None:
        _finish_if_begun(self._prepared.get(stage))
        with as_task():
            self._plan.complete(stage, is_early=True)
        with self._lock:
            # The calling thread goes on by itself, so that the main work stays within its reach.
            if stage is not self._current and not self._group.canceled:
                self._start_ready()

    def _prepare(self, stage: Stage) -> None:
        with as_task(), suppress(Exception):  # the stage meets the error again, in its turn
            self._plan.prepare(stage)


def _finish_if_begun(future: Future | None) -> None:
    if future and not future.cancel() and (error := wait_for(future)):
        raise error
