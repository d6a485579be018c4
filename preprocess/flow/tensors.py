"""Warp, compose, resize and filter batches of images and flows on a torch device.

Images are float32 `(B, C, h, w)`. Flows and positions are `(B, 2, h, w)` in pixels, x first.
Disable cuDNN around the filters, because it may round their inputs to 10 bits.
"""

from collections.abc import Sequence
from functools import lru_cache
from itertools import compress, cycle, islice

import cv2
import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.geometry.coords import normalize, pixel_centers
from omni.preprocess.flow.frame import RGB_TO_OPPONENT

__all__ = [
    "box_mean",
    "centers_like",
    "compose",
    "download",
    "filter_axis",
    "gaussian_blur",
    "length",
    "median_filter",
    "mix_channels",
    "resize",
    "resize_flow",
    "sample",
    "shift",
    "to_gray",
    "upload",
    "warp",
]


def upload(arrays: Sequence[np.ndarray] | np.ndarray, device: torch.device) -> Tensor:
    """Copy B arrays `(h, w, C)` to a device in their own dtype, and make them a float32 batch."""
    batch = torch.from_numpy(np.array(arrays, order="C")).to(device)
    return batch.movedim(-1, 1).contiguous().float()


def download(batch: Tensor) -> np.ndarray:
    """Copy a batch to the host as a contiguous `(B, h, w, C)` array."""
    return batch.movedim(1, -1).contiguous().cpu().numpy()


def centers_like(batch: Tensor) -> Tensor:
    """Return the `(1, 2, h, w)` pixel centers of a batch, which must not be modified."""
    return _upload_centers(*batch.shape[-2:], batch.device)


@lru_cache(8)
def _upload_centers(height: int, width: int, device: torch.device) -> Tensor:
    with torch.inference_mode(False):  # shared by callers in either mode
        return upload([pixel_centers((height, width))], device)


def length(vectors: Tensor) -> Tensor:
    """Return the norms `(B, 1, h, w)` of `(B, C, h, w)` vectors."""
    return vectors.square().sum(1, keepdim=True).sqrt()


def sample(images: Tensor, xy: Tensor, mode: str = "bilinear") -> Tensor:
    """Sample images at positions `(B, 2, r, c)`, replicating the border; gives `(B, C, r, c)`."""
    grid = normalize(xy.movedim(1, -1), (images.shape[-2], images.shape[-1]))
    return F.grid_sample(images, grid, mode, "border", align_corners=False)


def warp(images: Tensor, flow: Tensor, mode: str = "bilinear") -> Tensor:
    """Backward-warp images by flow of the same size."""
    return sample(images, flow + centers_like(flow), mode)


def compose(first: Tensor, second: Tensor, spacings: tuple[int, int] = (1, 1)) -> Tensor:
    """Compose the flows a -> b (`first`) and b -> c (`second`) into a -> c, shaped like `first`.

    A point that leaves the frame in b is extrapolated with the motion of the nearest border pixel.
    `spacings` are the pixels between the vectors of each flow, which start at the top-left pixel.
    """
    middle = (centers_like(first) - 0.5) * spacings[0] + first
    return first + sample(second, middle / spacings[1] + 0.5)


def resize(images: Tensor, size: tuple[int, int], mode: str = "bilinear") -> Tensor:
    """Resize images to `size` (h, w). `mode` is used to enlarge them; shrinking averages."""
    if images.shape[-2:] == size:
        return images
    if size[1] >= images.shape[-1]:
        return F.interpolate(images, size, mode=mode)
    # PyTorch's filters for shrinking are wider than a pixel, and would blur thin objects away.
    rows = _upload_overlaps(images.shape[-2], size[-2], images.device)
    columns = _upload_overlaps(images.shape[-1], size[-1], images.device)
    with torch.autocast(images.device.type, enabled=False):
        return rows @ images @ columns.T


@lru_cache(32)
def _upload_overlaps(old: int, new: int, device: torch.device) -> Tensor:
    """Return the fraction `(new, old)` of each new pixel that each old one covers."""
    covered = np.clip(np.linspace(0, old, new + 1)[:, None] - np.arange(old), 0, 1)
    return torch.tensor(np.diff(covered, axis=0) * new / old, dtype=torch.float32, device=device)


def resize_flow(flow: Tensor, size: tuple[int, int]) -> Tensor:
    """Resize flow to `size` (h, w), and scale its vectors accordingly."""
    if flow.shape[-2:] == size:
        return flow
    x, y = resize(flow, size).unbind(1)
    return torch.stack([x * (size[1] / flow.shape[-1]), y * (size[0] / flow.shape[-2])], 1)


def shift(images: Tensor, step: int, axis: int) -> Tensor:
    """Read images `step` pixels further along `axis` (-1 or -2), replicating the border."""
    return _pad(images, abs(step), axis).narrow(axis, abs(step) + step, images.shape[axis])


def filter_axis(
    images: Tensor, taps: Sequence[float], axis: int, border: str = "reflect"
) -> Tensor:
    """Correlate images with an odd number of `taps` along `axis` (-1 or -2).

    The `border` is "reflect", as is OpenCV's default, or "replicate".
    """
    kernel = _upload_taps(tuple(taps), images.shape[1], axis, images.device)
    radius = len(taps) // 2
    padded = _pad(images, radius, axis, border if radius < images.shape[axis] else "replicate")
    return F.conv2d(padded, kernel, groups=len(kernel))


@lru_cache(64)
def _upload_taps(taps: tuple[float, ...], channels: int, axis: int, device: torch.device) -> Tensor:
    kernel = torch.tensor([taps] * channels, dtype=torch.float32, device=device)
    return kernel[:, None, None] if axis == -1 else kernel[:, None, :, None]


def box_mean(images: Tensor, radius: int) -> Tensor:
    """Average images over square windows."""
    taps = [1 / (2 * radius + 1)] * (2 * radius + 1)
    return filter_axis(filter_axis(images, taps, -1), taps, -2)


def gaussian_blur(images: Tensor, sigmas: Sequence[float]) -> Tensor:
    """Blur images by one standard deviation in pixels, or by one for each image."""
    if len(set(sigmas)) > 1:
        parts = zip(images.split(1), sigmas, strict=True)
        return torch.cat([gaussian_blur(image, [sigma]) for image, sigma in parts])
    taps = cv2.getGaussianKernel(round(8 * sigmas[0] + 1) | 1, sigmas[0]).ravel().tolist()
    return filter_axis(filter_axis(images, taps, -1), taps, -2)


def median_filter(images: Tensor, window: int) -> Tensor:
    """Take the median over square windows of an odd side, replicating the border.

    `torch.median` is several times as slow for millions of short lists.
    """
    for axis in (-1, -2):
        images = _pad(images, window // 2, axis)
    for axis in (-1, -2):
        images = _sort(torch.stack(images.unfold(axis, window, 1).unbind(-1)))
    # With sorted rows and columns, two corners of a window are known to lie beyond its median.
    ranks = np.arange(1, window + 1)
    num_below = np.outer(ranks, ranks).ravel() - 1
    possible = np.maximum(num_below, num_below[::-1]) <= window**2 // 2
    candidates = torch.stack(list(compress(images.flatten(0, 1).unbind(), possible)))
    return _sort(candidates)[len(candidates) // 2]


def _sort(values: Tensor) -> Tensor:
    """Sort along a short first axis in place, by odd-even transposition."""
    neighbors = [(values[first:-1:2], values[first + 1 :: 2]) for first in (0, 1)]
    for lower, upper in islice(cycle(neighbors), len(values)):
        least = lower.minimum(upper)
        upper.clamp_(min=lower)
        lower.copy_(least)
    return values


def mix_channels(images: Tensor, matrix: Sequence[Sequence[float]]) -> Tensor:
    """Multiply the colors of RGB images by a `(C, 3)` matrix."""
    red, green, blue = images.unbind(1)
    return torch.stack([r * red + g * green + b * blue for r, g, b in matrix], 1)


def to_gray(images: Tensor) -> Tensor:
    """Convert RGB images to `(B, 1, h, w)` whole gray levels."""
    return mix_channels(images, RGB_TO_OPPONENT[:1].tolist()).round_()


def _pad(images: Tensor, count: int, axis: int, border: str = "replicate") -> Tensor:
    padding = (count, count, 0, 0) if axis == -1 else (0, 0, count, count)
    return F.pad(images, padding, mode=border)
