"""Decide whether a point is visible. Every tracker, predictor and edit does so through this module.

The rules apply in this order:

1. The tracker's probabilities give a flag. At its query, a point is visible.
2. A point is unobservable in another shot, outside the frame, in a blank frame and under a static
   overlay. Its visibility and confidence are exactly 0 there.
3. A point is lost where no flow connects the frame to its query, or where its colors contradict the
   query. It is then not visible and has a large sigma. Its confidence is 0 although its visibility
   is not, because it may well be in view somewhere else.
4. Manual edits override all of this.

Shapes: N queries, T frames, M times, S keypoints. Queries are (t, y, x) in original pixels.
"""

from functools import cached_property
from typing import NamedTuple

import numpy as np
from scipy.ndimage import median_filter
from scipy.spatial import cKDTree

from omni.config import TrackingConfig
from omni.correspondences.imported.verification import verify_tracks
from omni.correspondences.interface import (
    AGREEMENT_RADIUS_PX,
    CUTOUT,
    IMPORTED,
    Selection,
    estimate_inlier_probability,
)
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.smoothing import interpolate_frames
from omni.field.motion import FieldTracks
from omni.geometry.coords import inside, length, tolerance_scale
from omni.geometry.region import Region
from omni.io.tracks.api import Tracks
from omni.tracking.visibility.contradiction import AppearanceCheck

__all__ = [
    "LOST_SIGMA_FRACTION",
    "VISIBLE_PROBABILITY",
    "Visibility",
    "VisibilityRules",
    "add_nearest_frames",
    "flag_visible",
    "hide_outside",
    "is_at_query",
    "is_lost",
    "set_visible",
]

VISIBLE_PROBABILITY = 0.5
"""Visibility above which a point counts as visible. That of a lost point is limited to it."""

MEDIAN_WINDOW_FRAMES = 3
"""Length of the median filter that suppresses single-frame flicker of the visibility flag."""

QUERY_TOLERANCE_FRAMES = 1e-3
"""Time from its query within which a point is at the query."""

LOST_SIGMA_FRACTION = 0.15
"""Standard deviation of a lost point, as a fraction of the short side, per square root of the
number of frames since the query."""


class Visibility(NamedTuple):
    """The visibility of a tracker's positions, before their colors are compared with the query.

    Attributes:
        visible: (N, M) flags.
        probability: (N, M) probability that the point is visible.
        confidence: (N, M) probability that it is visible and correctly located.
        unverified: (N, M) mask of the positions whose colors remain to be compared.
        disconnected: (N, M) mask of the positions that are lost because no flow reaches them.
    """

    visible: np.ndarray
    probability: np.ndarray
    confidence: np.ndarray
    unverified: np.ndarray
    disconnected: np.ndarray


class VisibilityRules:
    """The rules that depend on the video.

    Args:
        scene: Properties of the video.
        settings: Thresholds of the flags.
        matches: Another tracker's tracks. A position that they confirm is never contradicted.

    Attributes:
        scene: Properties of the video.
        appearance: The comparison of colors, in processing pixels.
    """

    def __init__(self, scene: SceneAnalysis, settings: TrackingConfig, matches: Tracks | None):
        self.scene, self.appearance = scene, AppearanceCheck(scene.store.frames)
        self._region, self._settings, self._matches = scene.store.region, settings, matches

    def judge_selection(
        self, queries: np.ndarray, times: np.ndarray, xy: np.ndarray, tracks: Selection
    ) -> Visibility:
        """Decide the visibility of tracks that started from optical flow.

        Args:
            queries: (N, 3) queries.
            times: (M,) times in frames.
            xy: (N, M, 2) positions at these times, in processing pixels.
            tracks: The tracks in every frame.
        """
        at_query, observable = is_at_query(queries, times), self._is_observable(queries, times, xy)
        source = tracks.source[:, np.rint(times).astype(int), 0]
        # Cutouts and other trackers can cross the frames in which whole-frame flow fails.
        lost = self._is_disconnected(queries, times) & ~np.isin(source, (CUTOUT, IMPORTED))
        flags = interpolate_frames(flag_visible(tracks, self._settings), times) > 0.5
        visible = (at_query | (flags & ~lost)) & observable
        probability, confidence = (
            np.where(at_query, 1, interpolate_frames(values, times)) * observable
            for values in (tracks.visibility, tracks.confidence)
        )
        return Visibility(
            visible=visible,
            probability=np.where(lost, np.minimum(probability, VISIBLE_PROBABILITY), probability),
            confidence=confidence * ~lost,
            unverified=visible & (source != IMPORTED),
            disconnected=lost,
        )

    def judge_field_tracks(
        self, queries: np.ndarray, times: np.ndarray, tracks: FieldTracks, sigma: np.ndarray
    ) -> Visibility:
        """Decide the visibility of tracks from the field alone.

        Args:
            queries: (N, 3) queries.
            times: (M,) times in frames.
            tracks: The tracks at these times.
            sigma: (N, M) their standard deviations in processing pixels.
        """
        observable = self._is_observable(queries, times, self._region.to_processing(tracks.xy))
        probability = np.where(is_at_query(queries, times), 1, tracks.visibility) * observable
        visible = probability > VISIBLE_PROBABILITY
        return Visibility(
            visible=visible,
            probability=probability,
            confidence=probability * estimate_inlier_probability(sigma, self._region.size),
            # A point that no surface covers is invisible only because of its appearance.
            unverified=visible | ((probability > 0) & np.isnan(tracks.occluder)),
            disconnected=np.zeros_like(visible),
        )

    def mark_contradicted(self, tracks: Tracks, tested: np.ndarray) -> None:
        """Mark in place the positions among `tested` (N, M) whose colors contradict their query.

        The times of the tracks must be a result of `add_nearest_frames`.
        """
        queries, times = tracks.query_points, tracks.timeline.times
        between, starts = queries[:, 0] % 1 != 0, queries.copy()
        columns = _find_columns(times, queries[between, 0])
        starts[between, :0:-1] = tracks.tracks[between, columns]
        xy, elapsed = tracks.tracks[:, _find_columns(times, times)], np.abs(times - queries[:, :1])
        lost = self.find_contradicted(starts, times, xy, tested & (elapsed > 0))
        self._mark_lost(tracks, lost, elapsed)

    def mark_contradicted_by_all(self, track: Tracks, keypoints: np.ndarray) -> None:
        """Mark in place where one track contradicts each of the queries (S, 3) it passes through.

        Its times must include every frame.
        """
        times, count = track.timeline.times, len(keypoints)
        xy = track.tracks[:, _find_columns(times, times)].repeat(count, 0)
        lost = self.find_contradicted(keypoints, times, xy, track.visible.repeat(count, 0))
        elapsed = np.abs(times - keypoints[:, :1]).min(0, keepdims=True)
        self._mark_lost(track, np.asarray(lost.all(0, keepdims=True)), elapsed)

    def find_contradicted(
        self, queries: np.ndarray, times: np.ndarray, xy: np.ndarray, tested: np.ndarray
    ) -> np.ndarray:
        """Return an (N, M) mask of the positions that colors contradict and no match confirms.

        Args:
            queries: (N, 3) queries, which are taken to lie in their nearest frames.
            times: (M,) times, which are likewise rounded.
            xy: (N, M, 2) positions in original pixels.
            tested: (N, M) mask of the positions to test.
        """
        starts, frames = np.rint(queries[:, 0]).astype(int), np.rint(times).astype(int)
        region, origin = self._region, queries[:, :0:-1]
        lost = self.appearance.find_contradictions(
            starts, region.to_processing(origin), frames, region.to_processing(xy), tested
        )
        if not lost.any() or (matches := self._verified_matches) is None:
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

    def name_reasons(
        self, track: Tracks, unedited: Tracks, raw_visibility: np.ndarray, occluder: np.ndarray
    ) -> np.ndarray:
        """Name the first reason (T,) for which a point is not visible; empty where it is visible.

        Args:
            track: Final track of one query in every frame.
            unedited: The same track before any of its frames were hidden manually.
            raw_visibility: (T,) visibility according to the tracker alone.
            occluder: (T,) depth of the surface that covers the point, or NaN if it is unknown.
        """
        queries, times = track.query_points, track.timeline.times
        xy, occluded = (
            self._region.to_processing(track.tracks),
            raw_visibility < VISIBLE_PROBABILITY,
        )
        reasons = {
            "": track.visible,
            "hidden manually": unedited.visible,
            **self._find_unobservable(queries, times, xy),
            "no reliable flow": self._is_disconnected(queries, times),
            "appearance contradicts the query": is_lost(unedited),
        }
        by_surface = np.char.mod("occluded by a surface at depth %.0f", occluder)
        occlusion = np.where(np.isfinite(occluder), by_surface, "occluded")
        conditions = [*(mask[0] for mask in reasons.values()), occluded]
        return np.select(conditions, [*reasons, occlusion], "low confidence")

    def _find_unobservable(
        self, queries: np.ndarray, times: np.ndarray, xy: np.ndarray
    ) -> dict[str, np.ndarray]:
        """Return an (N, M) mask for each reason, given positions (N, M, 2) in processing pixels."""
        scene, frames = self.scene, np.rint(times).astype(int)
        overlay, locate, shots = scene.overlay, scene.flow_graph.locate_pixels, scene.store.shots
        query_on_overlay = overlay[locate(self._region.query_positions(queries))]
        covered = overlay[locate(xy)] & ~query_on_overlay[:, None]
        return {
            "in another shot": shots[frames] != shots[np.rint(queries[:, :1]).astype(int)],
            "out of frame": ~inside(xy, self._region.size),
            "blank frame": np.broadcast_to(scene.blank_frames[frames], covered.shape),
            "under a border or logo": covered,
        }

    def _is_observable(self, queries: np.ndarray, times: np.ndarray, xy: np.ndarray) -> np.ndarray:
        return ~np.any(list(self._find_unobservable(queries, times, xy).values()), axis=0)

    def _is_disconnected(self, queries: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Return an (N, M) mask of the times that no reliable flow connects to the query."""
        starts, frames = np.rint(queries[:, :1]).astype(int), np.rint(times).astype(int)
        return self.scene.components[frames] != self.scene.components[starts]

    def _mark_lost(self, tracks: Tracks, lost: np.ndarray, elapsed: np.ndarray) -> None:
        """Mark the positions `lost` (N, M) in place, given their time (N, M) since the query."""
        drift = LOST_SIGMA_FRACTION * min(self._region.extent) * np.sqrt(elapsed[lost])
        tracks.sigma[lost] = np.hypot(tracks.sigma[lost], drift)
        tracks.visibility[lost] = np.minimum(tracks.visibility[lost], VISIBLE_PROBABILITY)
        tracks.visible[lost] = tracks.confidence[lost] = 0

    @cached_property
    def _verified_matches(self) -> Tracks | None:
        matches = self._matches
        return None if matches is None else verify_tracks(matches, self.scene.store).tracks


def flag_visible(tracks: Selection, settings: TrackingConfig) -> np.ndarray:
    """Return (N, T) flags: median-filtered confidence or visibility exceeds its threshold.

    For a Jaccard index J, the optimal confidence threshold is J / (1 + J), or 0.4 at J = 0.67. The
    default is lower, so that textureless surfaces are less often flagged as occluded.
    """
    scores = np.stack([tracks.confidence, tracks.visibility])
    confidence, visibility = median_filter(scores, (1, 1, MEDIAN_WINDOW_FRAMES), mode="nearest")
    flags = confidence > settings.confidence_threshold
    return flags | (visibility > settings.visibility_threshold)


def set_visible(tracks: Tracks, mask: np.ndarray, visible: bool) -> None:
    """Declare in place that the positions `mask` (N, M), or tracks (N,), are visible or not."""
    tracks.visible[mask] = tracks.visibility[mask] = tracks.confidence[mask] = visible


def hide_outside(tracks: Tracks, region: Region) -> None:
    """Hide in place the positions that interpolation or a pin has moved out of the region."""
    set_visible(tracks, ~region.contains(tracks.tracks), False)


def is_at_query(queries: np.ndarray, times: np.ndarray) -> np.ndarray:
    """Return an (N, M) mask of the times (M,) at which the queries (N, 3) were given."""
    return np.abs(times - queries[:, :1]) < QUERY_TOLERANCE_FRAMES


def is_lost(tracks: Tracks) -> np.ndarray:
    """Return an (N, M) mask of the positions that are lost, rather than occluded or unseen."""
    return ~tracks.visible & (tracks.confidence == 0) & (tracks.visibility > 0)


def add_nearest_frames(queries: np.ndarray, times: np.ndarray) -> np.ndarray:
    """Append to `times` the frames in which colors are compared, since none exist in between.

    >>> add_nearest_frames(np.array([[6.8, 0, 0]]), np.array([3, 0.4])).tolist()
    [3.0, 0.4, 0.0, 7.0]
    """
    needed = np.rint(np.concatenate([times, queries[queries[:, 0] % 1 != 0, 0]]))
    return np.concatenate([times, np.setdiff1d(needed, times)])


def _find_columns(times: np.ndarray, wanted: np.ndarray) -> np.ndarray:
    """Return the index in `times` of the frame that is nearest to each `wanted` time."""
    order = np.argsort(times)
    return order[np.searchsorted(times[order], np.rint(wanted))]
