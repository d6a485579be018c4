"""Track lost points again from their best matches, and link these tracklets to their tracks.

A tracklet is linked if

1. it meets at least two probable matches,
2. it was not seen elsewhere while the point was visible, which would make it another point;
   `Witnesses` tell this for other windows; and
3. it does not appear on the other side of the frame, as the next part on a conveyor does.

Source: Wojke et al., "Simple Online and Realtime Tracking with a Deep Association Metric", 2017.

Shapes: N points, T frames, P probe frames. Positions are in processing pixels.
"""

from collections.abc import Callable
from dataclasses import dataclass

import numpy as np

from omni.correspondences.interface import CONFIDENCE_RADIUS_PX, FrameQueries, Selection
from omni.correspondences.redetection.color_search import search_patches
from omni.correspondences.redetection.matches import (
    PROBE_INTERVAL_FRAMES,
    SAME_POINT_PX,
    Matches,
    Probes,
)
from omni.correspondences.redetection.witnesses import Witnesses
from omni.correspondences.sources import REDETECTED
from omni.geometry.coords import length, tolerance_scale
from omni.geometry.gaps import find_known_neighbors
from omni.storage.store import Store

__all__ = ["Linker", "TrackMatches"]

NUM_ROUNDS = 2
"""Number of tracklets that a track can gain in one window."""

MIN_LINK_PROBABILITY = 0.4
"""Probability from which a match starts or confirms a tracklet."""

POOLING_FRAMES = 8.0
"""Standard deviation of the time over which the matches that a tracklet meets vouch for it."""

MAX_CONFLICT = 0.1
"""Fraction of a point's sightings in which its tracklet may be seen elsewhere."""

MAX_JUMP = 0.7
"""Distance from the last sighting up to which a tracklet may appear, in frame sides."""

TrackMatches = Callable[[np.ndarray, FrameQueries], Selection]
"""Tracks the matches of some points, given the indices (n,) of these, and the n matches."""


@dataclass(frozen=True)
class Linker:
    """Links tracklets to the tracks of one window.

    Attributes:
        store: The whole preprocessed video.
        probes: Frames of the tracks and of their matches.
        witnesses: Other tracks.
    """

    store: Store
    probes: Probes
    witnesses: Witnesses

    def link(
        self, entry: FrameQueries, tracks: Selection, matches: Matches, track: TrackMatches
    ) -> np.ndarray:
        """Replace the hidden parts of tracks by tracklets, in place.

        Args:
            entry: The points from which the tracks were followed, in any frames of the video.
            tracks: Their tracks. Where they are lost, these are the expected paths.
            matches: Their matches. Those that prove to be look-alikes get a probability of 0.
            track: Tracks matches, whose frames are indices into `probes.span`.

        Returns:
            (N, T) variance of the match from which each position stems, or 0.
        """
        probes = self.probes
        variance = np.zeros_like(tracks.sigma)
        seen_by_flow = probes.find_sightings(entry, tracks)
        steady = probes.smooth(matches.probability, matches.is_searched)[:, probes.columns]
        is_probable = np.minimum(matches.probability, steady) > MIN_LINK_PROBABILITY
        is_untried = is_probable.copy()
        for _ in range(NUM_ROUNDS):
            unseen_frames = probes.count_unseen_frames(entry, tracks)
            is_open = is_probable & (unseen_frames > 0)
            # Next to a sighting, a tracklet would fail just as the track has.
            may_start = is_untried & (unseen_frames > PROBE_INTERVAL_FRAMES)
            rows = np.flatnonzero(may_start.any(1) & (is_open.sum(1) > 1))
            if not len(rows):
                break

            best = ((matches.probability + steady) * may_start)[rows].argmax(1)
            own_entry = entry.subset(rows)
            own_matches = matches.subset(rows)
            starts, sigma, is_refined = self._refine_matches(own_entry, own_matches, best)
            tracklets = track(rows, starts)
            is_met = self._find_met(tracklets, own_matches.xy)
            is_untried[rows] &= ~is_met
            is_untried[rows, best] = False

            lost = tracks.subset(rows)
            taken, is_nearby = self._find_takeover(own_entry, lost, tracklets, starts.frames)
            is_look_alike = ~is_nearby | self._has_conflicts(lost, seen_by_flow[rows], tracklets)
            is_look_alike |= self._is_foreign(own_entry, tracklets, taken)
            is_refuted = is_met & is_look_alike[:, None]
            is_probable[rows] &= ~is_refuted
            is_untried &= is_probable
            is_confirmed = (is_met & is_open[rows]).sum(1) > 1
            taken &= (is_confirmed & ~is_look_alike)[:, None]

            self._rate(tracklets, own_matches, is_met, unseen_frames[rows] > 0)
            radius = CONFIDENCE_RADIUS_PX * tolerance_scale(self.store.size)
            # A coarse match confirms a path nearby, but cannot improve it.
            keeps_path = (length(tracklets.xy - lost.xy) < radius) & ~is_refined[:, None]
            tracklets.xy[keeps_path] = lost.xy[keeps_path]
            tracks.update(rows, taken, tracklets)
            variance[rows] = np.where(taken, np.square(sigma[:, None]), variance[rows])
            matches.probability[rows] *= ~is_refuted
        return variance

    def _refine_matches(
        self, entry: FrameQueries, matches: Matches, probe: np.ndarray
    ) -> tuple[FrameQueries, np.ndarray, np.ndarray]:
        """Return one match of each point, its sigma (N,), and whether (N,) colors refined it."""
        cells = np.arange(len(entry)), probe
        patches = search_patches(self.store, entry, self.probes.frames[probe], matches.xy[cells])
        is_refined = (patches.quality > 0) & patches.is_distinct
        xy = np.where(is_refined[:, None], patches.xy, matches.xy[cells])
        sigma = np.where(is_refined, patches.sigma, matches.sigma[cells])
        return FrameQueries(self.probes.columns[probe], xy), sigma, is_refined

    def _find_met(self, tracklets: Selection, xy: np.ndarray) -> np.ndarray:
        """Return a mask (N, P) of the matches (N, P, 2) at which tracklets are seen."""
        columns = self.probes.columns
        radius = SAME_POINT_PX * tolerance_scale(self.store.size)
        is_near = length(tracklets.xy[:, columns] - xy) < radius
        return is_near & (tracklets.confidence[:, columns] > 0.5)

    def _find_takeover(
        self, entry: FrameQueries, lost: Selection, tracklets: Selection, start: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Find where tracklets, which start in some frames (N,), would replace their tracks.

        Returns:
            A mask (N, T) of the frames from a tracklet's first sighting to the end of its gap, in
            the direction away from the entry; and a mask (N,) of those that fulfill condition 3.
        """
        rows = np.arange(len(lost))
        times = np.arange(len(self.probes.span))
        before, after = find_known_neighbors(self.probes.find_sightings(entry, lost))
        before = before[rows, start]
        after = after[rows, start]
        gap = (times > before[:, None]) & (times < after[:, None])
        appears = gap & ((tracklets.confidence > 0.5) | (times == start[:, None]))

        is_forward = self.probes.span[start] > entry.frames
        first = np.where(is_forward, appears.argmax(1), times[-1] - appears[:, ::-1].argmax(1))
        is_onward = np.where(is_forward[:, None], times >= first[:, None], times <= first[:, None])

        last = np.where(is_forward, before, after)
        in_span = (last >= 0) & (last <= times[-1])
        last_xy = np.where(in_span[:, None], lost.xy[rows, last * in_span], entry.xy)
        jump = np.abs(tracklets.xy[rows, first] - last_xy) / self.store.size[::-1]
        return gap & is_onward, (jump < MAX_JUMP).all(1)

    def _has_conflicts(self, lost: Selection, seen: np.ndarray, tracklets: Selection) -> np.ndarray:
        """Return which tracklets (N,) are elsewhere in too many sightings (N, T) of their point."""
        radius = SAME_POINT_PX * tolerance_scale(self.store.size)
        conflicts = seen & (tracklets.confidence > 0.5) & (length(tracklets.xy - lost.xy) > radius)
        return conflicts.sum(1) > MAX_CONFLICT * seen.sum(1)

    def _is_foreign(
        self, entry: FrameQueries, tracklets: Selection, taken: np.ndarray
    ) -> np.ndarray:
        """Return which tracklets (N,) most witnesses reject, in the frames `taken` (N, T)."""
        shown = taken & (tracklets.confidence > 0.5)
        columns = np.arange(len(self.probes.span))
        votes = self.witnesses.find_foreign(entry, columns, tracklets.xy, shown).sum(1)
        return votes > shown[:, self.witnesses.columns].sum(1) / 2

    def _rate(
        self,
        tracklets: Selection,
        matches: Matches,
        is_met: np.ndarray,
        is_unseen: np.ndarray,
    ) -> None:
        """Make tracklets, in place, only as confident as the matches (N, P) along them."""
        probes = self.probes
        is_tested = (
            matches.is_searched & is_unseen & (tracklets.confidence[:, probes.columns] > 0.5)
        )
        support = probes.smooth(matches.probability * is_met, is_tested, POOLING_FRAMES)
        factor = np.minimum(2 * support, 1)  # no loss if they are more likely right than not
        tracklets.confidence *= factor
        tracklets.visibility *= factor
        tracklets.source[:] = REDETECTED
