"""All pixels of a frame: their anchors, kept in a folder, and their trajectories in a file.

Letters: R rows of C anchors, T frames or times, H' x W' grid points.
"""

import shutil
import zipfile
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryFile

import numpy as np

from omni.core.tracks import ARRAY_DTYPES, check_times
from omni.errors import OmniError
from omni.geometry.coords import pixel_centers
from omni.runtime.files import atomic_path, make_write_error
from omni.runtime.progress import Progress, no_progress, progress_bar
from omni.storage.lock import lock_run
from omni.storage.stage import Stage
from omni.tracking.anchors import Anchors
from omni.tracking.predictor import TrackPredictor
from omni.tracking.selection.network import Selection
from omni.tracking.selection.nodes import make_node_grid

__all__ = ["open_anchor_stage", "track_anchors", "write_dense"]

AT_ONCE = 4096
"""Anchors that are answered, and marked as finished, together."""

ENTRY = sum(np.dtype(kind).itemsize for kind in (ARRAY_DTYPES["tracks"], *ARRAY_DTYPES.values()))
"""Bytes of one point at one time in the file; `tracks` counts twice, for x and y."""


def open_anchor_stage(folder: Path, key: str, size: tuple[int, int], num_frames: int) -> Stage:
    """The file of anchors in a folder, with what an earlier call has finished.

    It holds `(R, C, T, 7)` x, y, confidence, visibility, sigma and the two sources of `Selection`, and
    is finished row by row.

    Args:
        folder: of one frame's anchors.
        key: hash of what they are computed from.
        size: (h, w) processing size.
        num_frames: T.

    Raises:
        OSError: it cannot be written.
    """
    rows, columns = make_node_grid(size)[0].shape[:2]
    return Stage(folder, key, {"anchors": ((rows, columns, num_frames, 7), np.float32)}, rows)


def track_anchors(
    predictor: TrackPredictor, frame: int, stage: Stage, progress: Progress = no_progress
) -> Anchors:
    """Answer the anchors of a frame among all their candidates, but for those already finished.

    Args:
        predictor: of the run, without anchors.
        frame: whose pixels will be asked for.
        stage: of `open_anchor_stage`.
        progress: counts the anchors.
    """
    grid, _ = make_node_grid(predictor.size)
    columns, values = grid.shape[1], stage.arrays["anchors"]
    # A checksum shows that a row is what was written, not that it was ours to write.
    stage.done &= np.isfinite(values).all((1, 2, 3))
    progress(columns * int(stage.done.sum()))
    try:
        missing = np.flatnonzero(~stage.done)
        for start in range(0, len(missing), max(1, AT_ONCE // columns)):
            rows = missing[start : start + max(1, AT_ONCE // columns)]
            queries = predictor.region.make_queries(frame, grid[rows].reshape(-1, 2))
            found = predictor.select(queries, progress)
            every = np.dstack([found.xy, *found.quality, found.source])
            values[rows] = every.reshape(values[rows].shape)
            for row in rows.tolist():
                stage.mark_done(row)
    finally:
        stage.release()
    flat = np.array(values).reshape(-1, *values.shape[2:])
    confidence, visibility, sigma = np.moveaxis(flat[..., 2:5], -1, 0)
    selected = Selection(
        flat[..., :2], confidence, visibility, sigma, flat[..., 5:].astype(np.uint8)
    )
    return Anchors(frame, selected)


def write_dense(
    predictor: TrackPredictor,
    path: Path,
    frame: float,
    stride: int,
    times: np.ndarray | None = None,
) -> None:
    """Write every grid point's track as (H', W', T, ...) arrays.

    Bands of rows are appended to temporary files in `.NAME.partial` beside `path`, which are then
    packed: never through a memory map, whose pages count as memory, and which kills the process
    when the disk is full.

    Args:
        predictor: of the run.
        path: `.npz` to write, replaced when complete.
        frame: frame of the grid.
        stride: of the grid, original pixels.
        times: times in frames of the trajectories; None: every frame.

    Raises:
        OmniError: the disk is too small, or another process writes the same file.
    """
    rows = len(pixel_centers(predictor.region.extent, stride))
    points = predictor.region.grid_queries(frame, stride).reshape(rows, -1, 3)
    count = predictor.num_frames if times is None else len(check_times(times, predictor.num_frames))
    folder = path.with_name(f".{path.name}.partial")
    try:
        with lock_run(folder):
            _require_space(path, points[..., 0].size * count)
            with atomic_path(path, folder) as temporary:
                _write_bands(predictor, points, times, temporary)
    except OSError as error:
        raise make_write_error(path, error) from None
    finally:
        with suppress(OSError):  # another export's folder is not empty
            folder.rmdir()


def _require_space(path: Path, entries: int) -> None:
    # Twice: the plain arrays, and the archive packed from them.
    needed, free = 2 * ENTRY * entries, shutil.disk_usage(path.parent).free
    if free < needed:
        raise OmniError(
            f"{path} needs {needed / 1e9:.1f} GB while it is written, but only {free / 1e9:.1f} GB "
            "are free there: free some, raise --grid, or choose another folder with -o"
        )


def _write_bands(
    predictor: TrackPredictor, points: np.ndarray, times: np.ndarray | None, path: Path
) -> None:
    """The tracks of a grid of queries (H', W', 3) as an uncompressed `.npz`."""
    with ExitStack() as stack, zipfile.ZipFile(path, "w") as archive:
        files = {name: stack.enter_context(TemporaryFile(dir=path.parent)) for name in ARRAY_DTYPES}
        band = max(1, predictor.chunk // points.shape[1])
        with progress_bar("export", len(points), unit="rows") as bar:
            for some in np.split(points, range(band, len(points), band)):
                part = predictor.tracks(some.reshape(-1, 3), times).to_arrays()
                for name, file in files.items():
                    file.write(part[name].tobytes())
                bar.update(len(some))
        for name, values in (part | {"query_points": points}).items():
            with archive.open(f"{name}.npy", "w", force_zip64=True) as member:
                if name in files:
                    shape = (*points.shape[:2], *values.shape[1:])
                    header = {"descr": ARRAY_DTYPES[name], "fortran_order": False, "shape": shape}
                    np.lib.format.write_array_header_1_0(member, header)
                    files[name].seek(0)
                    shutil.copyfileobj(files[name], member)
                else:
                    np.lib.format.write_array(member, values, allow_pickle=False)
