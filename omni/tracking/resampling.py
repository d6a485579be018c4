"""Resample tracks at times between frames, which no other part of a query has to know about.

Shapes: N queries, F frames, M times.
"""

from dataclasses import replace

import numpy as np
import torch
from torch import Tensor

from omni.geometry.splines import catmull_rom_weights
from omni.tracking.interface import TrackEstimate

__all__ = ["Resampler"]


class Resampler:
    """Interpolates tracks between the frames of a window.

    Positions follow a Catmull-Rom spline. Visibility and errors are interpolated linearly, and
    everything else is copied from the nearest frame.

    Args:
        span: Frames of the window.
        times: (M,) times in frames of the video, in any order.
        device: Device of the tracks.

    Attributes:
        frames: (F,) ascending frames that the times need.
    """

    def __init__(self, span: range, times: np.ndarray, device: torch.device):
        index, weights = catmull_rom_weights(torch.from_numpy(times - span.start), len(span))
        matrix = weights.new_zeros(len(times), len(span)).scatter_add_(1, index, weights)
        used = np.flatnonzero(matrix.any(0))
        self.frames = used + span.start
        self._cubic = matrix[:, used].float().to(device)
        self._is_identity = np.array_equal(self.frames, times)

        times = times.clip(span[0], span[-1])
        linear = (1 - np.abs(times[:, None] - self.frames)).clip(0)
        self._linear = torch.from_numpy(linear).float().to(device)
        self._nearest = torch.from_numpy(self.frames.searchsorted(np.rint(times))).to(device)

    def resample_positions(self, xy: Tensor) -> Tensor:
        """Return positions (N, M, 2) at the times, given the positions (N, F, 2) in `frames`."""
        return xy if self._is_identity else self._cubic @ xy

    def resample(self, tracks: TrackEstimate) -> TrackEstimate:
        """Return tracks at the times, given the tracks in `frames`."""
        if self._is_identity:
            return tracks
        return replace(
            tracks.select_times(self._nearest),
            xy=self.resample_positions(tracks.xy),
            visibility=tracks.visibility @ self._linear.T,
            sigma=tracks.sigma @ self._linear.T,
            aspect=tracks.aspect @ self._linear.T,
            correlation=tracks.correlation @ self._linear.T,
        )
