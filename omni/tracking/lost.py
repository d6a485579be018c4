"""Mark the positions that their appearance contradicts as lost, and report them.

A lost position is not visible and has a large sigma. Its confidence is 0 although its visibility is
not, because the point may well be in view somewhere else.

Shapes: N queries, M times, S keypoints. Positions are in original pixels.
"""

import logging
from collections.abc import Callable

import numpy as np
from scipy.spatial import cKDTree

from omni.geometry.coords import length, tolerance_scale
from omni.io.tracks.api import Tracks
from omni.storage.store import UNKNOWN_LABEL, Store
from omni.tracking.contradiction import AppearanceCheck
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.objects import AGREEMENT_RADIUS_PX
from omni.tracking.pins import PinnedTrack
from omni.tracking.uncertainty import LOST_SIGMA_FRACTION, is_lost

__all__ = ["LostPoints"]

log = logging.getLogger(__name__)

MIN_REPORTED_TIMES = 2
"""Number of lost positions from which a track is reported. One is common next to an occlusion."""

MAX_REPORTED_TRACKS = 3
"""Number of tracks that a warning names."""

_Arrays = dict[str, np.ndarray]


class LostPoints:
    """Applies an `AppearanceCheck` to the tracks of a video.

    Args:
        store: Preprocessed video.
        matches: Another tracker's tracks. A position that they confirm is never lost.

    Attributes:
        appearance: The check, in processing pixels.
    """

    def __init__(self, store: Store, matches: Tracks | None):
        self.appearance = AppearanceCheck(store.frames)
        self._region, self._timeline, self._matches = store.region, store.timeline, matches
        self._store = store

    def track(
        self, queries: np.ndarray, times: np.ndarray, predict: Callable[[np.ndarray], _Arrays]
    ) -> _Arrays:
        """Predict the arrays of `Tracks` at times (M,), with the contradicted positions marked.

        Args:
            queries: (N, 3) queries (t, y, x).
            times: (M,) times. Fractional ones are judged in their nearest frame.
            predict: Returns the arrays at given times, and a mask `unverified` of those to check.
        """
        between = queries[:, 0] % 1 != 0
        needed = np.concatenate([np.rint(times), np.rint(queries[between, 0])])
        all_times = np.concatenate([times, np.setdiff1d(needed, times)])
        arrays, order = predict(all_times), np.argsort(all_times)
        columns = order[np.searchsorted(all_times[order], needed)]
        nearest, start = np.split(columns, [len(times)])
        origin = queries[:, :0:-1].copy()
        origin[between] = arrays["tracks"][between, start]
        tested = arrays.pop("unverified")[:, : len(times)] & (times != queries[:, :1])
        lost = self._find(queries[:, 0], origin, times, arrays["tracks"][:, nearest], tested)
        arrays = {name: values[:, : len(times)] for name, values in arrays.items()}
        self._mark(arrays, lost, np.abs(times - queries[:, :1]))
        return arrays

    def check_pinned(self, pinned: PinnedTrack) -> None:
        """Mark in place the positions of a pinned track that contradict all of its keypoints."""
        track, keypoints = pinned.corrected, pinned.keypoints
        times = track.timeline.times
        nearest = np.searchsorted(times, np.rint(times))
        xy, tested = (
            v.repeat(len(keypoints), 0) for v in (track.tracks[:, nearest], track.visible)
        )
        lost = self._find(keypoints[:, 0], keypoints[:, :0:-1], times, xy, tested)
        lost = np.asarray(lost.all(0, keepdims=True))
        self._mark(track.arrays, lost, np.abs(times - keypoints[:, :1]).min(0)[None])

    def warn(self, tracks: Tracks) -> None:
        """Log a warning that names the tracks that are contradicted or vanish at once, if any."""
        queries, times = tracks.query_points, tracks.timeline.times
        lost = self._find(queries[:, 0], queries[:, :0:-1], times, tracks.tracks, is_lost(tracks))
        lost |= self._find_vanished(tracks)
        counts = lost.sum(1)
        if not (count := (counts >= np.clip(len(times) - 1, 1, MIN_REPORTED_TIMES)).sum()):
            return
        examples = [
            f"{','.join(f'{value:g}' for value in queries[row])} in frames "
            + self._timeline.format_frames(np.rint(times[lost[row]]).astype(int).tolist())
            for row in np.argsort(-counts, kind="stable")[: min(count, MAX_REPORTED_TRACKS)]
        ]
        log.warning(
            "%d of %d tracks are lost or covered, and are marked as not visible (%s). Their "
            "appearance contradicts the query, or they vanish right after it: pin them in "
            "`omni view`, or add --tracker",
            count,
            len(queries),
            "; ".join(examples + ["..."] * int(count > len(examples))),
        )

    def _find_vanished(self, tracks: Tracks) -> np.ndarray:
        """Return the (N, M) positions of tracks that are seen only at their query, without reason.

        Leaving the frame or the shot is a reason, and so is a labeled object that covers the point.
        """
        queries, times, labels = tracks.query_points, tracks.timeline.times, self._store.labels
        elapsed, vanished = np.abs(times - queries[:, :1]), np.zeros(tracks.visible.shape, bool)
        if not np.isin(self._timeline.times, times).all():  # it may return in the other frames
            return vanished
        rows = np.flatnonzero(~(tracks.visible & (elapsed >= 1)).any(1))
        xy, elapsed = tracks.tracks[rows], elapsed[rows]
        # The visibility is exactly 0 where a point is known to be unobservable.
        unexplained = (elapsed >= 1) & (tracks.visibility[rows] > 0) & self._region.contains(xy)
        if labels is not None and len(rows):
            locate, starts = FlowGraph(self._store).locate_pixels, queries[rows]
            own = labels[
                np.rint(starts[:, 0]).astype(int), *locate(self._region.query_positions(starts))
            ]
            found = labels[np.rint(times).astype(int), *locate(self._region.to_processing(xy))]
            unexplained &= np.isin(found, (0, UNKNOWN_LABEL)) | (found == own[:, None])
        vanished[rows] = unexplained & (unexplained & (elapsed < 2)).any(1, keepdims=True)
        return vanished

    def _find(
        self,
        query_times: np.ndarray,
        origin: np.ndarray,
        times: np.ndarray,
        xy: np.ndarray,
        tested: np.ndarray,
    ) -> np.ndarray:
        """Return the `tested` (N, M) positions that are contradicted and not confirmed."""
        starts, frames = np.rint(query_times).astype(int), np.rint(times).astype(int)
        region, matches = self._region, self._matches
        lost = self.appearance.find_contradictions(
            starts, region.to_processing(origin), frames, region.to_processing(xy), tested
        )
        if matches is None:
            return lost
        radius = AGREEMENT_RADIUS_PX * tolerance_scale(region.size) / region.scale
        for t in np.unique(starts[lost.any(1)]):
            rows = np.flatnonzero(lost.any(1) & (starts == t))
            seen = np.flatnonzero(matches.visible[:, t] & np.isfinite(matches.tracks[:, t]).all(1))
            if len(seen):
                distance, nearest = cKDTree(matches.tracks[seen, t]).query(origin[rows])
                index = np.ix_(seen[nearest], frames)
                agrees = matches.visible[index] & (
                    length(matches.tracks[index] - xy[rows]) < radius
                )
                lost[rows] &= ~(agrees & (np.asarray(distance) < radius)[:, None])
        return lost

    def _mark(self, arrays: _Arrays, lost: np.ndarray, elapsed: np.ndarray) -> None:
        """Mark the positions `lost` (N, M) in place, given their time (N, M) since the query."""
        drift = LOST_SIGMA_FRACTION * min(self._region.extent) * np.sqrt(elapsed[lost])
        arrays["sigma"][lost] = np.hypot(arrays["sigma"][lost], drift)
        arrays["visibility"][lost] = np.minimum(arrays["visibility"][lost], 0.5)
        arrays["visible"][lost] = arrays["confidence"][lost] = 0
