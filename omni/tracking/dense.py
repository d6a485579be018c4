"""Track all pixels of a frame: cache its anchors on disk and stream the tracks to a file.

An anchor is a grid point that the full tracker has tracked, and from which nearby pixels are
interpolated.

Shapes: R x C anchors, H' x W' grid points, T frames or times.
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

ANCHORS_PER_BATCH = 4096
"""Number of anchors tracked between two saves."""

BYTES_PER_POSITION = sum(
    np.dtype(kind).itemsize for kind in (ARRAY_DTYPES["tracks"], *ARRAY_DTYPES.values())
)
"""File size of one point at one time; `tracks` counts twice, for x and y."""


def open_anchor_stage(folder: Path, key: str, size: tuple[int, int], num_frames: int) -> Stage:
    """Open or create the resumable cache of one frame's anchors.

    Its (R, C, T, 7) array is filled row by row with the fields of `Selection`: x, y, confidence,
    visibility, sigma and two sources.

    Args:
        folder: Folder for this frame's anchors.
        key: Hash of the inputs and settings. Rows saved under another key are discarded.
        size: Processing size (h, w).
        num_frames: Number of frames in the video.

    Raises:
        OSError: The folder is not writable.
    """
    rows, columns = make_node_grid(size)[0].shape[:2]
    return Stage(folder, key, {"anchors": ((rows, columns, num_frames, 7), np.float32)}, rows)


def track_anchors(
    predictor: TrackPredictor, frame: int, stage: Stage, progress: Progress = no_progress
) -> Anchors:
    """Track the anchors of a frame, skipping the rows that are already cached.

    Args:
        predictor: Track predictor without anchors.
        frame: Index of the query frame.
        stage: Cache returned by `open_anchor_stage`.
        progress: Called with the number of newly finished anchors.
    """
    grid, _ = make_node_grid(predictor.size)
    columns, values = grid.shape[1], stage.arrays["anchors"]
    # A crafted file can have valid checksums, so check the values too.
    stage.done &= np.isfinite(values).all((1, 2, 3))
    progress(columns * int(stage.done.sum()))
    try:
        missing = np.flatnonzero(~stage.done)
        for start in range(0, len(missing), max(1, ANCHORS_PER_BATCH // columns)):
            rows = missing[start : start + max(1, ANCHORS_PER_BATCH // columns)]
            queries = predictor.region.make_queries(frame, grid[rows].reshape(-1, 2))
            batch = predictor.select(queries, progress)
            packed = np.dstack([batch.xy, *batch.quality, batch.source])
            values[rows] = packed.reshape(values[rows].shape)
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
    """Write the tracks of a pixel grid to an `.npz` file of (H', W', T, ...) arrays.

    Bands of rows are appended to temporary files in `.NAME.partial` next to `path` and then packed.
    A memory map is avoided because its pages count as used memory and a full disk would kill the
    process.

    Args:
        predictor: Track predictor.
        path: Output file, replaced only once it is complete.
        frame: Query time of the grid, in frames.
        stride: Grid spacing in original pixels.
        times: (T,) times in frames. Defaults to every frame.

    Raises:
        OmniError: The file cannot be written, the disk is full, or another process is writing it.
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
        with suppress(OSError):  # not empty if another export is using it
            folder.rmdir()


def _require_space(path: Path, num_positions: int) -> None:
    """Raise `OmniError` if the disk has no room for an export of `num_positions` positions."""
    # The temporary arrays and the packed archive exist at the same time.
    needed, free = 2 * BYTES_PER_POSITION * num_positions, shutil.disk_usage(path.parent).free
    if free < needed:
        raise OmniError(
            f"{path} needs {needed / 1e9:.1f} GB while it is written, but only {free / 1e9:.1f} GB "
            "are free there: free disk space, increase --grid, or choose another folder with -o"
        )


def _write_bands(
    predictor: TrackPredictor, points: np.ndarray, times: np.ndarray | None, path: Path
) -> None:
    """Track a grid of queries (H', W', 3) band by band and write an uncompressed `.npz`."""
    with ExitStack() as stack, zipfile.ZipFile(path, "w") as archive:
        files = {name: stack.enter_context(TemporaryFile(dir=path.parent)) for name in ARRAY_DTYPES}
        band_rows = max(1, predictor.chunk // points.shape[1])
        with progress_bar("export", len(points), unit="rows") as bar:
            for band in np.split(points, range(band_rows, len(points), band_rows)):
                arrays = predictor.tracks(band.reshape(-1, 3), times).to_arrays()
                for name, file in files.items():
                    file.write(arrays[name].tobytes())
                bar.update(len(band))
        for name, values in (arrays | {"query_points": points}).items():
            with archive.open(f"{name}.npy", "w", force_zip64=True) as member:
                if name in files:
                    shape = (*points.shape[:2], *values.shape[1:])
                    header = {"descr": ARRAY_DTYPES[name], "fortran_order": False, "shape": shape}
                    np.lib.format.write_array_header_1_0(member, header)
                    files[name].seek(0)
                    shutil.copyfileobj(files[name], member)
                else:
                    np.lib.format.write_array(member, values, allow_pickle=False)
