"""The interface through which `TrackPredictor` runs a tracker.

Shapes: N queries, T frames, M requested times. Queries are valid (t, y, x) in original pixels.
"""

from typing import NamedTuple, Protocol

import numpy as np

from omni.runtime.progress import Progress
from omni.tracking.visibility.rules import Visibility

__all__ = ["Ellipses", "Estimate", "Tracker"]


class Ellipses(NamedTuple):
    """Error ellipses (N, M), with sigma in original pixels; see `Tracks` for the attributes."""

    sigma: np.ndarray
    aspect: np.ndarray
    correlation: np.ndarray


class Estimate(NamedTuple):
    """The tracks of a chunk of queries, before their appearance is checked.

    Attributes:
        xy: (N, M, 2) float32 positions in original pixels.
        visibility: Whether the points are visible there.
        ellipses: Uncertainty of the positions.
    """

    xy: np.ndarray
    visibility: Visibility
    ellipses: Ellipses


class Tracker(Protocol):
    """Locates queries at other times."""

    def estimate(self, queries: np.ndarray, times: np.ndarray, progress: Progress) -> Estimate:
        """Track queries (N, 3) to times (M,), and report the finished points to `progress`."""

    def name_sources(self, queries: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the names (N, T, 2) of the two best sources, and the raw visibility (N, T)."""
