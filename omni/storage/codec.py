"""Compact on-disk encodings of flow, consistency maps and descriptors."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Generic

import cv2
import numpy as np

from omni.geometry.coords import Array, is_tensor

__all__ = [
    "COARSE_SPACING_PX",
    "CONSISTENCY_BY_CODE",
    "FLOW_SCALE",
    "NO_FLOW",
    "Consistency",
    "LazyPairMaps",
    "PairMaps",
    "decode_descriptors",
    "decode_flow",
    "encode_descriptors",
    "encode_flow",
    "list_filling_pairs",
    "pack_consistency",
    "unpack_consistency",
    "upsample_map",
]

FLOW_SCALE = 32
"""Fixed-point scale of int16 flow: steps of 1/32 pixel, up to 1023 pixels."""

NO_FLOW = -32768
"""Code of a missing flow vector. `encode_flow` never produces it."""

COARSE_SPACING_PX = 2
"""Grid spacing of the maps stored for non-adjacent frame pairs."""

_ERROR_CODES_PER_OCTAVE = 12.0
_ERROR_BITS = 0x3F
_OCCLUDED_BIT = 0x40
_VALID_BIT = 0x80


def encode_flow(flow: Array) -> Array:
    """Quantize flow in pixels to int16 fixed point, saturating just below 1024 pixels."""
    code: Array = (flow * FLOW_SCALE).round().clip(-32767, 32767)
    return code.short() if is_tensor(code) else code.astype(np.int16)


def decode_flow(code: np.ndarray) -> np.ndarray:
    """Convert the output of `encode_flow` back to float32 pixels.

    >>> decode_flow(encode_flow(np.array([1.25, -0.5]))).tolist()
    [1.25, -0.5]
    """
    return code.astype(np.float32) / FLOW_SCALE


class PairMaps:
    """Per-pixel maps of K frame pairs, concatenated in one flat array.

    Maps of adjacent frames have full resolution. All others store every second row and column,
    starting with the first, which gives the same tracking accuracy in a quarter of the space.

    Args:
        values: (P, ...) values of all maps, each in row-major order.
        pairs: (K, 2) source and target frames, counted in key frames.
        size: (h, w) of the frames.

    Attributes:
        values: (P, ...) view of the flat array.
        starts: K + 1 offsets; map k is `values[starts[k]:starts[k + 1]]`.
        spacing: (K,) grid spacing of each map in pixels.

    >>> pairs = np.array([[0, 1], [0, 4]])
    >>> maps = PairMaps(np.zeros(5 * 7 + 3 * 4), pairs, (5, 7))
    >>> [values.shape for values in maps], maps[-1].shape
    ([(5, 7), (3, 4)], (3, 4))
    """

    def __init__(self, values: np.ndarray, pairs: np.ndarray, size: tuple[int, int]):
        self.values = np.asarray(values)  # a plain view is faster to index than np.memmap
        self.spacing = _pair_spacing(pairs)  # pixel stride of each map
        self.starts = _map_offsets(self.spacing, size)
        self._shapes = _map_shapes(self.spacing, size)
        self._starts_array = np.array(self.starts)

    @staticmethod
    def layout(pairs: np.ndarray, size: tuple[int, int]) -> list[int]:
        """Compute `starts` without an array; the last entry is the length P to allocate."""
        return _map_offsets(_pair_spacing(pairs), size)

    def __len__(self) -> int:
        return len(self._shapes)

    def __iter__(self) -> Iterator[np.ndarray]:
        return map(self.__getitem__, range(len(self)))

    def __getitem__(self, k: int) -> np.ndarray:
        """Return a view of map k: (h, w, ...) or (ceil(h / 2), ceil(w / 2), ...)."""
        k = range(len(self))[k]  # `starts` is longer, so it cannot take a negative index
        flat = self.values[self.starts[k] : self.starts[k + 1]]
        return flat.reshape(*self._shapes[k], *flat.shape[1:])

    def gather(self, indices: list[int]) -> tuple[np.ndarray, list[int]]:
        """Return a flat array that holds some maps, and the offset of each in it."""
        return self.values, [self.starts[k] for k in indices]

    def locate(self, k: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Return the offsets (...), shapes (2, ...) and spacings (...) of the maps `k` (...)."""
        return self._starts_array[k], self._shapes.T[:, k], self.spacing[k]

    def __setitem__(self, k: int, values: np.ndarray) -> None:
        """Store full-resolution values (h, w, ...) as map k, subsampling them if necessary."""
        self[k][:] = values[:: self.spacing[k], :: self.spacing[k]]


class LazyPairMaps(PairMaps):
    """Maps that `load` returns by their index and their rows and columns. `values` is empty."""

    def __init__(
        self,
        like: np.ndarray,
        pairs: np.ndarray,
        size: tuple[int, int],
        load: Callable[[int, tuple[int, int]], np.ndarray],
    ):
        super().__init__(like[:0], pairs, size)
        self._load = load

    def __getitem__(self, k: int) -> np.ndarray:
        """Load map k."""
        return self._load(range(len(self))[k], tuple(self._shapes[k].tolist()))

    def gather(self, indices: list[int]) -> tuple[np.ndarray, list[int]]:
        """Return a flat copy of some maps, and the offset of each in it."""
        maps = [self[k].reshape(-1, *self.values.shape[1:]) for k in indices]
        return np.concatenate(maps), np.cumsum([0, *map(len, maps[:-1])]).tolist()


def list_filling_pairs(key_frames: np.ndarray) -> np.ndarray:
    """List the adjacent pairs (K, 2) that a store has after those between its key frames.

    >>> list_filling_pairs(np.array([0, 1, 3])).tolist()
    [[1, 2], [2, 1], [2, 3], [3, 2]]
    """
    first = np.setdiff1d(np.arange(key_frames[-1]), key_frames[:-1][np.diff(key_frames) == 1])
    return (first[:, None] + [0, 1, 1, 0]).reshape(-1, 2)


def _pair_spacing(pairs: np.ndarray) -> np.ndarray:
    """Return each frame pair's sample spacing in pixels: 1 if adjacent, otherwise coarse."""
    return np.where(np.abs(pairs[:, 1] - pairs[:, 0]) > 1, COARSE_SPACING_PX, 1)


def _map_shapes(spacing: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Return the number of rows and columns (K, 2) of each map."""
    return -(-np.array(size) // spacing[:, None])


def _map_offsets(spacing: np.ndarray, size: tuple[int, int]) -> list[int]:
    """Return the start of each map in the packed array, followed by the total length."""
    return [0, *_map_shapes(spacing, size).prod(1).cumsum().tolist()]


def upsample_map(values: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Bilinearly upsample a decoded float32 map of `PairMaps` to the full `size` (h, w)."""
    if values.shape[:2] == size:
        return values
    scaling = np.diag(np.array([COARSE_SPACING_PX, COARSE_SPACING_PX, 1], np.float32))[:2]
    return cv2.warpAffine(
        values, scaling, size[::-1], flags=cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE
    )


def encode_descriptors(descriptors: np.ndarray) -> np.ndarray:
    """Quantize unit vectors (C, ...) to int8, preserving their direction to about 1%."""
    return np.rint(descriptors * (127 / np.abs(descriptors).max(0))).astype(np.int8)


def decode_descriptors(code: np.ndarray) -> np.ndarray:
    """Convert the output of `encode_descriptors` back to float32 unit vectors (C, ...).

    >>> decode_descriptors(encode_descriptors(np.array([[0.0], [-1.0]]))).tolist()
    [[0.0], [-1.0]]
    """
    values = code.astype(np.float32)
    return values / np.sqrt((values**2).sum(0))


@dataclass(frozen=True)
class Consistency(Generic[Array]):
    """Per-pixel results of the consistency checks of a flow field; all arrays have one shape.

    Attributes:
        error: Forward-backward error in pixels. Saturates at 9.3 when stored.
        occluded: Whether the point is occluded in the target frame but its flow is plausible: the
            first cycle fails, the second closes, and the target is in the frame (OmniMotion's
            double cycle check).
        valid: Whether the target is in the frame, in the same shot, on the same mask label, and
            passes the optional appearance filter.
    """

    error: Array
    occluded: Array
    valid: Array


def pack_consistency(consistency: Consistency[Array]) -> np.ndarray:
    """Pack each pixel into one byte: 6 bits of error, an occluded bit and a valid bit.

    The error code is `round(12 log2(1 + 4 error))`: steps of 0.04 px at 0.5 px, 0.1 px at 1.5 px.
    Tensors are packed on their device, so that only the bytes are copied to the host.
    """
    import torch  # Reading a store does not need it.

    error = torch.as_tensor(consistency.error)
    occluded = torch.as_tensor(consistency.occluded)
    valid = torch.as_tensor(consistency.valid)
    code = (_ERROR_CODES_PER_OCTAVE * (1 + 4 * error.clamp(min=0)).log2()).round()
    code = code.nan_to_num(_ERROR_BITS).clamp(max=_ERROR_BITS).byte()
    return (code | occluded.byte() * _OCCLUDED_BIT | valid.byte() * _VALID_BIT).cpu().numpy()


def unpack_consistency(code: Array) -> Consistency[Array]:
    """Decode uint8 codes of any shape that were produced by `pack_consistency`."""
    exponent = (code & _ERROR_BITS) / _ERROR_CODES_PER_OCTAVE
    return Consistency(
        error=(2**exponent - 1) / 4,
        occluded=(code & _OCCLUDED_BIT) > 0,
        valid=(code & _VALID_BIT) > 0,
    )


CONSISTENCY_BY_CODE = unpack_consistency(np.arange(256, dtype=np.uint8))
"""Lookup tables (256,) of all codes; indexing them is faster than unpacking a map."""
