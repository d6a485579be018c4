"""Read a run's file of tracks with the current corrections, whichever it was written with."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from omni.io.tracks.api import Tracks
from omni.io.tracks.data import cast_array
from omni.pipeline.own_tracks import add_edited_queries, read_saved_queries
from omni.pipeline.run import Run
from omni.runtime.memory import require_memory
from omni.storage.report import read_output_record
from omni.tracking.edits.identity import match_query

__all__ = ["read_current_tracks"]


def read_current_tracks(run: Run, path: Path) -> Tracks:
    """Load `tracks.npz`, `chains.npz` or `dense.npz` as it would be written now.

    Only the tracks that a correction changes, or had changed in the file, are computed.

    Args:
        run: The run, or a view of it such as `run.uncorrected()`.
        path: One of its files of tracks.

    Raises:
        OmniError: The file is unreadable, or too large to be corrected in memory.
    """
    record = read_output_record(path)
    tracks = Tracks.load(path)
    tracks = tracks.subset(slice(len(tracks.tracks) - record.num_added))
    if path.name == run.paths.unfitted_tracks.name:
        run = run.without_fit()

    is_outdated = np.zeros(len(tracks.tracks), bool)
    for t, y, x in [*record.corrected, *run.corrections.list_changed_queries().tolist()]:
        is_outdated |= match_query(tracks.query_points, (t, y, x))
    if is_outdated.any():
        tracks = _track_again(run, tracks, is_outdated, path)
    if path.name == run.paths.dense.name:  # it holds a grid of pixels, and nothing else
        return tracks

    points, names = add_edited_queries(run, tracks.query_points, _list_given_names(run, tracks))
    if len(added := points[len(tracks.tracks) :]):
        tracks = Tracks.concatenate([tracks, run.predictor.tracks(added)])
    return tracks.with_names(names)


def _track_again(run: Run, tracks: Tracks, rows: np.ndarray, path: Path) -> Tracks:
    """Return a copy of tracks in which those of an (N,) mask are recomputed."""
    num_bytes = sum(values.nbytes for values in tracks.arrays.values())
    advice = f"write it again with `omni optimize {run.folder}`"
    require_memory(num_bytes, f"correcting {path}", advice)
    new = run.predictor.tracks(tracks.query_points[rows])
    arrays: dict[str, Any] = {name: np.array(values) for name, values in tracks.arrays.items()}
    for name, values in arrays.items():
        values[rows] = cast_array(new.arrays[name], values.dtype)
    return replace(tracks, refined=tracks.refined and new.refined, **arrays)


def _list_given_names(run: Run, tracks: Tracks) -> list[str] | None:
    """Return the names that stored tracks have without any edit."""
    if tracks.point_names is None:
        return None
    saved = read_saved_queries(run)
    if saved is None:
        return None
    is_same = np.array_equal(saved.points, tracks.query_points)
    return saved.names if is_same else list(tracks.point_names.tolist())
