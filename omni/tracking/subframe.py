"""Start queries that lie between two frames.

No frame shows such a query. It is tracked from its origin: the point of the nearest frame whose
track passes through the query. The origin is only approximate. The remaining offset of the query
from that track is its miss, which `QuerySteps.track` adds back around the time of the query.

Shapes: N queries, K small objects. Positions are in processing pixels.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.sources import Trait, has_trait
from omni.geometry.records import ArrayRecord
from omni.tracking.interface import TrackEstimate
from omni.tracking.points import Points
from omni.tracking.small_objects.details import detect_details
from omni.tracking.steps import QuerySteps

__all__ = ["OriginSearch"]

MAX_CANDIDATE_OBJECTS = 32
"""Number of the most distinct small objects of a frame on which an origin is sought."""


@dataclass(frozen=True)
class OriginSearch[TrackerState: ArrayRecord]:
    """Finds the origins of queries in one window.

    Attributes:
        steps: The steps of a query.
        home: Index of the window.
        track: Tracks points to an array of times in that window, without checking their appearance.
    """

    steps: QuerySteps[TrackerState]
    home: int
    track: Callable[[Points[TrackerState], np.ndarray], TrackEstimate]

    def start(self, xy: Tensor, times: np.ndarray, on_small_objects: bool) -> Points[TrackerState]:
        """Call `QuerySteps.start` at the origins of queries. A query in a frame is its own origin.

        Args:
            xy: (N, 2) positions of the queries.
            times: (N,) their times in frames, which may be fractional.
            on_small_objects: Whether an origin may lie on a small object that passes its query.
        """
        between = np.flatnonzero(times % 1)
        origins = xy.clone()
        if not len(between):
            return self.steps.start(origins, times, self.home)

        origins[between] = self._find_origins(xy[between], times[between])
        if on_small_objects:
            for frame in np.unique(np.rint(times[between])):
                for row, origin in self._find_origins_on_objects(xy, times, frame).items():
                    origins[row] = origin

        miss = torch.zeros_like(xy)
        sigma = torch.zeros_like(xy[:, 0])
        miss[between], sigma[between] = self._measure_miss(
            origins[between], xy[between], times[between], on_small_objects
        )
        points = self.steps.start(origins, times, self.home)
        return replace(points, miss=miss, origin_sigma=sigma)

    def _find_origins(self, xy: Tensor, times: np.ndarray) -> Tensor:
        """Guess origins (N, 2) by optical flow, and correct them by one fixed-point iteration."""
        flow_graph = self.steps.rules.scene.flow_graph
        advected = flow_graph.advect_to_nearest_frame(times, xy.cpu().numpy())
        guess = torch.from_numpy(advected).to(xy.device)
        miss, _ = self._measure_miss(guess, xy, times)
        return guess + miss

    def _measure_miss(
        self, origins: Tensor, xy: Tensor, times: np.ndarray, on_small_objects: bool = False
    ) -> tuple[Tensor, Tensor]:
        """Return the offsets (N, 2) of queries from the tracks of origins, and sigma (N,) there."""
        points = self.steps.start(origins, times, self.home)
        if on_small_objects:
            points = self.steps.find_small_objects(points)
        miss = xy.clone()
        sigma = torch.zeros_like(xy[:, 0])
        # Each point needs only its own time, so track one interval between frames at a time.
        intervals = np.floor(times)
        for interval in np.unique(intervals):
            rows = np.flatnonzero(intervals == interval)
            unique_times, columns = np.unique(times[rows].astype(float), return_inverse=True)
            tracks = self.track(points.subset(rows), unique_times)
            at_query = np.arange(len(rows)), columns
            miss[rows] -= tracks.xy[at_query]
            sigma[rows] = tracks.sigma[at_query]
        return miss, sigma

    def _find_origins_on_objects(
        self, xy: Tensor, times: np.ndarray, frame: np.floating
    ) -> dict[int, Tensor]:
        """Return, by row, the origins (2,) of the queries that a small object of a frame passes.

        Optical flow misses these objects, so they are tracked from the frame to the queries' times.
        """
        if self.steps.small_objects is None:
            return {}
        details = detect_details(self.steps.small_objects.video, int(frame))
        candidates = details.silhouettes[:MAX_CANDIDATE_OBJECTS]
        objects = [silhouette for silhouette in candidates if silhouette is not None]
        if not objects:
            return {}
        centers = torch.from_numpy(details.xy[: len(objects)]).to(xy.device)  # objects come first
        points = self.steps.start(centers, np.full(len(objects), frame), self.home)
        points = self.steps.find_small_objects(points, objects)

        # A query lies between `frame` and a far frame. Track the objects to its time and to there.
        rows = np.flatnonzero((np.rint(times) == frame) & (times != frame))
        far_frames = frame + np.sign(times[rows] - frame)
        needed_times = np.concatenate([times[rows], far_frames]).astype(float)
        unique_times, columns = np.unique(needed_times, return_inverse=True)
        query_columns, far_columns = np.split(columns, 2)
        tracks = self.track(points, unique_times)

        # An object that moves with the flow has given its query the right origin already. One that
        # has left the flow has a local source in the far frame.
        has_own_path = tracks.visible & has_trait(tracks.source[..., 0], Trait.LOCAL)
        offsets = xy[rows] - tracks.xy[:, query_columns]  # (K, rows, 2)
        scale = self.steps.store.region.scale  # silhouettes are in original pixels
        radii = xy.new_tensor([silhouette.radius * scale for silhouette in objects])
        passes = has_own_path[:, far_columns] & (offsets.norm(dim=-1) < radii[:, None])
        return {int(rows[n]): centers[k] + offsets[k, n] for k, n in passes.nonzero().tolist()}
