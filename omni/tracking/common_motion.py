"""The affine motion that some long tracks have in common.

Shapes: N points, L tracks, F frames. Positions are in processing pixels. `_PX` constants apply at a
256 px short side.
"""

from dataclasses import dataclass
from typing import Self

import numpy as np

from omni.geometry.coords import length

__all__ = ["CommonMotion"]

MIN_EXTENT_PX = 8
"""Extent below which tracks say little about a turn or a stretch."""

OUTLIER_PX = 1.0
"""Distance from the common motion beyond which a track loses weight."""

NUM_REWEIGHTINGS = 5
"""Iterations of reweighted least squares."""


@dataclass(frozen=True)
class CommonMotion:
    """An affine motion from one frame to F others.

    Attributes:
        center: (2,) mean position of the tracks in that frame.
        radius: Their largest distance from it.
        maps: (F, 3, 2) displacements per pixel of x and y from the center, and at the center.
    """

    center: np.ndarray
    radius: float
    maps: np.ndarray

    @classmethod
    def fit(
        cls, xy: np.ndarray, paths: np.ndarray, scale: float, trust: np.ndarray | None = None
    ) -> Self:
        """Robustly fit the paths (L, F, 2) of points (L, 2), in each frame on its own.

        `scale` is the result of `tolerance_scale`, and `trust` (L, F) holds positive weights.
        """
        center = xy.mean(0)
        design = _lift(xy - center)
        motion = (paths - xy[:, None]).swapaxes(0, 1)
        # The ridge keeps tracks in a line, or in one small cluster, from turning the whole frame.
        extent = MIN_EXTENT_PX * scale
        ridge = np.diag([1, 1, 0]) * extent**2
        weight = prior = np.ones(motion.shape[:2]) if trust is None else trust.T
        for _ in range(NUM_REWEIGHTINGS):
            weighted = weight[:, None] * design.T
            maps = np.linalg.solve(weighted @ design + ridge, weighted @ motion)
            weight = prior / np.hypot(1, length(design @ maps - motion) / (OUTLIER_PX * scale))
        return cls(center, max(extent, length(xy - center).max()), maps)

    def move(self, points: np.ndarray) -> np.ndarray:
        """Return the paths (N, F, 2) of points (N, 2)."""
        motion = _lift(points - self.center) @ self.maps
        return points[:, None] + motion.swapaxes(0, 1).astype(np.float32)

    def estimate_unseen_parallax(self, points: np.ndarray) -> np.ndarray:
        """Return how much farther (N, F) points (N, 2) outside the tracks move on a floor or wall.

        On a plane along the direction of travel, inverse depth grows with the distance from the
        focus of expansion, for which the center of the tracks stands in.
        """
        expansion = np.abs(self.maps[:, 0, 0] + self.maps[:, 1, 1]) / 2
        distance = length(points - self.center)
        excess_inverse_depth = (distance / self.radius - 1).clip(0)
        return (excess_inverse_depth * distance)[:, None] * expansion


def _lift(xy: np.ndarray) -> np.ndarray:
    """Return the homogeneous coordinates (N, 3) of points (N, 2), in double precision."""
    return np.insert(np.float64(xy), 2, values=1, axis=1)
