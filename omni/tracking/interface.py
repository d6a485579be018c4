"""The interface through which `QuerySteps` runs a tracker, and the tracks that it returns.

Shapes: N queries, F frames. Positions are in processing pixels. Frames are those of the whole video
and stay on the host, whereas everything else is on the tracker's device.
"""

from dataclasses import dataclass, replace
from typing import Protocol, Self, TypeVar

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.sources import STATIC
from omni.field.windows import Windows
from omni.geometry.records import ArrayRecord

__all__ = ["VISIBLE_PROBABILITY", "TrackEstimate", "TrackerState", "WindowTracker"]

VISIBLE_PROBABILITY = 0.5
"""Visibility above which a point counts as visible."""

TrackerState = TypeVar("TrackerState", bound=ArrayRecord)


@dataclass
class TrackEstimate(ArrayRecord):
    """Tracks on their way from a tracker to `omni.tracking.result.finish_tracks`.

    Attributes:
        xy: (N, F, 2) positions.
        jacobian: (N, F, 2, 2) their derivatives by the position of the query.
        visibility: (N, F) probability that nothing covers these positions.
        lost: (N, F) mask of the positions that probably do not belong to the point at all.
        sigma: (N, F) size of the error ellipse if they do; see `omni.geometry.covariance`.
        aspect: (N, F) its aspect ratio.
        correlation: (N, F) its correlation.
        source: (N, F, 2) uint8 indices into `SOURCES` of the position and its runner-up.
        unverified: (N, F) mask of the positions whose colors remain to be compared with the query.
        mismatched: (N, F) mask of the positions that the original frames have shown to be wrong.
    """

    xy: Tensor
    jacobian: Tensor
    visibility: Tensor
    lost: Tensor
    sigma: Tensor
    aspect: Tensor
    correlation: Tensor
    source: Tensor
    unverified: Tensor
    mismatched: Tensor

    @property
    def visible(self) -> Tensor:
        """(N, F) mask of the positions at which the point is seen."""
        return (self.visibility > VISIBLE_PROBABILITY) & ~self.lost

    def raise_sigma(self, floor: Tensor) -> Self:
        """Return tracks with a sigma of at least `floor` (N, M), which is round where raised."""
        is_raised = floor > self.sigma
        return replace(
            self,
            sigma=self.sigma.maximum(floor),
            aspect=self.aspect.masked_fill(is_raised, 1),
            correlation=self.correlation.masked_fill(is_raised, 0),
        )

    def select_times(self, columns: Tensor | slice) -> Self:
        """Select times by their index."""
        return type(self)(*(values[:, columns] for values in vars(self).values()))

    @classmethod
    def from_positions(cls, xy: Tensor, visibility: Tensor, sigma: Tensor) -> Self:
        """Create tracks (N, F, 2) that do not turn, have circular errors and are never lost."""
        return cls(
            xy=xy,
            jacobian=torch.eye(2, device=xy.device).expand(*sigma.shape, 2, 2),
            visibility=visibility,
            lost=torch.zeros_like(sigma, dtype=torch.bool),
            sigma=sigma,
            aspect=torch.ones_like(sigma),
            correlation=torch.zeros_like(sigma),
            source=sigma.new_full(xy.shape, STATIC, dtype=torch.uint8),
            unverified=torch.zeros_like(sigma, dtype=torch.bool),
            mismatched=torch.zeros_like(sigma, dtype=torch.bool),
        )


class WindowTracker(Protocol[TrackerState]):
    """Locates queries in other frames, one window at a time. It knows only whole frames.

    A track must depend on its own query alone, and not on which other frames are requested. What a
    tracker knows of its queries within one window is their state, a record with one row each.

    Attributes:
        windows: The parts of the video in which it works.
        device: Device of its tensors.
    """

    windows: Windows
    device: torch.device

    def start(self, window: int, xy: Tensor, frames: np.ndarray) -> TrackerState:
        """Return the state of queries (N, 2) in frames (N,) of a window."""

    def hand_over(self, state: TrackerState, window: int, successor: int) -> TrackerState:
        """Continue the tracks of a window in the one that `Windows.find_next` gives."""

    def track(self, state: TrackerState, window: int, frames: np.ndarray) -> TrackEstimate:
        """Track queries to frames (F,) of the window that they have reached."""
