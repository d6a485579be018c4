"""Tell whether an output in the run folder is up to date; see `omni.storage.stage`."""

from pathlib import Path

import omni
from omni.pipeline.run import Run
from omni.runtime.hashing import digest
from omni.storage.report import read_output_key, record_output
from omni.storage.stage import Stage

__all__ = ["has_tracks", "hash_output", "record_tracks"]


def hash_output(run: Run, stage: Stage, *request: object) -> str:
    """Return the key of a stage, and a hash of the fit in use, the release and the request."""
    fit = run.fitted and (run.fitted.key, run.fitted.step)
    return f"{stage.key(run.store.keys, run.config)}-{digest(fit, omni.__version__, request)}"


def has_tracks(run: Run, path: Path, stage: Stage, request: object) -> bool:
    """Return whether a file is as `record_tracks` left it, and would not come out better now."""
    if (key := read_output_key(path)) == hash_output(run, stage, request, False):
        return True
    return key == hash_output(run, stage, request, True) and _misses_video(run)


def record_tracks(run: Run, path: Path, stage: Stage, request: object) -> None:
    """Record the key of a file of tracks; raise `OmniError` if the report cannot be written."""
    record_output(path, hash_output(run, stage, request, _misses_video(run)))


def _misses_video(run: Run) -> bool:
    predictor = run.predictor.sparse
    return predictor.load_refiner() is not predictor.refiner
