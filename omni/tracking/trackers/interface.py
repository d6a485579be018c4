"""The interface through which `TrackPredictor` runs a tracker, one window at a time.

Shapes: N queries, M requested times. Positions are in processing pixels. Times are frames of the
whole video and stay on the host, whereas everything else is on the tracker's device.
"""

from typing import Protocol, TypeVar

import numpy as np
import torch
from torch import Tensor

from omni.field.windows import Windows
from omni.geometry.records import ArrayRecord
from omni.runtime.progress import Progress
from omni.tracking.estimate import TrackEstimate

__all__ = ["Tracker"]

_State = TypeVar("_State", bound=ArrayRecord)


class Tracker(Protocol[_State]):
    """Locates queries at other times.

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
