"""The interface of a tracking step, and the queries and tracks that pass through it.

Shapes: N points, T frames. Positions are in processing pixels.
"""

from dataclasses import dataclass
from typing import Protocol, Self

import numpy as np

from omni.correspondences.flow.graph import FlowGraph
from omni.geometry.coords import REFERENCE_SIDE_PX, Array
from omni.geometry.records import ArrayRecord
from omni.geometry.region import Region

__all__ = [
    "AGREEMENT_RADIUS_PX",
    "BRIDGING_SOURCES",
    "CAMERA",
    "CONFIDENCE_RADIUS_PX",
    "CUTOUT",
    "FIELD",
    "IMPORTED",
    "LONG_TRACKS",
    "MIN_SIGMA_PX",
    "NODE",
    "OWN",
    "REDETECTED",
    "SOURCES",
    "STATIC",
    "TRACK_SOURCES",
    "FrameQueries",
    "Selection",
    "Step",
    "estimate_inlier_probability",
]

SOURCES = ("flow chain", "camera motion", "static", "neighbor")
"""Names of the candidate sources: the point's own chain; the reprojected static scene; a fixed
image position, as for logos or lens dirt; a nearby node's chain."""

TRACK_SOURCES = (
    *SOURCES,
    "re-detected",
    "object cutout",
    "imported tracks",
    "long tracks",
    "field",
)
"""Names of the values of `Selection.source`: the candidate sources, the steps, and the two
sources of a fitted run."""

OWN, CAMERA, STATIC, NODE, REDETECTED, CUTOUT, IMPORTED, LONG_TRACKS, FIELD = range(
    len(TRACK_SOURCES)
)

BRIDGING_SOURCES = CUTOUT, IMPORTED, REDETECTED
"""Sources that can cross the frames in which whole-frame flow fails."""

AGREEMENT_RADIUS_PX = 3.0
"""Distance within which two positions are the same hypothesis, at a 256 px short side."""

CONFIDENCE_RADIUS_PX = 6.0
"""Error up to which a position counts as correct in `Tracks.confidence`, at a 256 px short side."""

MIN_SIGMA_PX = 0.002
"""Smallest standard deviation, reached at the query and for static points in noise-free video."""


@dataclass(frozen=True)
class FrameQueries(ArrayRecord):
    """Queries that lie in whole frames, where optical flow starts.

    Attributes:
        frames: (N,) frame indices.
        xy: (N, 2) float32 positions.
    """

    frames: np.ndarray
    xy: np.ndarray

    @classmethod
    def from_points(cls, points: np.ndarray, region: Region, flow_graph: FlowGraph) -> Self:
        """Move valid queries (N, 3), as (t, y, x) in original pixels, to their nearest frames."""
        return cls.from_times(points[:, 0], region.query_positions(points), flow_graph)

    @classmethod
    def from_times(cls, times: np.ndarray, xy: np.ndarray, flow_graph: FlowGraph) -> Self:
        """Move positions (N, 2) in processing pixels from times (N,) to the nearest frames."""
        frames, xy = np.rint(times).astype(int), xy.copy()
        between = np.flatnonzero(times != frames)
        xy[between] = flow_graph.advect_to_nearest_frame(times[between], xy[between])
        return cls(frames, xy)


@dataclass
class Selection(ArrayRecord):
    """The selected positions of N points in T frames and their predicted confidence.

    Attributes:
        xy: (N, T, 2) float32 positions in processing pixels.
        confidence: (N, T) probability that the point is visible and the position within 6 px.
        visibility: (N, T) probability that the point is visible.
        sigma: (N, T) standard deviation per axis before smoothing, processing pixels.
        source: (N, T, 2) uint8 indices into `TRACK_SOURCES` of the position and its runner-up.
    """

    xy: np.ndarray
    confidence: np.ndarray
    visibility: np.ndarray
    sigma: np.ndarray
    source: np.ndarray

    @property
    def quality(self) -> np.ndarray:
        """Confidence, visibility and sigma, stacked into a (3, N, T) array."""
        return np.stack([self.confidence, self.visibility, self.sigma])

    @property
    def by_field(self) -> np.ndarray:
        """(N, T) mask of the positions that come from the field."""
        return self.source[..., 0] == FIELD

    def update(self, rows: np.ndarray, mask: np.ndarray, other: "Selection") -> None:
        """Overwrite the points `rows` (n,) with those of `other` where `mask` (n, T) is set."""
        point, frame = np.nonzero(mask)
        for name, values in vars(self).items():
            values[rows[point], frame] = getattr(other, name)[point, frame]


class Step(Protocol):
    """Improves tracks by one further source of information."""

    def refine(self, queries: FrameQueries, tracks: Selection) -> None:
        """Update in place the `tracks` of the `queries`, and the source of what it replaces.

        A track must depend on its own query alone, so that queries can be batched in any way.
        """


def estimate_inlier_probability(sigma: Array, size: tuple[int, int]) -> Array:
    """Convert sigma, in pixels at `size` (h, w), to the probability of a correct position.

    Tracking errors have heavy tails, so they are modeled by a bivariate Student's t distribution
    with two degrees of freedom, of which 68% lie within one sigma per axis.
    """
    radius = CONFIDENCE_RADIUS_PX * min(size) / REFERENCE_SIDE_PX
    return 1 / (1 + 2 * (sigma / 1.32 / radius) ** 2)
