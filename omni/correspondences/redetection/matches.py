"""The frames in which lost points are sought, and what is found there.

Shapes: N points, T frames, P probe frames. Positions are in processing pixels. `_PX` constants
apply at a 256 px short side.
"""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from omni.correspondences.interface import FrameQueries, Selection
from omni.geometry.gaps import count_frames_to_known
from omni.geometry.records import ArrayRecord

__all__ = ["MIN_PROBABILITY", "PROBE_INTERVAL_FRAMES", "SAME_POINT_PX", "Matches", "Probes"]

SAME_POINT_PX = 8.0
"""Distance up to which two positions may belong to one point."""

MIN_PROBABILITY = 0.1
"""Probability below which a match says nothing about its point."""

PROBE_INTERVAL_FRAMES = 4
"""Usual spacing of the probe frames, and the time over which their evidence is averaged."""


@dataclass
class Matches(ArrayRecord):
    """The best match of each point in each probe frame.

    Attributes:
        xy: (N, P, 2) positions.
        probability: (N, P) probability that the point is visible there.
        sigma: (N, P) standard deviation per axis.
        is_searched: (N, P) mask of the matches that exist. The others have a probability of 0.
    """

    xy: np.ndarray
    probability: np.ndarray
    sigma: np.ndarray
    is_searched: np.ndarray


class Probes(NamedTuple):
    """Some of the frames of a set of tracks.

    Attributes:
        span: (T,) ascending indices in the video of all frames of the tracks.
        columns: (P,) ascending indices into `span` of the probe frames.
    """

    span: np.ndarray
    columns: np.ndarray

    @property
    def frames(self) -> np.ndarray:
        """(P,) indices of the probe frames in the video."""
        return self.span[self.columns]

    def find_sightings(self, entry: FrameQueries, tracks: Selection) -> np.ndarray:
        """Return a mask (N, T) of the frames in which tracks are confident, or start."""
        return (tracks.confidence > 0.5) | (self.span == entry.frames[:, None])

    def count_unseen_frames(self, entry: FrameQueries, tracks: Selection) -> np.ndarray:
        """Return the time (N, P) to the nearest sighting, or to an entry outside of the span."""
        to_sighting = count_frames_to_known(tracks.confidence > 0.5)[:, self.columns]
        return np.minimum(to_sighting, np.abs(self.frames - entry.frames[:, None]))

    def smooth(
        self, values: np.ndarray, is_known: np.ndarray, width: float = PROBE_INTERVAL_FRAMES
    ) -> np.ndarray:
        """Return Gaussian means (N, T) of values (N, P); 0 far from any that `is_known` (N, P).

        >>> probes = Probes(span=np.arange(5), columns=np.array([0, 4]))
        >>> probes.smooth(np.array([[1, 3]]), np.array([[True, True]]))[0, 2].round(2)
        np.float32(2.0)
        """
        exponent = np.square((self.frames[:, None] - self.span) / width) / 2
        kernel = np.exp(exponent.min(0) - exponent, dtype=np.float32)
        weight = is_known.astype(np.float32)
        return (np.float32(values * weight) @ kernel) / (weight @ kernel + 1e-3)
