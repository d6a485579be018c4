"""The interface through which `TrackPredictor` runs a tracker, and the tracks that it returns.

Shapes: N queries, M requested times. Positions are in processing pixels. Times are frames of the
whole video and stay on the host, whereas everything else is on the tracker's device.
"""

from dataclasses import dataclass
from typing import Protocol, Self, TypeVar

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.interface import STATIC
from omni.field.windows import Windows
from omni.geometry.records import ArrayRecord
from omni.runtime.progress import Progress

__all__ = ["JACOBIAN_STEP_PX", "MAX_ANISOTROPY", "TrackEstimate", "WindowTracker"]

JACOBIAN_STEP_PX = 4.0
"""Half-width of the central differences that give Jacobians, at a 256 px short side."""

MAX_ANISOTROPY = 4.0
"""Largest sum of the ratio of a Jacobian's singular values and its reciprocal."""

_State = TypeVar("_State", bound=ArrayRecord)


@dataclass
class TrackEstimate(ArrayRecord):
    """Tracks as a tracker finds them. `VisibilityRules` has the last word on their visibility.

    Attributes:
        xy: (N, M, 2) positions.
        jacobian: (N, M, 2, 2) their derivatives by the position of the query.
        visible: (N, M) flags.
        visibility: (N, M) probability that the point is visible.
        confidence: (N, M) probability that it is visible and correctly located.
        sigma: (N, M) size of the error ellipse; see `omni.geometry.covariance`.
        aspect: (N, M) its aspect ratio.
        correlation: (N, M) its correlation.
        source: (N, M, 2) uint8 indices into `TRACK_SOURCES` of the position and its runner-up.
        unverified: (N, M) mask of the positions whose colors remain to be compared with the query.
        bridged: (N, M) mask of the positions that hold even if no flow connects them to the query.
    """

    xy: Tensor
    jacobian: Tensor
    visible: Tensor
    visibility: Tensor
    confidence: Tensor
    sigma: Tensor
    aspect: Tensor
    correlation: Tensor
    source: Tensor
    unverified: Tensor
    bridged: Tensor

    def select_times(self, columns: Tensor | slice) -> Self:
        """Select times by their index."""
        return type(self)(*(values[:, columns] for values in vars(self).values()))

    @classmethod
    def stay(cls, xy: Tensor, sigma: Tensor) -> Self:
        """Leave points (N, 2) in place and invisible, with standard deviations (N, M)."""
        zero, no = torch.zeros_like(sigma), torch.zeros_like(sigma, dtype=torch.bool)
        sources = sigma.new_full((*sigma.shape, 2), STATIC, dtype=torch.uint8)
        positions = xy[:, None].expand(*sigma.shape, 2)
        identity = torch.eye(2, device=xy.device).expand(*sigma.shape, 2, 2)
        return cls(positions, identity, no, zero, zero, sigma, zero + 1, zero, sources, no, ~no)


class WindowTracker(Protocol[_State]):
    """Locates queries at other times, one window at a time.

    A track must depend on its own query alone, and not on which other times are requested. What a
    tracker knows of its queries within one window is their state, a record with one row each.

    Attributes:
        windows: The parts of the video in which it works.
        device: Device of its tensors.
        start_share: Approximate fraction of its work that `start` does.
    """

    windows: Windows
    device: torch.device
    start_share: float

    def start(self, window: int, xy: Tensor, times: np.ndarray, progress: Progress) -> _State:
        """Return the state of queries (N, 2) at times (N,) of a window, and report them as done."""

    def hand_over(self, state: _State, window: int, successor: int) -> _State:
        """Continue the tracks of a window in the one that `Windows.find_next` gives."""

    def track(self, state: _State, window: int, home: int, times: np.ndarray) -> TrackEstimate:
        """Track queries from the window `home` to times (M,) of the one that they have reached."""
