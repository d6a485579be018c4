"""Correct the tracks of queries on objects that are too small or too fast for optical flow.

Flow leaves the track of such a query on the background, while the object moves on. A pursuit
measures the object in each frame, and both are combined by their uncertainties.

`SmallObjectTracker` is used in three steps, of which the last two are repeated in each window:

1. `start` gives each query on a small object a forward and a backward `Pursuit`.
2. `advance` lets the pursuits examine more frames, and record a `Sighting` for each.
3. `apply` combines the sightings with the tracks.

Shapes: N queries, F frames, S sightings. Tracks and queries are tensors in processing pixels,
whereas pursuits work on the CPU in original pixels.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple, Self

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.sources import SILHOUETTE, Trait, has_trait
from omni.geometry.coords import rescale
from omni.geometry.records import ArrayRecord
from omni.runtime.threads import count_cores, run_tasks
from omni.tracking.interface import TrackEstimate
from omni.tracking.original_frames import OriginalFrames
from omni.tracking.small_objects.matching import Matcher
from omni.tracking.small_objects.pursuit import Pursuit
from omni.tracking.small_objects.silhouettes import Silhouette, find_silhouettes

__all__ = ["Pursuits", "SmallObjectTracker"]

MAX_THREADS = 3
"""Pursuits hold the GIL for over a third of their time, so more threads would only queue."""


@dataclass
class Pursuits(ArrayRecord):
    """The pursuits of N queries. A subset shares them with the whole, so both advance together.

    Attributes:
        forward: (N,) each query's `Pursuit` into later frames, or None if it is on no small object.
        backward: (N,) each query's `Pursuit` into earlier frames, or None.
    """

    forward: np.ndarray
    backward: np.ndarray

    def subset(self, index: Any) -> Self:
        """Select rows, by an index that may be on any device."""
        return super().subset(index.cpu().numpy() if torch.is_tensor(index) else index)

    @property
    def rows(self) -> np.ndarray:
        """Indices of the queries on small objects."""
        return np.flatnonzero(self.forward)  # None counts as zero

    def forget(self, start: int) -> None:
        """Drop the sightings before a frame, which no later request will ask for."""
        for pursuit in (*self.forward[self.rows], *self.backward[self.rows]):
            pursuit.sightings = {t: seen for t, seen in pursuit.sightings.items() if t >= start}


class _Visit(NamedTuple):
    """A frame that a pursuit has yet to examine.

    Attributes:
        pursuit: The pursuit.
        track_index: Index of its query among the queries on small objects.
        frame: Index of the frame in the video.
    """

    pursuit: Pursuit
    track_index: int
    frame: int


@dataclass
class _Sightings(ArrayRecord):
    """Sightings as tensors, with the cells of the (N, F) tracks that they belong to.

    Attributes:
        row: (S,) indices among the N queries.
        column: (S,) indices among the F frames.
        xy: (S, 2) positions in original pixels.
        jacobian: (S, 2, 2) their derivatives by the position of the query.
        sigma: (S,) standard deviations in original pixels, which are infinite for a lost object.
        refutes_track: (S,) mask of the sightings that show the track to be wrong.
    """

    row: Tensor
    column: Tensor
    xy: Tensor
    jacobian: Tensor
    sigma: Tensor
    refutes_track: Tensor


@dataclass(frozen=True)
class SmallObjectTracker:
    """Tracks the small objects under queries, window by window.

    Attributes:
        video: The original frames, which must be loaded.
    """

    video: OriginalFrames

    def start(
        self, frames: np.ndarray, xy: Tensor, objects: Sequence[Silhouette | None] | None = None
    ) -> Pursuits:
        """Create the pursuits of the queries that lie on small objects.

        Args:
            frames: (N,) frame indices of the queries.
            xy: (N, 2) positions of the queries.
            objects: The small object of each query, or None for a query without one. By default,
                the objects are recognized in the frames.
        """
        points = self._to_original(xy)
        if objects is None:
            objects = self._find_objects(frames, points)

        pursuits = Pursuits(forward=np.full(len(xy), None), backward=np.full(len(xy), None))
        for row, frame in enumerate(frames.tolist()):
            silhouette = objects[row]
            if silhouette is not None:
                matcher = Matcher(silhouette)
                pursuits.forward[row] = Pursuit(matcher, frame, points[row])
                pursuits.backward[row] = Pursuit(matcher, frame, points[row])
        return pursuits

    def advance(
        self,
        pursuits: Pursuits,
        span: range,
        frames: np.ndarray,
        track: Callable[[np.ndarray, np.ndarray], TrackEstimate],
    ) -> None:
        """Run pursuits through a window, far enough that `apply` can correct the requested frames.

        Args:
            pursuits: Pursuits, which are updated in place. They must have passed through all
                windows from their queries to this one.
            span: All frames of the window.
            frames: (F,) requested frames of the window, in ascending order.
            track: Maps rows of `pursuits` and ascending frames of the window to refined tracks. It
                is called at most once, possibly with other frames than the requested ones.
        """
        rows = pursuits.rows
        visits = _plan_visits(pursuits.backward[rows], span, goal=frames[0], direction=-1)
        visits += _plan_visits(pursuits.forward[rows], span, goal=frames[-1], direction=1)
        if not visits:
            return

        visited_frames = np.unique([visit.frame for visit in visits])
        tracks = track(rows, visited_frames)
        xy = self._to_original(tracks.xy)
        jacobian = tracks.jacobian.cpu().numpy()

        count = min(count_cores(), MAX_THREADS, len(rows))

        def pursue(part: int) -> None:
            for visit in visits:
                if visit.track_index % count == part:
                    cell = (visit.track_index, visited_frames.searchsorted(visit.frame))
                    visit.pursuit.advance(visit.frame, xy[cell], jacobian[cell])

        list(run_tasks(pursue, range(count), count))  # pursuits are independent of each other

    def apply(self, pursuits: Pursuits, frames: np.ndarray, tracks: TrackEstimate) -> TrackEstimate:
        """Combine tracks with the measurements of their small objects.

        Args:
            pursuits: Pursuits that `advance` has run for `frames`.
            frames: (F,) frame indices.
            tracks: (N, F) tracks in these frames. They are not modified.

        Returns:
            The corrected tracks. Where an object has left its track and was not found, the point is
            lost, lies on the extrapolated path, and keeps the provisional sigma of the track.
        """
        sightings = _collect_sightings(pursuits, frames, tracks.xy.device)
        if sightings is None:
            return tracks

        # Another tracker may well see an object that is lost because its silhouette has changed.
        sources = tracks.source[sightings.row, sightings.column]
        is_independent = has_trait(sources, Trait.INDEPENDENT).any(1)
        sightings = sightings.subset(~(sightings.sigma.isinf() & is_independent))
        cells = (sightings.row, sightings.column)

        corrected = TrackEstimate(*(array.clone() for array in vars(tracks).values()))
        corrected.assign(cells, self._combine(tracks.subset(cells), sightings))
        return corrected

    def _combine(self, tracks: TrackEstimate, sightings: _Sightings) -> TrackEstimate:
        """Average positions (S,) with their sightings, weighted by their inverse variances."""
        region = self.video.region
        xy = rescale(sightings.xy, region.extent, region.size)
        lost = sightings.sigma.isinf()
        sigma = torch.where(lost, tracks.sigma, sightings.sigma * region.scale)

        # A track that has stayed on the background is not aware of its error.
        is_refuted = sightings.refutes_track
        track_sigma = tracks.sigma.hypot((xy - tracks.xy).norm(dim=1) * is_refuted)
        weight = track_sigma.square() / (track_sigma.square() + sigma.square())
        xy = tracks.xy.lerp(xy, weight.masked_fill(lost, 1)[:, None])

        # Both come from the same pixels, so their mean is no more certain than the better one.
        combined = replace(tracks, xy=xy, sigma=sigma.minimum(track_sigma))
        measured = TrackEstimate.from_positions(xy, torch.ones_like(sigma), sigma)
        measured = replace(measured, jacobian=sightings.jacobian, lost=lost, mismatched=lost)
        measured.source.fill_(SILHOUETTE)
        is_replaced = is_refuted | ~tracks.visible
        combined.assign(is_replaced, measured.subset(is_replaced))
        return combined

    def _find_objects(self, frames: np.ndarray, points: np.ndarray) -> list[Silhouette | None]:
        """Return the small object, if any, under original positions (N, 2) in frames (N,)."""
        objects: list[Silhouette | None] = [None] * len(points)
        for frame in np.unique(frames).tolist():
            rows = np.flatnonzero(frames == frame)
            silhouettes = find_silhouettes(self.video, frame, points[rows])
            for row, silhouette in zip(rows.tolist(), silhouettes, strict=True):
                objects[row] = silhouette
        return objects

    def _to_original(self, xy: Tensor) -> np.ndarray:
        """Convert positions (..., 2) from processing to original pixels, on the CPU."""
        return rescale(xy.cpu().numpy(), self.video.region.size, self.video.region.extent)


def _plan_visits(pursuits: np.ndarray, span: range, goal: int, direction: int) -> list[_Visit]:
    """List the frames of a window that pursuits must examine, in the order to examine them.

    Args:
        pursuits: One `Pursuit` for each query on a small object.
        span: All frames of the window.
        goal: The farthest requested frame.
        direction: 1 if the pursuits run forward in time, and -1 if they run backward.
    """
    route = np.array(span[::direction])
    route = route[direction * (route - goal) <= 0]

    visits = []
    for track_index, pursuit in enumerate(pursuits):
        if direction * (goal - pursuit.start) <= 0:
            continue  # nothing is requested on this side of the query
        remaining = route[direction * (route - pursuit.frame) > 0]
        for frame in remaining.tolist():
            visits.append(_Visit(pursuit, track_index, frame))

    # The video is memory-mapped. Going frame by frame needs few of its pages at a time.
    return sorted(visits, key=lambda visit: direction * visit.frame)


def _collect_sightings(
    pursuits: Pursuits, frames: np.ndarray, device: torch.device
) -> _Sightings | None:
    """Gather the sightings in frames (F,) on a device, or return None if there are none."""
    column_of_frame = {frame: column for column, frame in enumerate(frames.tolist())}
    entries = [
        (row, column_of_frame[frame], *sighting)
        for row in pursuits.rows.tolist()
        for pursuit in (pursuits.forward[row], pursuits.backward[row])
        for frame, sighting in pursuit.sightings.items()
        if frame in column_of_frame
    ]
    if not entries:
        return None

    rows, columns, xy, jacobian, sigma, refutes_track = zip(*entries, strict=True)
    return _Sightings(
        row=torch.tensor(rows, device=device),
        column=torch.tensor(columns, device=device),
        xy=torch.tensor(np.array(xy, np.float32), device=device),
        jacobian=torch.tensor(np.array(jacobian, np.float32), device=device),
        sigma=torch.tensor(np.array(sigma, np.float32), device=device),
        refutes_track=torch.tensor(np.array(refutes_track), device=device),
    )
