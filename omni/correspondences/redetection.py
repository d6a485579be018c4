"""Re-detect points that have been lost for longer than optical flow can bridge.

In some probe frames, a lost point is matched with its entry and with its last sighting. A match
must be verified by the geometry of the point's neighbors, by its color patch, or by both together;
see `matching`. Without features, the patch is sought near the expected position.

The point is tracked again from its best match. This tracklet is linked to the track if

1. it meets most of the matches, of which there must be at least two,
2. it was not seen elsewhere while the point was visible, which would make it another point;
   `Witnesses` tell this for other segments; and
3. it does not appear on the other side of the frame, as the next part on a conveyor does.

Source: Wojke et al., "Simple Online and Realtime Tracking with a Deep Association Metric", 2017.

Shapes: N points, T frames, P probe frames. Positions are in processing pixels. `_PX` constants
apply at a 256 px short side.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Self

import numpy as np
from scipy.ndimage import minimum_filter1d
from scipy.spatial import cKDTree

from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.interface import REDETECTED, FrameQueries, Selection
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.matching import FeatureMatcher, sample_templates, search_templates
from omni.geometry.coords import inside, length, tolerance_scale
from omni.geometry.gaps import count_frames_to_known
from omni.geometry.records import ArrayRecord
from omni.geometry.subsampling import evenly_spaced_indices
from omni.runtime.threads import chunk_slices, map_in_order
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["LINK_SIGMA_PX", "Redetector", "Witnesses", "find_last_sightings"]

LINK_SIGMA_PX = {"neighbors": 3.5, "patch": 2.0}
"""Standard deviation of a link, by what has placed it. `scripts/calibrate_links.py` fits both."""

MIN_OCCLUSION_FRAMES = 16
"""Time from a sighting up to which nothing is linked. Stored flows bridge such a gap more
precisely, and a point that has just turned away resembles its neighbors."""

SIGHTING_FRAMES = 5
"""Length of a run of confident frames whose middle one is clear of any occluder."""

SIGHTING_FRACTION = 0.85
"""Fraction of the best recent confidence that such a run must have."""

PROBE_INTERVAL_FRAMES = 4
"""Spacing of the probe frames."""

AGING_FRAMES, MIN_PROBES = 48, 4
"""Time since a sighting after which only every second probe is searched, then every third, and so
on, and the number of a segment's probes that remain."""

MIN_SUPPORT = 0.2
"""Support of the neighbors above which their position replaces the expected one."""

MIN_SCORE = 0.5
"""Sum of that support and of the patch's match which verifies a position."""

SAME_POINT_PX = 8.0
"""Distance up to which two positions may belong to one point."""

MAX_CONFLICT = 0.1
"""Fraction of a point's sightings in which its tracklet may be seen elsewhere."""

MAX_JUMP = 0.7
"""Distance from the last sighting up to which a tracklet may appear, in frame sides."""

BATCH_POINTS = 512
"""Number of patches that are sought at once, at about 60 kB each."""


@dataclass
class _Matches(ArrayRecord):
    """Positions (N, P, 2) with scores (N, P), which are 0 unless verified, and sigma (N, P)."""

    xy: np.ndarray
    score: np.ndarray
    sigma: np.ndarray

    def keep_better(self, other: Self) -> None:
        better = other.score > self.score
        for name, values in vars(self).items():
            values[better] = getattr(other, name)[better]


@dataclass(frozen=True)
class Witnesses:
    """The tracks of a segment, which tell where its surfaces were in other segments.

    Attributes:
        tracks: The tracks that have been followed without re-detection.
        columns: Indices of their frames among those of the tracklets.
        recall: Returns the tracks that are known in one frame of the video, if there are any.
        size: Processing size (h, w).
    """

    tracks: LongTracks
    columns: range
    recall: Callable[[int], LongTracks | None]
    size: tuple[int, int]

    def find_look_alikes(
        self, entry: FrameQueries, xy: np.ndarray, shown: np.ndarray
    ) -> np.ndarray:
        """Return a mask (N,) of the tracklets on surfaces that were elsewhere at their entry.

        In each frame that shows (N, T) a tracklet (N, T, 2), the nearest confident track votes.
        """
        xy = xy[:, self.columns]
        shown = shown[:, self.columns]
        ids = np.full(shown.shape, -1)
        distance = np.zeros(shown.shape)
        seen = self.tracks.is_confident.numpy()
        positions = self.tracks.xy.numpy()

        def find_nearest(t: int) -> None:
            tree = cKDTree(positions[seen[:, t], t])
            rows = shown[:, t]
            distance[rows, t], nearest = tree.query(xy[rows, t])
            ids[rows, t] = self.tracks.ids.numpy()[seen[:, t]][nearest]

        list(map_in_order(find_nearest, np.flatnonzero(shown.any(0) & seen.any(0))))
        # The offset from a witness on the same surface may have doubled or turned.
        radius = SAME_POINT_PX * tolerance_scale(self.size) + 2 * distance
        votes = np.zeros(len(xy))

        def count_votes(t: int) -> None:
            if past := self.recall(t):
                rows = entry.frames == t
                past_ids = past.ids.numpy()
                index = np.searchsorted(past_ids[:-1], ids[rows])
                known = (past_ids[index] == ids[rows]) & past.is_confident.numpy()[index, 0]
                far = length(past.xy.numpy()[index, 0] - entry.xy[rows, None]) > radius[rows]
                votes[rows] = (known & far).sum(1)

        list(map_in_order(count_votes, np.unique(entry.frames[shown.any(1)]).tolist()))
        return votes > shown.sum(1) / 2


def find_last_sightings(confidence: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the last frame (N,) that shows each point well, given confidences (N, T), and if any.

    >>> find_last_sightings(np.array([[0.8, 0.9, 0.9, 0.9, 0.9, 0.9, 0.6, 0.1]]))
    (array([3]), array([ True]))
    """
    times = np.arange(confidence.shape[1])
    steady = minimum_filter1d(confidence, SIGHTING_FRAMES, mode="nearest")
    usable = (steady > 0.5) | (confidence == 1)  # it was tracked from there
    # An occluder of a similar color leaves some confidence, but less than there was just before.
    recent = times > np.where(usable, times, -1).max(1, keepdims=True) - MIN_OCCLUSION_FRAMES
    usable &= steady >= SIGHTING_FRACTION * (steady * usable * recent).max(1, keepdims=True)
    last = np.where(usable, times, -1).max(1)
    recent = usable & (times > last[:, None] - SIGHTING_FRAMES)
    return times[-1] - np.where(recent, steady, -1)[:, ::-1].argmax(1), last >= 0


class Redetector:
    """Re-detects points in some frames of a video.

    Args:
        store: The whole preprocessed video.
        frames: (T,) ascending indices of the frames of the tracks.
        searched: Indices into `frames` of those in which points are sought.
    """

    def __init__(self, store: Store, frames: np.ndarray, searched: range):
        self._store = store
        self._frames = frames
        self._graph = FlowGraph(store)
        self._described = store.described_frames
        self._scale = tolerance_scale(store.size)
        # A point that appears at their end needs a second probe.
        start = searched.start - PROBE_INTERVAL_FRAMES
        stop = searched.stop + PROBE_INTERVAL_FRAMES
        searched = range(max(0, start), min(stop, len(frames)))
        self._features = None
        columns = np.array(searched)
        described = np.isin(frames[columns], self._described)
        if store.descriptors is not None and described.any():
            self._features = FeatureMatcher(store.descriptors, store.tracked_labels, store.size)
            columns = columns[described]
        count = -(-len(searched) // PROBE_INTERVAL_FRAMES) + 1
        self._probes = columns[evenly_spaced_indices(len(columns), count)]

    def link(
        self,
        entry: FrameQueries,
        tracks: Selection,
        track: Callable[[FrameQueries], Selection],
        witnesses: Witnesses | None = None,
    ) -> np.ndarray:
        """Re-detect lost tracks in place, at most once before and once after their entry.

        Args:
            entry: The points from which they were tracked, in any frames of the whole video.
            tracks: Their tracks in the T frames. Where they are lost, these are the expected paths.
            track: Tracks points of these frames, which it numbers from 0.
            witnesses: Other tracks, for the points that entered from another segment.

        Returns:
            (N, T) variance that the links add to the positions; negative before the entry.
        """
        variance = np.zeros_like(tracks.sigma)
        elapsed = self._frames - entry.frames[:, None]
        seen = (tracks.confidence > 0.5) | (elapsed == 0)
        age = np.minimum(count_frames_to_known(seen), np.abs(elapsed))[:, self._probes]
        stride = np.minimum(1 + age // AGING_FRAMES, max(1, len(self._probes) // MIN_PROBES))
        due = (age > MIN_OCCLUSION_FRAMES) & (np.arange(len(self._probes)) % stride == 0)
        for step in (1, -1):
            searched = due & (step * elapsed[:, self._probes] > 0)
            if not len(rows := np.flatnonzero(searched.sum(1) > 1)):
                continue
            first = entry.subset(rows)
            old = tracks.subset(rows)
            searched = searched[rows]
            last = self._find_sightings(first, old, searched, step)
            expected = old.xy[:, self._probes]
            matches = self._match(first, expected, searched)
            differs = np.abs(last.frames - first.frames) > PROBE_INTERVAL_FRAMES
            matches.keep_better(self._match(last, expected, searched & differs[:, None]))
            if not (found := (matches.score > 0).sum(1) > 1).any():
                continue
            rows = rows[found]
            matches = matches.subset(found)
            old = old.subset(found)
            best = np.arange(len(rows)), (matches.score / matches.sigma).argmax(1)
            new = track(FrameQueries(start := self._probes[best[1]], matches.xy[best]))
            taken = self._judge(old, seen[rows], last.xy[found], new, start, matches, step)
            if witnesses is not None:
                shown = taken & (new.confidence > 0.5)
                taken[witnesses.find_look_alikes(entry.subset(rows), new.xy, shown)] = False
            new.source[:] = REDETECTED
            tracks.update(rows, taken, new)
            onward = taken[:, ::step].cumsum(1)[:, ::step] > 0
            until_seen = (onward & seen[rows])[:, ::step].cumsum(1)[:, ::step] == 0
            variance[rows] += step * (onward & until_seen) * matches.sigma[best][:, None] ** 2
        return variance

    def _judge(
        self,
        old: Selection,
        seen: np.ndarray,
        last_xy: np.ndarray,
        new: Selection,
        start: np.ndarray,
        matches: _Matches,
        step: int,
    ) -> np.ndarray:
        """Return the frames (N, T) in which tracklets from the frames `start` (N,) take over."""
        radius = SAME_POINT_PX * self._scale
        rows = np.arange(len(old))
        found = matches.score > 0
        meets = (found & (length(new.xy[:, self._probes] - matches.xy) < radius)).sum(1)
        conflict = (seen & (new.confidence > 0.5) & (length(new.xy - old.xy) > radius)).sum(1)
        # The tracklet runs from its first sighting in the gap to the end of that gap.
        sightings = seen.cumsum(1)
        gap = ~seen & (sightings == sightings[rows, start, None])
        appeared = gap & ((new.confidence > 0.5) | (np.arange(seen.shape[1]) == start[:, None]))
        taken = gap & (appeared[:, ::step].cumsum(1)[:, ::step] > 0)
        first = rows, np.arange(seen.shape[1])[::step][appeared[:, ::step].argmax(1)]
        edge = seen & (sightings == sightings[rows, start, None] + (step < 0))  # where it vanished
        last_xy = np.where(edge.any(1)[:, None], old.xy[rows, edge.argmax(1)], last_xy)
        jump = np.abs(new.xy[first] - last_xy) / self._store.size[::-1]
        holds = (meets > np.maximum(found.sum(1) / 2, 1)) & (jump < MAX_JUMP).all(1)
        return taken & (holds & (conflict <= MAX_CONFLICT * seen.sum(1)))[:, None]

    def _find_sightings(
        self, entry: FrameQueries, tracks: Selection, searched: np.ndarray, step: int
    ) -> FrameQueries:
        """Return the last sighting, or else the entry, before the probes `searched` (N, P)."""
        columns = np.arange(len(self._frames))[::step]
        first = self._probes[::step][searched[:, ::step].argmax(1), None]
        before = step * columns < step * first
        index, found = find_last_sightings(tracks.confidence[:, columns] * before)
        frames = np.where(found, self._frames[columns[index]], entry.frames)
        xy = tracks.xy[np.arange(len(entry)), columns[index]]
        return FrameQueries(frames, np.where(found[:, None], xy, entry.xy))

    def _match(self, points: FrameQueries, expected: np.ndarray, searched: np.ndarray) -> _Matches:
        """Match one sighting of each point, given its expected positions (N, P, 2)."""
        store = self._store
        targets = self._frames[self._probes]
        xy = expected.copy()
        score = np.zeros(searched.shape, np.float32)
        sigma = score + LINK_SIGMA_PX["neighbors"]
        factor = np.ones(searched.shape, np.complex64)
        labels = self._look_up_labels(points.frames, points.xy)
        if self._features:
            described = self._move_to_described_frames(points)
            for source in np.unique(described.frames[described.frames >= 0]):
                wanted = searched & (described.frames == source)[:, None]
                for probe in np.flatnonzero(wanted.any(0)).tolist():
                    rows = np.flatnonzero(wanted[:, probe])
                    target = targets[probe]
                    fit = self._features.move(source, target, described.xy[rows], labels[rows])
                    cells = rows[good := fit[2] > MIN_SUPPORT], probe
                    xy[cells], factor[cells], score[cells] = (values[good] for values in fit)
        templates = sample_templates(store.frames, points)

        def search_probe(probe: int) -> None:
            image = store.frames[targets[probe]]
            pending = np.flatnonzero(searched[:, probe] & inside(xy[:, probe], store.size))
            for rows in (pending[part] for part in chunk_slices(len(pending), BATCH_POINTS)):
                guess = xy[rows, probe], factor[rows, probe]
                moved, match, distinct = search_templates(image, templates[rows], *guess)
                # Without features, a plain patch at the expected position is all that is known.
                cells = rows[good := (match > 0) & (distinct | (self._features is None))], probe
                xy[cells] = moved[good]
                sigma[cells] = LINK_SIGMA_PX["patch"]
                score[cells] += match[good]

        list(map_in_order(search_probe, range(len(targets))))
        # A point without a label may lie on an object that is labeled only later.
        others = self._look_up_labels(targets, xy)
        unlabeled = np.isin(labels, (0, UNKNOWN_LABEL))
        same = (others == labels[:, None]) | (others == UNKNOWN_LABEL) | unlabeled[:, None]
        store.release()
        score *= (score > MIN_SCORE) & same & inside(xy, store.size)
        return _Matches(xy, score, self._scale * sigma)

    def _move_to_described_frames(self, points: FrameQueries) -> FrameQueries:
        """Move points to the nearest frames with features, or to the frame -1 if the flow fails."""
        moved = FrameQueries(np.empty_like(points.frames), np.empty_like(points.xy))
        for t in np.unique(points.frames).tolist():
            rows = points.frames == t
            nearest = np.abs(self._described - t).argmin()
            target = int(self._described[nearest])
            moved.xy[rows], confidence = self._graph.compose(t, target, points.xy[rows])
            moved.frames[rows] = np.where(confidence > 0.5, target, -1)
        return moved

    def _look_up_labels(self, frames: np.ndarray, xy: np.ndarray) -> np.ndarray:
        if (labels := self._store.tracked_labels) is None:
            return np.zeros(xy.shape[:-1], np.uint8)
        return np.asarray(labels[frames, *self._graph.locate_pixels(xy)])
