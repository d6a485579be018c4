"""How flow, its evidence and descriptors are packed on disk."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Generic

import cv2
import numpy as np

from omni.geometry.coords import Array

__all__ = [
    "CONSISTENCY_BY_CODE",
    "FLOW_SCALE",
    "Consistency",
    "NO_FLOW",
    "PairMaps",
    "COARSE_SPACING_PX",
    "decode_descriptors",
    "decode_flow",
    "encode_descriptors",
    "encode_flow",
    "upsample_map",
    "pack_consistency",
    "unpack_consistency",
]

FLOW_SCALE = 32
"""int16 flow is pixels x 32: steps of 1/32 pixel up to 1023 pixels."""

NO_FLOW = -32768
"""Code of a missing flow vector. `encode_flow` never produces it."""

COARSE_SPACING_PX = 2
"""Pixels between the rows, and between the columns, at which far flow is kept."""

_LEVELS = 12.0
_ERROR_BITS, _OCCLUDED_BIT, _VALID_BIT = 0x3F, 0x40, 0x80


def encode_flow(flow: np.ndarray) -> np.ndarray:
    """Flow in pixels (float) to int16 fixed point; longer than 1023 pixels saturates."""
    return np.clip(np.rint(flow * FLOW_SCALE), -32767, 32767).astype(np.int16)


def decode_flow(code: np.ndarray) -> np.ndarray:
    """Inverse of `encode_flow`: float32 pixels.

    >>> decode_flow(encode_flow(np.array([1.25, -0.5]))).tolist()
    [1.25, -0.5]
    """
    return code.astype(np.float32) / FLOW_SCALE


class PairMaps:
    """Maps of K frame pairs, one after the other in one array.

    That of two adjacent frames has a value for every pixel, any other for every second row and
    column, from the first on: points are followed as well by it, for a quarter of the space
    (docs/experiments/chains.md).

    Args:
        values: (P, ...) of all maps; of every pixel, also (K, h, w, ...), as earlier versions wrote
            them.
        pairs: (K, 2) frames.
        size: (h, w) of the frames.

    Attributes:
        values: (P, ...), those of a map row by row.
        starts: K + 1 places in them where the maps begin and the last one ends.
        spacing: (K,) pixels between the rows and columns of each map.

    >>> pairs = np.array([[0, 1], [0, 4]])
    >>> [each.shape for each in PairMaps(np.zeros(5 * 7 + 3 * 4), pairs, (5, 7))]
    [(5, 7), (3, 4)]
    """

    def __init__(self, values: np.ndarray, pairs: np.ndarray, size: tuple[int, int]):
        self.values = np.asarray(values)  # a memory map as such costs more at every access
        self.spacing = _spacing(pairs)
        self.starts = _starts(self.spacing, size)
        self._shapes, self._starts = _shapes(self.spacing, size), np.array(self.starts)

    @staticmethod
    def layout(pairs: np.ndarray, size: tuple[int, int]) -> list[int]:
        """The `starts` of maps that are yet to be written."""
        return _starts(_spacing(pairs), size)

    def __len__(self) -> int:
        return len(self._shapes)

    def __iter__(self) -> Iterator[np.ndarray]:
        return map(self.__getitem__, range(len(self)))

    def __getitem__(self, k: int) -> np.ndarray:
        """A view of map k: (h, w, ...), or (ceil(h / 2), ceil(w / 2), ...)."""
        part = self.values[self.starts[k] : self.starts[k + 1]]
        return part.reshape(*self._shapes[k], *part.shape[1:])

    def locate(self, k: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Of maps k (...): where they begin in `values`, rows and columns (2, ...), and spacing."""
        return self._starts[k], self._shapes.T[:, k], self.spacing[k]

    def __setitem__(self, k: int, values: np.ndarray) -> None:
        """Keep those of map k's pixels among the values `(h, w, ...)` of every pixel."""
        self[k][:] = values[:: self.spacing[k], :: self.spacing[k]]


def _spacing(pairs: np.ndarray) -> np.ndarray:
    return np.where(np.abs(pairs[:, 1] - pairs[:, 0]) > 1, COARSE_SPACING_PX, 1)


def _shapes(spacing: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """(K, 2) rows and columns of each map."""
    return -(-np.array(size) // spacing[:, None])


def _starts(spacing: np.ndarray, size: tuple[int, int]) -> list[int]:
    return [0, *_shapes(spacing, size).prod(1).cumsum().tolist()]


def upsample_map(values: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """A map of `PairMaps`, float32, at every pixel `(h, w, ...)`: bilinear between those kept."""
    if values.shape[:2] == size:
        return values
    kept = np.diag(np.array([COARSE_SPACING_PX, COARSE_SPACING_PX, 1], np.float32))[:2]
    return cv2.warpAffine(
        values, kept, size[::-1], flags=cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE
    )


def encode_descriptors(descriptors: np.ndarray) -> np.ndarray:
    """Unit vectors `(C, ...)` (float) as int8: their directions, to a hundredth."""
    return np.rint(descriptors * (127 / np.abs(descriptors).max(0))).astype(np.int8)


def decode_descriptors(code: np.ndarray) -> np.ndarray:
    """Inverse of `encode_descriptors`: `(C, ...)` float32 of unit length.

    >>> decode_descriptors(encode_descriptors(np.array([[0.0], [-1.0]]))).tolist()
    [[0.0], [-1.0]]
    """
    values = code.astype(np.float32)
    return values / np.sqrt((values**2).sum(0))


@dataclass(frozen=True)
class Consistency(Generic[Array]):
    """Results of the consistency checks for each pixel of a flow; arrays of one shape.

    error: forward-backward error in pixels (saturates at 9.3).
    occluded: the first cycle fails, the second closes, the target lies inside: the point is
        hidden in the target frame and the flow still plausible (OmniMotion's double cycle).
    valid: the target lies inside the frame, on the same side of every cut, on the same mask label,
        and passes the appearance filter if that is enabled.
    """

    error: Array
    occluded: Array
    valid: Array


def pack_consistency(evidence: Consistency[np.ndarray]) -> np.ndarray:
    """One byte per pixel: 6 bits of log-quantised error, 1 bit occluded, 1 bit valid.

    `code = round(12 log2(1 + 4 error))`: steps of 0.04 px at 0.5 px, 0.1 px at 1.5 px.
    """
    code = np.rint(_LEVELS * np.log2(1 + 4 * np.maximum(evidence.error, 0)))
    code = np.minimum(np.nan_to_num(code, nan=_ERROR_BITS), _ERROR_BITS).astype(np.uint8)
    return (
        code
        | (evidence.occluded * np.uint8(_OCCLUDED_BIT))
        | (evidence.valid * np.uint8(_VALID_BIT))
    )


def unpack_consistency(code: Array) -> Consistency[Array]:
    """Inverse of `pack_consistency`, up to the quantisation of the error: `(...)` uint8 to `(...)`."""
    exponent = (code & _ERROR_BITS) / _LEVELS
    return Consistency(
        error=(2**exponent - 1) / 4,
        occluded=(code & _OCCLUDED_BIT) > 0,
        valid=(code & _VALID_BIT) > 0,
    )


CONSISTENCY_BY_CODE = unpack_consistency(np.arange(256, dtype=np.uint8))
"""(256,) what each code stands for: to look a map up in it is faster than to unpack the map."""
