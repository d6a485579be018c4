"""The record of the edits that a run's file of tracks holds, which is part of that file."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, NamedTuple

import numpy as np
from pydantic import BaseModel, Field

from omni.runtime.archives import append_array, read_arrays
from omni.runtime.hashing import digest
from omni.storage.layout import RunPaths
from omni.storage.manifest import read_manifest
from omni.storage.report import read_output_record
from omni.tracking.edits.edit import Edit
from omni.tracking.edits.frames import RunFrames
from omni.tracking.edits.identity import list_changed_queries, snap_to_pixels

__all__ = [
    "HeldEdits",
    "has_run_frames",
    "hash_edits",
    "holds_edits",
    "read_held_edits",
    "record_edits",
]

_ARRAY = "edits"
"""Name of the array of the `.npz` file whose text is the record in JSON."""


class HeldEdits(NamedTuple):
    """The effect of the edits on a file of tracks.

    Attributes:
        digest: Result of `hash_edits`.
        corrected: (M, 3) queries (t, y, x) at which positions or visibility have changed.
        num_added: Number of tracks at its end that it holds only because they have an edit.
        selection: Fingerprint of its frames; empty in a file of omni 0.2 or earlier.
    """

    digest: str = ""
    corrected: np.ndarray = np.empty((0, 3), np.float32)
    num_added: int = 0
    selection: str = ""


class _Record(BaseModel):
    edits: list[Edit]
    num_added: Annotated[int, Field(ge=0)]
    selection: str


def hash_edits(edits: Sequence[Edit]) -> str:
    """Hash edits, or return "" if there are none."""
    return digest(list(map(vars, edits))) if edits else ""


def record_edits(
    temporary: Path, path: Path, edits: Sequence[Edit], selection: str, num_added: int = 0
) -> None:
    """Add the record to a file that is about to replace `path`, so that neither can be lost alone.

    Args:
        temporary: Complete `.npz` file of corrected tracks.
        path: The run's file that it becomes.
        edits: The edits that were applied.
        selection: See `HeldEdits`.
        num_added: See `HeldEdits`.
    """
    held = [vars(edit) for edit in _select_edits(edits, path, temporary)]
    record = {"edits": held, "num_added": num_added, "selection": selection}
    append_array(temporary, _ARRAY, np.array(json.dumps(record)))


def read_held_edits(path: Path) -> HeldEdits | None:
    """Return the record of a run's file of tracks, or None if it is lost or the file is damaged."""
    try:
        data = read_arrays(path, (), text=(_ARRAY,), only=(_ARRAY,))
        record = _Record.model_validate_json(str(data[_ARRAY])) if data else None
    except ValueError:
        return None
    if record is not None:
        corrected = list_changed_queries(record.edits)
        return HeldEdits(hash_edits(record.edits), corrected, record.num_added, record.selection)
    if (output := read_output_record(path)).key:  # omni 0.2 kept the record in the report
        return HeldEdits(output.edits, np.reshape(output.corrected, (-1, 3)), output.num_added)
    return None if RunPaths(path.parent).edit_log.exists() else HeldEdits()


def holds_edits(path: Path, edits: Sequence[Edit]) -> bool:
    """Return whether a run's file of tracks holds all of these edits that concern it, and no other.

    Raises:
        OmniError: The file is damaged.
    """
    held = read_held_edits(path)
    return held is not None and held.digest == hash_edits(_select_edits(edits, path, path))


def has_run_frames(path: Path) -> bool:
    """Return whether a run's file of tracks is of the frames that the run has now.

    Raises:
        OmniError: The file or the manifest is damaged.
    """
    frames = RunFrames.from_manifest(read_manifest(path.parent))
    if frames is None:
        return False
    if (held := read_held_edits(path)) and held.selection:
        return held.selection == frames.selection
    numbers = read_arrays(path, (), only=("frame_numbers",)).get("frame_numbers")
    return numbers is None or np.array_equal(numbers, frames.timeline.numbers)


def _select_edits(edits: Sequence[Edit], path: Path, content: Path) -> Sequence[Edit]:
    """Return the edits as they apply to the run's file `path`, whose queries are in `content`."""
    if not edits or path.name != RunPaths(path.parent).dense.name:
        return edits
    names = ("query_points",)
    return snap_to_pixels(edits, read_arrays(content, names, only=names)["query_points"])
