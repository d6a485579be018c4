"""Stream dense tracks to a file, resumably and with bounded memory.

Batches of tracks are stored with their checksums in the folder `.NAME.partial` next to the output,
and are converted to its format once all are finished.
"""

import hashlib
import logging
import math
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np

from omni import __version__
from omni.core.tracks import ARRAY_DTYPES, check_times
from omni.errors import OmniError
from omni.io.tracks.api import Tracks
from omni.io.tracks.registry import check_replaceable
from omni.pipeline.grid import Grid
from omni.pipeline.run import Run
from omni.preprocess.cost import format_bytes
from omni.runtime.files import atomic_path, make_write_error, remove
from omni.runtime.hashing import digest, digest_files
from omni.runtime.progress import progress_bar
from omni.runtime.provenance import code_revision
from omni.runtime.threads import chunk_slices
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.stage import Stage
from omni.tracking.selection.network import SELECTOR_WEIGHTS_PATH

__all__ = ["DENSE_NAME", "warn_if_outdated", "write_dense"]

DENSE_NAME = "dense.npz"
"""File in the run folder that `omni optimize --dense` writes."""

POSITIONS_PER_BATCH = 1 << 19
"""Number of positions, counted in every frame of the video, that are tracked between two saves."""

log = logging.getLogger(__name__)


def write_dense(
    run: Run,
    grid: Grid,
    path: Path,
    exact: bool = False,
    times: np.ndarray | None = None,
    stabilize: bool = False,
    **options: Any,
) -> None:
    """Track the points of a grid and save them; see `export` for the arguments.

    Logs the size first. The batches of an interrupted call are reused if nothing that determines
    them has changed.

    Raises:
        OmniError: The file cannot be written, the disk is full, or another process is writing it.
    """
    num_frames = run.store.num_frames
    times = check_times(np.arange(num_frames) if times is None else times, num_frames)
    batch_size = max(1, POSITIONS_PER_BATCH // max(num_frames, len(times)))
    starts, checksums = [0], []
    for _, points in grid:
        for rows in chunk_slices(len(points), batch_size):
            starts.append(starts[-1] + len(points[rows]))
        checksums.append(hashlib.sha256(points.tobytes()).hexdigest())
    shape = starts[-1], len(times)
    layout: dict[str, tuple] = {name: (shape, dtype) for name, dtype in ARRAY_DTYPES.items()}
    layout |= {"tracks": ((*shape, 2), np.float32), "query_points": ((shape[0], 3), np.float32)}
    num_bytes = sum(math.prod(sides) * np.dtype(kind).itemsize for sides, kind in layout.values())
    log.info(
        "%s: %s tracks from %d frame%s at %d times, %s of arrays",
        *(path, f"{shape[0]:,}", len(checksums), "s" * (len(checksums) > 1), len(times)),
        format_bytes(num_bytes),
    )
    key = digest(_describe_tracker(run), checksums, starts, times.tolist(), exact, stabilize)
    folder = path.with_name(f".{path.name}.partial")
    try:
        with lock_run(folder):
            _require_space(path, folder, num_bytes)
            stage = Stage(folder, key, layout, starts)
            try:
                _track_batches(run, grid, stage, batch_size, exact, times, stabilize)
                check_replaceable(path, options.get("format", ""))
                with atomic_path(path, folder) as temporary:
                    size, timeline = run.store.video_size, run.store.timeline.at(times)
                    arrays: dict[str, Any] = stage.arrays
                    Tracks(**arrays, size=size, timeline=timeline).save(temporary, **options)
            finally:
                stage.release()
            stage.remove_resume_files()
            for file in folder.glob("*.partial.npy"):
                remove(file)
    except OSError as error:
        raise make_write_error(path, error) from None
    finally:
        with suppress(OSError):  # not empty if the export is unfinished
            folder.rmdir()


def warn_if_outdated(run: Run) -> None:
    """Warn if a run has the file `DENSE_NAME`, and it is older than its preprocessing or fit."""
    if not (path := run.folder / DENSE_NAME).is_file():
        return
    sources = [*map(run.store.file, run.store.manifest["stages"]), run.paths.matches]
    written = path.stat().st_mtime
    if any(f.is_file() and f.stat().st_mtime > written for f in [*sources, run.checkpoint]):
        log.warning(
            "%s is from an earlier state of the run, whose frames, inputs or fit have changed: "
            "write it again with `omni optimize --dense`",
            path,
        )


def _describe_tracker(run: Run) -> list[object]:
    """List the code, settings and files that determine a run's tracks."""
    windows = sorted(RunPaths(run.checkpoint.parent).windows.glob("*.pt"))
    checkpoints = [run.checkpoint, *windows] if run.fitted else []
    return [
        __version__,
        code_revision(),
        [run.store.manifest[part] for part in ("stages", "video")],
        vars(run.config.tracking),
        run.config.output.source,
        repr(run.predictor.corrections.edits),
        digest_files(*checkpoints, run.paths.matches, SELECTOR_WEIGHTS_PATH),
    ]


def _track_batches(
    run: Run,
    grid: Grid,
    stage: Stage,
    batch_size: int,
    exact: bool,
    times: np.ndarray,
    stabilize: bool,
) -> None:
    """Fill the batches of `stage` that are not done yet."""
    if stage.done.any():
        log.info("resuming: %d of %d batches are done", stage.done.sum(), len(stage.done))
    transforms = run.transforms() if stabilize else None
    batch = start = 0
    with progress_bar("dense tracks", len(stage.arrays["tracks"]), unit="tracks") as bar:
        for frame, points in grid:
            tracker = run.pixel_predictor(frame, grid.stride, exact)
            for rows in chunk_slices(len(points), batch_size):
                queries = points[rows]
                if stage.done[batch]:
                    bar.update(len(queries))
                else:
                    tracks = tracker.tracks(queries, times, bar.update)
                    tracks = tracks if transforms is None else transforms.apply_to_tracks(tracks)
                    for name in stage.arrays:
                        stage.arrays[name][start : start + len(queries)] = getattr(tracks, name)
                    stage.mark_done(batch)
                    stage.flush()
                batch, start = batch + 1, start + len(queries)


def _require_space(path: Path, folder: Path, num_bytes: int) -> None:
    """Raise `OmniError` unless the batches and the finished file fit on the disk together."""
    reserved = sum(file.stat().st_size for file in folder.glob("*.partial.npy"))
    free = shutil.disk_usage(folder).free + reserved
    if free < 2 * num_bytes:
        raise OmniError(
            f"{path} needs {format_bytes(2 * num_bytes)} while it is written, but only "
            f"{format_bytes(free)} are free there: free disk space, increase --grid or --every, "
            "or choose another folder with -o"
        )
