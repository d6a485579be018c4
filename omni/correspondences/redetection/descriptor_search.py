"""Seek points in whole frames by their learned descriptors, and rate each match.

The template of a point is the sum of its descriptors wherever it has been seen. A match must beat
its look-alikes: it must resemble this template more than it resembles any other place in the frame
that last showed the point. That margin is most of the evidence. The log odds of a match are

    PRIOR_ODDS + MARGIN_ODDS * margin
               + TIME_ODDS * log(1 + frames unseen) - DETOUR_ODDS * log(1 + pixels from expected)
               - OBJECTION_ODDS * ([on another label] + [on a surface that was elsewhere]).

Shapes: N points, T frames, P probe frames, C channels. Positions are in processing pixels, and
similarities are cosines. `_PX` constants apply at a 256 px short side.
"""

from typing import NamedTuple

import numpy as np
import torch
from scipy.special import expit

from omni.correspondences.appearance.search import DescriptorMap, Peaks
from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.interface import CONFIDENCE_RADIUS_PX, FrameQueries, Selection
from omni.correspondences.membership import find_on_other_label
from omni.correspondences.redetection.matches import (
    MIN_PROBABILITY,
    Matches,
    Probes,
)
from omni.correspondences.redetection.witnesses import Witnesses
from omni.correspondences.sources import Trait, has_trait
from omni.geometry.coords import length, tolerance_scale
from omni.runtime.threads import map_on_device
from omni.storage.store import Store

__all__ = ["DescriptorSearch", "SearchResult"]

SURE_SIMILARITY = 0.8
"""Similarity to its template from which a confident position needs no search."""

CHANCE_SIMILARITY = 0.5
"""Similarity that a surface reaches by chance. It is the look-alike of one that is new to the view,
and a match below it is ignored."""

MIN_ADVANTAGE = 0.1
"""Similarity by which a match must exceed the track's own position, to speak against it."""

PRIOR_ODDS = -1.7
"""Log odds of a match without a margin, at the expected place, of a point that was just seen."""

MARGIN_ODDS = 6.0
"""Gain in the log odds per unit of the margin."""

DETOUR_ODDS = 0.4
"""Loss in the log odds per unit of the log of the distance from the expected place."""

TIME_ODDS = 0.85
"""Gain in the log odds per unit of the log of the time since a sighting. Soon after one, the flow
is usually right that the point is hidden, and about where."""

MAX_DETOUR_PX = 32.0
"""Distance from the expected place beyond which all places are equally likely."""

MAX_UNSEEN_FRAMES = 40
"""Time since a sighting after which the flow knows nothing about a point."""

OBJECTION_ODDS = 1.25
"""Loss in the log odds if its label speaks against it, and again if the `Witnesses` do."""


class SearchResult(NamedTuple):
    """The `matches` of some unit `templates` (N, C), and their `similarity` (N, P) to these."""

    matches: Matches
    templates: np.ndarray
    similarity: np.ndarray


class DescriptorSearch:
    """Searches the probe frames of a video with an appearance model.

    Args:
        store: The whole preprocessed video.
        probes: Some of its `described_frames`.
        device: Device of the search.
    """

    def __init__(self, store: Store, probes: Probes, device: torch.device | str = "cpu"):
        self._store = store
        self._probes = probes
        self._device = torch.device(device)
        self._scale = tolerance_scale(store.size)

    def search(
        self, entry: FrameQueries, tracks: Selection, templates: np.ndarray, witnesses: Witnesses
    ) -> SearchResult:
        """Seek each point wherever it is hidden, or does not look like its template.

        Args:
            entry: The points from which the tracks were followed, in any frames of the video.
            tracks: Their tracks. Where they are lost, these are the expected paths.
            templates: (N, C) sums of the descriptors of earlier windows, or 0. The sightings of
                this window are added in place.
            witnesses: Other tracks.
        """
        probes = self._probes
        expected = tracks.xy[:, probes.columns]
        is_seen = probes.find_sightings(entry, tracks)[:, probes.columns]
        home, has_home = self._choose_homes(entry, expected, is_seen)
        is_unknown = ~has_home & ~templates.any(1)
        self._add_sightings(templates, home, expected, is_seen)
        templates[is_unknown] = 0  # which matches nothing
        templates = _normalize(templates)

        own_similarity = self._compare(templates, expected)
        is_searched = ~is_seen | (own_similarity < SURE_SIMILARITY)
        is_searched &= probes.frames != entry.frames[:, None]
        is_searched &= ~has_trait(tracks.source[:, probes.columns], Trait.STATIONARY)
        peaks = self._find_peaks(templates, expected, is_searched)

        distance = length(peaks.xy - expected) / self._scale
        is_searched &= ~is_seen | (distance > CONFIDENCE_RADIUS_PX)  # otherwise, both agree
        is_rated = is_searched & (peaks.similarity > CHANCE_SIMILARITY)
        look_alikes = self._measure_look_alikes(home, peaks.xy, is_rated)
        margin = peaks.similarity - look_alikes.clip(CHANCE_SIMILARITY)
        unseen_frames = probes.count_unseen_frames(entry, tracks)

        odds = (
            PRIOR_ODDS
            + MARGIN_ODDS * margin
            - DETOUR_ODDS * np.log1p(distance.clip(max=MAX_DETOUR_PX))
        )
        odds += TIME_ODDS * np.log1p(unseen_frames.clip(max=MAX_UNSEEN_FRAMES))
        odds -= OBJECTION_ODDS * witnesses.find_foreign(entry, probes.columns, peaks.xy, is_rated)
        if (labels := self._store.tracked_labels) is not None:
            odds -= OBJECTION_ODDS * find_on_other_label(labels, entry, probes.frames, peaks.xy)
        probability = expit(odds).astype(np.float32) * is_rated
        self._store.release()

        # The more likely a match is another point, the farther the true one may be.
        sigma = peaks.spread / probability.clip(MIN_PROBABILITY)
        matches = Matches(peaks.xy, probability, sigma, is_searched)
        return SearchResult(matches, templates, peaks.similarity)

    def find_outmatched(self, result: SearchResult, rows: np.ndarray, xy: np.ndarray) -> np.ndarray:
        """Return a mask (n, T) of the positions that match far worse than another place.

        Args:
            result: Result of `search`.
            rows: (n,) indices of some of its points.
            xy: (n, T, 2) paths of these points.
        """
        probes = self._probes
        matches = result.matches.subset(rows)
        xy = xy[:, probes.columns]
        is_elsewhere = matches.is_searched & (
            length(matches.xy - xy) > CONFIDENCE_RADIUS_PX * self._scale
        )
        advantage = result.similarity[rows] - self._compare(result.templates[rows], xy)
        advantage = probes.smooth(advantage * is_elsewhere, np.ones_like(is_elsewhere))
        probability = probes.smooth(matches.probability, matches.is_searched)
        return (advantage > MIN_ADVANTAGE) & (probability > MIN_PROBABILITY)

    def _choose_homes(
        self, entry: FrameQueries, xy: np.ndarray, is_seen: np.ndarray
    ) -> tuple[FrameQueries, np.ndarray]:
        """Return each point in the described frame nearest to its entry, if possible a sighting.

        A mask (N,) tells whether flow leads there. It does not from a frame of another scene.
        """
        frames = self._probes.frames
        elapsed = np.where(is_seen, np.abs(frames - entry.frames[:, None]), np.inf)
        nearest = elapsed.argmin(1)
        home = FrameQueries(frames[nearest], xy[np.arange(len(xy)), nearest])

        graph = FlowGraph(self._store)
        described = self._store.described_frames
        is_unseen = ~is_seen.any(1)
        has_home = np.ones(len(xy), bool)
        for t in np.unique(entry.frames[is_unseen]).tolist():
            rows = is_unseen & (entry.frames == t)
            candidates = described[self._store.shots[described] == self._store.shots[t]]
            target = int(candidates[np.abs(candidates - t).argmin()])
            home.frames[rows] = target
            home.xy[rows], _ = graph.compose(t, target, entry.xy[rows])
            has_home[rows] = graph.is_continuous(t, target)
        return home, has_home

    def _add_sightings(
        self, templates: np.ndarray, home: FrameQueries, xy: np.ndarray, is_seen: np.ndarray
    ) -> None:
        """Add the descriptors at positions (N, P, 2) that are seen (N, P) to the templates."""
        is_new = ~templates.any(1)
        for t in np.unique(home.frames[is_new]).tolist():
            rows = is_new & (home.frames == t)
            templates[rows] = self._load(t).sample(home.xy[rows])

        # A track may be confident after it has slipped, so what differs from its start counts less.
        reference = _normalize(templates)
        for probe, t in enumerate(self._probes.frames.tolist()):
            rows = np.flatnonzero(is_seen[:, probe] & (home.frames != t))
            descriptors = self._load(t).sample(xy[rows, probe])
            similarity = (descriptors * reference[rows]).sum(1, keepdims=True)
            templates[rows] += similarity.clip(0) ** 2 * descriptors

    def _compare(self, templates: np.ndarray, xy: np.ndarray) -> np.ndarray:
        """Return the similarity (N, P) of unit templates (N, C) to positions (N, P, 2)."""
        frames = self._probes.frames.tolist()

        def compare(probe: int) -> np.ndarray:
            return (self._load(frames[probe]).sample(xy[:, probe]) * templates).sum(1)

        return np.stack(list(map_on_device(compare, range(len(frames)), self._device)), axis=1)

    def _find_peaks(self, templates: np.ndarray, xy: np.ndarray, is_searched: np.ndarray) -> Peaks:
        """Return the best matches (N, P) where `is_searched`; elsewhere, the positions `xy`."""
        frames = self._probes.frames.tolist()
        peaks = Peaks(xy.copy(), *np.zeros((2, *is_searched.shape), np.float32))

        def search(probe: int) -> None:
            rows = np.flatnonzero(is_searched[:, probe])
            peaks.assign((rows, probe), self._load(frames[probe]).search(templates[rows]))

        list(map_on_device(search, np.flatnonzero(is_searched.any(0)).tolist(), self._device))
        return peaks

    def _measure_look_alikes(
        self, home: FrameQueries, xy: np.ndarray, is_rated: np.ndarray
    ) -> np.ndarray:
        """Return the best similarity (N, P) of matches to the other places of their home frames."""
        rows, columns = is_rated.nonzero()
        descriptors = np.empty((len(rows), self._store.appearance_channels), np.float16)
        for probe in np.unique(columns).tolist():
            own = columns == probe
            descriptors[own] = self._load(self._probes.frames[probe]).sample(xy[rows[own], probe])

        similarity = np.zeros(is_rated.shape, np.float32)

        def search(t: int) -> None:
            own = home.frames[rows] == t
            best = self._load(t).search_elsewhere(descriptors[own], home.xy[rows[own]])
            similarity[rows[own], columns[own]] = best

        list(map_on_device(search, np.unique(home.frames[rows]).tolist(), self._device))
        return similarity

    def _load(self, t: int) -> DescriptorMap:
        return DescriptorMap(self._store, t, self._device)


def _normalize(vectors: np.ndarray) -> np.ndarray:
    return vectors / (np.linalg.norm(vectors, axis=1, keepdims=True) + 1e-9)
