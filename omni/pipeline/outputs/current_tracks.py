"""Read a run's file of tracks with the current corrections, whichever it was written with."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from omni.errors import OmniError
from omni.io.tracks.api import Tracks
from omni.io.tracks.data import cast_array
from omni.pipeline.own_tracks import add_edited_queries, read_saved_queries
from omni.pipeline.run import Run
from omni.runtime.memory import require_memory
from omni.tracking.edits.held import read_held_edits
from omni.tracking.edits.identity import list_changed_queries, match_query, snap_to_pixels

__all__ = ["read_current_tracks"]


def read_current_tracks(run: Run, path: Path) -> Tracks:
    """Load `tracks.npz`, `chains.npz` or `dense.npz` as it would be written now.

    Only the tracks that a correction changes, or had changed in the file, are computed.

    Args:
        run: The run, or a view of it such as `run.uncorrected()`.
        path: One of its files of tracks, for which `has_run_frames` holds.

    Raises:
        OmniError: The file is unreadable, or too large to be corrected.
    """
    held = read_held_edits(path)
    is_dense = path.name == run.paths.dense.name
    if held is None and is_dense:
        raise OmniError(
            f"{path} does not record which manual corrections it holds: write it again with "
            f"`omni optimize {run.folder}`"
        )
    tracks = Tracks.load(path)
    count = len(tracks.tracks) - held.num_added if held else _count_given(run, tracks)
    tracks = tracks.subset(slice(count))
    if path.name == run.paths.unfitted_tracks.name:
        run = run.without_fit()

    edits = run.corrections.edits
    changed = list_changed_queries(
        snap_to_pixels(edits, tracks.query_points) if is_dense else edits
    )
    is_outdated = np.full(len(tracks.tracks), held is None)
    for t, y, x in [*(held.corrected if held else ()), *changed]:
        is_outdated |= match_query(tracks.query_points, (t, y, x))
    if is_outdated.any():
        predictor = run.pixel_predictor(exact=True) if is_dense else run.predictor
        new = predictor.tracks(tracks.query_points[is_outdated])
        tracks = _replace_rows(tracks, is_outdated, new, path)
    if is_dense:  # it holds a grid of pixels, and nothing else
        return tracks

    names = None  # those that the tracks have without any edit
    if tracks.point_names is not None and (saved := read_saved_queries(run)):
        is_same = np.array_equal(saved.points, tracks.query_points)
        names = saved.names if is_same else tracks.point_names.tolist()
    points, names = add_edited_queries(run, tracks.query_points, names)
    if len(added := points[len(tracks.tracks) :]):
        tracks = Tracks.concatenate([tracks, run.predictor.tracks(added)])
    return tracks.with_names(names)


def _count_given(run: Run, tracks: Tracks) -> int:
    """Count the tracks that no edit has added, in a file that has no record of it."""
    saved = read_saved_queries(run)
    given = run.queries() if saved is None else saved.points
    is_same = np.array_equal(given, tracks.query_points[: len(given)])
    return len(given if is_same else tracks.tracks)


def _replace_rows(tracks: Tracks, rows: np.ndarray, new: Tracks, path: Path) -> Tracks:
    """Return a copy of the tracks of a file in which those of an (N,) mask are new."""
    num_bytes = sum(values.nbytes for values in tracks.arrays.values())
    advice = f"write it again with `omni optimize {path.parent}`"
    require_memory(num_bytes, f"correcting {path}", advice)
    arrays: dict[str, Any] = {name: np.array(values) for name, values in tracks.arrays.items()}
    for name, values in arrays.items():
        values[rows] = cast_array(new.arrays[name], values.dtype)
    return replace(tracks, refined=tracks.refined and new.refined, **arrays)
