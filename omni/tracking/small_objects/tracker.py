"""Correct the tracks of queries on objects that are too small or too fast for optical flow.

Each such query has a `Pursuit` in both directions of time. These run on the host, and look a fixed
number of frames past the requested ones, so that a result does not depend on the request.

Shapes: N queries, F frames. Positions are in processing pixels.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Self

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.interface import IMPORTED, SILHOUETTE
from omni.geometry.coords import rescale
from omni.geometry.records import ArrayRecord
from omni.tracking.interface import TrackEstimate
from omni.tracking.original_frames import OriginalFrames
from omni.tracking.small_objects.pursuit import MAX_REVISED_FRAMES, Pursuit
from omni.tracking.small_objects.silhouettes import Silhouette, find_silhouettes

__all__ = ["Pursuits", "SmallObjectTracker"]

_STEPS = 1, -1


@dataclass
class Pursuits(ArrayRecord):
    """The forward and backward `Pursuit` (N, 2) of each query, or None for an ordinary one."""

    items: np.ndarray

    def subset(self, index: Any) -> Self:
        """Select rows, by an index that may be on any device."""
        return super().subset(index.cpu().numpy() if torch.is_tensor(index) else index)

    @property
    def rows(self) -> np.ndarray:
        """Indices of the queries on small objects."""
        return np.flatnonzero(self.items[:, 0])


@dataclass(frozen=True)
class SmallObjectTracker:
    """Pursues the small objects under queries, window by window.

    Attributes:
        video: Loaded frames.
    """

    video: OriginalFrames

    def start(
        self, frames: np.ndarray, xy: Tensor, objects: Sequence[Silhouette | None] | None = None
    ) -> Pursuits:
        """Start queries (N, 2) in frames (N,), on the given objects or on those under them."""
        points = self._to_original(xy)
        items = np.full((len(xy), 2), None)
        for t in np.unique(frames).tolist():
            rows = np.flatnonzero(frames == t)
            if objects is None:
                found = find_silhouettes(self.video, t, points[rows])
            else:
                found = [objects[n] for n in rows.tolist()]
            for n, silhouette in zip(rows, found, strict=True):
                if silhouette:
                    items[n] = [Pursuit(silhouette, t, points[n]) for _ in _STEPS]
        return Pursuits(items)

    def advance(
        self,
        pursuits: Pursuits,
        span: range,
        frames: np.ndarray,
        track: Callable[[np.ndarray, np.ndarray], TrackEstimate],
    ) -> None:
        """Advance pursuits until their sightings in some frames are final.

        Args:
            pursuits: Pursuits that have passed through all earlier windows.
            span: Frames of the current window.
            frames: (F,) ascending frames in it.
            track: Returns the refined tracks of some rows in ascending frames of the window.
        """
        rows = pursuits.rows
        visits = list[tuple[int, int, int]]()
        for way, step in enumerate(_STEPS):
            ahead = np.array(span[::step])
            goal = frames[::step][-1]
            ahead = ahead[step * (ahead - goal) < MAX_REVISED_FRAMES]
            for k, pursuit in enumerate(pursuits.items[rows, way]):
                if step * (goal - pursuit.start) > 0:
                    visits += [
                        (way, t, k) for t in ahead[step * (ahead - pursuit.frame) > 0].tolist()
                    ]
        if not visits:
            return
        visited = np.unique([t for _, t, _ in visits])
        tracks = track(rows, visited)
        xy = self._to_original(tracks.xy)
        jacobian = tracks.jacobian.cpu().numpy()
        # Frame by frame, they touch few pages of the video.
        for way, t, k in sorted(visits, key=lambda visit: _STEPS[visit[0]] * visit[1]):
            pursuit = pursuits.items[rows[k], way]
            cell = (k, visited.searchsorted(t))
            pursuit.advance(t, xy[cell], jacobian[cell])
            if t == span[:: _STEPS[way]][-1]:
                pursuit.settle()

    def apply(self, pursuits: Pursuits, frames: np.ndarray, tracks: TrackEstimate) -> TrackEstimate:
        """Return tracks in frames (F,) with the sightings that `advance` has made."""
        columns = {t: k for k, t in enumerate(frames.tolist())}
        region = self.video.region
        table = [
            (row, columns[t], *xy, sigma)
            for row in pursuits.rows
            for pursuit in pursuits.items[row]
            for t, (xy, sigma) in pursuit.sightings.items()
            if t in columns
        ]
        if not table:
            return tracks
        values = torch.from_numpy(np.array(table, np.float32)).to(tracks.xy.device)
        # Another tracker may well see an object whose silhouette has changed.
        is_imported = (tracks.source[values[:, :2].long().unbind(1)] == IMPORTED).any(1)
        values = values[values[:, 4].isfinite() | ~is_imported]
        cells = values[:, :2].long().unbind(1)
        lost = values[:, 4].isinf()
        xy = rescale(values[:, 2:4], region.extent, region.size)
        sigma = tracks.sigma[cells].where(lost, values[:, 4] * region.scale)
        found = TrackEstimate.from_positions(xy, torch.ones_like(sigma), sigma)
        found.source.fill_(SILHOUETTE)
        corrected = TrackEstimate(*(array.clone() for array in vars(tracks).values()))
        corrected.assign(cells, replace(found, lost=lost, mismatched=lost))
        return corrected

    def _to_original(self, xy: Tensor) -> np.ndarray:
        return rescale(xy.cpu().numpy(), self.video.region.size, self.video.region.extent)
