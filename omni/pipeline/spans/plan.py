"""The plan of a long video, whose verdict on a stage sums up those of its spans."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from omni.pipeline.arrays import StoreArray
from omni.pipeline.job import Job
from omni.pipeline.plan import Plan, Step, Verdict
from omni.pipeline.spans.job import Recording
from omni.pipeline.spans.tasks import SPAN_STAGES
from omni.pipeline.stages.frames import describe_video
from omni.pipeline.task import UNKNOWN_KEY, Stored, Task
from omni.runtime.files import make_folder, remove_others
from omni.storage.publishing import publish_spans
from omni.storage.recipe import Stage
from omni.storage.spans import join_keys, name_span
from omni.storage.stage import FIT, LABELS, LONG_TRACKS

__all__ = ["LongPlan"]


class _Joined(StoreArray):
    """A stage that the spans store and delete themselves."""

    def retire(self, job: Job, stage: Stage) -> None:
        pass

    def remove(self, job: Job, stage: Stage) -> None:
        pass


class LongPlan(Plan):
    """A `Plan` whose preprocessing, long tracks and fit `omni.pipeline.spans.running` completes.

    Args:
        job: The inputs of the whole video.
        stages: See `Plan`.
        spans: Frames of each span.

    Attributes:
        recording: The decisions for all spans.
        video: The manifest's entry `video` of all frames.
        spans: The plan of each span. It serves only to judge them.
    """

    def __init__(self, job: Job, stages: Sequence[Stage], spans: Sequence[range]):
        given = (
            min(job.labels)
            if job.labels
            else job.store.manifest.get("first_mask", 0) * (job.labels is None)
        )
        names = "flow_provider", "keeps_networks", "overwrite"
        self.first_mask = given
        self.recording = Recording(
            job.store.run.absolute(),
            job.with_contrast,
            job.config,
            spans,
            job.layers,
            job.removes_layer,
            next(k for k, span in enumerate(spans) if given in span),
            {name: getattr(job, name) for name in names},
        )
        self.video = describe_video(job.source)
        self._plan_spans(job)
        super().__init__(job, stages)

    def _plan_spans(self, job: Job) -> None:
        stages = [stage for stage in SPAN_STAGES if stage in job.stages]
        select = partial(self.recording.select_labels, labels=job.labels)
        jobs = (
            self.recording.make_job(k, stages, select(k), job.memo)
            for k in range(len(self.recording.spans))
        )
        # The cluster tells which provider of flow is meant.
        self.spans = [Plan(replace(own, cluster=job.cluster), SPAN_STAGES) for own in jobs]
        self._keys = join_keys([plan.keys for plan in self.spans])
        self.recording = replace(self.recording, failures=job.memo.list_keys(None))

    def _judge(self, stage: Stage) -> Step:
        job = self.job
        store = job.store
        if stage is LABELS:  # see `omni.pipeline.labeling`
            key = stage.key(self.keys, job.config)
            stored = StoreArray().inspect(job, stage, key)
            verdict = Verdict.KEPT if stored == (key, True) else Verdict.ABSENT
            return Step(Task(_Joined()), key, stored, verdict)
        if stage not in SPAN_STAGES:
            step = super()._judge(stage)
            # A fit of the finished spans goes on, as their long tracks do.
            is_begun = stage in (LONG_TRACKS, FIT) and self._continues(step, stage)
            verdict = Verdict.COMPUTED if stage in job.stages else Verdict.ABSENT
            return step._replace(stored=Stored(step.key), verdict=verdict) if is_begun else step

        steps = [plan.steps[stage] for plan in self.spans]
        key = self._keys.get(stage.name, "")
        is_other = [*store.spans] != self.recording.spans[: len(store.spans)] or not store.spans
        is_lost = any(step.is_lost for step in steps) or (is_other and bool(store.keys[stage.name]))
        is_written = any(step.is_written for step in steps)
        is_whole = len(store.spans) == len(steps)
        if is_lost:
            verdict = Verdict.REPEATED if is_written or key else Verdict.DISCARDED
        elif key and stage in job.stages and (is_written or not is_whole):
            verdict = Verdict.COMPUTED
        else:
            verdict = Verdict.KEPT if key and store.keys[stage.name] == key else Verdict.ABSENT
        lacks_weights = any(step.task.lacks_weights for step in steps)
        write = (lambda: None) if key and stage in job.stages else None
        stored = Stored(UNKNOWN_KEY, True) if is_lost else Stored(key, verdict is Verdict.KEPT)
        return Step(Task(_Joined(), write, key, lacks_weights=lacks_weights), key, stored, verdict)

    def _continues(self, step: Step, stage: Stage) -> bool:
        """Return whether a result has another key only because more spans are to come."""
        job = self.job
        is_kept = not any(self.steps[source].is_lost for source in stage.sources)
        is_partial = len(job.store.spans) < len(self.spans)
        return (
            step.is_lost and is_kept and (is_partial or stage is FIT) and job.keeps_settings(stage)
        )

    def check(self) -> None:
        """Raise the errors of `Plan.check`, given that one span at a time is unpacked."""
        for plan in self.spans:
            plan.check()
        super().check()

    def begin(self) -> None:
        """Withdraw the spans from the readers if any of their results is to be replaced."""
        store = self.job.store
        make_folder(store.folder)
        if not store.spans or any(
            self.steps[stage].is_lost for stage in (*SPAN_STAGES, LONG_TRACKS)
        ):
            publish_spans(store, [], self.video)
        super().begin()
        self.job.update_manifest(first_mask=self.first_mask)

    def refresh(self) -> None:
        """Judge the stages again once the spans are complete, and delete what they replace."""
        job = self.job
        self._plan_spans(job)
        for stage in self.steps:
            if stage.is_preprocessing or stage in (LONG_TRACKS, FIT):
                self._update(stage)
        kept = self.select(Verdict.KEPT)
        job.completed.update(
            s for s in job.stages if s.is_preprocessing or (s in kept and s in (LONG_TRACKS, FIT))
        )
        self._record()
        paths = job.paths
        with suppress(OSError):  # on Windows, a viewer may have them open
            remove_others(
                paths.spans, "[0-9]*-[0-9]*", (paths.spans / name_span(s) for s in job.store.spans)
            )
            own = [
                job.store.folder / name
                for record in job.store.manifest["stages"].values()
                for name in record["files"]
            ]
            for pattern in "*.npy", "cutouts":
                remove_others(paths.store, pattern, own)
