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

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Self

import numpy as np
from scipy.ndimage import minimum_filter1d
from scipy.spatial import cKDTree

from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.interface import FrameQueries, Selection
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.matching import FeatureMatcher, sample_templates, search_templates
from omni.correspondences.membership import find_on_other_object
from omni.correspondences.sources import REDETECTED, Trait, has_trait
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
"""Fraction of the best recent confidence that a run of `SIGHTING_FRAMES` must have."""

PROBE_INTERVAL_FRAMES = 4
"""Spacing of the probe frames."""

AGING_FRAMES = 48
"""Time since a sighting after which only every second probe is searched, then every third, and so
on."""

MIN_PROBES = 4
"""Number of a segment's probes that are searched however old the last sighting is."""

MIN_SUPPORT = 0.2
"""Support of the neighbors above which their position replaces the expected one."""

MIN_SCORE = 0.5
"""Sum of the neighbors' support and of the patch's match quality which verifies a position."""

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
        """Overwrite the matches for which `other` has a higher score."""
        better = other.score > self.score
        for name, values in vars(self).items():
            values[better] = getattr(other, name)[better]


@dataclass(frozen=True)
class Witnesses:
    """The tracks of a segment, which tell where its surfaces were in other segments.

    Attributes:
        tracks: The tracks that have been followed without re-detection.
        columns: Indices of the tracks' frames among the frames of the tracklets.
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
        shown = shown[:, self.columns]
        ids, distance = self._find_nearest(xy[:, self.columns], shown)
        # The offset from a witness on the same surface may have doubled or rotated.
        radius = SAME_POINT_PX * tolerance_scale(self.size) + 2 * distance
        votes = np.zeros(len(xy))

        def count_votes(t: int) -> None:
            past = self.recall(t)
            if not past:
                return
            past_ids = past.ids.numpy()
            past_xy = past.xy.numpy()[:, 0]
            was_confident = past.is_confident.numpy()[:, 0]
            rows = entry.frames == t
            index = np.searchsorted(past_ids[:-1], ids[rows])
            known = (past_ids[index] == ids[rows]) & was_confident[index]
            far = length(past_xy[index] - entry.xy[rows, None]) > radius[rows]
            votes[rows] = (known & far).sum(1)

        entry_frames = np.unique(entry.frames[shown.any(1)]).tolist()
        list(map_in_order(count_votes, entry_frames))
        return votes > shown.sum(1) / 2

    def _find_nearest(self, xy: np.ndarray, shown: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the ID and distance of the confident track nearest to each shown position.

        All arrays cover only the frames of the witnesses. The ID is -1 where there is none.
        """
        ids = np.full(shown.shape, -1)
        distance = np.zeros(shown.shape)
        seen = self.tracks.is_confident.numpy()
        positions = self.tracks.xy.numpy()

        def search_frame(t: int) -> None:
            tree = cKDTree(positions[seen[:, t], t])
            rows = shown[:, t]
            distance[rows, t], nearest = tree.query(xy[rows, t])
            ids[rows, t] = self.tracks.ids.numpy()[seen[:, t]][nearest]

        list(map_in_order(search_frame, np.flatnonzero(shown.any(0) & seen.any(0))))
        return ids, distance


def find_last_sightings(confidence: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Find the last frame that shows each point well, given its confidences (N, T).

    Returns:
        The frames (N,), and a mask (N,) of the points that have such a frame.

    >>> find_last_sightings(np.array([[0.8, 0.9, 0.9, 0.9, 0.9, 0.9, 0.6, 0.1]]))
    (array([3]), array([ True]))
    """
    times = np.arange(confidence.shape[1])
    steady = minimum_filter1d(confidence, SIGHTING_FRAMES, mode="nearest")
    usable = (steady > 0.5) | (confidence == 1)  # it was tracked from there

    # An occluder of a similar color leaves some confidence, but less than there was just before.
    last = np.where(usable, times, -1).max(1)
    recent = times > last[:, None] - MIN_OCCLUSION_FRAMES
    best_recent = (steady * usable * recent).max(1, keepdims=True)
    usable &= steady >= SIGHTING_FRACTION * best_recent

    last = np.where(usable, times, -1).max(1)
    candidates = usable & (times > last[:, None] - SIGHTING_FRAMES)
    # Searching from the end gives a tie to the later frame.
    frames_from_end = np.where(candidates, steady, -1)[:, ::-1].argmax(1)
    return times[-1] - frames_from_end, last >= 0


class Redetector:
    """Re-detects points in some frames of a video.

    Args:
        store: The whole preprocessed video.
        frames: (T,) ascending indices of the frames of the tracks.
        searched: Indices into `frames` of the frames in which points are sought.
        checks_membership: Whether to reject the matches on another object than their point's.
    """

    def __init__(
        self, store: Store, frames: np.ndarray, searched: range, checks_membership: bool = True
    ):
        self._store = store
        self._checks_membership = checks_membership
        self._frames = frames
        self._graph = FlowGraph(store)
        self._described = store.described_frames
        self._scale = tolerance_scale(store.size)

        # A point that appears at the end of the searched frames needs a second probe.
        start = searched.start - PROBE_INTERVAL_FRAMES
        stop = searched.stop + PROBE_INTERVAL_FRAMES
        searched = range(max(0, start), min(stop, len(frames)))

        self._features = None
        columns = np.array(searched)
        described = np.isin(frames[columns], self._described)
        if store.descriptors is not None and described.any():
            self._features = FeatureMatcher(store.descriptors, store.tracked_labels, store.size)
            columns = columns[described]
        count = math.ceil(len(searched) / PROBE_INTERVAL_FRAMES) + 1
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
        due = self._schedule_probes(seen, elapsed)
        due &= ~has_trait(tracks.source[:, self._probes], Trait.STATIONARY)
        for step in (1, -1):
            # A link takes at least two matches, and thus two probes.
            searched = due & (step * elapsed[:, self._probes] > 0)
            rows = np.flatnonzero(searched.sum(1) > 1)
            if not len(rows):
                continue
            lost = tracks.subset(rows)
            matches, last = self._match_sightings(entry.subset(rows), lost, searched[rows], step)
            found = (matches.score > 0).sum(1) > 1
            if not found.any():
                continue
            rows = rows[found]
            matches = matches.subset(found)
            lost = lost.subset(found)

            best_probe = (matches.score / matches.sigma).argmax(1)
            best = np.arange(len(rows)), best_probe
            start = self._probes[best_probe]
            tracklets = track(FrameQueries(start, matches.xy[best]))

            taken = self._judge(lost, seen[rows], last.xy[found], tracklets, start, matches, step)
            if witnesses is not None:
                shown = taken & (tracklets.confidence > 0.5)
                look_alikes = witnesses.find_look_alikes(entry.subset(rows), tracklets.xy, shown)
                taken[look_alikes] = False
            tracklets.source[:] = REDETECTED
            tracks.update(rows, taken, tracklets)

            # The error of a link lasts until the original track sees the point again.
            linked = _extend_onward(taken, step)
            seen_again = _extend_onward(linked & seen[rows], step)
            variance[rows] += step * (linked & ~seen_again) * matches.sigma[best][:, None] ** 2
        return variance

    def _schedule_probes(self, seen: np.ndarray, elapsed: np.ndarray) -> np.ndarray:
        """Return a mask (N, P) of the probes to search, given sightings and times since entry."""
        num_probes = len(self._probes)
        age = np.minimum(count_frames_to_known(seen), np.abs(elapsed))[:, self._probes]
        max_stride = max(1, num_probes // MIN_PROBES)
        stride = np.minimum(1 + age // AGING_FRAMES, max_stride)
        return (age > MIN_OCCLUSION_FRAMES) & (np.arange(num_probes) % stride == 0)

    def _match_sightings(
        self, entry: FrameQueries, lost: Selection, searched: np.ndarray, step: int
    ) -> tuple[_Matches, FrameQueries]:
        """Return the better matches of the entries and the last sightings, and these sightings."""
        last = self._find_sightings(entry, lost, searched, step)
        expected = lost.xy[:, self._probes]
        matches = self._match(entry, expected, searched)
        differs = np.abs(last.frames - entry.frames) > PROBE_INTERVAL_FRAMES
        matches.keep_better(self._match(last, expected, searched & differs[:, None]))
        labels = self._store.tracked_labels
        if labels is not None and self._checks_membership:
            # The last sighting may have slipped off the object of the entry.
            probes = self._frames[self._probes]
            matches.score[find_on_other_object(labels, entry, probes, matches.xy)] = 0
        return matches, last

    def _judge(
        self,
        lost: Selection,
        seen: np.ndarray,
        last_xy: np.ndarray,
        tracklets: Selection,
        start: np.ndarray,
        matches: _Matches,
        step: int,
    ) -> np.ndarray:
        """Apply the module's three conditions; return a mask (N, T) of where tracklets take over.

        Args:
            lost: The original tracks.
            seen: (N, T) mask of their sightings.
            last_xy: (N, 2) their last known positions, in case no sighting borders the gap.
            tracklets: Tracks from the best matches.
            start: (N,) frames of the best matches.
            matches: Matches in all probes.
            step: Direction in time from the entries to the matches, 1 or -1.
        """
        radius = SAME_POINT_PX * self._scale
        rows = np.arange(len(lost))
        times = np.arange(seen.shape[1])
        shown = tracklets.confidence > 0.5

        found = matches.score > 0
        met = found & (length(tracklets.xy[:, self._probes] - matches.xy) < radius)
        meets_matches = met.sum(1) > np.maximum(found.sum(1) / 2, 1)

        conflicts = seen & shown & (length(tracklets.xy - lost.xy) > radius)
        is_same_point = conflicts.sum(1) <= MAX_CONFLICT * seen.sum(1)

        # The tracklet runs from its first sighting in the gap to the end of that gap. All frames
        # of one gap follow the same number of sightings.
        num_sightings = seen.cumsum(1)
        num_before_gap = num_sightings[rows, start, None]
        gap = ~seen & (num_sightings == num_before_gap)
        appeared = gap & (shown | (times == start[:, None]))
        taken = gap & _extend_onward(appeared, step)

        first_frame = times[::step][appeared[:, ::step].argmax(1)]
        last_sighting = num_before_gap if step > 0 else num_before_gap + 1
        vanishes = seen & (num_sightings == last_sighting)
        last_xy = np.where(vanishes.any(1)[:, None], lost.xy[rows, vanishes.argmax(1)], last_xy)
        jump = np.abs(tracklets.xy[rows, first_frame] - last_xy) / self._store.size[::-1]
        is_nearby = (jump < MAX_JUMP).all(1)

        return taken & (meets_matches & is_same_point & is_nearby)[:, None]

    def _find_sightings(
        self, entry: FrameQueries, tracks: Selection, searched: np.ndarray, step: int
    ) -> FrameQueries:
        """Return the last sighting, or else the entry, before the probes `searched` (N, P)."""
        columns = np.arange(len(self._frames))[::step]
        first_probe = self._probes[::step][searched[:, ::step].argmax(1), None]
        before = step * columns < step * first_probe
        index, found = find_last_sightings(tracks.confidence[:, columns] * before)

        frames = np.where(found, self._frames[columns[index]], entry.frames)
        xy = tracks.xy[np.arange(len(entry)), columns[index]]
        return FrameQueries(frames, np.where(found[:, None], xy, entry.xy))

    def _match(self, points: FrameQueries, expected: np.ndarray, searched: np.ndarray) -> _Matches:
        """Match one sighting of each point, given its expected positions (N, P, 2)."""
        matches = _Matches(
            xy=expected.copy(),
            score=np.zeros(searched.shape, np.float32),
            sigma=np.full(searched.shape, LINK_SIGMA_PX["neighbors"], np.float32),
        )
        labels = self._look_up_labels(points.frames, points.xy)
        factor = self._match_features(points, labels, searched, matches)
        self._match_colors(points, factor, searched, matches)

        # A point without a label may lie on an object that is labeled only later.
        unlabeled = np.isin(labels, (0, UNKNOWN_LABEL))
        reached = self._look_up_labels(self._frames[self._probes], matches.xy)
        same_object = (reached == labels[:, None]) | (reached == UNKNOWN_LABEL) | unlabeled[:, None]
        self._store.release()

        verified = (matches.score > MIN_SCORE) & same_object & inside(matches.xy, self._store.size)
        return _Matches(matches.xy, matches.score * verified, self._scale * matches.sigma)

    def _match_features(
        self, points: FrameQueries, labels: np.ndarray, searched: np.ndarray, matches: _Matches
    ) -> np.ndarray:
        """Move and score `matches` in place by the features around the points, if there are any.

        Returns:
            (N, P) complex rotation and scale of each point's surroundings; 1 where it is unknown.
        """
        factors = np.ones(searched.shape, np.complex64)
        if self._features is None:
            return factors

        targets = self._frames[self._probes]
        described = self._move_to_described_frames(points)
        for source in np.unique(described.frames[described.frames >= 0]):
            wanted = searched & (described.frames == source)[:, None]
            for probe in np.flatnonzero(wanted.any(0)).tolist():
                rows = np.flatnonzero(wanted[:, probe])
                xy, factor, support = self._features.move(
                    source, targets[probe], described.xy[rows], labels[rows]
                )
                good = support > MIN_SUPPORT
                cells = rows[good], probe
                matches.xy[cells] = xy[good]
                matches.score[cells] = support[good]
                factors[cells] = factor[good]
        return factors

    def _match_colors(
        self, points: FrameQueries, factor: np.ndarray, searched: np.ndarray, matches: _Matches
    ) -> None:
        """Refine `matches` in place, and raise their scores, where a point's patch lies nearby."""
        store = self._store
        targets = self._frames[self._probes]
        templates = sample_templates(store.frames, points)

        def search_probe(probe: int) -> None:
            image = store.frames[targets[probe]]
            pending = np.flatnonzero(searched[:, probe] & inside(matches.xy[:, probe], store.size))
            for batch in chunk_slices(len(pending), BATCH_POINTS):
                rows = pending[batch]
                xy, quality, is_distinct = search_templates(
                    image, templates[rows], matches.xy[rows, probe], factor[rows, probe]
                )
                # Without features, a plain patch at the expected position is all that is known.
                good = (quality > 0) & (is_distinct | (self._features is None))
                cells = rows[good], probe
                matches.xy[cells] = xy[good]
                matches.sigma[cells] = LINK_SIGMA_PX["patch"]
                matches.score[cells] += quality[good]

        list(map_in_order(search_probe, range(len(targets))))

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
        """Return the object labels (...) at positions (..., 2), or 0 if the video has none."""
        labels = self._store.tracked_labels
        if labels is None:
            return np.zeros(xy.shape[:-1], np.uint8)
        row, column = self._graph.locate_pixels(xy)
        return np.asarray(labels[frames, row, column])


def _extend_onward(mask: np.ndarray, step: int) -> np.ndarray:
    """Set a mask (N, T) from its first set frame onward, in the direction `step` (1 or -1)."""
    return mask[:, ::step].cumsum(1)[:, ::step] > 0
