"""The interface of a tracking step, and the queries and tracks that pass through it.

Shapes: N points, T frames. Positions are in processing pixels.
"""

from dataclasses import dataclass
from typing import Protocol, Self

import numpy as np

from omni.correspondences.sources import CAMERA
from omni.geometry.records import ArrayRecord

__all__ = [
    "AGREEMENT_RADIUS_PX",
    "CONFIDENCE_RADIUS_PX",
    "MIN_SIGMA_PX",
    "UNKNOWN_SIGMA_PX",
    "FrameQueries",
    "Selection",
    "Step",
]

AGREEMENT_RADIUS_PX = 3.0
"""Distance within which two positions are the same hypothesis, at a 256 px short side."""

CONFIDENCE_RADIUS_PX = 6.0
"""Error up to which a position counts as correct in `Tracks.confidence`, at a 256 px short side."""

UNKNOWN_SIGMA_PX = 100.0
"""Standard deviation of a position to which a point was not tracked."""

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

    @staticmethod
    def from_frames(points: dict[int, np.ndarray]) -> FrameQueries:
        """Concatenate positions (n, 2), which are given by frame."""
        frames = np.repeat(list(points), [len(xy) for xy in points.values()])
        return FrameQueries(frames, np.vstack(list(points.values()), dtype=np.float32))


@dataclass
class Selection(ArrayRecord):
    """The selected positions of N points in T frames and their predicted confidence.

    Attributes:
        xy: (N, T, 2) float32 positions in processing pixels.
        confidence: (N, T) probability that the point is visible and the position within 6 px.
        visibility: (N, T) probability that the point is visible.
        sigma: (N, T) standard deviation per axis before smoothing, processing pixels.
        source: (N, T) uint8 indices into `SOURCES`.
    """

    xy: np.ndarray
    confidence: np.ndarray
    visibility: np.ndarray
    sigma: np.ndarray
    source: np.ndarray

    @classmethod
    def lost(cls, xy: np.ndarray) -> Self:
        """Create the tracks of points that are not seen, but expected at positions (N, T, 2)."""
        shape = xy.shape[:2]
        return cls(
            xy=xy,
            confidence=np.zeros(shape, np.float32),
            visibility=np.zeros(shape, np.float32),
            sigma=np.full(shape, UNKNOWN_SIGMA_PX, np.float32),
            source=np.full(shape, CAMERA, np.uint8),
        )

    def update(self, rows: np.ndarray, mask: np.ndarray, other: Selection) -> None:
        """Overwrite the tracks `rows` (n,) with the n tracks `other` where `mask` (n, T) is set."""
        point, frame = np.nonzero(mask)
        for name, values in vars(self).items():
            values[rows[point], frame] = getattr(other, name)[point, frame]


class Step(Protocol):
    """Improves tracks by one further source of information."""

    def refine(self, queries: FrameQueries, tracks: Selection) -> None:
        """Update in place the `tracks` of the `queries`, and the source of what it replaces.

        A track must depend on its own query alone, so that queries can be batched in any way.
        """
