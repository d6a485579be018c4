"""Tracks from the fitted field alone, which are cycle consistent within a window.

Shapes: N queries, F frames. Positions are in processing pixels.
"""

from dataclasses import dataclass, replace

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.interface import MIN_SIGMA_PX
from omni.correspondences.sources import FIELD
from omni.field.handover import FieldPoints, WindowFields
from omni.field.motion import predict_sigma
from omni.field.reader import Seeds
from omni.geometry.coords import tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.tracking.interface import Located, SourceEvidence, TrackEstimate

__all__ = ["FieldAloneTracker"]


@dataclass
class _State(ArrayRecord):
    """Queries in one window.

    Attributes:
        home: (N,) window in which the queries were placed, which is the same for all.
        frame: (N,) frame of each query.
        points: The queries in the field of the current window.
    """

    home: Tensor
    frame: Tensor
    points: FieldPoints


class FieldAloneTracker:
    """A `WindowTracker` that maps query rays through the canonical volume, with isotropic errors.

    Args:
        fields: Fields of the windows.
        size: Processing size (h, w).
    """

    def __init__(self, fields: WindowFields, size: tuple[int, int]):
        self._fields = fields
        self._size = size
        self.windows = fields.windows
        self.device = fields.device

    def start(self, window: int, xy: Tensor, frames: np.ndarray, is_plain: Tensor) -> _State:
        """Locate queries (N, 2) in frames (N,) on the surfaces that they show."""
        points = self._fields.start(window, xy, torch.from_numpy(frames))
        frame = torch.from_numpy(frames).to(self.device)
        return _State(home=torch.full_like(frame, window), frame=frame, points=points)

    def hand_over(self, state: _State, window: int, successor: int) -> _State:
        """Continue the points in the field of the adjacent window."""
        return replace(state, points=self._fields.hand_over(state.points, window, successor))

    def track(self, state: _State, window: int, frames: np.ndarray) -> Located:
        """Track the points to frames (F,)."""
        home = int(state.home[0])
        tracks = self._fields.track(state.points, window, home, frames)

        elapsed = (torch.from_numpy(frames).to(self.device) - state.frame[:, None]).abs()
        sigma = predict_sigma(state.points.error[:, None], elapsed, tracks.visibility)
        sigma = MIN_SIGMA_PX + sigma * tolerance_scale(self._size)

        estimate = TrackEstimate.from_positions(tracks.xy, tracks.visibility, sigma)
        estimate.source.fill_(FIELD)
        # A point that no surface covers is invisible only because of its appearance.
        estimate.unverified = estimate.visible | tracks.occluder.isnan()
        error = state.points.error[:, None].expand_as(sigma)
        evidence = SourceEvidence.from_known(field_visibility=tracks.visibility, field_error=error)
        return Located(estimate, evidence)

    def get_video(self, window: int) -> Tensor:
        """Return the uint8 frames (T, h, w, 3) of a window on the device."""
        return self._fields.get_reader(window).frames

    def move_pixels(
        self,
        state: _State,
        home: int,
        anchor: Tensor,
        corners: Tensor,
        weight: Tensor,
        xy: Tensor,
        frames: np.ndarray,
    ) -> Tensor:
        """Map pixels (n, 2) through the canonical volume to frames (F,) of their own window.

        Interpolated positions would not be cycle consistent, so only the depth is interpolated.

        Args:
            state: Queries around the pixels, all in one frame.
            home: Window of that frame.
            anchor: (n,) row of a query on the surface of each pixel.
            corners: (n, 4) rows of the queries around each pixel.
            weight: (n, 4) interpolation weights of the corners.
            xy: (n, 2) positions of the pixels.
            frames: (F,) target frames.

        Returns:
            (n, F, 2) positions.
        """
        reader = self._fields.get_reader(home)
        corner_depth = state.points.depth[corners]
        anchor_depth = state.points.depth[anchor, None]

        # Nothing lies between depth bands, so a corner in another band takes the anchor's depth.
        near, far = reader.field.bijection.bands.find_limits(anchor_depth)
        in_band = (corner_depth > near - 0.5) & (corner_depth < far + 0.5)
        depth = (weight * corner_depth.where(in_band, anchor_depth)).sum(1)

        canonical = reader.to_canonical(Seeds(xy, state.points.time[0], depth))
        window_times = self._fields.to_window(torch.from_numpy(frames), home)
        moved = [reader.field.bijection.inverse(canonical, t)[:, :2] for t in window_times]
        return torch.stack(moved, 1)
