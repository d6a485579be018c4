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
    """Interpolates tracks from the frames `span` of a window at times (M,), in any order.

    Positions follow a Catmull-Rom spline. Visibility and errors are interpolated linearly, and
    everything else is that of the nearest frame.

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
        """Return the positions (N, M, 2) at the times, given those (N, F, 2) in the frames."""
        return xy if self._is_identity else self._cubic @ xy

    def resample(self, tracks: TrackEstimate) -> TrackEstimate:
        """Return tracks at the times, given them in the frames."""
        if self._is_identity:
            return tracks
        names = "visibility", "sigma", "aspect", "correlation"
        values = {name: getattr(tracks, name) @ self._linear.T for name in names}
        xy = self.resample_positions(tracks.xy)
        return replace(tracks.select_times(self._nearest), xy=xy, **values)
