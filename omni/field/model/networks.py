"""The generic layers: positional encoding and multi-resolution grid.

`GridEncoding` is the torch reference; `make_grid_encoding` returns tiny-cuda-nn's kernel instead where
that works. Both keep one flat parameter vector in the same layout, so a checkpoint written with one
loads into the other.
"""

import importlib.util
import logging
import math
from collections.abc import Callable
from functools import cache

import torch
from torch import Tensor, nn

__all__ = [
    "GridEncoding",
    "TcnnGridEncoding",
    "encoded_width",
    "make_grid_encoding",
    "positional_encoding",
]

BASE, GROWTH = 16, 1.7
"""Cells per axis of the coarsest level of a grid, and their ratio between levels."""

log = logging.getLogger(__name__)


def positional_encoding(x: Tensor, octaves: int) -> Tensor:
    """Coordinates with sines and cosines at `pi 2^k`, k < octaves: `(...)` to `(..., 1+2k)`.

    Source: Mildenhall et al., NeRF, eq. 4, with the raw coordinate kept as in OmniMotion.

    >>> positional_encoding(torch.zeros(5), 4).shape[-1] == encoded_width(4)
    True
    """
    angles = x[..., None] * _frequencies(octaves, x.device, x.dtype)
    return torch.cat([x[..., None], angles.sin(), angles.cos()], dim=-1)


@cache
def _frequencies(octaves: int, device: torch.device, dtype: torch.dtype) -> Tensor:
    with torch.inference_mode(False):  # such a tensor could not be used in training any more
        return math.pi * 2.0 ** torch.arange(octaves, device=device, dtype=dtype)


def encoded_width(octaves: int) -> int:
    """Features per coordinate of `positional_encoding`.

    >>> encoded_width(4)
    9
    """
    return 1 + 2 * octaves


class GridEncoding(nn.Module):
    """Multi-resolution feature grid over the unit cube, trilinear, larger levels hashed.

    Layout and arithmetic are those of tiny-cuda-nn's `HashGrid` (scale `base growth^l - 1`, cell
    corner offset 0.5, levels padded to 8 entries, coherent prime hash), in float32.

    Source: Mueller et al., Instant Neural Graphics Primitives, section 3.
    """

    PRIMES = (1, 2654435761 - 2**32, 805459861)

    scales: Tensor
    resolutions: Tensor
    sizes: Tensor
    offsets: Tensor

    def __init__(self, levels: int, log2_size: int, features: int = 2):
        super().__init__()
        scales = [BASE * GROWTH**level - 1 for level in range(levels)]
        resolutions = [math.ceil(scale) + 1 for scale in scales]
        sizes = [min(-(-(r**3) // 8) * 8, 2**log2_size) for r in resolutions]
        self.width, self.features = levels * features, features
        self.params = nn.Parameter(torch.rand(sum(sizes) * features).mul_(2).sub_(1).mul_(1e-4))

        def constant(name: str, values: list, dtype: torch.dtype) -> None:
            self.register_buffer(name, torch.tensor(values, dtype=dtype), persistent=False)

        constant("scales", scales, torch.float32)
        constant("resolutions", resolutions, torch.int32)
        constant("sizes", sizes, torch.int32)
        constant("offsets", [sum(sizes[:level]) for level in range(levels)], torch.int32)
        self.dense = sum(r**3 <= s for r, s in zip(resolutions, sizes, strict=True))

    def forward(self, x: Tensor) -> Tensor:
        """Features `(N, levels * features)` of points `(N, 3)` in `[0, 1]`."""
        position = x[:, None] * self.scales[:, None] + 0.5
        cell = position.detach().floor()
        # In 64 bits only here: the gradient of rows selected by 32-bit indices takes four times
        # as long.
        index = self._index(cell.int()).long()
        table = self.params.view(-1, self.features)
        rows = table.index_select(0, index.flatten())
        rows = rows.view(*index.shape[:2], 2, 2, 2, self.features)
        share = (position - cell)[..., None]
        for axis in (2, 1, 0):
            blend = share[:, :, axis].view(*index.shape[:2], *[1] * (rows.dim() - 3))
            rows = torch.lerp(rows[:, :, 0], rows[:, :, 1], blend)
        return rows.flatten(1)

    def _index(self, cell: Tensor) -> Tensor:
        """Table rows `(N, L, 8)` of the corners of cells `(N, L, 3)`; x varies fastest."""
        ends, split = torch.stack([cell, cell + 1], dim=-1), self.dense
        x, y, z = ends[:, :split].unbind(-2)
        side, size = self.resolutions[:split, None], self.sizes[:split, None]
        # Remainders without divisions: no corner of a cell lies more than once the rows of its
        # level too far, and a hashed level has 2^k rows.
        dense = _corners(torch.add, x, side * y, side * side * z)
        dense = torch.where(dense < size, dense, dense - size)
        x, y, z = ends[:, split:].unbind(-2)
        hashed = _corners(torch.bitwise_xor, x, y * self.PRIMES[1], z * self.PRIMES[2])
        hashed = hashed & (self.sizes[split:, None] - 1)
        return torch.cat([dense, hashed], dim=1) + self.offsets[:, None]


def _corners(
    combine: Callable[[Tensor, Tensor], Tensor], x: Tensor, y: Tensor, z: Tensor
) -> Tensor:
    """`(..., 8)` from values `(..., 2)` at the ends of each axis of a cell; x varies fastest."""
    plane = combine(x[..., None, :], y[..., :, None])
    return combine(plane[..., None, :, :], z[..., :, None, None]).flatten(-3)


class TcnnGridEncoding(nn.Module):
    """`GridEncoding` computed by tiny-cuda-nn. Same parameters, half-precision arithmetic.

    Made on the present CUDA device, where its parameters stay.
    """

    def __init__(self, levels: int, log2_size: int, features: int = 2):
        super().__init__()
        import tinycudann

        self.width = levels * features
        encoding = tinycudann.Encoding(
            3,
            {
                "otype": "HashGrid",
                "n_levels": levels,
                "n_features_per_level": features,
                "log2_hashmap_size": log2_size,
                "base_resolution": BASE,
                "per_level_scale": GROWTH,
            },
        )
        self.params = encoding.params
        # The function alone: as a part of this module it would have the parameters a second time.
        self._encode = encoding.forward

    def forward(self, x: Tensor) -> Tensor:
        """Features `(N, levels * features)` float32 of points `(N, 3)` in `[0, 1]`."""
        with torch.cuda.device(x.device):  # tiny-cuda-nn computes on the present one
            return self._encode(x).float()


def make_grid_encoding(
    levels: int, log2_size: int, device: torch.device | str = "cpu"
) -> GridEncoding | TcnnGridEncoding:
    """The grid encoding for a device: tiny-cuda-nn's where that works, else `GridEncoding`."""
    on_gpu = torch.device(device).type == "cuda"
    if on_gpu and importlib.util.find_spec("tinycudann") is not None:
        try:
            with torch.cuda.device(device):
                encoding = TcnnGridEncoding(levels, log2_size)
                encoding(torch.zeros(1, 3, device=device)).cpu()  # fails where no kernel fits
            log.info("canonical grid: tiny-cuda-nn")
            return encoding
        except Exception as error:  # one that was built for another GPU fails in many ways
            log.warning("canonical grid: torch, since tiny-cuda-nn does not work here (%s)", error)
    return GridEncoding(levels, log2_size)
