"""Apply manual corrections to predicted tracks.

An edit identifies its track by the query (t, y, x). A pin gives the point's true position in
another frame, and changes no other track; see `omni.tracking.edits.pins`.

Shapes: N points, T times, S keypoints. Positions are in original pixels.
"""

from collections.abc import Callable, Iterable, Sequence
from copy import deepcopy
from dataclasses import dataclass

import numpy as np
from scipy.ndimage import gaussian_filter1d

from omni.io.tracks.api import Tracks
from omni.storage.store import Store
from omni.tracking.edits.edit import Edit, EditKind, Query
from omni.tracking.edits.identity import is_split, is_split_off, list_edited_queries, match_query
from omni.tracking.edits.pins import PinnedTrack
from omni.tracking.visibility.rules import set_visible, update_confidence

__all__ = ["Corrections", "compute_review_priority"]

PIN_INFLUENCE_FRAMES = 4.0
"""Standard deviation of the time over which a pin is expected to improve its track."""

PinSolver = Callable[[np.ndarray, np.ndarray], PinnedTrack]
"""Computes the track through keypoints (S, 3), the first of which is the query, at times (T,)."""


@dataclass(frozen=True)
class Corrections:
    """A sequence of edits that can be applied to tracks.

    Attributes:
        edits: Edits in chronological order.
    """

    edits: Sequence[Edit] = ()

    def apply(self, tracks: Tracks, solver: PinSolver, store: Store) -> Tracks:
        """Return corrected tracks without modifying the input; rejected ones become invisible.

        Args:
            tracks: Uncorrected tracks, which must include every frame.
            solver: Function that computes a track through its pins.
            store: Preprocessed video, whose region and shots limit where a point can be shown.
        """
        if not self.edits:
            return tracks

        corrected = deepcopy(tracks)
        pinned_tracks = self.solve_pins(tracks.timeline.times, solver, tracks.query_points)
        for query, pinned in pinned_tracks.items():
            rows = match_query(tracks.query_points, query)
            for name, values in corrected.arrays.items():
                values[rows] = pinned.corrected.arrays[name]

        _apply_visibility_edits(corrected, self.edits, store)
        _apply_endings(corrected, self.edits)
        return corrected

    def solve_pins(
        self, times: np.ndarray, solver: PinSolver, query_points: np.ndarray | None = None
    ) -> dict[Query, PinnedTrack]:
        """Compute the pinned tracks among queries (N, 3), or all of them, at times (T,)."""
        return {
            query: solver(keypoints, times)
            for query, keypoints in self._group_pins().items()
            if query_points is None or match_query(query_points, query).any()
        }

    def is_edited(self, query_points: np.ndarray) -> np.ndarray:
        """Return an (N,) mask of the queries (N, 3) that have any edit, or were split off."""
        return _match_any(query_points, list_edited_queries(self.edits).tolist())

    def is_pinned(self, query_points: np.ndarray) -> np.ndarray:
        """Return an (N,) mask of the queries (N, 3) whose tracks `solve_pins` replaces."""
        return _match_any(query_points, self._group_pins())

    def is_rejected(self, query_points: np.ndarray) -> np.ndarray:
        """Return an (N,) mask of the queries (N, 3) whose tracks were rejected."""
        return _match_any(query_points, (e.query for e in self.edits if e.kind == "reject"))

    def update_queries(self, query_points: np.ndarray) -> np.ndarray:
        """Return the queries (N, 3) with split-off tracks appended and rejected ones removed."""
        points = np.asarray(query_points, np.float32)
        pending = list(filter(is_split, self.edits))
        # A split may belong to the half that a later one has started.
        while reached := [edit for edit in pending if match_query(points, edit.query).any()]:
            for edit in reached:
                pending.remove(edit)
                if not match_query(points, edit.target).any():
                    points = np.concatenate([points, np.array([edit.target], np.float32)])
        return points[~self.is_rejected(points)]

    def list_other_queries(self, query_points: np.ndarray) -> np.ndarray:
        """Return the queries (M, 3) of edited tracks that are not rejected or among (N, 3) ones."""
        edited = list_edited_queries(self.edits)
        is_given = np.array([match_query(query_points, query).any() for query in edited], bool)
        return edited[~is_given & ~self.is_rejected(edited)]

    def get_labels(self, kind: EditKind, query_points: np.ndarray) -> list[str]:
        """Return the name, group or color of each query (N, 3), or "" where none was set."""
        texts = np.full(len(query_points), "", object)
        for edit in self.edits:
            if edit.kind == kind:
                texts[match_query(query_points, edit.query)] = edit.text
        return list(texts)

    def _group_pins(self) -> dict[Query, np.ndarray]:
        """Collect the keypoints (S, 3) of each pinned track, keyed by its query.

        The last pin in a frame wins, and a pin in the query frame replaces the query.
        """
        pins = [edit for edit in self.edits if edit.kind == "pin"]
        queries = np.array([pin.query for pin in pins])

        groups: dict[Query, dict[int, Query]] = {}
        for pin in pins:
            # The queries of one track may differ by rounding, so its first pin provides the key.
            first_match = int(match_query(queries, pin.query).argmax())
            query = pins[first_match].query
            query_frame = round(query[0])
            by_frame = groups.setdefault(query, {query_frame: query})
            by_frame[pin.first] = pin.target
        return {
            query: np.array([*by_frame.values()], np.float32) for query, by_frame in groups.items()
        }


def compute_review_priority(tracks: Tracks) -> np.ndarray:
    """Estimate how much a pin would help in each frame of each track.

    Returns:
        (N, T) probability that the point is visible but mislocated, smoothed over time because a
        pin also helps nearby frames. It is 0 in frames that are already pinned.
    """
    mislocated = (tracks.visibility - tracks.confidence).clip(0)
    smoothed = gaussian_filter1d(mislocated, PIN_INFLUENCE_FRAMES, axis=1, mode="constant")
    return smoothed * (mislocated > 0)


def _match_any(query_points: np.ndarray, queries: Iterable[Query]) -> np.ndarray:
    """Return an (N,) mask of the points (N, 3) that match any of some queries."""
    mask = np.zeros(len(query_points), bool)
    for query in queries:
        mask |= match_query(query_points, query)
    return mask


def _apply_visibility_edits(tracks: Tracks, edits: Sequence[Edit], store: Store) -> None:
    """Hide and show positions in place."""
    times = tracks.timeline.times
    shots = store.shots[np.rint(times).astype(int)]
    # By row: the (T,) visibility that the user has declared as 0 or 1, or NaN.
    declared: dict[int, np.ndarray] = {}
    for edit in edits:
        if edit.kind not in ("hide", "show", "pin"):
            continue
        later = times >= edit.first
        for row in np.flatnonzero(match_query(tracks.query_points, edit.query)).tolist():
            values = declared.setdefault(row, np.full(len(times), np.nan))
            if edit.kind == "pin":  # the user sees the point, so an occlusion ends here
                values[later & np.logical_and.accumulate(~later | (values == 0))] = np.nan
            elif edit.kind == "hide":
                values[later & (times <= edit.last)] = 0
            else:
                values[later & (times <= edit.last) & (shots == shots[later][0])] = 1

    for row, values in declared.items():
        track = tracks.subset(slice(row, row + 1))  # a view
        shown = (values == 1) & store.region.contains(track.tracks)
        set_visible(track, shown, True)
        set_visible(track, (values == 0)[None], False)
        # To say that a point is visible does not make its position more accurate.
        update_confidence(track, store.region)


def _apply_endings(tracks: Tracks, edits: Sequence[Edit]) -> None:
    """Apply splits and rejections in place. No other edit can show what they hide."""
    times = tracks.timeline.times
    for edit in edits:
        if edit.kind == "reject":
            set_visible(tracks, match_query(tracks.query_points, edit.query), False)
        elif is_split(edit):
            # Each half is hidden in the frames of the other.
            old = match_query(tracks.query_points, edit.query)[:, None]
            new = match_query(tracks.query_points, edit.target)[:, None]
            set_visible(tracks, np.where(is_split_off(edit, times), old, new), False)
