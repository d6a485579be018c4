"""Run the steps of re-detection on the tracks of one window. Start reading here.

Shapes: N points, T frames, C channels.
"""

import math

import numpy as np

from omni.correspondences.interface import FrameQueries, Selection
from omni.correspondences.membership import find_on_other_label, find_on_other_object
from omni.correspondences.redetection.color_search import match_colors
from omni.correspondences.redetection.descriptor_search import DescriptorSearch
from omni.correspondences.redetection.guiding import guide_tracks
from omni.correspondences.redetection.linking import Linker
from omni.correspondences.redetection.matches import PROBE_INTERVAL_FRAMES, Matches, Probes
from omni.correspondences.redetection.witnesses import Witnesses
from omni.correspondences.sources import Trait, has_trait
from omni.correspondences.tracker import FlowTracker
from omni.correspondences.verdict import judge_outmatched
from omni.geometry.coords import locate_pixels
from omni.geometry.subsampling import evenly_spaced_indices
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["Redetector"]


class Redetector:
    """Re-detects points in the own frames of a window.

    Args:
        store: The whole preprocessed video.
        tracker: Tracker of the window's reach, which are the T frames of the tracks.
        witnesses: Other tracks in the window's own frames.
    """

    def __init__(self, store: Store, tracker: FlowTracker, witnesses: Witnesses):
        self._store = store
        self._tracker = tracker
        self._witnesses = witnesses
        self._span = np.array(tracker.store.span)

        # A point that appears at the end of the window needs a second probe.
        start = witnesses.columns.start - PROBE_INTERVAL_FRAMES
        stop = witnesses.columns.stop + PROBE_INTERVAL_FRAMES
        self._columns = np.arange(max(0, start), min(stop, len(self._span)))

    def redetect(self, entry: FrameQueries, tracks: Selection, templates: np.ndarray) -> np.ndarray:
        """Correct in place the tracks that are hidden, or that no longer show their points.

        Args:
            entry: The points from which they were tracked, in any frames of the whole video.
            tracks: Their tracks in the T frames. Where they are lost, these are the expected paths.
            templates: (N, C) their appearance so far, which is updated; see `DescriptorSearch`.

        Returns:
            (N, T) variance of the match from which each position stems, or 0.
        """
        is_described = np.isin(self._span[self._columns], self._store.described_frames)
        if self._store.appearance_channels and is_described.any():
            probes = Probes(self._span, self._columns[is_described])
            return self._redetect_by_descriptors(probes, entry, tracks, templates)

        count = math.ceil(len(self._columns) / PROBE_INTERVAL_FRAMES) + 1
        probes = Probes(self._span, self._columns[evenly_spaced_indices(len(self._columns), count)])
        return self._redetect_by_colors(probes, entry, tracks)

    def _redetect_by_descriptors(
        self, probes: Probes, entry: FrameQueries, tracks: Selection, templates: np.ndarray
    ) -> np.ndarray:
        search = DescriptorSearch(self._store, probes, self._tracker.device)
        result = search.search(entry, tracks, templates, self._witnesses)
        matches = result.matches
        self._reject_other_objects(probes, entry, matches)

        is_movable = self._find_movable(entry, tracks)
        is_outmatched = search.find_outmatched(result, np.arange(len(tracks)), tracks.xy)
        judge_outmatched(tracks, is_outmatched & is_movable & (self._span != entry.frames[:, None]))

        def track(rows: np.ndarray, starts: FrameQueries) -> Selection:
            tracklets = self._tracker.track(starts)  # which can slip just as their tracks did
            judge_outmatched(tracklets, search.find_outmatched(result, rows, tracklets.xy))
            return tracklets

        linked = Linker(self._store, probes, self._witnesses).link(entry, tracks, matches, track)
        guided = guide_tracks(self._tracker.scene, probes, entry, tracks, matches, is_movable)
        return np.where(guided > 0, guided, linked)

    def _redetect_by_colors(
        self, probes: Probes, entry: FrameQueries, tracks: Selection
    ) -> np.ndarray:
        matches = match_colors(self._store, probes, entry, tracks)
        self._reject_other_objects(probes, entry, matches)
        if (labels := self._store.tracked_labels) is not None:
            # A point without a label may lie on an object that is labeled only later.
            is_off = find_on_other_label(labels, entry, probes.frames, matches.xy)
            matches.probability[is_off & self._find_labeled(entry)[:, None]] = 0
        linker = Linker(self._store, probes, self._witnesses)
        return linker.link(entry, tracks, matches, lambda _, starts: self._tracker.track(starts))

    def _reject_other_objects(self, probes: Probes, entry: FrameQueries, matches: Matches) -> None:
        labels = self._store.tracked_labels
        if labels is not None and self._tracker.config.tracking.membership:
            matches.probability[find_on_other_object(labels, entry, probes.frames, matches.xy)] = 0

    def _find_movable(self, entry: FrameQueries, tracks: Selection) -> np.ndarray:
        """Return a mask (N, T) of the positions that a single match may overrule.

        The static scene knows where its hidden points are. On an object, however, a point that
        seems static has only paused, as a foot does on the ground.
        """
        is_modeled = has_trait(tracks.source, Trait.ASSUMED | Trait.INDEPENDENT)
        on_object = self._find_labeled(entry)[:, None] & ~is_modeled
        return has_trait(tracks.source, Trait.CHAINED) | on_object

    def _find_labeled(self, entry: FrameQueries) -> np.ndarray:
        """Return a mask (N,) of the points that lie on an object."""
        labels = self._store.tracked_labels
        if labels is None:
            return np.zeros(len(entry), bool)
        own = labels[entry.frames, *locate_pixels(entry.xy, self._store.size)]
        return ~np.isin(own, (0, UNKNOWN_LABEL))
