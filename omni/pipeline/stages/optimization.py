"""Plan the two stages that have a file for each part of the video: the long tracks and the fit."""

from contextlib import suppress
from functools import partial

from omni.errors import OmniError
from omni.field.checkpoint import load_checkpoint
from omni.field.loading import LoadedFit, is_fit_finished
from omni.pipeline.job import Job
from omni.pipeline.motion.correspondences import compute_long_tracks, locate_long_tracks
from omni.pipeline.motion.fit_key import hash_fit
from omni.pipeline.outputs.track_files import select_dense_pixels
from omni.pipeline.stored import LongTrackReader, has_usable_fit
from omni.pipeline.task import UNKNOWN_KEY, Keys, Result, Stored, Task
from omni.storage.recipe import Stage
from omni.storage.results import read_first_key
from omni.storage.stage import DENSE, FIT

__all__ = ["plan_fit", "plan_long_tracks"]


class _LongTracks(Result):
    label = "the long tracks"

    def inspect(self, job: Job, stage: Stage, key: str) -> Stored:
        if (stored := read_first_key(job.paths.long_tracks)) is None:
            return Stored()
        if job.store.spans and stored == stage.key(job.store.hash_up_to(0), job.config):
            stored = stage.key(job.store.keys, job.config)  # which the last file should have
        if stored != key:
            return Stored(stored or UNKNOWN_KEY, is_finished=bool(stored))
        is_listed = stage.key(job.store.keys, job.config) == key and job.store.has("evidence")
        return Stored(
            key, is_listed and not locate_long_tracks(job.store, job.config).list_missing()
        )

    def read(self, job: Job, stage: Stage) -> LongTrackReader:
        return job.run.long_tracks

    def describe_kept(self, job: Job) -> str:
        return "the long tracks stage is up to date"

    def is_only_upgraded(self, job: Job, stage: Stage) -> bool:
        reader = LongTrackReader(job.store, job.config)
        # A new fit would need new long tracks.
        has_fit = FIT not in job.stages or has_usable_fit(job.store, job.config, reader)
        return reader.exist() and has_fit


class _Fit(Result):
    label = "the fit"

    def inspect(self, job: Job, stage: Stage, key: str) -> Stored:
        paths = job.paths
        if not paths.checkpoint.exists():
            has_begun = paths.warm_start.exists() or any(paths.windows.glob("*"))
            return Stored(UNKNOWN_KEY if has_begun else "")
        with suppress(OmniError):
            state = load_checkpoint(paths.checkpoint)
            if job.store.spans and is_fit_finished(paths.checkpoint, key):
                return Stored(key, is_finished=True)
            if state["key"] != key:
                return Stored(state["key"], state["finished"])
            return Stored(key, FIT not in job.stages or is_fit_finished(paths.checkpoint, key))
        return Stored(UNKNOWN_KEY)

    def read(self, job: Job, stage: Stage) -> LoadedFit | None:
        return job.run.fitted

    def describe_kept(self, job: Job) -> str:
        return "the fit is up to date"

    def is_only_upgraded(self, job: Job, stage: Stage) -> bool:
        return has_usable_fit(job.store, job.config, LongTrackReader(job.store, job.config))


def plan_long_tracks(job: Job, keys: Keys) -> Task:
    """Plan to chain the flow into long tracks."""

    def write() -> None:
        compute_long_tracks(job.run.store, job.config, job.cluster)

    return Task(_LongTracks(), write)


def plan_fit(job: Job, keys: Keys) -> Task:
    """Plan to fit the field to the long tracks. Its windows are known only with the flow."""
    has_windows = all(job.store.has(name, keys[name]) for name in ("frames", "flow", "evidence"))
    key = hash_fit(job.store, job.config, keys) if has_windows else None
    return Task(_Fit(), partial(_write_fit, job), key)


def _write_fit(job: Job) -> None:
    from omni.pipeline.motion.fitting import fit_field  # which the other commands can do without

    request = job.inputs.request
    if DENSE in job.stages and request.label is not None:
        select_dense_pixels(job.run, request)  # a wrong label must not cost the time of a fit
    fit_field(job.run.store, job.config, job.cluster, request.previews)
