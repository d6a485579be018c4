"""Coordinate conventions and the conversions between them.

- Pixel coordinates are (x, y). The center of the top-left pixel is (0.5, 0.5), and the frame spans
  `[0, W] x [0, H]`, so resizing is a pure scaling. Public results use pixels of the original video
  and internal code uses processing pixels; `omni.geometry.region.Region` converts between them.
- Normalized coordinates range from -1 at the left or top edge to +1 at the right or bottom edge,
  as in `grid_sample(align_corners=False)`.
- `image[row, column]` is the value at the position `(column + 0.5, row + 0.5)`.

Sizes are (height, width). Queries are (t, y, x) as in TAP-Vid, with t in frames.
"""

import sys
from collections.abc import Callable
from functools import lru_cache
from typing import TYPE_CHECKING, TypeIs, TypeVar

import cv2
import numpy as np

if TYPE_CHECKING:  # Reading videos, runs and tracks does not need to load PyTorch.
    import torch
    from torch import Tensor

__all__ = [
    "REFERENCE_SIDE_PX",
    "Array",
    "as_complex",
    "constant_like",
    "denormalize",
    "grid_queries",
    "inside",
    "is_tensor",
    "length",
    "locate_pixels",
    "make_coarse_grid",
    "make_ring",
    "normalize",
    "pixel_centers",
    "processing_size",
    "remap_image",
    "rescale",
    "resize_frame",
    "tolerance_scale",
    "transform_points",
]

Array = TypeVar("Array", np.ndarray, "Tensor")
"""A NumPy array or PyTorch tensor; functions return the type that they receive."""

REFERENCE_SIDE_PX = 256
"""Short side of the frame at which resolution-independent distances are specified."""

_UPSCALE_BELOW_FRACTION = 0.75
"""Frames are upscaled only below this fraction of the target size; above it, little is gained."""


def processing_size(size: tuple[int, int], short_side: int) -> tuple[int, int]:
    """Compute the size (h, w) at which a video is processed.

    Large frames are downscaled to `short_side`. Small frames are upscaled by at most 2, up to the
    smaller of `short_side` and `REFERENCE_SIDE_PX`, because flow error is a roughly constant
    fraction of a pixel.

    Args:
        size: (H, W) of the video.
        short_side: Maximum short side in pixels; 0 keeps the original size.

    >>> processing_size((480, 854), 256), processing_size((120, 160), 384)
    ((256, 455), (240, 320))
    """
    original_side = min(size)
    upscaled_side = min(REFERENCE_SIDE_PX, short_side)
    if original_side > short_side > 0:
        ratio = short_side / original_side
    elif original_side < _UPSCALE_BELOW_FRACTION * upscaled_side:
        ratio = min(2, upscaled_side / original_side)
    else:
        return size
    return max(1, round(size[0] * ratio)), max(1, round(size[1] * ratio))


def tolerance_scale(size: tuple[int, int]) -> float:
    """Return the factor on tolerances given at a 256 px short side, for frames of `size` (h, w).

    It is at least 1, because tracks in smaller frames are no more accurate in pixels.
    """
    return max(1.0, min(size) / REFERENCE_SIDE_PX)


def resize_frame(image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Resize an image to `size` (h, w): area averaging to shrink, bicubic to enlarge."""
    interpolation = cv2.INTER_AREA if size[0] < image.shape[0] else cv2.INTER_CUBIC
    return cv2.resize(image, size[::-1], interpolation=interpolation)


def rescale(xy: Array, source: tuple[int, int], target: tuple[int, int]) -> Array:
    """Convert pixel positions (..., 2) from frame size `source` to `target`, both (H, W).

    >>> rescale(np.array([427.0, 240.0]), (480, 854), (240, 427)).tolist()
    [213.5, 120.0]
    """
    return xy * constant_like(xy, (target[1] / source[1], target[0] / source[0]))


def normalize(xy: Array, size: tuple[int, int]) -> Array:
    """Convert pixel positions (..., 2) in a frame of `size` (H, W) to [-1, 1] per axis.

    >>> normalize(np.array([0.0, 50.0]), (50, 100)).tolist()
    [-1.0, 1.0]
    """
    return xy * constant_like(xy, (2 / size[1], 2 / size[0])) - 1


def denormalize(xy: Array, size: tuple[int, int]) -> Array:
    """Convert normalized positions (..., 2) to pixels in a frame of `size` (H, W).

    >>> denormalize(np.array([-1.0, 1.0]), (50, 100)).tolist()
    [0.0, 50.0]
    """
    return (xy + 1) * constant_like(xy, (size[1] / 2, size[0] / 2))


def inside(xy: Array, size: tuple[int, int]) -> Array:
    """Test whether pixel positions (..., 2) are in a frame of `size` (H, W), edges included.

    >>> inside(np.array([[100.0, 50.0], [100.5, 0.0]]), (50, 100)).tolist()
    [True, False]
    """
    x, y = xy[..., 0], xy[..., 1]
    return (x >= 0) & (x <= size[1]) & (y >= 0) & (y <= size[0])


def locate_pixels(xy: Array, size: tuple[int, int]) -> tuple[Array, Array]:
    """Return the row and the column (...) of positions (..., 2), clamped to `size` (H, W).

    >>> [int(index) for index in locate_pixels(np.array([7.9, -3.0]), (4, 10))]
    [0, 7]
    """
    if isinstance(xy, np.ndarray):
        row = np.fmin(np.fmax(xy[..., 1], 0), size[0] - 1)  # unlike `clip`, these replace NaN
        column = np.fmin(np.fmax(xy[..., 0], 0), size[1] - 1)
        return row.astype(np.int64), column.astype(np.int64)
    x, y = xy.nan_to_num().unbind(-1)
    return y.clamp(0, size[0] - 1).long(), x.clamp(0, size[1] - 1).long()


def length(vectors: np.ndarray) -> np.ndarray:
    """Return the norms (...) of vectors (..., 2), about 7 times as fast as `np.linalg.norm`.

    >>> length(np.array([[3.0, 4.0]])).tolist()
    [5.0]
    """
    x, y = vectors[..., 0], vectors[..., 1]
    return np.sqrt(x * x + y * y)


def as_complex(xy: np.ndarray) -> np.ndarray:
    """Convert vectors (..., 2) to complex64 numbers `x + iy` of shape (...).

    >>> as_complex(np.array([[1, 2]])).tolist()
    [(1+2j)]
    """
    return np.ascontiguousarray(xy, np.float32).view(np.complex64)[..., 0]


def transform_points(matrices: np.ndarray, xy: np.ndarray) -> np.ndarray:
    """Apply a homography (3, 3) to points (..., 2), or homographies (T, 3, 3) to (..., T, 2).

    >>> transform_points(np.diag([2.0, 2.0, 1.0]), np.array([3.0, 4.0])).tolist()
    [6.0, 8.0]
    """
    homogeneous = (matrices[..., :2] @ xy[..., None])[..., 0] + matrices[..., 2]
    return homogeneous[..., :2] / homogeneous[..., 2:]


def make_ring(count: int, radius: float) -> np.ndarray:
    """Return evenly spaced float32 offsets (count, 2) on a circle."""
    angles = 2 * np.pi * np.arange(count) / count
    return (radius * np.c_[np.cos(angles), np.sin(angles)]).astype(np.float32)


def pixel_centers(size: tuple[int, int], stride: int = 1) -> np.ndarray:
    """Return the float32 centers (h', w', 2) of the `stride` x `stride` cells of a frame.

    Along an axis shorter than `stride`, the only sample is at the center of the frame.

    >>> pixel_centers((2, 3))[1, 2].tolist()
    [2.5, 1.5]
    """
    x = np.arange(min(stride, size[1]) / 2, size[1], stride, dtype=np.float32)
    y = np.arange(min(stride, size[0]) / 2, size[0], stride, dtype=np.float32)
    return np.stack(np.meshgrid(x, y, indexing="xy"), axis=-1)


def grid_queries(size: tuple[int, int], frame: float, stride: int) -> np.ndarray:
    """Return float32 (t, y, x) queries (N, 3) at the `pixel_centers` of a frame, row by row.

    >>> grid_queries((4, 6), 7, 3).tolist()
    [[7.0, 1.5, 1.5], [7.0, 1.5, 4.5]]
    """
    xy = pixel_centers(size, stride).reshape(-1, 2)
    return np.concatenate([np.full((len(xy), 1), frame, np.float32), xy[:, ::-1]], axis=1)


def make_coarse_grid(
    size: tuple[int, int], spacing: int
) -> tuple[np.ndarray, Callable[[np.ndarray], np.ndarray]]:
    """Make a grid on which to evaluate a smooth function of the pixels of an image of size (h, w).

    Returns:
        The float32 grid points (R, C, 2), which extend beyond the image, and a function that
        interpolates float32 values (R, C, ...) at those points to all pixel centers (h, w, ...).

    >>> grid, upsample = make_coarse_grid((3, 5), 4)
    >>> bool((upsample(grid) == pixel_centers((3, 5))).all())
    True
    """
    height, width = ((-(-side // spacing) + 2) * spacing for side in size)

    def upsample(values: np.ndarray) -> np.ndarray:
        return cv2.resize(values, (width, height))[spacing:, spacing:][: size[0], : size[1]]

    return pixel_centers((height, width), spacing) - spacing, upsample


def remap_image(
    image: np.ndarray,
    xy: np.ndarray,
    fill: float | None = None,
    interpolation: int = cv2.INTER_LINEAR,
) -> np.ndarray:
    """Sample an image (H, W, ...) at pixel positions (h, w, 2), giving (h, w, ...).

    Outside the image, the value is `fill`, or that of the border if it is None.
    """
    border = cv2.BORDER_REPLICATE if fill is None else cv2.BORDER_CONSTANT
    indices = np.subtract(xy, 0.5, dtype=np.float32, order="C")
    return cv2.remap(image, indices, None, interpolation, None, border, (fill or 0,) * 4)


def is_tensor(value: object) -> TypeIs[Tensor]:
    """Return whether a value is a tensor, without importing PyTorch."""
    # The class is also missing while another thread imports PyTorch.
    return isinstance(value, getattr(sys.modules.get("torch"), "Tensor", ()))


def constant_like(array: Array, values: tuple[float, float]) -> Array:
    """Convert two numbers to the array type, dtype and device of `array`."""
    if is_tensor(array):
        return _cached_tensor(values, array.dtype, array.device)
    return np.asarray(values, dtype=np.asarray(array).dtype)


@lru_cache(maxsize=64)
def _cached_tensor(values: tuple[float, float], dtype: torch.dtype, device: torch.device) -> Tensor:
    """Return a cached constant, because each copy to a GPU would synchronize with it."""
    import torch

    with torch.inference_mode(False):  # inference tensors cannot be used in training
        return torch.tensor(values, dtype=dtype, device=device)
