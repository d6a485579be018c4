"""The run's own tracks: its saved queries or else its grid, and every track that has an edit.

These are what the run's `tracks.npz` holds, what a plain export writes, and what the viewer lists.
"""

from collections.abc import Sequence
from contextlib import suppress

import numpy as np

from omni.errors import OmniError
from omni.pipeline.run import Run
from omni.tracking.edits import saved_queries
from omni.tracking.edits.saved_queries import NamedQueries

__all__ = ["NamedQueries", "add_edited_queries", "name_queries", "read_saved_queries"]


def read_saved_queries(run: Run) -> NamedQueries | None:
    """Return the points that the run was asked to track, or None if it tracks its default grid.

    Raises:
        OmniError: The points are invalid, or their file is gone and the run has not tracked them.
    """
    return saved_queries.read_saved_queries(run.folder, run.edits.frames)


def add_edited_queries(
    run: Run, points: np.ndarray, names: Sequence[str] | None = None
) -> NamedQueries:
    """Append the edited tracks that are not among (N, 3) queries, and apply the edited names.

    The N queries keep their rows, even if they were rejected.
    """
    corrections = run.corrections
    complete = np.concatenate([points, corrections.list_other_queries(points)], dtype=np.float32)
    given = list(names or [""] * len(points))
    given += [""] * (len(complete) - len(points))
    edited = corrections.get_labels("name", complete)
    return NamedQueries(complete, [new or old for new, old in zip(edited, given, strict=True)])


def name_queries(run: Run, points: np.ndarray) -> list[str]:
    """Return the name that each query (N, 3) has among the run's own tracks, or else ""."""
    names = run.corrections.get_labels("name", points)
    with suppress(OmniError):  # these points do not depend on the saved ones
        if (saved := read_saved_queries(run)) and saved.by_name:
            rows = {query: name for name, query in saved.by_name.items()}
            queries = map(tuple, np.asarray(points, np.float32).tolist())
            names = [name or rows.get(q, "") for name, q in zip(names, queries, strict=True)]
    return names
