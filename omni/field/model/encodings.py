"""Positional encoding and multi-resolution hash grid encoding.

The grid has a PyTorch and a tiny-cuda-nn implementation. They have the same parameter layout, so
their checkpoints are interchangeable.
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

BASE_RESOLUTION = 16
"""Cells per axis at the coarsest grid level."""

PER_LEVEL_SCALE = 1.7
"""Ratio of the resolutions of successive grid levels."""

LEVEL_ALIGNMENT = 8
"""The number of table rows of each level is a multiple of this, as in tiny-cuda-nn."""

MAX_INITIAL_FEATURE = 1e-4
"""Bound on the absolute value of the uniformly distributed initial features."""

log = logging.getLogger(__name__)


def positional_encoding(x: Tensor, octaves: int) -> Tensor:
    """Encode coordinates (...) as Fourier features (..., 1 + 2 * octaves).

    The features are x, `sin(pi 2^k x)` and `cos(pi 2^k x)` for k < octaves.

    Source: Mildenhall et al., NeRF, eq. 4, with the raw coordinate kept as in OmniMotion.

    >>> positional_encoding(torch.zeros(5), 4).shape[-1] == encoded_width(4)
    True
    """
    angles = x[..., None] * _frequencies(octaves, x.device, x.dtype)
    return torch.cat([x[..., None], angles.sin(), angles.cos()], dim=-1)


@cache
def _frequencies(octaves: int, device: torch.device, dtype: torch.dtype) -> Tensor:
    """Return the angular frequencies of the positional encoding, one per octave."""
    with torch.inference_mode(False):  # the cached tensor must remain usable in training
        return math.pi * 2.0 ** torch.arange(octaves, device=device, dtype=dtype)


def encoded_width(octaves: int) -> int:
    """Return the number of features per coordinate of `positional_encoding`.

    >>> encoded_width(4)
    9
    """
    return 1 + 2 * octaves


class GridEncoding(nn.Module):
    """Multi-resolution hash grid over the unit cube, with trilinear interpolation.

    Layout and arithmetic are those of tiny-cuda-nn's `HashGrid` (scale `base growth^l - 1`, cell
    corner offset 0.5, levels padded to 8 entries, coherent prime hash), in float32.

    Source: Mueller et al., Instant Neural Graphics Primitives, section 3.

    Args:
        levels: Number of resolutions L.
        log2_size: Binary logarithm of the largest number of table rows of a level.
        features: Number of features per level.

    Attributes:
        scales: (L,) cells per unit length.
        resolutions: (L,) nodes per axis.
        sizes: (L,) number of table rows of each level.
        offsets: (L,) first table row of each level.
        num_dense_levels: Number of coarse levels that have a row for every node, and need no hash.
    """

    PRIMES = (1, 2654435761 - 2**32, 805459861)
    """Factors of x, y and z in the hash, as signed 32-bit integers."""

    scales: Tensor
    resolutions: Tensor
    sizes: Tensor
    offsets: Tensor

    def __init__(self, levels: int, log2_size: int, features: int = 2):
        super().__init__()
        scales = [BASE_RESOLUTION * PER_LEVEL_SCALE**level - 1 for level in range(levels)]
        resolutions = [math.ceil(scale) + 1 for scale in scales]
        node_counts = [resolution**3 for resolution in resolutions]
        padded_counts = [count + -count % LEVEL_ALIGNMENT for count in node_counts]
        sizes = [min(count, 2**log2_size) for count in padded_counts]

        self.width = levels * features
        self.features = features
        uniform = torch.rand(sum(sizes) * features).mul_(2).sub_(1)
        self.params = nn.Parameter(uniform.mul_(MAX_INITIAL_FEATURE))

        def register_constant(name: str, values: list, dtype: torch.dtype) -> None:
            self.register_buffer(name, torch.tensor(values, dtype=dtype), persistent=False)

        register_constant("scales", scales, torch.float32)
        register_constant("resolutions", resolutions, torch.int32)
        register_constant("sizes", sizes, torch.int32)
        register_constant("offsets", [sum(sizes[:level]) for level in range(levels)], torch.int32)
        self.num_dense_levels = sum(
            count <= size for count, size in zip(node_counts, sizes, strict=True)
        )

    def forward(self, x: Tensor) -> Tensor:
        """Encode points (N, 3) in [0, 1] as features (N, levels * features)."""
        position = x[:, None] * self.scales[:, None] + 0.5
        cell = position.detach().floor()

        # The backward pass of `index_select` is four times slower with 32-bit indices.
        index = self._corner_indices(cell.int()).long()
        table = self.params.view(-1, self.features)
        num_points, num_levels, _ = index.shape
        corners = table.index_select(0, index.flatten())
        corners = corners.view(num_points, num_levels, 2, 2, 2, self.features)

        # The corners are ordered by z, y and x. Each interpolation removes the first of these axes.
        fraction = (position - cell)[..., None]
        for axis in (2, 1, 0):
            trailing_axes = [1] * (corners.dim() - 3)
            blend = fraction[:, :, axis].view(num_points, num_levels, *trailing_axes)
            corners = torch.lerp(corners[:, :, 0], corners[:, :, 1], blend)
        return corners.flatten(1)

    def _corner_indices(self, cell: Tensor) -> Tensor:
        """Return the table rows (N, L, 8) of the corners of cells (N, L, 3) at L levels."""
        ends = torch.stack([cell, cell + 1], dim=-1)
        split = self.num_dense_levels

        x, y, z = ends[:, :split].unbind(-2)
        side = self.resolutions[:split, None]
        size = self.sizes[:split, None]
        # Avoid a slow modulo: dense indices are less than twice the table size, and the size of a
        # hashed table is a power of two.
        dense = _combine_corners(torch.add, x, side * y, side * side * z)
        dense = torch.where(dense < size, dense, dense - size)

        x, y, z = ends[:, split:].unbind(-2)
        _, prime_y, prime_z = self.PRIMES
        hashed = _combine_corners(torch.bitwise_xor, x, y * prime_y, z * prime_z)
        hashed = hashed & (self.sizes[split:, None] - 1)
        return torch.cat([dense, hashed], dim=1) + self.offsets[:, None]


def _combine_corners(
    combine: Callable[[Tensor, Tensor], Tensor], x: Tensor, y: Tensor, z: Tensor
) -> Tensor:
    """Combine per-axis values (..., 2) into values (..., 8) at cell corners; x varies fastest."""
    plane = combine(x[..., None, :], y[..., :, None])
    return combine(plane[..., None, :, :], z[..., :, None, None]).flatten(-3)


class TcnnGridEncoding(nn.Module):
    """`GridEncoding` computed by tiny-cuda-nn. It has the same parameters.

    It is created on the current CUDA device and cannot be moved.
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
                "base_resolution": BASE_RESOLUTION,
                "per_level_scale": PER_LEVEL_SCALE,
            },
            # With the default half-precision output, small gradients would be rounded to zero.
            dtype=torch.float32,
        )
        self.params = encoding.params
        # Store only the method: a submodule would register the parameters twice.
        self._encode = encoding.forward

    def forward(self, x: Tensor) -> Tensor:
        """Encode points (N, 3) in [0, 1] as float32 features (N, levels * features)."""
        with torch.cuda.device(x.device):  # tiny-cuda-nn uses the current device
            return self._encode(x)


def make_grid_encoding(
    levels: int, log2_size: int, device: torch.device | str = "cpu"
) -> GridEncoding | TcnnGridEncoding:
    """Create a tiny-cuda-nn grid if it works on the device, and a PyTorch grid otherwise."""
    on_gpu = torch.device(device).type == "cuda"
    if on_gpu and importlib.util.find_spec("tinycudann") is not None:
        try:
            with torch.cuda.device(device):
                encoding = TcnnGridEncoding(levels, log2_size)
                encoding(torch.zeros(1, 3, device=device)).cpu()  # check that the kernel runs
            log.info("canonical grid: tiny-cuda-nn")
            return encoding
        except Exception as error:  # a build for another GPU can raise any exception
            log.warning(
                "tiny-cuda-nn does not work here (%s); using the slower PyTorch grid", error
            )
    return GridEncoding(levels, log2_size)
