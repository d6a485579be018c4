"""Run the tasks of a long video on one pool of processes, and publish each finished span."""

import logging
import math
import time
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import contextmanager
from functools import partial

import numpy as np
from tqdm import tqdm

from omni.pipeline.motion.correspondences import locate_long_tracks
from omni.pipeline.motion.workers import estimate_window_memory
from omni.pipeline.outputs.track_files import holds_tracks
from omni.pipeline.spans.bookmark import Bookmark
from omni.pipeline.spans.plan import LongPlan
from omni.pipeline.spans.restoring import evict, measure_folder
from omni.pipeline.spans.tasks import PREPROCESSING, Outcome, SpanTask, Work, list_tasks
from omni.preprocess.fixed_layer.removal import remove_fixed_layer
from omni.runtime.executor import JobExecutor
from omni.runtime.files import format_bytes
from omni.runtime.log_labels import silence_loggers
from omni.runtime.memory import available_memory
from omni.runtime.processes import ProcessExecutor, can_start_workers
from omni.runtime.progress import progress_bar
from omni.runtime.tasks import POLL_SECONDS, TaskGroup, raise_if_canceled
from omni.runtime.threads import count_cores
from omni.storage.lock import read_lock
from omni.storage.previous import release_results
from omni.storage.publishing import publish_spans
from omni.storage.report import record_stage
from omni.storage.stage import FIT, LONG_TRACKS, MATCHES, QUALITY, UNFITTED_TRACKS
from omni.tracking.predictor import Audit

__all__ = ["run_spans"]

log = logging.getLogger(__name__)

_KINDS = {LONG_TRACKS: ("forward", "backward"), FIT: ("fit",), QUALITY: ("quality",)}
"""The kinds of tasks of each stage after the preprocessing."""

ESTIMATE_TOLERANCE = 0.25
"""Part of the total time or disk by which its estimate must change to be given again."""

LONG_TRACK_GROWTH = 3
"""Number of long tracks in later spans, relative to the first, which inherits none."""

_QUIET_LOGGERS = "omni.pipeline.stages", "omni.pipeline.motion", "omni.preprocess", "omni.field"
"""These would repeat themselves in each span, and count its own frames."""


def run_spans(plan: LongPlan) -> None:
    """Complete the preprocessing of a plan that has begun, and its long tracks and fit if possible.

    Raises:
        Interrupted: A stop signal was received. The running tasks save their state first.
        OmniError: A task raised it, or its job failed.
    """
    job = plan.job
    store = job.store
    # Imported tracks are checked against the flow of the whole video first.
    later = [] if MATCHES in job.stages else [s for s in _KINDS if s in job.stages]
    kinds = [*PREPROCESSING, *(kind for stage in later for kind in _KINDS[stage])]
    names = [stage.name for stage in job.stages]
    previews, points = job.inputs.request.previews, job.inputs.points
    work = Work(plan.recording, names, plan.video, read_lock(store.run), previews, points)
    if job.removes_layer:
        remove_fixed_layer(*job.layer_inputs)  # stores the pattern for all tasks
    run = _Run(plan, work, kinds)
    with (
        record_stage(store.run, "spans") as record,
        silence_loggers(_QUIET_LOGGERS, logging.WARNING),
    ):
        run.complete()
        record["tasks"] = {f"{kind} {span}": times for (kind, span), times in run.seconds.items()}

    def report(name: str, kinds: Collection[str], summarize: Callable[[], dict]) -> None:
        if times := [own for task, own in run.seconds.items() if task.kind in kinds]:
            with record_stage(store.run, name) as entry:
                entry["seconds"], entry["cpu_seconds"] = map(sum, zip(*times, strict=True))
                entry |= summarize()

    report("preprocess", PREPROCESSING, store.summarize)
    job.byproducts[UNFITTED_TRACKS] = run.audits
    if later:
        tracks = locate_long_tracks(store, job.config)
        tracks.files.remove_other_windows()
        report(LONG_TRACKS.name, _KINDS[LONG_TRACKS], partial(tracks.summarize, store))
    if FIT in later:
        from omni.pipeline.motion.fitting import plan_fit

        report(FIT.name, _KINDS[FIT], plan_fit(store, job.config).conclude)
    plan.refresh()


def _has_points_to_follow(plan: LongPlan) -> bool:
    """Return whether a command without a fit has to track points that start in the first span."""
    job = plan.job
    points = job.inputs.points
    first = job.config.output.frame if points is None else points[:, 0].min(initial=math.inf)
    return (
        UNFITTED_TRACKS in job.stages
        and first <= plan.recording.spans[0][-1]
        and not holds_tracks(job, plan.keys, UNFITTED_TRACKS, job.paths.unfitted_tracks)
    )


class _Run:
    """The state of the tasks.

    Attributes:
        seconds: The wall and CPU time of each task that has run.
        audits: The result of each task `tracks`.
    """

    def __init__(self, plan: LongPlan, work: Work, kinds: list[str]):
        self._job = plan.job
        self._work = work
        self._kinds = kinds
        self._spans = work.recording.spans
        self._done: set[SpanTask] = set()
        self._estimates = 0.0, 0.0
        self._started = time.monotonic()
        store = plan.job.store
        self._adds_long_tracks = (
            bool(store.spans)
            and "forward" in kinds
            and work.is_needed(SpanTask("backward", len(store.spans) - 1), None, plan.job.memo)
        )
        self._has_points = "forward" in kinds and _has_points_to_follow(plan)
        self._bookmark = Bookmark()
        self.seconds: dict[SpanTask, tuple[float, float]] = {}
        self.audits: list[Audit] = []

    def complete(self) -> None:
        select = partial(self._work.recording.select_labels, labels=self._job.labels)
        with (
            self._open_executor() as executor,
            progress_bar("frames", self._spans[-1].stop, unit="frames") as self._bar,
            TaskGroup(executor, ends_at_error=True) as group,  # type: ignore[arg-type]
        ):
            self._jobs = executor.jobs if executor else 1
            kinds = self._kinds + ["tracks"] * self._has_points  # readers do not wait for these
            waiting = list_tasks(self._work.recording.order, kinds, self._jobs)
            ready: list[SpanTask] = []
            running: dict[Future, SpanTask] = {}
            rank = {task: k for k, task in enumerate(waiting)}
            while waiting or ready or running:
                raise_if_canceled()
                free = [task for task, needs in waiting.items() if self._done.issuperset(needs)]
                for task in free:
                    del waiting[task]
                    is_needed = self._work.is_needed(task, select(task.span), self._job.memo)
                    (ready.append if is_needed else self._done.add)(task)
                if self._done.intersection(free):
                    continue
                self._publish()
                ready.sort(key=rank.__getitem__, reverse=True)
                busy = min(self._jobs, len(running) + len(ready))
                while ready and len(running) < self._jobs:
                    task = ready.pop()
                    bookmark = self._bookmark if task.kind == "tracks" else None
                    threads = self._count_threads(task, busy)
                    arguments = task, select(task.span), bookmark, threads
                    if executor is None:
                        self._finish(task, self._work.run(*arguments))
                        break
                    running[group.submit(self._work.run, *arguments)] = task
                while running and not (ended := wait(running, POLL_SECONDS, FIRST_COMPLETED).done):
                    raise_if_canceled()
                for future in ended if running else ():
                    if error := future.exception():
                        raise group.first_error or error
                    self._finish(running.pop(future), future.result())
            self._publish()

    @contextmanager
    def _open_executor(self) -> Iterator[JobExecutor | None]:
        """Yield the pool, or None to run one task after the other in this thread."""
        job = self._job
        if job.cluster:
            with job.cluster.open_executor() as executor:
                yield executor
            return
        task_bytes = estimate_window_memory(job.config, job.config.model.window, job.size)
        jobs = min(count_cores(), len(self._spans), available_memory() // task_bytes)
        if jobs < 2 or job.device != "cpu" or not can_start_workers():
            yield None
            return
        with ProcessExecutor([None] * (jobs - 1), count_cores(), take_part=True) as executor:
            yield executor

    def _count_threads(self, task: SpanTask, busy: int) -> int:
        """Share the cores among the `busy` jobs, but give all to a task that many others await."""
        if self._job.cluster:
            return 0
        is_urgent = task.is_serial and self._jobs > 2
        return count_cores() if is_urgent else math.ceil(count_cores() / busy)

    def _finish(self, task: SpanTask, outcome: Outcome) -> None:
        self._done.add(task)
        self.seconds[task] = outcome.seconds
        if outcome.audit and outcome.bookmark:
            self.audits.append(outcome.audit)
            self._bookmark = outcome.bookmark

    def _publish(self) -> None:
        """Let readers see the leading spans whose tasks are all done."""
        job = self._job
        store = job.store
        count = 0
        while all(SpanTask(kind, count) in self._done for kind in self._kinds):
            count += 1
        if not count or (stop := self._spans[count - 1].stop) == self._bar.n:
            return
        is_computed = any(task.span < count and task.kind != "tracks" for task in self.seconds)
        if not is_computed:
            self._bar.initial = self._bar.last_print_n = stop  # they tell nothing about the speed
        self._bar.update(stop - self._bar.n)
        # The spans of an earlier command stay, unless they lack long tracks that this one adds.
        if count >= len(store.spans) or self._adds_long_tracks:
            publish_spans(store, self._spans[:count], self._work.video)
        release_results(store.run, store.num_frames)
        evict(store.run, job.config.disk_gb)
        if count < len(self._spans) and SpanTask("flow", count - 1) in self.seconds:
            self._estimate(count)

    def _estimate(self, count: int) -> None:
        """Say what the whole command will take, given its first spans, unless that is known."""
        job = self._job
        last, total = self._spans[count - 1], self._spans[-1].stop
        own = sum(wall for task, (wall, _) in self.seconds.items() if task.span == count - 1)
        remaining = own * (total - last.stop) / len(last) / self._jobs
        seconds = time.monotonic() - self._started + remaining
        tracks = locate_long_tracks(job.store, job.config)
        files = (tracks.files.locate(k).path for k in tracks.spans[count - 1])
        own_bytes = sum(map(measure_folder, files)) * (LONG_TRACK_GROWTH if count == 1 else 1)
        own_bytes += measure_folder(job.store.spans[last].run)
        fit_bytes = sum(map(measure_folder, (job.paths.windows, job.paths.checkpoint)))
        size = total * (own_bytes / len(last) + fit_bytes / last.stop)
        if np.allclose(self._estimates, (seconds, size), ESTIMATE_TOLERANCE):
            return
        self._estimates = seconds, size
        budget = 1e9 * job.config.disk_gb
        log.info(
            "frames up to %g are finished, and `omni view %s` shows them. All %d will take about "
            "%s in total, and %s of disk%s",
            job.store.timeline.numbers[last[-1]],
            job.store.run,
            total,
            tqdm.format_interval(seconds),
            format_bytes(size),
            f" before the budget of {format_bytes(budget)} applies" if 0 < budget < size else "",
        )
