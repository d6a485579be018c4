"""Stream dense tracks to a file, resumably and with bounded memory.

Batches of tracks are stored with their checksums in the folder `.NAME.partial` next to the output,
and are converted to its format once all are finished. A transform is applied only then, so the
stored batches never depend on it.
"""

import hashlib
import logging
import math
import shutil
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

import numpy as np

from omni import __version__
from omni.correspondences.selection.network import SELECTOR_WEIGHTS_PATH
from omni.errors import OmniError
from omni.geometry.tracks import ARRAY_DTYPES, COMPACT_DTYPES, cast_array, check_times
from omni.io.tracks.api import Tracks
from omni.io.tracks.registry import check_replaceable, find_format
from omni.pipeline.inputs.grid import Grid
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

__all__ = ["write_dense"]

POSITIONS_PER_BATCH = 1 << 19
"""Number of positions, counted in every frame of the video, that are tracked between two saves."""

log = logging.getLogger(__name__)


def write_dense(
    run: Run,
    grid: Grid,
    path: Path,
    exact: bool = False,
    times: np.ndarray | None = None,
    transform: Callable[[Tracks], Tracks] | None = None,
    all_arrays: bool = False,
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
    file_format = find_format(path, options.get("format", ""))
    dtypes = ARRAY_DTYPES if all_arrays or file_format.dense_arrays == "all" else COMPACT_DTYPES
    layout: dict[str, tuple] = {name: (shape, dtype) for name, dtype in dtypes.items()}
    layout |= {"tracks": ((*shape, 2), np.float32), "query_points": ((shape[0], 3), np.float32)}
    num_bytes = sum(math.prod(sides) * np.dtype(kind).itemsize for sides, kind in layout.values())
    output_bytes = max(num_bytes, file_format.position_bytes * math.prod(shape))
    log.info(
        "%s: %s tracks from %d frame%s at %d times, %s of arrays",
        *(path, f"{shape[0]:,}", len(checksums), "s" * (len(checksums) > 1), len(times)),
        format_bytes(output_bytes),
    )
    key = digest(_describe_tracker(run), checksums, starts, times.tolist(), exact)
    folder = path.with_name(f".{path.name}.partial")
    try:
        with lock_run(folder):
            _require_space(path, folder, (2 if transform else 1) * num_bytes + output_bytes)
            stage = Stage(folder, key, layout, starts)
            try:
                _track_batches(run, grid, stage, batch_size, exact, times)
                check_replaceable(path, options.get("format", ""))
                with atomic_path(path, folder) as temporary:
                    size, timeline = run.store.video_size, run.store.timeline.at(times)
                    _transform_batches(
                        Tracks.from_fields(**stage.arrays, size=size, timeline=timeline),
                        transform,
                        batch_size,
                        folder,
                    ).save(temporary, **options)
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


def _describe_tracker(run: Run) -> list[object]:
    """List the code, settings and files that determine a run's tracks."""
    checkpoints = []
    if fitted := run.fitted:
        windows = RunPaths(fitted.checkpoint.parent).windows.glob("*.pt")
        checkpoints = [fitted.checkpoint, *sorted(windows)]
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
) -> None:
    """Fill the batches of `stage` that are not done yet."""
    if stage.done.any():
        log.info("resuming: %d of %d batches are done", stage.done.sum(), len(stage.done))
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
                    for name, array in stage.arrays.items():
                        values = cast_array(getattr(tracks, name), array.dtype)
                        array[start : start + len(queries)] = values
                    stage.mark_done(batch)
                    stage.flush()
                batch, start = batch + 1, start + len(queries)


def _transform_batches(
    tracks: Tracks, transform: Callable[[Tracks], Tracks] | None, batch_size: int, folder: Path
) -> Tracks:
    """Apply a transform, if any, and return the result mapped from temporary files in `folder`."""
    if transform is None:
        return tracks
    arrays, count = tracks.arrays | {"query_points": tracks.query_points}, len(tracks.tracks)
    with ExitStack() as stack, progress_bar("transforming", count, unit="tracks") as bar:
        files = {name: stack.enter_context(TemporaryFile(dir=folder)) for name in arrays}
        for rows in chunk_slices(count, batch_size):
            batch = transform(tracks.subset(rows))
            if batch.tracks.shape != (shape := tracks.tracks[rows].shape):
                raise OmniError(
                    f"transform changed tracks of shape {shape} to {batch.tracks.shape}: it must "
                    "keep their number and times"
                )
            for name, array in arrays.items():
                files[name].write(cast_array(getattr(batch, name), array.dtype).tobytes())
            bar.update(len(batch.tracks))
        mapped: dict[str, Any] = {
            name: np.memmap(files[name], array.dtype, "r", shape=array.shape)
            for name, array in arrays.items()
        }
    # The transform may have changed the size or the timeline.
    return replace(batch, **mapped, compact=tracks.compact)


def _require_space(path: Path, folder: Path, num_bytes: int) -> None:
    """Raise `OmniError` unless `num_bytes` fit on the disk, counting stored batches as free."""
    reserved = sum(file.stat().st_size for file in folder.glob("*.partial.npy"))
    free = shutil.disk_usage(folder).free + reserved
    if free < num_bytes:
        raise OmniError(
            f"{path} needs {format_bytes(num_bytes)} while it is written, but only "
            f"{format_bytes(free)} are free there: free disk space, increase --grid or --every, "
            "or choose another folder with -o"
        )
