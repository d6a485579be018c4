"""Tracks from the fitted field alone, which are cycle consistent within a window.

Shapes: N queries, M requested times. Positions are in processing pixels.
"""

from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.interface import FIELD, MIN_SIGMA_PX, estimate_inlier_probability
from omni.field.handover import FieldPoints, WindowChain
from omni.field.motion import predict_sigma
from omni.field.reader import Seeds
from omni.geometry.coords import tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.runtime.progress import Progress
from omni.tracking.interface import TrackEstimate
from omni.tracking.visibility.rules import VISIBLE_PROBABILITY

__all__ = ["FieldAloneTracker"]


@dataclass
class _State(ArrayRecord):
    """The times (N,) of queries, and their points in the field of one window."""

    time: Tensor
    points: FieldPoints


class FieldAloneTracker:
    """A `WindowTracker` that maps query rays through the canonical volume, with isotropic errors.

    Args:
        chain: Fields of the windows.
        size: Processing size (h, w).
    """

    start_share = 0.5

    def __init__(self, chain: WindowChain, size: tuple[int, int]):
        self._chain, self._size = chain, size
        self.windows, self.device = chain.windows, chain.device

    def start(self, window: int, xy: Tensor, times: np.ndarray, progress: Progress) -> _State:
        """Locate queries (N, 2) at times (N,) on the surfaces that they show."""
        time = torch.from_numpy(times)
        state = _State(time.to(self.device), self._chain.start(window, xy, time))
        progress(len(xy))
        return state

    def hand_over(self, state: _State, window: int, successor: int) -> _State:
        """Continue the points in the field of the adjacent window."""
        return _State(state.time, self._chain.hand_over(state.points, window, successor))

    def track(self, state: _State, window: int, home: int, times: np.ndarray) -> TrackEstimate:
        """Track the points to times (M,)."""
        tracks = self._chain.track(state.points, window, home, times)
        elapsed = (torch.from_numpy(times).to(state.time) - state.time[:, None]).abs()
        sigma = predict_sigma(state.points.error[:, None], elapsed, tracks.visibility)
        sigma = MIN_SIGMA_PX + sigma * tolerance_scale(self._size)
        visible = tracks.visibility > VISIBLE_PROBABILITY
        return TrackEstimate(
            xy=tracks.xy,
            jacobian=torch.eye(2, device=self.device).expand(*sigma.shape, 2, 2),  # never refined
            visible=visible,
            visibility=tracks.visibility,
            confidence=tracks.visibility * estimate_inlier_probability(sigma, self._size),
            sigma=sigma,
            aspect=torch.ones_like(sigma),
            correlation=torch.zeros_like(sigma),
            source=torch.full_like(tracks.xy, FIELD, dtype=torch.uint8),
            # A point that no surface covers is invisible only because of its appearance.
            unverified=visible | tracks.occluder.isnan(),
            bridged=torch.ones_like(visible),
        )

    def move_pixels(
        self,
        state: _State,
        home: int,
        anchor: Tensor,
        corners: Tensor,
        weight: Tensor,
        xy: Tensor,
        times: np.ndarray,
    ) -> Tensor:
        """Map pixels (n, 2) through the canonical volume to times (M,) of their own window.

        Interpolated positions would not be cycle consistent, so only the depth is interpolated.

        Args:
            state: Queries around the pixels, all at one time.
            home: Window of that time.
            anchor: (n,) row of a query on the surface of each pixel.
            corners: (n, 4) rows of the queries around it.
            weight: (n, 4) their weights.
            xy: (n, 2) positions of the pixels.
            times: (M,) times.

        Returns:
            (n, M, 2) positions.
        """
        reader, depths = self._chain.get_reader(home), state.points.depth[corners]
        own = state.points.depth[anchor, None]
        near, far = reader.field.bijection.bands.find_limits(own)
        in_band = (depths > near - 0.5) & (depths < far + 0.5)  # nothing lies between bands
        depth = (weight * depths.where(in_band, own)).sum(1)
        canonical = reader.to_canonical(Seeds(xy, state.points.time[0], depth))
        local = self._chain.to_window(torch.from_numpy(times), home)
        moved = [reader.field.bijection.inverse(canonical, t)[:, :2] for t in local]
        return torch.stack(moved, 1)
