"""The long tracks, which supervise the fit and from which the tracks of queries are interpolated.

Shapes: M tracks, T frames. Positions are in processing pixels.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Self

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.interface import UNKNOWN_SIGMA_PX
from omni.correspondences.sources import SOURCES
from omni.geometry.coords import inside, tolerance_scale
from omni.geometry.gaps import find_known_neighbors
from omni.geometry.records import ArrayRecord
from omni.geometry.subsampling import as_slice

__all__ = [
    "MAX_TRACKED_CONFIDENCE",
    "MAX_VALUE_PX",
    "LongTracks",
    "Supervision",
    "add_link_variances",
]

MIN_CONFIDENCE = 0.02
"""Confidence below which a position does not supervise the field."""

MAX_TRACKED_CONFIDENCE = 0.9999
"""Highest confidence of a tracked position. A confidence of 1 marks the seed."""

MAX_VALUE_PX = 1e6
"""Upper bound on the magnitude of a position or a standard deviation."""


@dataclass
class LongTracks(ArrayRecord):
    """Tracks that provide correspondences between any two frames.

    Attributes:
        xy: (M, T, 2) positions.
        sigma: (M, T) standard deviations in pixels, which accumulate from the seed or from a
            re-detection, without the error of that match.
        confidence: (M, T) probability that the point is visible and its position is right. It is
            1 only in the frame of its seed.
        source: (M, T) uint8 origin of each position, as an index into `SOURCES`.
        link_variance: (M, T) variance of the re-detection from which a position stems, or 0; see
            `add_link_variances`.
        visibility: (M, T) probability that the point is visible, wherever it is. It exceeds the
            confidence where only the position is in doubt.
        ids: (M,) int64 numbers, which identify a track throughout the video.
    """

    xy: Tensor
    sigma: Tensor
    confidence: Tensor
    source: Tensor
    link_variance: Tensor
    visibility: Tensor
    ids: Tensor

    @classmethod
    def assemble(cls, parts: Sequence[tuple[Self, np.ndarray]], num_frames: int) -> Self:
        """Join parts of tracks by their IDs, which ascend in the result.

        Where a track has no part, it keeps its nearest position, with a confidence of 0.

        Args:
            parts: Tracks, each with the ascending indices that its frames have in the result.
            num_frames: Number of frames of the result.
        """
        ids = torch.cat([tracks.ids for tracks, _ in parts]).unique()
        template, _ = parts[0]
        joined = template.subset(slice(0))
        for name, values in vars(joined).items():
            if name != "ids":
                table = np.zeros((len(ids), num_frames, *values.shape[2:]), values.numpy().dtype)
                for tracks, columns in parts:
                    rows = torch.searchsorted(ids, tracks.ids).numpy()
                    own = as_slice(columns)
                    cells = rows if isinstance(own, slice) else rows[:, None], own
                    table[cells] = getattr(tracks, name).numpy()
                setattr(joined, name, torch.from_numpy(table))
        joined.ids = ids

        missing = joined.sigma == 0  # every position of a part has a positive sigma
        partial = missing.any(1).nonzero()[:, 0]
        before, after = find_known_neighbors(~missing[partial].numpy())
        nearest = partial[:, None], np.where(before < 0, after, before)
        joined.xy[partial] = joined.xy[nearest]
        joined.link_variance[partial] = joined.link_variance[nearest]
        joined.sigma[missing] = UNKNOWN_SIGMA_PX
        return joined

    def select_frames(self, columns: slice | np.ndarray) -> Self:
        """Select frames by their index."""
        per_frame = {k: values[:, columns] for k, values in vars(self).items() if k != "ids"}
        return replace(self, **per_frame)

    def find_rows(self, ids: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the rows (L,) of some IDs (L,), and a mask of those that exist among the tracks.

        The tracks' IDs must ascend. The row of a missing ID is valid, but that of another track.
        """
        own = self.ids.numpy()
        rows = np.searchsorted(own[:-1], ids)
        return rows, own[rows] == ids

    @property
    def starts(self) -> Tensor:
        """(M,) frame in which each track is most certain, usually the one it was tracked from."""
        return self.confidence.argmax(1)

    @property
    def is_confident(self) -> Tensor:
        """(M, T) mask of the positions that are more likely right than not."""
        return self.confidence > 0.5

    @property
    def inherited_variance(self) -> Tensor:
        """(M,) variance from other frames, which does not affect displacements within these."""
        return (self.sigma.amin(1) * self.is_confident.any(1)).square()

    def is_plausible(self, num_frames: int) -> bool:
        """Return whether untrusted tracks have valid shapes and ranges."""

        def is_within(values: Tensor, low: float | np.floating, high: float | np.floating) -> bool:
            array = values.numpy()
            return not array.size or bool(low <= array.min() and array.max() <= high)  # NaN fails

        shape = (*self.xy.shape[:1], num_frames)
        float32 = np.finfo(np.float32)
        largest = np.nextafter(np.float32(MAX_VALUE_PX), np.float32(0))
        return bool(
            self.xy.shape == (*shape, 2)
            and self.sigma.shape == self.confidence.shape == self.source.shape == shape
            and self.link_variance.shape == self.visibility.shape == shape
            and self.ids.shape == shape[:1]
            and is_within(self.xy, -largest, largest)
            and is_within(self.sigma, float32.smallest_subnormal, largest)
            and is_within(self.confidence, 0, 1)
            and is_within(self.visibility, 0, 1)
            and is_within(self.source, 0, len(SOURCES) - 1)
            and is_within(self.link_variance, 0, float32.max)
        )

    def compute_weights(self, size: tuple[int, int]) -> Tensor:
        """Return the weight (M, T) in [0, 1] of each position, in frames of `size` (h, w).

        Doubtful positions keep some weight, because they are all that is known of fast limbs.
        """
        usable = (self.confidence > MIN_CONFIDENCE) & inside(self.xy, size)
        at_start = self.link_variance.gather(1, self.starts[:, None])
        linked = add_link_variances(at_start, self.link_variance)
        variance = self.sigma.square() - self.inherited_variance[:, None] + linked
        deviation = (1 + variance / tolerance_scale(size) ** 2).sqrt()
        return (usable * self.confidence / deviation).sqrt()

    def hold_out(self, fraction: float, seed: int) -> Supervision:
        """Set a random fraction of the tracks aside, but never all of them."""
        generator = torch.Generator().manual_seed(seed)
        order = torch.randperm(len(self.xy), generator=generator).numpy()
        count = int(fraction * len(order))
        return Supervision(training=self.subset(order[count:]), held_out=self.subset(order[:count]))


@dataclass(frozen=True)
class Supervision:
    """The long tracks of one window.

    Attributes:
        training: Tracks that initialize and train the field.
        held_out: Tracks that only validate it. There may be none.
    """

    training: LongTracks
    held_out: LongTracks


def add_link_variances(first: Tensor, second: Tensor) -> Tensor:
    """Return the variance that re-detections add to the displacement between two positions.

    Positions with the same `LongTracks.link_variance` stem from one match, whose error cancels.

    >>> add_link_variances(torch.tensor([0.0, 2.0, 2.0]), torch.tensor([3.0, 3.0, 2.0])).tolist()
    [3.0, 5.0, 0.0]
    """
    return (first + second) * (first != second)
