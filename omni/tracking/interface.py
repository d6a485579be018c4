"""The interface through which `QuerySteps` runs a tracker, and the tracks that it returns.

Shapes: N queries, F frames. Positions are in processing pixels. Frames are those of the whole video
and stay on the host, whereas everything else is on the tracker's device.
"""

from dataclasses import dataclass, fields
from typing import Protocol, Self

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.sources import STATIC
from omni.field.windows import Windows
from omni.geometry.records import ArrayRecord

__all__ = [
    "VISIBLE_PROBABILITY",
    "Located",
    "Origins",
    "SourceEvidence",
    "TrackEstimate",
    "WindowTracker",
]

VISIBLE_PROBABILITY = 0.5
"""Visibility above which a point counts as visible."""


@dataclass
class Origins(ArrayRecord):
    """Where tracks start.

    Attributes:
        time: (N,) times of the queries.
        xy: (N, 2) positions in the nearest frames, in processing pixels.
    """

    time: Tensor
    xy: Tensor

    @property
    def frame(self) -> Tensor:
        """(N,) indices of the frames nearest to the queries."""
        return self.time.round().long()


@dataclass
class TrackEstimate(ArrayRecord):
    """Tracks on their way from a tracker to `omni.tracking.result.finish_tracks`.

    Until `omni.tracking.errors.verdict.judge_tracks` has seen them, visibility, `lost` and sigma
    are provisional: they only weight the later steps. The confidence follows from these three.

    Attributes:
        xy: (N, F, 2) positions.
        jacobian: (N, F, 2, 2) their derivatives by the position of the query.
        visibility: (N, F) probability that nothing covers these positions.
        lost: (N, F) mask of the positions that probably do not belong to the point at all.
        sigma: (N, F) size of the error ellipse; see `omni.geometry.covariance`.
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


@dataclass
class SourceEvidence(ArrayRecord):
    """Evidence about positions (N, F) from the long tracks and the field; 0 for a missing source.

    Attributes:
        chain_confidence: Mean confidence of the inliers among the long tracks around the query.
        chain_visibility: Their mean visibility.
        chain_sigma: Their mean sigma since the query.
        link_sigma: Error of the re-detections that link the position to its query.
        inlier_scatter: Root mean square distance of the inliers' proposals from the position.
        rejected_share: Share of the votes whose proposals lie elsewhere.
        returning_share: Share of the long tracks at the position that lead back to the query.
        speed: Distance per frame of the most influential long track.
        acceleration: Change of its velocity per frame.
        field_distance: Distance between the positions by the field and by the long tracks.
        field_visibility: Visibility according to the field.
        field_error: Rendering error along the field's track, in noise levels.
    """

    chain_confidence: Tensor
    chain_visibility: Tensor
    chain_sigma: Tensor
    link_sigma: Tensor
    inlier_scatter: Tensor
    rejected_share: Tensor
    returning_share: Tensor
    speed: Tensor
    acceleration: Tensor
    field_distance: Tensor
    field_visibility: Tensor
    field_error: Tensor

    @classmethod
    def from_known(cls, **known: Tensor) -> Self:
        """Create evidence of which some arrays (N, F) are known."""
        zeros = torch.zeros_like(next(iter(known.values())))
        return cls(**{entry.name: zeros for entry in fields(cls)} | known)


@dataclass
class Located(ArrayRecord):
    """The `tracks` that a `WindowTracker` gives, and the `evidence` of their sources."""

    tracks: TrackEstimate
    evidence: SourceEvidence


class WindowTracker[TrackerState: ArrayRecord](Protocol):
    """Locates queries in other frames, one window at a time. It knows only whole frames.

    A track must depend on its own query alone, and not on which other frames are requested. What a
    tracker knows of its queries within one window is their state, a record with one row each.

    Attributes:
        windows: The parts of the video in which it works.
        device: Device of its tensors.
    """

    windows: Windows
    device: torch.device

    def start(self, window: int, xy: Tensor, frames: np.ndarray, is_plain: Tensor) -> TrackerState:
        """Return the state of queries (N, 2) in frames (N,), some (N,) of them in plain areas."""

    def hand_over(self, state: TrackerState, window: int, successor: int) -> TrackerState:
        """Continue the tracks of a window in the one that `Windows.find_next` gives."""

    def track(self, state: TrackerState, window: int, frames: np.ndarray) -> Located:
        """Track queries to frames (F,) of the window that they have reached."""

    def get_video(self, window: int) -> Tensor:
        """Return the uint8 frames (T, h, w, 3) of a window on the device."""
