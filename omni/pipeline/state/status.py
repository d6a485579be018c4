"""Determine whether each stage of a run is missing, partial, complete or stale.

The status is derived from a stage's own files, so it stays correct after a crash. A new stage needs
a module in `omni.pipeline.stages`, a member of `RunStage`, an entry in `_STAGES`, and a runner in
`omni.pipeline.opening`.
"""

import hashlib
import logging
from collections.abc import Callable, Sequence
from dataclasses import asdict
from enum import StrEnum, auto
from pathlib import Path
from typing import NamedTuple

import torch

from omni.config import Config, to_yaml
from omni.errors import DamagedError
from omni.field.checkpoint import load_checkpoint
from omni.field.motion import MotionField
from omni.field.progress import fit_key, has_same_frames, load_windows, read_fit_progress
from omni.io.tracks.api import Tracks
from omni.io.video.source import VideoSource
from omni.pipeline.state.long_tracks import LongTrackFiles
from omni.runtime.files import write_atomic
from omni.runtime.hashing import digest
from omni.storage.layout import RunPaths
from omni.storage.store import Store
from omni.tracking.edits.corrections import Edit
from omni.tracking.edits.log import EditLog

__all__ = ["LoadedFit", "RunStage", "RunState", "Status", "get_source_record", "hash_supervision"]

log = logging.getLogger(__name__)


class RunStage(StrEnum):
    """A resumable stage that commands can depend on.

    PREPROCESS is all the preprocessing that the settings ask for, except the optical flow of the
    objects' CUTOUTS, which only tracking needs. OBJECTS requires object labels even if the settings
    do not. The FIT reads the LONG_TRACKS, and stays valid without them once it is finished,
    but queries need both.
    """

    PREPROCESS = auto()
    OBJECTS = auto()
    CUTOUTS = auto()
    LONG_TRACKS = auto()
    FIT = auto()


class Status(StrEnum):
    """Status of a stage. A stale stage is damaged or was computed from other inputs."""

    MISSING = auto()
    PARTIAL = auto()
    COMPLETE = auto()
    STALE = auto()


class LoadedFit(NamedTuple):
    """A fitted field, its number of training steps over all windows, and its checkpoint."""

    field: MotionField
    step: int
    checkpoint: Path


class RunState:
    """The files of a run: the status of its stages, and the loading of their results.

    Its methods read the files on every call.

    Attributes:
        paths: Files of the run.
        config: Settings to compare the long tracks and the fit with.
        video: Video to compare the stored frames with. None skips that comparison.
        saved_config: The settings without those that apply only to the current command.
        cache: Results that a `Run` and its views have loaded, until `reload` is called.
    """

    def __init__(self, paths: RunPaths, config: Config, video: VideoSource | None = None):
        self.paths, self.config, self.video, self.saved_config = paths, config, video, config
        self.cache: dict[object, object] = {}

    def reload(self) -> None:
        """Make the run and its views read their files again, after a stage has changed them."""
        self.cache.clear()

    def write_settings(self) -> None:
        """Save `saved_config` to `config.yaml`; raise `OmniError` if it cannot be written."""
        write_atomic(self.paths.config, to_yaml(self.saved_config).encode())

    def status(self, stage: RunStage) -> Status:
        """Return the status of a stage. Its results are stale if a prerequisite is not complete.

        Raises:
            OmniError: The run was written in an unsupported format.
        """
        spec = _STAGES[stage]
        if not spec.output(self.paths).exists():
            return Status.MISSING
        if not all(map(self.is_complete, spec.requires)):
            return Status.STALE
        try:
            return spec.inspect(self)
        except DamagedError:
            return Status.STALE

    def is_complete(self, stage: RunStage) -> bool:
        """Return whether a stage is finished and up to date."""
        return self.status(stage) is Status.COMPLETE

    def list_pending(self, *stages: RunStage) -> list[RunStage]:
        """List the stages that must run to complete the given ones, prerequisites first."""
        pending: list[RunStage] = []
        for stage in stages:
            if not self.is_complete(stage):
                pending += [*self.list_pending(*_STAGES[stage].requires), stage]
        return list(dict.fromkeys(pending))

    def open_store(self) -> Store:
        """Open the preprocessed data, with a warning if some of it is unfinished."""
        store = Store.open(self.paths.folder)
        if store.pending - {"cutouts"}:
            log.warning(
                "preprocessing is unfinished (%s): run `omni preprocess VIDEO -o %s`",
                ", ".join(sorted(store.pending)),
                self.paths.folder,
            )
        return store

    def load_matches(self) -> Tracks | None:
        """Load the tracks imported from another tracker, if there are any."""
        return Tracks.load(self.paths.matches) if self.paths.matches.is_file() else None

    def plan_long_tracks(self, store: Store) -> LongTrackFiles:
        """Return the files of the long tracks that the settings and imported tracks call for."""
        return LongTrackFiles.plan(store, self.config, hash_supervision(self.load_matches()))

    def find_checkpoint(self, edits: Sequence[Edit]) -> Path:
        """Return the checkpoint, which may not exist, to use with the given active edits.

        It is that of the refit if all pins of the refit are among them, and else that of the fit.
        """
        pins = EditLog(self.paths.refit).active if edits else []
        use_refit = pins and set(pins) <= set(edits)
        return (RunPaths(self.paths.refit) if use_refit else self.paths).checkpoint

    def load_fit(self, path: Path, store: Store, device: torch.device) -> LoadedFit | None:
        """Load the checkpoint of the fit or the refit, with a warning unless it is complete.

        Returns:
            The fit, or None if there is no fit of the stored frames.

        Raises:
            OmniError: The checkpoint is damaged or has an unsupported format.
        """
        if not path.is_file():
            return None
        checkpoint, folder = load_checkpoint(path), self.paths.folder
        fitted, problem = None, "belongs to other frames and is not used"
        if has_same_frames(checkpoint, store):
            field, config, step, finished = load_windows(path, checkpoint, store, device)
            fitted = LoadedFit(field, step, path)
            pins = [] if path == self.paths.checkpoint else EditLog(path.parent).active
            key = fit_key(store, self.config, hash_supervision(self.load_matches(), pins))
            if finished and checkpoint["key"] == key:
                return fitted
            problem = "is out of date because its inputs or settings changed"
            if not finished:
                total = config.optim.steps * len(checkpoint["windows"])
                problem = f"is unfinished (step {step} of {total})"
                if field.frames[-1] + 1 < checkpoint["windows"][-1][1]:
                    last = store.timeline.numbers[field.frames[-1]]
                    problem += f" and has no field after frame {last:g}"
        log.warning("the fit of %s %s: run `omni fit %s`", folder, problem, folder)
        return fitted

    def _inspect_store(self) -> Status:
        store = Store(self.paths.folder)
        if self.video is not None:
            current = self.video.fingerprint
            if get_source_record(store.manifest).get("fingerprint", current) != current:
                return Status.STALE
        if store.pending - {"cutouts"}:
            return Status.PARTIAL
        store.check()
        return Status.COMPLETE

    def _inspect_objects(self) -> Status:
        return Status.COMPLETE if Store(self.paths.folder).has("objects") else Status.MISSING

    def _inspect_cutouts(self) -> Status:
        return Status.MISSING if "cutouts" in Store(self.paths.folder).pending else Status.COMPLETE

    def _inspect_long_tracks(self) -> Status:
        files = self.plan_long_tracks(Store(self.paths.folder))
        if not (missing := files.list_missing()):
            return Status.COMPLETE
        return Status.PARTIAL if len(missing) < len(files.windows) else Status.STALE

    def _inspect_fit(self) -> Status:
        store, supervision = Store(self.paths.folder), hash_supervision(self.load_matches())
        step, finished = read_fit_progress(self.paths.checkpoint, store, self.config, supervision)
        return Status.COMPLETE if finished else Status.PARTIAL if step else Status.STALE


class _StageSpec(NamedTuple):
    """A stage's prerequisites, the file that shows it has started, and the check of its results."""

    requires: tuple[RunStage, ...]
    output: Callable[[RunPaths], Path]
    inspect: Callable[[RunState], Status]


_STAGES = {
    RunStage.PREPROCESS: _StageSpec((), lambda paths: paths.manifest, RunState._inspect_store),
    RunStage.OBJECTS: _StageSpec(
        (RunStage.PREPROCESS,), lambda paths: paths.manifest, RunState._inspect_objects
    ),
    RunStage.CUTOUTS: _StageSpec(
        (RunStage.PREPROCESS,), lambda paths: paths.manifest, RunState._inspect_cutouts
    ),
    RunStage.LONG_TRACKS: _StageSpec(
        (RunStage.CUTOUTS,), lambda paths: paths.long_tracks, RunState._inspect_long_tracks
    ),
    RunStage.FIT: _StageSpec(
        (RunStage.CUTOUTS,), lambda paths: paths.checkpoint, RunState._inspect_fit
    ),
}


def hash_supervision(matches: Tracks | None, pins: Sequence[Edit] = ()) -> str:
    """Hash the imported tracks and pins that supervise a fit; return "" if there are none."""
    imported = "" if matches is None else hashlib.sha256(matches.to_bytes()).hexdigest()
    return digest(imported, [asdict(pin) for pin in pins]) if pins else imported


def get_source_record(manifest: object) -> dict:
    """Return the entry of an untrusted manifest that identifies the video, or {} if invalid."""
    source = manifest.get("source") if isinstance(manifest, dict) else None
    return source if isinstance(source, dict) else {}
