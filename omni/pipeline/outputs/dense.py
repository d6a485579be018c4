"""Stream dense tracks to a file, resumably and with bounded memory.

Blocks of tracks are stored with their checksums in the folder `.NAME.partial` next to the output,
and are converted to its format once all are finished. Manual corrections and a transform are
applied only then, so the stored blocks never depend on them.
"""

import hashlib
import logging
import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

import numpy as np

import omni
from omni.errors import OmniError
from omni.geometry.queries import check_times
from omni.io.tracks.api import Tracks
from omni.io.tracks.data import ARRAY_DTYPES, COMPACT_DTYPES, cast_array
from omni.io.tracks.registry import check_replaceable, find_format
from omni.pipeline.run import Run
from omni.runtime.files import (
    atomic_path,
    format_bytes,
    make_write_error,
    remove,
    require_disk_space,
)
from omni.runtime.memory import release_pages
from omni.runtime.progress import progress_bar
from omni.runtime.threads import chunk_slices
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.partial import PartialStage
from omni.storage.stage import DENSE
from omni.tracking.grid import Grid
from omni.tracking.predictor import TrackPredictor
from omni.tracking.schedule import Block

__all__ = ["write_dense"]

POSITIONS_PER_BATCH = 1 << 19
"""Number of positions, counted in every frame of the video, that are transformed at once."""

QUERY_BYTES = 12

log = logging.getLogger(__name__)


def write_dense(
    run: Run,
    grid: Grid,
    path: Path,
    exact: bool = False,
    times: np.ndarray | None = None,
    transform: Callable[[Tracks], Tracks] | None = None,
    all_arrays: bool = False,
    finish: Callable[[Path], None] = lambda _: None,
    **options: Any,
) -> None:
    """Track the points of a grid and save them; see `omni.export` for the arguments.

    Logs the size first. The blocks of an interrupted call are reused if nothing that determines
    them has changed. `finish` is called with the complete file, before it gets its name.

    Raises:
        OmniError: The file cannot be written, the disk is full, or another process is writing it.
    """
    store = run.store
    predictor = run.pixel_predictor(grid.stride, exact=exact)
    times = check_times(store.timeline.times if times is None else times, store.num_frames)
    file_format = find_format(path, options.get("format", ""))
    all_arrays = all_arrays or options.get("min_confidence") is not None
    dtypes = ARRAY_DTYPES if all_arrays or file_format.dense_arrays == "all" else COMPACT_DTYPES
    steps: list[Callable[[Tracks], Tracks]] = []
    staged_times = times
    staged_dtypes = dtypes
    if predictor.corrections.edits:  # they need every frame and every array
        staged_times = np.union1d(store.timeline.times, times)
        staged_dtypes = ARRAY_DTYPES
        columns = np.searchsorted(staged_times, times)
        steps.append(lambda batch: predictor.apply_corrections(batch).select_times(columns))
    if transform:
        steps.append(partial(_keep_shape, transform))
    blocks: list[Block] = []
    checksums: list[str] = []
    count = 0
    for frame, points in grid:
        if run.scene.blank_frames[round(frame)]:
            number = store.timeline.numbers[round(frame)]
            log.warning("frame %.0f is blank, so its pixels are lost: use another --frame", number)
        blocks += predictor.uncorrected.plan(points, staged_times, count)
        checksums.append(hashlib.sha256(points.tobytes()).hexdigest())
        count += len(points)
    layout = _lay_out(staged_dtypes, count, len(staged_times))
    num_bytes = _count_bytes(_lay_out(dtypes, count, len(times))) + QUERY_BYTES * count
    output_bytes = max(num_bytes, file_format.position_bytes * count * len(times))
    log.info(
        "%s: %s tracks from %d frame%s at %d times, %s of arrays%s",
        path,
        f"{count:,}",
        len(checksums),
        "s" if len(checksums) > 1 else "",
        len(times),
        format_bytes(output_bytes),
        " before compression" if options.get("compress") else "",
    )
    refined = predictor.uncorrected.is_refined
    request = checksums, staged_times.tolist(), grid.stride, exact, refined, run.config.output.chunk
    key = DENSE.key(run.keys, run.config, omni.__version__, request)
    folder = path.with_name(f".{path.name}.partial")
    try:
        with lock_run(folder):
            staged_bytes = _count_bytes(layout) + QUERY_BYTES * count
            _require_space(path, folder, staged_bytes + bool(steps) * num_bytes + output_bytes)
            stage = PartialStage(folder, key, layout, [_index_block(block) for block in blocks])
            try:
                queries = _map_batches(({"": points} for _, points in grid), folder)[""]
                _track_blocks(predictor.uncorrected, queries, staged_times, blocks, stage)
                check_replaceable(path, options.get("format", ""))
                timeline = store.timeline.at(staged_times)
                with atomic_path(path, folder) as temporary:
                    _transform_batches(
                        Tracks.from_fields(
                            **stage.arrays,
                            query_points=queries,
                            size=store.video_size,
                            timeline=timeline,
                            refined=refined,
                            raster=predictor.uncorrected.raster,
                        ),
                        steps,
                        dtypes,
                        folder,
                    ).save(temporary, **options)
                    finish(temporary)
            finally:
                stage.release()
            stage.remove_resume_files()
            for file in folder.glob("*.partial.npy"):
                remove(file)
    except OSError as error:
        raise make_write_error(path, error) from None
    finally:
        with suppress(OSError):
            # Any other file belongs to an unfinished export, or to one that is running.
            if set(folder.iterdir()) <= {RunPaths(folder).lock}:
                RunPaths(folder).lock.unlink(missing_ok=True)
                folder.rmdir()


def _lay_out(dtypes: Mapping[str, str], count: int, num_times: int) -> dict[str, tuple]:
    """Return the shape and the dtype of each array of some tracks, by name."""
    shape = count, num_times
    return {
        name: ((*shape, 2) if name == "tracks" else shape, kind) for name, kind in dtypes.items()
    }


def _count_bytes(layout: dict[str, tuple]) -> int:
    return sum(math.prod(shape) * np.dtype(kind).itemsize for shape, kind in layout.values())


def _index_block(block: Block) -> tuple[slice, slice | np.ndarray]:
    """Return the index of a block in the arrays. Consecutive times are faster as a slice."""
    first, last = block.columns[[0, -1]].tolist()
    consecutive = last - first + 1 == len(block.columns)
    return block.rows, slice(first, last + 1) if consecutive else block.columns


def _track_blocks(
    predictor: TrackPredictor,
    queries: np.ndarray,
    times: np.ndarray,
    blocks: list[Block],
    stage: PartialStage,
) -> None:
    """Fill the blocks of `stage` that are not done yet."""
    if stage.done.any():
        log.info("resuming: %d of %d blocks are done", stage.done.sum(), len(stage.done))
    pending = np.flatnonzero(~stage.done).tolist()
    with progress_bar("dense tracks", len(queries), unit="tracks") as bar:
        bar.update(sum(blocks[k].size for k in np.flatnonzero(stage.done)) // max(len(times), 1))
        for k, tracks in predictor.compute(
            queries, times, [blocks[k] for k in pending], bar.update
        ):
            values = predictor.to_arrays(tracks, stage.arrays)
            index = _index_block(blocks[pending[k]])
            for name, array in stage.arrays.items():
                array[index] = cast_array(values[name], array.dtype)
            stage.mark_done(pending[k])
            stage.flush()
            release_pages([queries])


def _transform_batches(
    tracks: Tracks,
    steps: list[Callable[[Tracks], Tracks]],
    dtypes: Mapping[str, str],
    folder: Path,
) -> Tracks:
    """Apply functions, if any, and return the arrays `dtypes` mapped from files in `folder`."""
    if not steps:
        return tracks
    count, num_times = tracks.visible.shape
    names = {**dtypes, "query_points": "<f4"}
    batch = tracks

    def transform() -> Iterator[dict[str, np.ndarray]]:
        nonlocal batch
        for rows in chunk_slices(count, max(1, POSITIONS_PER_BATCH // max(num_times, 1))):
            batch = tracks.subset(rows)
            for step in steps:
                batch = step(batch)
            yield {name: cast_array(getattr(batch, name), kind) for name, kind in names.items()}
            bar.update(len(batch.tracks))
            release_pages(tracks.arrays.values())

    with progress_bar("transforming", count, unit="tracks") as bar:
        mapped: dict[str, Any] = _map_batches(transform(), folder)
    # The transform may have changed the size or the timeline.
    return Tracks.from_fields(
        **mapped,
        size=batch.size,
        timeline=batch.timeline,
        refined=batch.refined,
        raster=batch.raster,
    )


def _keep_shape(transform: Callable[[Tracks], Tracks], tracks: Tracks) -> Tracks:
    """Apply a transform; raise `OmniError` if it changes the number of tracks or times."""
    result = transform(tracks)
    if result.tracks.shape != tracks.tracks.shape:
        raise OmniError(
            f"transform changed tracks of shape {tracks.tracks.shape} to {result.tracks.shape}: it "
            "must keep their number and times"
        )
    return result


def _map_batches(batches: Iterable[dict[str, np.ndarray]], folder: Path) -> dict[str, np.ndarray]:
    """Concatenate arrays by name in temporary files, and map these into memory."""
    with ExitStack() as stack:
        files: dict[str, Any] = defaultdict(lambda: stack.enter_context(TemporaryFile(dir=folder)))
        last: dict[str, np.ndarray] = {}
        for last in batches:
            for name, values in last.items():
                files[name].write(values.tobytes())
        for file in files.values():
            file.flush()
        return {
            name: np.memmap(files[name], values.dtype, mode="r").reshape(-1, *values.shape[1:])
            for name, values in last.items()
        }


def _require_space(path: Path, folder: Path, num_bytes: int) -> None:
    """Raise `OmniError` unless `num_bytes` fit on the disk, counting stored batches as free."""
    reserved = sum(file.stat().st_size for file in folder.glob("*.partial.npy"))
    advice = "increase --grid or --every, or choose another folder with -o"
    require_disk_space(folder, num_bytes - reserved, f"writing {path}", advice)
