"""THE coordinate conventions, and the only place that converts between them.

- *raster pixels*: `(x, y)`, the centre of the top-left pixel is `(0.5, 0.5)`, the frame spans
  `[0, W] x [0, H]`. Public results are raster pixels of the original video; everything between
  preprocessing and read-out is raster pixels of the processing resolution. Because the frame
  corners are the origin, changing resolution is a pure scale; where only a part of the frames is
  processed, it is shifted as well (`Region`).
- *normalised*: raster pixels mapped to `[-1, 1]` per axis, `-1` at the left/top frame edge and
  `+1` at the right/bottom edge. This is `grid_sample(align_corners=False)`.
- *array index*: `image[row, column]` is the value at raster point `(column + 0.5, row + 0.5)`.

Sizes are always `(height, width)`. Queries are `(t, y, x)` as in TAP-Vid; time is in frames.
Functions of an `Array` accept numpy and torch arrays and return the same kind.
"""

from functools import lru_cache
from typing import TypeVar

import cv2
import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

__all__ = [
    "Array",
    "REFERENCE_SIDE_PX",
    "as_complex",
    "denormalize",
    "grid_queries",
    "inside",
    "length",
    "transform_points",
    "normalize",
    "pixel_centers",
    "processing_size",
    "rescale",
    "resize_frame",
    "sample_image",
    "rotate_and_scale",
]

Array = TypeVar("Array", np.ndarray, Tensor)
"""numpy or torch: results are of the kind of the argument."""

REFERENCE_SIDE_PX = 256
"""Short side in pixels at which lengths are measured that do not depend on a video's size."""

SMALL = 0.75
"""Share of it below which frames are enlarged: between the two there is less to gain."""


def processing_size(size: tuple[int, int], short_side: int) -> tuple[int, int]:
    """Size at which a video of `size` (H, W) is processed: short side at most `short_side` pixels.

    Frames that are much smaller than REFERENCE_SIDE are enlarged to it or to `short_side`, at most
    twice: flow errs by some share of a pixel, whatever its size. 0 keeps the original size. Both
    sides are at least 1.

    >>> processing_size((480, 854), 256), processing_size((120, 160), 384)
    ((256, 455), (240, 320))
    """
    smaller, least = min(size), min(REFERENCE_SIDE_PX, short_side)
    if smaller > short_side > 0:
        ratio = short_side / smaller
    elif smaller < SMALL * least:
        ratio = min(2, least / smaller)
    else:
        return size
    return max(1, round(size[0] * ratio)), max(1, round(size[1] * ratio))


def resize_frame(image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """A picture `(H, W, ...)` at another `size` (h, w): averaged where smaller, bicubic else."""
    how = cv2.INTER_AREA if size[0] < image.shape[0] else cv2.INTER_CUBIC
    return cv2.resize(image, size[::-1], interpolation=how)


def rescale(xy: Array, source: tuple[int, int], target: tuple[int, int]) -> Array:
    """Map raster pixels of a `source`-sized frame to a `target`-sized one.

    Args:
        xy: `(..., 2)` raster pixels.
        source: (H, W) the points refer to.
        target: (H, W) to express them in.

    Returns:
        `(..., 2)` raster pixels of the target size.

    >>> rescale(np.array([427.0, 240.0]), (480, 854), (240, 427)).tolist()
    [213.5, 120.0]
    """
    return xy * constant_like(xy, (target[1] / source[1], target[0] / source[0]))


def normalize(xy: Array, size: tuple[int, int]) -> Array:
    """Raster pixels `(..., 2)` of a frame of `size` (H, W) to `[-1, 1]` per axis.

    >>> normalize(np.array([0.0, 50.0]), (50, 100)).tolist()
    [-1.0, 1.0]
    """
    return xy * constant_like(xy, (2 / size[1], 2 / size[0])) - 1


def denormalize(xy: Array, size: tuple[int, int]) -> Array:
    """Inverse of `normalize`: `[-1, 1]` per axis to raster pixels.

    >>> denormalize(np.array([-1.0, 1.0]), (50, 100)).tolist()
    [0.0, 50.0]
    """
    return (xy + 1) * constant_like(xy, (size[1] / 2, size[0] / 2))


def inside(xy: Array, size: tuple[int, int]) -> Array:
    """`(...)` bool: raster points `(..., 2)` lying in the frame, edges included.

    >>> inside(np.array([[100.0, 50.0], [100.5, 0.0]]), (50, 100)).tolist()
    [True, False]
    """
    x, y = xy[..., 0], xy[..., 1]
    return (x >= 0) & (x <= size[1]) & (y >= 0) & (y <= size[0])


def length(vectors: np.ndarray) -> np.ndarray:
    """Lengths `(...)` of `(..., 2)`: `np.linalg.norm` to the bit, in a seventh of its time.

    >>> length(np.array([[3.0, 4.0]])).tolist()
    [5.0]
    """
    x, y = vectors[..., 0], vectors[..., 1]
    return np.sqrt(x * x + y * y)


def as_complex(xy: np.ndarray) -> np.ndarray:
    """`x + iy`, complex64, of vectors `(..., 2)`.

    >>> as_complex(np.array([[1, 2]])).tolist()
    [(1+2j)]
    """
    return np.ascontiguousarray(xy, np.float32).view(np.complex64)[..., 0]


def rotate_and_scale(offset: np.ndarray, turn: np.ndarray) -> np.ndarray:
    """Offsets `(..., C, 2)` turned and scaled by similarities `(...)`, the factors of `x + iy`.

    >>> turned(np.array([[1, 2]]), np.array(1j)).tolist()
    [[-2.0, 1.0]]
    """
    product = as_complex(offset) * turn[..., None]
    return np.stack([product.real, product.imag], -1)


def transform_points(matrices: np.ndarray, xy: np.ndarray) -> np.ndarray:
    """Positions (..., 2) by matrices (3, 3), or (..., T, 2) by matrices (T, 3, 3).

    >>> mapped(np.diag([2.0, 2.0, 1.0]), np.array([3.0, 4.0])).tolist()
    [6.0, 8.0]
    """
    moved = (matrices[..., :2] @ xy[..., None])[..., 0] + matrices[..., 2]
    return moved[..., :2] / moved[..., 2:]


def pixel_centers(size: tuple[int, int], stride: int = 1) -> np.ndarray:
    """Raster coordinates `(h', w', 2)` float32 of every `stride`-th pixel centre of a frame.

    The first point lies at the centre of the first stride-by-stride cell, so that a strided grid
    is centred in the frame like the full one. A frame smaller than one cell gets its centre.

    >>> pixel_centers((2, 3))[1, 2].tolist()
    [2.5, 1.5]
    """
    x = np.arange(min(stride, size[1]) / 2, size[1], stride, dtype=np.float32)
    y = np.arange(min(stride, size[0]) / 2, size[0], stride, dtype=np.float32)
    return np.stack(np.meshgrid(x, y, indexing="xy"), axis=-1)


def grid_queries(size: tuple[int, int], frame: float, stride: int) -> np.ndarray:
    """Queries `(N, 3)` float32 `(t, y, x)` on the strided grid of one frame, row by row.

    >>> grid_queries((4, 6), 7, 3).tolist()
    [[7.0, 1.5, 1.5], [7.0, 1.5, 4.5]]
    """
    xy = pixel_centers(size, stride).reshape(-1, 2)
    return np.concatenate([np.full((len(xy), 1), frame, np.float32), xy[:, ::-1]], axis=1)


def sample_image(image: Tensor, xy: Tensor) -> Tensor:
    """Bilinear samples of one image at raster points, clamped to the border pixels.

    Args:
        image: `(H, W, C)` float.
        xy: `(N, 2)` raster pixels of that image.

    Returns:
        `(N, C)`.
    """
    grid = normalize(xy, (image.shape[0], image.shape[1]))[None, None]
    sampled = F.grid_sample(
        image.movedim(-1, 0)[None], grid, padding_mode="border", align_corners=False
    )
    return sampled[0, :, 0].T


def constant_like(array: Array, values: tuple[float, float]) -> Array:
    if isinstance(array, Tensor):
        return _constant(values, array.dtype, array.device)
    return np.asarray(values, dtype=np.asarray(array).dtype)


@lru_cache(maxsize=64)
def _constant(values: tuple[float, float], dtype: torch.dtype, device: torch.device) -> Tensor:
    """Kept, since to copy it to a device would be to wait for the device."""
    with torch.inference_mode(False):  # such a tensor could not be used in training any more
        return torch.tensor(values, dtype=dtype, device=device)
