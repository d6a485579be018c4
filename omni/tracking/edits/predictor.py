"""Apply manual corrections to whatever a predictor returns.

Shapes: N queries, M requested times.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np

from omni.geometry.queries import check_times
from omni.io.tracks.api import Tracks
from omni.runtime.isolation import isolate_methods
from omni.runtime.progress import Progress, no_progress
from omni.tracking.edits.corrections import Corrections
from omni.tracking.edits.edit import Edit
from omni.tracking.edits.identity import snap_to_pixels
from omni.tracking.edits.pins import PinnedTrack, track_through_pins
from omni.tracking.predictor import Audit, TrackPredictor
from omni.tracking.result import TrackResult

__all__ = ["CorrectedPredictor"]


@isolate_methods()
class CorrectedPredictor:
    """Wraps a predictor, so that its tracks respect manual edits. This is `Run.predictor`.

    Args:
        sparse: Predictor of uncorrected tracks, which also tracks the pins.
        corrections: The edits. Defaults to none.
        dense: Predictor that `tracks` calls in place of `sparse`, for the pixels of grids. An edit
            then corrects the pixel that contains its query.
        reopen: Picklable function that makes this predictor again. A pickle or a copy consists of
            it and the edits, and not of the files that the trackers have loaded.

    Attributes:
        uncorrected: The predictor that `tracks` calls.
        corrections: The edits.
    """

    def __init__(
        self,
        sparse: TrackPredictor,
        corrections: Corrections | None = None,
        dense: TrackPredictor | None = None,
        reopen: Callable[[], CorrectedPredictor] | None = None,
    ):
        self._sparse = sparse
        self.corrections = corrections or Corrections()
        self.uncorrected = dense or sparse
        self._dense = dense
        self._solver = partial(track_through_pins, sparse)
        self._reopen = reopen

    def __copy__(self) -> CorrectedPredictor:
        """Share what is loaded. `__reduce__` would return the same object for every copy."""
        other = object.__new__(type(self))
        vars(other).update(vars(self))
        return other

    def __reduce__(self) -> str | tuple[Any, ...]:
        """Describe how to make this predictor again."""
        if self._reopen is None:
            return super().__reduce__()
        return _restore, (self._reopen, self.corrections.edits)

    def with_corrections(self, edits: Sequence[Edit]) -> CorrectedPredictor:
        """Return a predictor with other edits, which reuses the pinned tracks that remain."""
        if tuple(edits) == self.corrections.edits:
            return self
        corrections = replace(self.corrections, edits=tuple(edits))
        return CorrectedPredictor(self._sparse, corrections, self._dense, self._reopen)

    def with_grid_predictor(
        self, dense: TrackPredictor, reopen: Callable[[], CorrectedPredictor]
    ) -> CorrectedPredictor:
        """Return a predictor that applies the same corrections to the tracks of `dense`."""
        return CorrectedPredictor(self._sparse, self.corrections, dense, reopen)

    def tracks(
        self,
        query_points: np.ndarray,
        times: np.ndarray | None = None,
        progress: Progress = no_progress,
    ) -> Tracks:
        """Track queries (N, 3) at times (M,) and correct them; see `TrackPredictor.tracks`."""
        predictor = self.uncorrected
        if not self.corrections.edits:
            return predictor.tracks(query_points, times, progress)
        frames = np.arange(self._sparse.store.num_frames)
        times = frames if times is None else check_times(times, len(frames))
        all_times = np.union1d(frames, times)  # corrections need every frame
        uncorrected = predictor.tracks(query_points, all_times, progress)
        corrected = self.apply_corrections(uncorrected)
        return corrected.select_times(np.searchsorted(all_times, times))

    def apply_corrections(self, tracks: Tracks) -> Tracks:
        """Return a corrected copy of uncorrected tracks, which must include every frame."""
        corrections = self.corrections
        if self._dense is not None:
            edits = snap_to_pixels(corrections.edits, tracks.query_points)
            corrections = replace(corrections, edits=edits)
        return corrections.apply(tracks, self._solver, self._sparse.store)

    def track_pinned(self, query_points: np.ndarray | None = None) -> list[PinnedTrack]:
        """Return the pinned tracks among queries (N, 3), or all of them, in every frame."""
        frames = np.arange(float(self._sparse.store.num_frames))
        return list(self.corrections.solve_pins(frames, self._solver, query_points).values())

    def audit(self, query_points: np.ndarray, progress: Progress = no_progress) -> Audit:
        """Call `TrackPredictor.audit`, whose tracks are not corrected."""
        return self._sparse.audit(query_points, progress)

    def select(
        self, query_points: np.ndarray, progress: Progress = no_progress
    ) -> TrackResult[np.ndarray]:
        """Call `TrackPredictor.select`. Correct a warp of its result by `Run.control_points`."""
        return self._sparse.select(query_points, progress)


def _restore(reopen: Callable[[], CorrectedPredictor], edits: Sequence[Edit]) -> CorrectedPredictor:
    return reopen().with_corrections(edits)
