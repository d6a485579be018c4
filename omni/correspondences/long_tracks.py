"""The long tracks, which supervise the fit and from which the tracks of queries are interpolated.

Shapes: M tracks, T frames. Positions are in processing pixels.
"""

from dataclasses import dataclass
from typing import Self

import torch
from torch import Tensor

from omni.correspondences.interface import TRACK_SOURCES
from omni.geometry.coords import inside, tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.storage.results import Arrays

__all__ = ["MAX_VALUE_PX", "LongTracks", "Supervision"]

MIN_CONFIDENCE = 0.02
"""Confidence below which a position does not supervise the field."""

MAX_VALUE_PX = 1e6
"""Upper bound on the magnitude of a position or a standard deviation."""

_FILE_DTYPES = {"tracks": "<f4", "sigma": "<f4", "confidence": "<f4", "source": "|u1"}
"""Names and data types of the fields of `LongTracks` in a file."""


@dataclass
class LongTracks(ArrayRecord):
    """Tracks that provide correspondences between any two frames.

    Attributes:
        xy: (M, T, 2) positions.
        sigma: (M, T) standard deviations in pixels.
        confidence: (M, T) probability that the point is visible and its position is right. It is
            1 only in the frame in which a sampled track starts.
        source: (M, T) uint8 origin of each position, as an index into `TRACK_SOURCES`.
    """

    xy: Tensor
    sigma: Tensor
    confidence: Tensor
    source: Tensor

    @classmethod
    def from_arrays(cls, arrays: Arrays) -> Self:
        """Restore the result of `to_arrays`, given the (T,) indices `times` of the frames.

        Raises:
            KeyError: An array is missing.
            ValueError: The arrays, which are untrusted, are not valid tracks.
        """
        if any(arrays[name].dtype != dtype for name, dtype in _FILE_DTYPES.items()):
            raise ValueError("the long tracks have other data types")
        tracks = cls(*(torch.tensor(arrays[name]) for name in _FILE_DTYPES))
        if not tracks._is_plausible(len(arrays["times"])):
            raise ValueError("the long tracks have invalid shapes or values")
        return tracks

    def to_arrays(self) -> Arrays:
        """Return the arrays of a file, which `docs/data_format.md` describes."""
        arrays = (values.numpy() for values in vars(self).values())
        return dict(zip(_FILE_DTYPES, arrays, strict=True))

    @property
    def starts(self) -> Tensor:
        """(M,) frame in which each track starts."""
        return self.confidence.argmax(1)

    @property
    def is_confident(self) -> Tensor:
        """(M, T) mask of the positions that are more likely right than not."""
        return self.confidence > 0.5

    def _is_plausible(self, num_frames: int) -> bool:
        """Return whether untrusted tracks have valid shapes and ranges, and a start each."""
        shape = (*self.xy.shape[:1], num_frames)
        return bool(
            self.xy.shape == (*shape, 2)
            and self.sigma.shape == self.confidence.shape == self.source.shape == shape
            and len(self.xy)
            and (self.xy.abs() < MAX_VALUE_PX).all()
            and ((self.sigma > 0) & (self.sigma < MAX_VALUE_PX)).all()
            and (self.confidence >= 0).all()
            and (self.source < len(TRACK_SOURCES)).all()
            and (self.confidence.amax(1) == 1).all()
        )

    def compute_weights(self, size: tuple[int, int]) -> Tensor:
        """Return the weight (M, T) in [0, 1] of each position, in frames of `size` (h, w).

        Doubtful positions keep some weight, because they are all that is known of fast limbs.
        """
        usable = (self.confidence > MIN_CONFIDENCE) & inside(self.xy, size)
        deviation = (1 + (self.sigma / tolerance_scale(size)).square()).sqrt()
        return (usable * self.confidence / deviation).sqrt()

    def hold_out(self, fraction: float, seed: int) -> "Supervision":
        """Set a random fraction of the tracks aside, but never all of them."""
        order = torch.randperm(len(self.xy), generator=torch.Generator().manual_seed(seed)).numpy()
        count = int(fraction * len(order))
        return Supervision(self.subset(order[count:]), self.subset(order[:count]))


@dataclass(frozen=True)
class Supervision:
    """The long tracks of one window.

    Attributes:
        training: Tracks that initialize and train the field.
        held_out: Tracks that only validate it. There may be none.
    """

    training: LongTracks
    held_out: LongTracks
