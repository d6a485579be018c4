"""The one rule for continuing a run: compare the wanted key of each stage with the stored one.

That gives a `Verdict` on every result. All refusals and warnings about results follow from this
list: those that only a command has are in `omni.pipeline.notices`.
"""

import logging
from collections.abc import Iterable, Sequence
from enum import Enum, auto
from pkgutil import resolve_name
from typing import NamedTuple

from omni.errors import OmniError
from omni.pipeline.arrays import StoreArray
from omni.pipeline.job import Job
from omni.pipeline.task import Stored, Task
from omni.runtime.files import record_path, require_disk_space
from omni.runtime.forking import ForkSafeLock
from omni.storage.recipe import Stage

__all__ = ["Plan", "Step", "Verdict"]

log = logging.getLogger(__name__)


class Verdict(Enum):
    """The fate of a stage's result.

    Attributes:
        ABSENT: The run has no finished one, and the command makes none.
        KEPT: It is up to date.
        SPARED: Only an upgrade has outdated it, and without the video a new one would be worse.
        COMPUTED: It is missing, unfinished or damaged.
        REPEATED: It is replaced.
        DISCARDED: The request no longer wants it.
        OUTDATED: It no longer matches the run, but the command does not replace it.
    """

    ABSENT = auto()
    KEPT = auto()
    SPARED = auto()
    COMPUTED = auto()
    REPEATED = auto()
    DISCARDED = auto()
    OUTDATED = auto()


class Step(NamedTuple):
    """The `task` of a stage with its wanted `key`, what is `stored`, and the `verdict` on that."""

    task: Task
    key: str
    stored: Stored
    verdict: Verdict

    @property
    def is_written(self) -> bool:
        """Whether the command computes the result."""
        return self.verdict in (Verdict.COMPUTED, Verdict.REPEATED)

    @property
    def is_planned(self) -> bool:
        """Whether the run is incomplete without the result."""
        return bool(self.key) and (self.task.write is not None or self.verdict is Verdict.KEPT)

    @property
    def is_lost(self) -> bool:
        """Whether stored work ceases to count."""
        return self.verdict in (Verdict.REPEATED, Verdict.DISCARDED, Verdict.OUTDATED)

    @property
    def is_changed(self) -> bool:
        """Whether later stages find something else than before."""
        return self.is_written or self.is_lost


class Plan:
    """The verdicts on some stages, and their execution. Creating it changes nothing.

    The work can be interrupted at any time. A new plan resumes it, and produces the same bytes.

    Args:
        job: The inputs, with the stages to complete.
        stages: Those stages and any others to judge, each after its inputs. Default: only those.

    Attributes:
        job: The inputs.
        steps: The step of each stage, which is final once that is complete.

    Raises:
        OmniError: The frames are too large, or weights that the settings require are unavailable.
    """

    def __init__(self, job: Job, stages: Sequence[Stage] = ()):
        self.job = job
        self.steps: dict[Stage, Step] = {}
        self._lock = ForkSafeLock()
        for stage in stages or job.stages:
            self._update(stage)

    @property
    def keys(self) -> dict[str, str]:
        """The wanted key of each stage by name; empty if the run is to have no such result."""
        return {stage.name: step.key for stage, step in self.steps.items()}

    def select(self, verdict: Verdict) -> list[Stage]:
        """List the stages with a verdict."""
        return [stage for stage, step in self.steps.items() if step.verdict is verdict]

    @property
    def replaces_results(self) -> bool:
        """Whether the run would be worse than it is now, if the work were interrupted."""
        return any(
            step.stored.is_finished and step.task.result.is_read_by_queries
            for step in self.steps.values()
            if step.verdict in (Verdict.REPEATED, Verdict.DISCARDED)
        )

    def check(self) -> None:
        """Raise `OmniError` if a result would become worse unasked, or the disk is too small."""
        self._check(self.steps)

    def begin(self) -> None:
        """Withdraw the outdated results, and record the plan so that any command can resume it."""
        self.job.store.remove_replaced()
        self._retire(stage for stage, step in self.steps.items() if step.is_lost)
        self._record()

    def may_have_work(self, stage: Stage) -> bool:
        """Return whether a stage is to be computed, or has an input that changes."""
        return self.steps[stage].is_written or self._has_changed_source(stage)

    def prepare(self, stage: Stage) -> None:
        """Do the part of a stage that needs only `Stage.prepared_after`, if it will be computed."""
        step = self._judge(stage)
        if step.task.prepare and step.verdict is not Verdict.KEPT:
            step.task.prepare()

    def complete(self, stage: Stage, is_early: bool = False) -> None:
        """Carry out the verdict on a stage whose inputs are complete.

        Args:
            stage: One of the job's stages.
            is_early: Whether a stage before it may still be running. One that `runs_alone` is then
                left incomplete.
        """
        if self._is_provisional(stage):
            self._revise(stage)
        task, key, _, verdict = step = self.steps[stage]
        if is_early and task.runs_alone:
            return
        if step.is_written:
            assert task.write is not None
            task.result.fill(self.job, stage, key, task.write)
        elif verdict is Verdict.KEPT and (message := task.result.describe_kept(self.job)):
            log.info("%s", message)
        if task.is_rechecked:
            self.steps[stage] = step._replace(key=task.result.inspect(self.job, stage, key).key)
        if verdict is not Verdict.SPARED:
            task.finish()
        self.job.completed.add(stage)

    def conclude(self) -> None:
        """Delete the unwanted results, and judge the other stages by the finished run."""
        for stage in self.steps:
            if stage not in self.job.stages:
                self._update(stage)
            if self.steps[stage].verdict is Verdict.DISCARDED:
                self.steps[stage].task.result.remove(self.job, stage)

    def _is_provisional(self, stage: Stage) -> bool:
        """Return whether a verdict may change. An output also follows the saved request."""
        step = self.steps[stage]
        is_output = not step.task.result.is_read_by_queries and step.verdict is not Verdict.SPARED
        return is_output or self.may_have_work(stage)

    def _has_changed_source(self, stage: Stage) -> bool:
        sources = (source for source in stage.sources if source in self.job.stages)
        return any(self.steps[source].is_changed for source in sources)

    def _update(self, stage: Stage) -> None:
        self.steps[stage] = self._judge(stage)
        self.job.readers[stage] = self.steps[stage].task.result.read

    def _judge(self, stage: Stage) -> Step:
        job = self.job
        if stage.is_preprocessing and job.video is None:  # the request has been checked for that
            key = job.store.keys[stage.name]
            verdict = Verdict.KEPT if key else Verdict.ABSENT
            return Step(Task(StoreArray()), key, Stored(key, bool(key)), verdict)

        keys = self.keys
        task: Task = resolve_name(stage.plan)(job, keys)
        key = task.result.hash(stage, keys, job.config) if task.key is None else task.key
        stored = task.result.inspect(job, stage, key)
        can_write = stage in job.stages and task.write is not None
        if not key:
            verdict = Verdict.DISCARDED if stored.key else Verdict.ABSENT
        elif stored == (key, True):
            verdict = Verdict.REPEATED if can_write and task.is_rechecked else Verdict.KEPT
        elif stored.key in ("", key):
            verdict = Verdict.COMPUTED if can_write else Verdict.ABSENT
        elif not can_write:
            verdict = Verdict.OUTDATED
        elif self._may_spare(stage) and task.result.is_only_upgraded(job, stage):
            return Step(task, stored.key, stored, Verdict.SPARED)
        else:
            verdict = Verdict.REPEATED
        return Step(task, key, stored, verdict)

    def _may_spare(self, stage: Stage) -> bool:
        job = self.job
        is_first_verdict = stage not in self.steps  # later, the earlier settings are gone
        is_free = job.video is not None or job.overwrite or self._has_changed_source(stage)
        return is_first_verdict and not is_free

    def _revise(self, stage: Stage) -> None:
        """Judge a stage again, because its key and its size can follow from the earlier results."""
        expected = self.steps[stage].key
        self._update(stage)
        step = self.steps[stage]
        self._check([stage])
        if step.key != expected:
            self._retire(later for later in self.steps if later.is_keyed_by(stage))
        self._retire([stage] if step.is_lost else [])
        self._record()

    def _retire(self, stages: Iterable[Stage]) -> None:
        for stage in reversed(list(stages)):  # so that no result outlasts its inputs
            self.steps[stage].task.result.retire(self.job, stage)

    def _check(self, stages: Iterable[Stage]) -> None:
        job = self.job
        steps = {stage: self.steps[stage] for stage in stages}
        recorded = job.store.manifest.get("source", {}).get("fingerprint")
        lost = [
            stage.name
            for stage, step in steps.items()
            if step.task.lacks_weights and job.store.keys[stage.name]
        ]
        if lost and not job.overwrite and recorded == job.source.fingerprint:
            raise OmniError(
                f"the {' and '.join(lost)} of {job.store.run} must be computed again, but the "
                "weights for that are unavailable: get them with `omni weights get NETWORK`, or "
                "go on without them by adding --overwrite (overwrite=True in Python)"
            )
        written = {stage: step.task for stage, step in steps.items() if step.is_written}
        for task in written.values():
            if task.loss and not job.overwrite:
                raise OmniError(f"{task.loss}, or add --overwrite (overwrite=True in Python)")
        needed = sum(task.result.count_missing_bytes(job, stage) for stage, task in written.items())
        advice = "choose another run folder, or lower data.resolution or flow.max_gap"
        require_disk_space(job.store.folder, needed, "preprocessing", advice)

    def _record(self) -> None:
        job = self.job
        if (source := job.video) is None:
            return
        with self._lock:
            steps = {s.name: step for s, step in self.steps.items() if s.is_preprocessing}
            job.update_manifest(
                unavailable=[name for name, step in steps.items() if step.task.lacks_weights],
                planned=sorted(name for name, step in steps.items() if step.is_planned),
                source={
                    "name": source.path.name,
                    "place": source.path_hash,
                    "path": record_path(source.path, job.store.run),
                    "fingerprint": source.fingerprint,
                    "seekable": source.is_seekable,
                    "levels": None if source.levels is None else str(source.levels),
                },
            )
