"""The rules of visibility that all trackers share, and that apply after a tracker's own judgment.

The rules apply in this order:

1. The tracker gives a probability, and flags the points that it has lost.
2. `omni.tracking.errors.verdict` weighs all evidence. At its query, a point is visible.
3. A point is unobservable in another shot, outside the frame, in a blank frame and under a static
   overlay. Its visibility and confidence are exactly 0 there.
4. Manual edits override all of this.

Dense tracks interpolate the results of the rules 1 to 3 between their nodes.

Shapes: N queries, T frames, M times, S keypoints. Queries are (t, y, x) in original pixels.
"""

from dataclasses import replace

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.contradiction import ColorCheck
from omni.correspondences.imported.verification import verify_tracks
from omni.correspondences.interface import AGREEMENT_RADIUS_PX, FrameQueries
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.coords import inside, locate_pixels, tolerance_scale
from omni.geometry.region import Region
from omni.io.tracks.api import Tracks
from omni.runtime.threads import locked_property
from omni.tracking.errors.distribution import compute_confidence
from omni.tracking.interface import VISIBLE_PROBABILITY, Origins, TrackEstimate
from omni.tracking.result import limit_sigma

__all__ = [
    "VisibilityRules",
    "hide_outside",
    "measure_elapsed",
    "set_visible",
    "update_confidence",
]

QUERY_TOLERANCE_FRAMES = 1e-3
"""Time from its query within which a point is at the query."""


class VisibilityRules:
    """Applies rule 3 to the tracks of one video, and checks them by masks and other tracks.

    Args:
        scene: Properties of the video.
        matches: Another tracker's tracks. A position that they confirm is never contradicted.
        device: Device of the tracker's results.

    Attributes:
        scene: Properties of the video.
        matches: The other tracker's tracks, if any.
        colors: The color check of the processed frames.
    """

    def __init__(self, scene: SceneAnalysis, matches: Tracks | None, device: torch.device):
        self.scene = scene
        self.colors = ColorCheck(scene.store.frames, device)
        self._region = scene.store.region
        self.matches = matches
        self._device = device

    def locate_origins(self, queries: np.ndarray) -> Origins:
        """Convert queries (N, 3) to origins on the device, as if they lay in whole frames."""
        time = self._upload(queries[:, 0].astype(np.float32))
        return Origins(time, self._upload(self._region.query_positions(queries).astype(np.float32)))

    def check_membership(
        self, origins: Origins, frames: np.ndarray, tracks: TrackEstimate
    ) -> Tensor:
        """Return a mask (N, M) of the positions in frames (M,) that are off their object."""
        if self.scene.store.tracked_labels is None:  # which saves the copies from the device
            return torch.zeros_like(tracks.lost)
        queries = FrameQueries(origins.frame.cpu().numpy(), origins.xy.cpu().numpy())
        xy = tracks.xy.cpu().numpy()
        source = tracks.source[..., 0].cpu().numpy()
        return self._upload(self.scene.find_off_object(queries, frames, xy, source))

    def apply(self, origins: Origins, times: np.ndarray, tracks: TrackEstimate) -> TrackEstimate:
        """Return tracks at times (M,) that are visible at their query, but only if observable."""
        at_query = measure_elapsed(origins.time, times) == 0
        observable = self.is_observable(origins, times, tracks.xy)
        visibility = tracks.visibility.masked_fill(at_query, 1) * observable
        return replace(tracks, visibility=visibility, lost=tracks.lost & ~at_query)

    def mark_contradicted_by_all(self, track: Tracks, keypoints: np.ndarray) -> None:
        """Mark a track as lost, in place, where its colors contradict all of its keypoints.

        Args:
            track: One track, whose times must be ascending and include every frame.
            keypoints: (S, 3) queries through which the track passes.
        """
        times = track.timeline.times
        nearest_frame_columns = np.searchsorted(times, np.rint(times))
        xy = track.tracks[:, nearest_frame_columns].repeat(len(keypoints), axis=0)
        tested = track.visible.repeat(len(keypoints), axis=0)
        lost = self.find_contradicted(keypoints, times, xy, tested).all(0)

        track.lost[0, lost] = True
        track.sigma[0, lost] = limit_sigma(self._region.extent)
        track.visibility[0, lost] = np.minimum(track.visibility[0, lost], VISIBLE_PROBABILITY)
        track.visible[0, lost] = False
        track.confidence[0, lost] = 0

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
        frames = np.rint(times).astype(int)
        suspects = self._upload(tested) & ~self.find_confirmed(origins, frames, positions)
        found = self.colors.find_contradictions(
            origins.frame, origins.xy, frames, positions, suspects
        )
        return found.cpu().numpy()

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
        times = track.timeline.times
        origins, xy = self._to_device(track.query_points, track.tracks)
        unobservable = self._find_unobservable(origins, times, xy)
        reasons = {
            "": track.visible,
            "hidden manually": (track.visibility == 0) & (unedited.visibility > 0),
            **{name: mask.cpu().numpy() for name, mask in unobservable.items()},
            "no reliable flow": ~self.scene.are_connected(track.query_points[:, 0], times),
            "appearance contradicts the query": unedited.lost,
        }

        by_surface = np.char.mod("occluded by a surface at depth %.0f", occluder)
        occlusion = np.where(np.isfinite(occluder), by_surface, "occluded")
        conditions = [*(mask[0] for mask in reasons.values()), raw_visibility < VISIBLE_PROBABILITY]
        return np.select(conditions, [*reasons, occlusion], "low confidence")

    def find_confirmed(self, origins: Origins, frames: np.ndarray, xy: Tensor) -> Tensor:
        """Return an (N, M) mask of the positions (N, M, 2) that an imported track confirms.

        The imported track nearest to the query must be visible and close in both frames.
        """
        is_confirmed = xy.new_zeros(xy.shape[:2], dtype=torch.bool)
        matches = self._verified_matches
        if matches is None:
            return is_confirmed

        radius = AGREEMENT_RADIUS_PX * tolerance_scale(self._region.size)
        query_frames = origins.frame
        for t in query_frames.unique().tolist():
            seen = np.flatnonzero(matches.visible[:, t] & np.isfinite(matches.tracks[:, t]).all(1))
            if not len(seen):
                continue
            cells = np.ix_(seen, [t, *frames])  # column 0 is the frame of the queries
            match_xy = self._upload(self._region.to_processing(matches.tracks[cells]))
            match_visible = self._upload(matches.visible[cells])

            rows = (query_frames == t).nonzero()[:, 0]
            query_distance, nearest = torch.cdist(origins.xy[rows], match_xy[:, 0]).min(1)
            confirmed = (match_xy[nearest, 1:] - xy[rows]).norm(dim=-1) < radius
            confirmed &= match_visible[nearest, 1:]
            confirmed &= (query_distance < radius)[:, None]
            is_confirmed[rows] = confirmed
        return is_confirmed

    def is_observable(self, origins: Origins, times: np.ndarray, xy: Tensor) -> Tensor:
        """Return an (N, M) mask of the positions (N, M, 2) that rule 3 does not hide."""
        unobservable = self._find_unobservable(origins, times, xy)
        return ~torch.stack(list(unobservable.values())).any(0)

    def _find_unobservable(
        self, origins: Origins, times: np.ndarray, xy: Tensor
    ) -> dict[str, Tensor]:
        """Return an (N, M) mask for each reason, given positions (N, M, 2) in processing pixels."""
        scene = self.scene
        size = self._region.size
        frames = np.rint(times).astype(int)
        shots = scene.store.shots
        query_shots = self._upload(shots)[origins.frame, None]
        outside = ~inside(xy, size)

        covered = torch.zeros_like(outside)
        if scene.overlay.any():
            overlay = self._upload(scene.overlay)
            starts_on_overlay = overlay[locate_pixels(origins.xy, size)]
            covered = overlay[locate_pixels(xy, size)] & ~starts_on_overlay[:, None]

        return {
            "in another shot": self._upload(shots[frames]) != query_shots,
            "out of frame": outside,
            "blank frame": self._upload(scene.blank_frames[frames]).expand_as(outside),
            "under a border or logo": covered,
        }

    def _to_device(self, queries: np.ndarray, xy: np.ndarray) -> tuple[Origins, Tensor]:
        """Convert queries (N, 3) and their positions (N, M, 2) from original pixels."""
        positions = self._upload(self._region.to_processing(xy).astype(np.float32))
        return self.locate_origins(queries), positions

    def _upload(self, values: np.ndarray) -> Tensor:
        return torch.from_numpy(np.array(values)).to(self._device)

    @locked_property
    def _verified_matches(self) -> Tracks | None:
        matches = self.matches
        return None if matches is None else verify_tracks(matches, self.scene.store).tracks


def measure_elapsed(starts: Tensor, times: np.ndarray) -> Tensor:
    """Return the absolute time (N, M) from query times (N,) to other times (M,), in frames."""
    elapsed = (torch.tensor(times).to(starts) - starts[:, None]).abs()
    return elapsed * (elapsed >= QUERY_TOLERANCE_FRAMES)


def set_visible(tracks: Tracks, mask: np.ndarray, visible: bool) -> None:
    """Declare in place that the positions `mask` (N, M), or tracks (N,), are visible or not."""
    tracks.visible[mask] = visible
    tracks.visibility[mask] = visible
    tracks.confidence[mask] = visible
    tracks.lost[mask] = False


def update_confidence(tracks: Tracks, region: Region) -> None:
    """Derive in place the confidence of tracks whose visibility or sigma has been changed."""
    sigma = tracks.sigma * (region.scale / tolerance_scale(region.size))
    tracks.confidence[:] = ~tracks.lost * compute_confidence(tracks.visibility, sigma)


def hide_outside(tracks: Tracks, region: Region) -> None:
    """Hide in place the positions that interpolation or a pin has moved out of the region."""
    set_visible(tracks, ~region.contains(tracks.tracks), False)
