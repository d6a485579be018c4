"""The tasks of a long video: a few stages of one span each, which any process can carry out."""

import gc
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple

import numpy as np

from omni.correspondences.scene.analysis import summarize_span
from omni.pipeline.job import Labels
from omni.pipeline.motion.correspondences import complete_files, locate_long_tracks
from omni.pipeline.outputs.span_quality import assess_last_span, read_span_quality
from omni.pipeline.plan import Plan
from omni.pipeline.run import Run
from omni.pipeline.scheduler import complete_stages
from omni.pipeline.spans.bookmark import Bookmark
from omni.pipeline.spans.job import Recording
from omni.preprocess.global_motion import estimate_global_motion
from omni.preprocess.windows import plan_windows
from omni.runtime.device import choose_device
from omni.runtime.threads import LockedMemo, as_task, limit_cores
from omni.storage.layout import see_work_in_progress
from omni.storage.lock import borrow_lock
from omni.storage.publishing import join_spans, pack_store
from omni.storage.stage import APPEARANCE, EFFORT, LABELS, SEAM, list_preprocessing
from omni.storage.store import Store
from omni.tracking.grid import choose_grid_stride
from omni.tracking.predictor import Audit

__all__ = ["PREPROCESSING", "SPAN_STAGES", "Outcome", "SpanTask", "Work", "list_tasks"]

SPAN_STAGES = [stage for stage in list_preprocessing() if stage is not LABELS]
"""The stages that each span has in its own store."""

PREPROCESSING = {"flow": EFFORT, "objects": APPEARANCE, "seam": SEAM}
"""The tasks of the preprocessing, each with the stage at which it ends."""


class SpanTask(NamedTuple):
    """A `kind` of work on the `span` with some index."""

    kind: str
    span: int

    @property
    def is_serial(self) -> bool:
        """Whether the same task of the next span has to wait for it."""
        return self.kind in ("objects", "forward", "tracks")


class Outcome(NamedTuple):
    """The wall and CPU `seconds` of a task, and any tracks in its span with their `bookmark`."""

    seconds: tuple[float, float]
    audit: Audit | None
    bookmark: Bookmark | None


def list_tasks(
    order: Sequence[int], kinds: Sequence[str], jobs: int
) -> dict[SpanTask, list[SpanTask]]:
    """Return the tasks of some kinds with those that each needs, the most urgent first.

    Args:
        order: See `Recording.order`.
        kinds: Those of `Work`.
        jobs: Number of tasks that run at once. Only about as many spans are unpacked at a time.
    """
    tasks = {}
    for rank, k in enumerate(order):
        following = min(k + 1, len(order) - 1)
        needs = {
            "flow": [("objects", earlier) for earlier in order[: max(0, rank - jobs)][-1:]],
            "objects": [("flow", k), *(("objects", earlier) for earlier in order[:rank][-1:])],
            "seam": [("objects", k), ("objects", k - 1)],
            "forward": [("seam", k), ("forward", k - 1)],
            "backward": [("forward", k)],
            "fit": [("backward", k), ("backward", k - 1)],
            "quality": [("backward", k), ("backward", k - 1)],
            "tracks": [
                ("backward", k),
                ("backward", following),
                ("tracks", k - 1),
            ],
        }
        for kind in kinds:
            tasks[SpanTask(kind, k)] = [SpanTask(*need) for need in needs[kind] if need[1] >= 0]
    return tasks


@dataclass(frozen=True)
class Work:
    """Carries out the tasks of a command.

    Attributes:
        recording: The video and the settings.
        stages: Names of the command's stages.
        video: The manifest's entry `video` of all frames.
        lock: The owner of the lock on the run; see `borrow_lock`.
        logs_images: Whether TensorBoard gets images of the field.
        queries: (N, 3) points that the tasks `tracks` follow, or None for the default grid.
    """

    recording: Recording
    stages: list[str]
    video: dict[str, Any]
    lock: dict | None
    logs_images: bool
    queries: np.ndarray | None

    def is_needed(self, task: SpanTask, labels: Labels | None, memo: LockedMemo) -> bool:
        """Return whether a task, whose inputs are complete, has anything to do."""
        return task.kind == "tracks" or bool(self._list_steps(task, labels, memo))

    def run(
        self, task: SpanTask, labels: Labels | None, bookmark: Bookmark | None, threads: int
    ) -> Outcome:
        """Complete a task with some threads, or all for 0. Only `tracks` takes a bookmark."""
        audit = None
        started = time.monotonic(), time.process_time()
        with (
            borrow_lock(self.recording.folder, self.lock),
            see_work_in_progress(),
            limit_cores(threads),
            as_task(),
        ):
            if bookmark is None:
                self._complete(task, labels)
            else:
                audit = self._track(task.span, bookmark)
        gc.collect()  # frees the arrays of the task before those of the next are made
        wall, cpu = time.monotonic() - started[0], time.process_time() - started[1]
        return Outcome((round(wall, 2), round(cpu, 2)), audit, bookmark)

    def open_video(self, index: int) -> Store:
        """Return the video that ends with a span. No task can thus depend on a later one."""
        return join_spans(self.recording.folder, self.recording.spans[: index + 1], self.video)

    def _open_run(self, index: int) -> Run:
        video = replace(self.recording.video, curve=None)
        run = Run(self.recording.folder, self.recording.config, video=video)
        run.store = self.open_video(index)
        return run

    def _track(self, index: int, bookmark: Bookmark) -> Audit:
        """Track the queries of the first span through a span, to which the next has added."""
        spans = self.recording.spans
        run = self._open_run(min(index + 1, len(spans) - 1)).without_fit()
        queries = self.queries
        if queries is None:  # a wrong guess only costs time
            region, output = run.store.region, run.config.output
            stride = choose_grid_stride(output, region.extent, spans[-1].stop)
            queries = region.grid_queries(output.frame, stride)
        with bookmark.advance(run, spans[index].stop) as (predictor, times):
            return predictor.audit(queries[queries[:, 0] <= spans[0][-1]], times=times)

    def _complete(self, task: SpanTask, labels: Labels | None) -> None:
        for step in self._list_steps(task, labels):
            step()

    def _list_steps(
        self, task: SpanTask, labels: Labels | None, memo: LockedMemo | None = None
    ) -> list[Callable[[], object]]:
        """List what is left to do of any task but `tracks`."""
        config = self.recording.config
        if task.kind in PREPROCESSING:
            known = SPAN_STAGES[: SPAN_STAGES.index(PREPROCESSING[task.kind]) + 1]
            stages = [stage for stage in known if stage.name in self.stages]
            plan = Plan(self.recording.make_job(task.span, stages, labels, memo), known)
            packs = task.kind == "objects"
            is_unpacked = packs and any(plan.job.store.folder.glob("*.npy"))
            if not (is_unpacked or any(step.is_changed for step in plan.steps.values())):
                return []
            return [partial(complete_stages, plan), plan.conclude, *[partial(_pack, plan)] * packs]
        if task.kind == "quality":
            run = self._open_run(task.span)
            return [] if read_span_quality(run) else [partial(assess_last_span, run)]
        store = self.open_video(task.span)
        if task.kind == "fit":
            from omni.pipeline.motion.fitting import plan_fit

            fit = plan_fit(store, config, self.logs_images)

            def train(index: int) -> None:  # only the worker can choose its device
                fit.train_window(store, choose_device(config.device), index)

            return [partial(train, index) for index in fit.list_pending(store)]
        tracks = locate_long_tracks(store, config)
        forward, others = tracks.split_passes()
        missing = tracks.list_missing(forward if task.kind == "forward" else others)
        return [partial(complete_files, tracks, missing, store, config)] if missing else []


def _pack(plan: Plan) -> None:
    """Fill the caches that outlast the flow of a span, and compress its arrays."""
    store, config = plan.job.store, plan.job.config
    summarize_span(store)
    estimate_global_motion(store, config.flow.cycle_threshold)
    plan_windows(store, config)
    pack_store(store)
