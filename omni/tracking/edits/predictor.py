"""Apply manual corrections to whatever a predictor returns, and compute no stored track again.

Shapes: N queries, M requested times.
"""

from collections.abc import Callable, Sequence
from copy import copy
from functools import partial
from typing import Any

import numpy as np

from omni.io.tracks.api import Tracks
from omni.io.tracks.data import ARRAY_DTYPES
from omni.runtime.isolation import isolate_methods
from omni.runtime.progress import Progress, no_progress
from omni.tracking.edits.corrections import Corrections
from omni.tracking.edits.edit import Edit
from omni.tracking.edits.identity import snap_to_pixels
from omni.tracking.edits.pins import PinnedTrack, track_through_pins
from omni.tracking.edits.reuse import NUM_COLUMNS, TrackCache, TrackFile, pack_track, unpack_track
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
        stored: The run's file of the tracks of `sparse`, which are read instead of computed.
        cache: Keeps what is computed for edited tracks. Defaults to one in memory.

    Attributes:
        uncorrected: The predictor that `tracks` calls.
        corrections: The edits.
        cache: See above.
    """

    def __init__(
        self,
        sparse: TrackPredictor,
        corrections: Corrections | None = None,
        dense: TrackPredictor | None = None,
        reopen: Callable[[], CorrectedPredictor] | None = None,
        stored: TrackFile | None = None,
        cache: TrackCache | None = None,
    ):
        self._sparse = sparse
        self.corrections = corrections or Corrections()
        self.uncorrected = dense or sparse
        self._dense = dense
        self._stored = stored
        self.cache = cache or TrackCache()
        self._solver = partial(track_through_pins, sparse, self.cache)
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
        """Return a predictor with other edits, which reuses the stretches that remain."""
        if tuple(edits) == self.corrections.edits:
            return self
        other = copy(self)
        other.corrections = Corrections(tuple(edits))
        return other

    def with_grid_predictor(
        self, dense: TrackPredictor, reopen: Callable[[], CorrectedPredictor]
    ) -> CorrectedPredictor:
        """Return a predictor that applies the same corrections to the tracks of `dense`."""
        return CorrectedPredictor(self._sparse, self.corrections, dense, reopen, cache=self.cache)

    def tracks(
        self,
        query_points: np.ndarray,
        times: np.ndarray | None = None,
        progress: Progress = no_progress,
    ) -> Tracks:
        """Track queries (N, 3) at times (M,) and correct them; see `TrackPredictor.tracks`.

        Tracks that the run has stored are read, and so are the known stretches of pinned ones.
        """
        queries, times = self._sparse.validate(query_points, times)
        track = self._recall_or_track if self._dense is None else self._dense.tracks
        if not self._select_corrections(queries).is_edited(queries).any():
            return track(queries, times, progress)
        frames = np.arange(self._sparse.store.num_frames)
        all_times = np.union1d(frames, times)  # corrections need every frame
        corrected = self.apply_corrections(track(queries, all_times, progress))
        return corrected.select_times(np.searchsorted(all_times, times))

    def apply_corrections(self, tracks: Tracks) -> Tracks:
        """Return a corrected copy of uncorrected tracks, which must include every frame."""
        corrections = self._select_corrections(tracks.query_points)
        return corrections.apply(tracks, self._solver, self._sparse.store)

    def track_pinned(self, query_points: np.ndarray | None = None) -> list[PinnedTrack]:
        """Return the pinned tracks among queries (N, 3), or all of them, in every frame."""
        frames = np.arange(float(self._sparse.store.num_frames))
        return list(self.corrections.solve_pins(frames, self._solver, query_points).values())

    def audit(
        self, queries: np.ndarray, progress: Progress = no_progress, known: Audit | None = None
    ) -> Audit:
        """Call `TrackPredictor.audit` for the queries (N, 3) that are not `known`."""
        listed = known.tracks.query_points.tolist() if known else ()
        rows = {tuple(query): k for k, query in enumerate(listed)}
        index = np.array([rows.get(tuple(query), -1) for query in queries.tolist()], int)
        audit = self._sparse.audit(queries[index < 0], progress)
        if known is not None:
            reused = index[index >= 0]
            progress(len(reused))
            order = np.argsort(index >= 0, kind="stable").argsort()
            tracks = Tracks.concatenate([audit.tracks, known.tracks.subset(reused)]).subset(order)
            audit = Audit(tracks, np.r_[audit.mismatched, known.mismatched[reused]][order])
        self._keep_edited(audit.tracks)
        return audit

    def select(
        self, query_points: np.ndarray, progress: Progress = no_progress
    ) -> TrackResult[np.ndarray]:
        """Call `TrackPredictor.select`. Correct a warp of its result by `Run.control_points`."""
        return self._sparse.select(query_points, progress)

    def _select_corrections(self, queries: np.ndarray) -> Corrections:
        """Return the edits as they apply to the queries (N, 3) of a request."""
        if self._dense is None or not self.corrections.edits:
            return self.corrections
        return Corrections(snap_to_pixels(self.corrections.edits, queries))

    def _recall_or_track(
        self, queries: np.ndarray, times: np.ndarray, progress: Progress
    ) -> Tracks:
        """Return the uncorrected tracks of valid queries (N, 3) at times (M,).

        The rows of pinned tracks may be left at 0, because `apply_corrections` replaces them.
        """
        arrays = {
            name: np.zeros((len(queries), len(times), *[2] * (name == "tracks")), dtype)
            for name, dtype in ARRAY_DTYPES.items()
        }

        def fill(rows: np.ndarray, known: dict[str, np.ndarray], columns: Any) -> None:
            for name, values in arrays.items():
                values[rows] = known[name][:, columns]

        is_whole = not (times % 1).any()
        frames = times.astype(int)
        rest = np.arange(len(queries))
        if is_whole and self._stored is not None and (found := self._stored.find(queries)):
            is_stored, stored = found
            self._keep_edited(stored)  # the next version of the file will have them corrected
            fill(rest[is_stored], stored.arrays, frames)
            rest = rest[~is_stored]
            progress(len(queries) - len(rest))

        for row in rest[~self.corrections.is_pinned(queries[rest])]:
            if not is_whole or (table := self._load_uncorrected(queries[row])) is None:
                # One track costs a pass through the video, and the others then add little. With
                # all of them in the batch, an edit cannot change how the others are rounded.
                new = self._sparse.tracks(queries[rest], times, progress)
                self._keep_edited(new)
                if len(rest) == len(queries):
                    return new
                fill(rest, new.arrays, slice(None))
                break
            fill(row[None], unpack_track(table), frames)
        else:
            progress(len(rest))
        return self._sparse.to_tracks(queries, times, arrays)

    def _load_uncorrected(self, query: np.ndarray) -> np.ndarray | None:
        shape = self._sparse.store.num_frames, NUM_COLUMNS
        return self.cache.load(("uncorrected", query.tolist()), shape)

    def _keep_edited(self, tracks: Tracks) -> None:
        """Store those among uncorrected tracks that have edits, if they are in every frame."""
        if np.array_equal(tracks.timeline.times, np.arange(self._sparse.store.num_frames)):
            for row in np.flatnonzero(self.corrections.is_edited(tracks.query_points)).tolist():
                query = tracks.query_points[row]
                if self._load_uncorrected(query) is None:
                    self.cache.save(("uncorrected", query.tolist()), pack_track(tracks, row))


def _restore(reopen: Callable[[], CorrectedPredictor], edits: Sequence[Edit]) -> CorrectedPredictor:
    return reopen().with_corrections(edits)
