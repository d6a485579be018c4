"""The rules of visibility that all trackers share, and that apply after a tracker's own judgment.

The rules apply in this order:

1. The tracker gives probabilities and a flag. At its query, a point is visible.
2. A point is unobservable in another shot, outside the frame, in a blank frame and under a static
   overlay. Its visibility and confidence are exactly 0 there.
3. A point is lost where no flow connects the frame to its query, or where its colors contradict the
   query. It is then not visible and has a large sigma. Its confidence is 0 although its visibility
   is not, because it may well be in view somewhere else.
4. Manual edits override all of this.

Dense tracks interpolate the results of the rules 1 to 3 between their nodes.

Shapes: N queries, T frames, M times, S keypoints. Queries are (t, y, x) in original pixels.
"""

from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.imported.verification import verify_tracks
from omni.correspondences.interface import AGREEMENT_RADIUS_PX, MIN_SIGMA_PX
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.coords import inside, locate_pixels, tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.geometry.region import Region
from omni.io.tracks.api import Tracks
from omni.tracking.interface import TrackEstimate
from omni.tracking.visibility.contradiction import AppearanceCheck

__all__ = [
    "VISIBLE_PROBABILITY",
    "Origins",
    "VisibilityRules",
    "hide_outside",
    "is_lost",
    "set_visible",
]

VISIBLE_PROBABILITY = 0.5
"""Visibility above which a point counts as visible. That of a lost point is limited to it."""

QUERY_TOLERANCE_FRAMES = 1e-3
"""Time from its query within which a point is at the query."""

LOST_SIGMA_FRACTION = 0.15
"""Standard deviation of a lost point, as a fraction of the short side, per square root of the
number of frames since the query."""


@dataclass
class Origins(ArrayRecord):
    """Where tracks start.

    Attributes:
        time: (N,) times of the queries.
        xy: (N, 2) positions in the nearest frames, in processing pixels.
    """

    time: Tensor
    xy: Tensor

    @property
    def frame(self) -> Tensor:
        """(N,) indices of those frames."""
        return self.time.round().long()

    def measure_elapsed(self, times: np.ndarray) -> Tensor:
        """Return the absolute time (N, M) from each query to times (M,), in frames."""
        elapsed = (torch.tensor(times).to(self.time) - self.time[:, None]).abs()
        return elapsed * (elapsed >= QUERY_TOLERANCE_FRAMES)


class VisibilityRules:
    """The rules that depend on the video.

    Args:
        scene: Properties of the video.
        matches: Another tracker's tracks. A position that they confirm is never contradicted.
        device: Device of the tracker's results.

    Attributes:
        scene: Properties of the video.
    """

    def __init__(self, scene: SceneAnalysis, matches: Tracks | None, device: torch.device):
        self.scene, self._appearance = scene, AppearanceCheck(scene.store.frames, device)
        self._region, self._matches, self._device = scene.store.region, matches, device

    def apply(
        self,
        origins: Origins,
        times: np.ndarray,
        tracks: TrackEstimate,
        in_frames: Tensor | None = None,
    ) -> TrackEstimate:
        """Return a tracker's estimate after the rules 1 to 3.

        Args:
            origins: Queries of the tracks.
            times: (M,) times in frames.
            tracks: The tracks at these times.
            in_frames: (N, M, 2) their positions in the nearest frames, where the colors are
                compared with the query. None skips that comparison.
        """
        elapsed = origins.measure_elapsed(times)
        at_query = elapsed == 0
        observable = ~torch.stack(
            [*self._find_unobservable(origins, times, tracks.xy).values()]
        ).any(0)
        lost = self._is_disconnected(origins, times) & ~tracks.bridged
        if in_frames is not None:
            tested = tracks.unverified & observable & ~lost & ~at_query
            lost |= self._find_contradicted(origins, times, in_frames, tested)
        visibility = tracks.visibility.masked_fill(at_query, 1) * observable
        sigma = tracks.sigma.hypot(lost * self.compute_lost_sigma(elapsed))
        return replace(
            tracks,
            visible=(tracks.visible | at_query) & observable & ~lost,
            visibility=torch.where(lost, visibility.clamp(max=VISIBLE_PROBABILITY), visibility),
            confidence=tracks.confidence.masked_fill(at_query, 1) * (observable & ~lost),
            sigma=sigma.masked_fill(at_query, MIN_SIGMA_PX),
            aspect=tracks.aspect.masked_fill(at_query | lost, 1),
            correlation=tracks.correlation.masked_fill(at_query | lost, 0),
        )

    def compute_lost_sigma(self, elapsed: Tensor) -> Tensor:
        """Return sigma (...) in processing pixels of points that are lost for a time (...)."""
        return LOST_SIGMA_FRACTION * min(self._region.size) * elapsed.sqrt()

    def mark_contradicted_by_all(self, track: Tracks, keypoints: np.ndarray) -> None:
        """Mark in place where one track contradicts each of the queries (S, 3) it passes through.

        Its times must be ascending and include every frame.
        """
        times, count = track.timeline.times, len(keypoints)
        xy = track.tracks[:, np.searchsorted(times, np.rint(times))].repeat(count, 0)
        lost = self.find_contradicted(keypoints, times, xy, track.visible.repeat(count, 0)).all(0)
        elapsed = torch.from_numpy(np.abs(times[lost] - keypoints[:, :1]).min(0))
        drift = self.compute_lost_sigma(elapsed).numpy() / self._region.scale
        track.sigma[0, lost] = np.hypot(track.sigma[0, lost], drift)
        track.visibility[0, lost] = np.minimum(track.visibility[0, lost], VISIBLE_PROBABILITY)
        track.visible[0, lost] = track.confidence[0, lost] = 0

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
        origins, positions = self._to_device(queries, xy)
        return (
            self._find_contradicted(origins, times, positions, self._upload(tested)).cpu().numpy()
        )

    def name_reasons(
        self, track: Tracks, unedited: Tracks, raw_visibility: np.ndarray, occluder: np.ndarray
    ) -> np.ndarray:
        """Name the first reason (T,) for which a point is not visible; empty where it is visible.

        Args:
            track: Final track of one query in every frame.
            unedited: The same track before any of its frames were hidden manually.
            raw_visibility: (T,) visibility before the colors were compared.
            occluder: (T,) depth of the surface that covers the point, or NaN if it is unknown.
        """
        times, (origins, xy) = (
            track.timeline.times,
            self._to_device(track.query_points, track.tracks),
        )
        by_rule = self._find_unobservable(origins, times, xy)
        by_rule["no reliable flow"] = self._is_disconnected(origins, times)
        reasons = {
            "": track.visible,
            "hidden manually": (track.visibility == 0) & (unedited.visibility > 0),
            **{name: mask.cpu().numpy() for name, mask in by_rule.items()},
            "appearance contradicts the query": is_lost(unedited),
        }
        by_surface = np.char.mod("occluded by a surface at depth %.0f", occluder)
        occlusion = np.where(np.isfinite(occluder), by_surface, "occluded")
        conditions = [*(mask[0] for mask in reasons.values()), raw_visibility < VISIBLE_PROBABILITY]
        return np.select(conditions, [*reasons, occlusion], "low confidence")

    def _find_contradicted(
        self, origins: Origins, times: np.ndarray, xy: Tensor, tested: Tensor
    ) -> Tensor:
        """Do `find_contradicted` on the device, for positions (N, M, 2) in processing pixels."""
        starts, frames = origins.frame, np.rint(times).astype(int)
        lost = self._appearance.find_contradictions(starts, origins.xy, frames, xy, tested)
        if not lost.any() or (matches := self._verified_matches) is None:
            return lost
        radius, suspect = AGREEMENT_RADIUS_PX * tolerance_scale(self._region.size), lost.any(1)
        for t in starts[suspect].unique().tolist():
            seen = np.flatnonzero(matches.visible[:, t] & np.isfinite(matches.tracks[:, t]).all(1))
            if len(seen):
                rows, index = (suspect & (starts == t)).nonzero()[:, 0], np.ix_(seen, [t, *frames])
                paths = self._upload(self._region.to_processing(matches.tracks[index]))
                distance, nearest = torch.cdist(origins.xy[rows], paths[:, 0]).min(1)
                agrees = (paths[nearest, 1:] - xy[rows]).norm(dim=-1) < radius
                agrees &= self._upload(matches.visible[index])[nearest, 1:]
                lost[rows] &= ~(agrees & (distance < radius)[:, None])
        return lost

    def _find_unobservable(
        self, origins: Origins, times: np.ndarray, xy: Tensor
    ) -> dict[str, Tensor]:
        """Return an (N, M) mask for each reason, given positions (N, M, 2) in processing pixels."""
        scene, size, frames = self.scene, self._region.size, np.rint(times).astype(int)
        shots, outside = scene.store.shots, ~inside(xy, size)
        covered = torch.zeros_like(outside)
        if scene.overlay.any():
            overlay = self._upload(scene.overlay)
            covered = (
                overlay[locate_pixels(xy, size)]
                & ~overlay[locate_pixels(origins.xy, size)][:, None]
            )
        return {
            "in another shot": self._differs(shots, origins, frames),
            "out of frame": outside,
            "blank frame": self._upload(scene.blank_frames[frames]).expand_as(outside),
            "under a border or logo": covered,
        }

    def _is_disconnected(self, origins: Origins, times: np.ndarray) -> Tensor:
        """Return an (N, M) mask of the times that no reliable flow connects to the query."""
        apart = self._differs(self.scene.components, origins, np.rint(times).astype(int))
        # Flow bridges a blank frame, but a query within it shows no surface to follow.
        return apart | self._upload(self.scene.blank_frames)[origins.frame, None]

    def _differs(self, labels: np.ndarray, origins: Origins, frames: np.ndarray) -> Tensor:
        """Return an (N, M) mask of the frames (M,) whose label (T,) is not that of the query."""
        return self._upload(labels[frames]) != self._upload(labels)[origins.frame, None]

    def _to_device(self, queries: np.ndarray, xy: np.ndarray) -> tuple[Origins, Tensor]:
        """Convert queries (N, 3) and their positions (N, M, 2) from original pixels."""
        arrays = (
            queries[:, 0],
            self._region.query_positions(queries),
            self._region.to_processing(xy),
        )
        time, origin, positions = (self._upload(values.astype(np.float32)) for values in arrays)
        return Origins(time, origin), positions

    def _upload(self, values: np.ndarray) -> Tensor:
        return torch.from_numpy(np.array(values)).to(self._device)

    @cached_property
    def _verified_matches(self) -> Tracks | None:
        matches = self._matches
        return None if matches is None else verify_tracks(matches, self.scene.store).tracks


def set_visible(tracks: Tracks, mask: np.ndarray, visible: bool) -> None:
    """Declare in place that the positions `mask` (N, M), or tracks (N,), are visible or not."""
    tracks.visible[mask] = tracks.visibility[mask] = tracks.confidence[mask] = visible


def hide_outside(tracks: Tracks, region: Region) -> None:
    """Hide in place the positions that interpolation or a pin has moved out of the region."""
    set_visible(tracks, ~region.contains(tracks.tracks), False)


def is_lost(tracks: Tracks) -> np.ndarray:
    """Return an (N, M) mask of the positions that are lost, rather than occluded or unseen."""
    return ~tracks.visible & (tracks.confidence == 0) & (tracks.visibility > 0)
