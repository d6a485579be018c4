"""Plan the preprocessing stages of a video, and run those that are not up to date."""

import math
from dataclasses import replace
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

import numpy as np

from omni.config import Config, DescriptorConfig, ObjectConfig
from omni.errors import OmniError
from omni.io.masks import load_masks
from omni.io.video.source import VideoSource, open_video
from omni.pipeline.job import Job, Labels, Task
from omni.runtime.files import record_path, require_disk_space
from omni.runtime.progress import progress_bar
from omni.storage.stage import LABELS, Stage, list_preprocessing
from omni.storage.store import Store

__all__ = ["Preprocessing", "keep_only_flow", "prepare"]


def prepare(
    video: VideoSource | Path | str,
    run: Path | str,
    config: Config,
    masks: Labels | Path | str | None = None,
    progress: bool = True,
    last: Stage | None = None,
) -> Store:
    """Preprocess a video into the store of a folder, without a lock or a saved request.

    Args:
        video: An open video, or the path of a video or image sequence.
        run: Run folder, created if missing.
        config: Settings of the run.
        masks: Object labels for some or all frames, or a path to load them from.
        progress: Whether to show progress bars on a terminal.
        last: Stage to stop after.

    Raises:
        OmniError: The video or masks are unreadable, or `Preprocessing` raises it.
    """
    source = video if isinstance(video, VideoSource) else open_video(video, config.data)
    labels = load_masks(masks, source) if isinstance(masks, Path | str) else masks
    job = Job(source, Store.create(run), config, labels or {}, progress)
    return Preprocessing(job, last).complete_all()


def keep_only_flow(config: Config, **flow: Any) -> Config:
    """Return settings for plain flow in every frame, with changes to their section `flow`."""
    plain = replace(config.flow, key_frame_motion=0.0, chain=False, appearance_threshold=0.0)
    return replace(
        config,
        effort="full",
        flow=replace(plain, **flow),
        descriptors=DescriptorConfig(provider="none"),
        objects=ObjectConfig(provider="none"),
    )


class Preprocessing:
    """The plan of a job's stages, up to `last` if that is given. Creating it changes no stage.

    The work can be interrupted at any time. A new plan resumes it, and produces the same bytes.

    Attributes:
        job: The inputs.
        keys: Key of each stage by name; empty if the stage is skipped.

    Raises:
        OmniError: The frames are too large, or weights or disk space are unavailable.
    """

    def __init__(self, job: Job, last: Stage | None = None):
        stages = list_preprocessing()
        self.job = job
        self.keys: dict[str, str] = {}
        self._stages = stages[: stages.index(last) + 1] if last else stages
        self._tasks: dict[str, Task] = {}
        self._plan(0)

    def complete_all(self) -> Store:
        """Complete every stage, and return the validated store."""
        for stage in self._stages:
            self.complete(stage)
        self.job.store.check()
        return self.job.store

    def complete(self, stage: Stage) -> None:
        """Run or resume the next stage, unless it is skipped or up to date."""
        store = self.job.store
        self._drop_outdated_stages()
        self._record_plan()
        checksum = store.manifest["crc32"]
        if self._is_pending(stage.name):
            self._write(stage.name)
        self._tasks[stage.name].finish()
        if store.manifest["crc32"] != checksum:  # later keys and shapes may follow from the result
            self._plan(self._stages.index(stage) + 1)

    def release(self) -> None:
        """Free the memory of the networks and the arrays, once no further stage is to run."""
        self._tasks.clear()
        self.job.memo.clear()
        self.job.store.release()

    def _plan(self, first: int) -> None:
        """Plan the stages from an index on, and check that they can run."""
        job = self.job
        keys = {stage.name: self.keys[stage.name] for stage in self._stages[:first]}
        for stage in self._stages[first:]:
            task = resolve_name(stage.plan)(job, dict(keys))
            keys[stage.name] = stage.key(keys, job.config) if task.key is None else task.key
            self._tasks[stage.name] = task
        self.keys = keys
        self._check_networks()
        self._check_disk_space()

    def _is_pending(self, name: str) -> bool:
        """Return whether a stage has an array to write."""
        return bool(self._tasks[name].write) and not self.job.store.has(name, self.keys[name])

    def _write(self, name: str) -> None:
        job = self.job
        task = self._tasks[name]
        key = self.keys[name]
        arrays = {name: (task.shape, task.dtype)}
        items = task.offsets or task.shape[0]
        title = ("cutout " if job.parent else "") + name.replace("_", " ")
        unit = "pairs" if task.offsets else "frames"
        assert task.write is not None
        with (
            job.time_stage(name, key),
            job.store.stage(name, key, arrays, items) as stage,
            progress_bar(title, len(stage.done), int(stage.done.sum()), unit, job.progress) as bar,
        ):
            task.write(stage, bar)

    def _list_unavailable(self) -> list[str]:
        return [name for name, task in self._tasks.items() if task.lacks_weights]

    def _check_networks(self) -> None:
        """Raise `OmniError` if a finished stage is out of date, and cannot be made again."""
        job = self.job
        lost = [name for name in self._list_unavailable() if job.store.keys[name]]
        recorded = job.store.manifest.get("source", {}).get("fingerprint")
        if lost and not job.may_lose_networks and recorded == job.source.fingerprint:
            raise OmniError(
                f"the {' and '.join(lost)} of {job.store.run} must be computed again, but the "
                "weights for that are unavailable: get them with `omni weights get NETWORK`, or "
                "go on without them by adding --overwrite (overwrite=True in Python)"
            )

    def _check_disk_space(self) -> None:
        """Raise `OmniError` unless the pending arrays fit, besides the space they have reserved."""
        folder = self.job.store.folder
        needed = 0
        for name in filter(self._is_pending, self._tasks):
            task = self._tasks[name]
            needed += math.prod(task.shape) * np.dtype(task.dtype).itemsize + task.scratch_bytes
            if (partial := folder / f"{name}.partial.npy").is_file():
                needed -= partial.stat().st_size
        advice = "choose another run folder, or lower data.resolution or flow.max_gap"
        require_disk_space(folder, needed, "preprocessing", advice)

    def _drop_outdated_stages(self) -> None:
        """Drop stages made from other inputs, so that an interrupted run never mixes the two."""
        stages = self.job.store.manifest["stages"]
        outdated = [n for n, key in self.keys.items() if n in stages and stages[n]["key"] != key]
        for name in outdated:
            del stages[name]
        if outdated:
            self.job.store.update_manifest()

    def _record_plan(self) -> None:
        """Record the video and the planned stages, so that any command can resume the work."""
        job = self.job
        source = job.source
        planned = {name for name, key in self.keys.items() if key}
        planned.discard(LABELS.name)  # no command has to resume them
        job.update_manifest(
            unavailable=self._list_unavailable(),
            planned=sorted(planned),
            source={
                "name": source.path.name,
                "place": source.path_hash,
                "path": record_path(source.path, job.store.run),
                "fingerprint": source.fingerprint,
                "seekable": source.is_seekable,
                "levels": None if source.levels is None else str(source.levels),
            },
        )
