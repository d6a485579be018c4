"""Photometric degradations: exposure, white balance, defocus, noise and compression.

Images are (B, 3, H, W) floats in [0, 1]. Parameters are sampled per scene and perturbed per frame,
to mimic the variation between neighboring video frames.
"""

import math

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

__all__ = ["degrade_frames", "simulate_camera", "simulate_compression"]

BLOCK_SIZE_PX = 8
"""Side length of a compression block."""
RGB_TO_YCBCR = ((0.299, 0.587, 0.114), (-0.1687, -0.3313, 0.5), (0.5, -0.4187, -0.0813))
"""Color conversion matrix of JPEG."""


def degrade_frames(video: np.ndarray, seed: int) -> np.ndarray:
    """Apply `simulate_camera` to a uint8 RGB video (T, H, W, 3)."""
    images = torch.from_numpy(np.array(video)).permute(0, 3, 1, 2).float() / 255
    degraded = simulate_camera(list(images[:, None]), torch.Generator().manual_seed(seed))
    return torch.cat(degraded).permute(0, 2, 3, 1).contiguous().numpy()


def simulate_camera(frames: list[Tensor], generator: torch.Generator) -> list[Tensor]:
    """Apply random camera and codec effects to the frames of B scenes.

    Args:
        frames: One batch of images (B, 3, H, W) in [0, 1] per time step.
        generator: Random generator on the device of the images.

    Returns:
        One uint8 batch (B, 3, H, W) per time step.
    """
    count, device = len(frames[0]), frames[0].device

    def normal(deviation: float, channels: int = 1) -> Tensor:
        return deviation * torch.randn(count, channels, 1, 1, generator=generator, device=device)

    def bernoulli(probability: float) -> Tensor:
        return torch.rand(count, 1, 1, 1, generator=generator, device=device) < probability

    gamma, color = torch.exp(normal(0.2)), torch.exp(normal(0.1, 3))
    drifts = bernoulli(0.4)  # exposure or white balance drifts between frames
    blur_sigma = normal(0.8).abs() * bernoulli(0.4)
    noise_sigma, steps = normal(0.02).abs() * bernoulli(0.6), normal(0.03).abs() * bernoulli(0.5)
    outputs = []
    for frame in frames:
        drift = torch.where(drifts, torch.exp(normal(0.08) + normal(0.03, 3)), 1.0)
        image = (frame.clamp(0, 1) ** gamma * color * drift).clamp(0, 1)
        image = _defocus(image, blur_sigma * (1 + normal(0.1)).clamp(min=0))
        noise = torch.randn(image.shape, generator=generator, device=device)
        image = image + noise * noise_sigma * (0.3 + image.sqrt())
        image = simulate_compression(image, steps)
        outputs.append((image.clamp(0, 1) * 255).round().byte())
    return outputs


def simulate_compression(images: Tensor, step: Tensor) -> Tensor:
    """Simulate JPEG compression by quantizing the DCT of each 8 x 8 block.

    Args:
        images: (B, 3, H, W) images of any size.
        step: (B, 1, 1, 1) quantization step of the lowest frequency; 0 disables compression.
    """
    height, width = images.shape[-2:]
    padded = F.pad(
        images, (0, -width % BLOCK_SIZE_PX, 0, -height % BLOCK_SIZE_PX), mode="replicate"
    )
    to_ycbcr = torch.tensor(RGB_TO_YCBCR, device=images.device)
    channels = torch.einsum("ij,bjhw->bihw", to_ycbcr, padded)
    rows, columns = padded.shape[-2] // BLOCK_SIZE_PX, padded.shape[-1] // BLOCK_SIZE_PX
    blocks = channels.reshape(-1, 3, rows, BLOCK_SIZE_PX, columns, BLOCK_SIZE_PX).transpose(3, 4)
    index = torch.arange(BLOCK_SIZE_PX, device=images.device)
    dct = torch.cos(math.pi * (index + 0.5) * index[:, None] / BLOCK_SIZE_PX) * math.sqrt(
        2 / BLOCK_SIZE_PX
    )
    dct[0] /= math.sqrt(2)
    coefficients = dct @ blocks @ dct.T
    frequency_scale = 1 + index + index[:, None]
    chroma = torch.tensor([1.0, 2.0, 2.0], device=images.device).reshape(3, 1, 1, 1, 1)
    grid = step.reshape(-1, 1, 1, 1, 1, 1).clamp(min=1e-6) * frequency_scale * chroma
    blocks = dct.T @ ((coefficients / grid).round() * grid) @ dct
    channels = blocks.transpose(3, 4).reshape(channels.shape)
    restored = torch.einsum("ij,bjhw->bihw", to_ycbcr.inverse(), channels)[..., :height, :width]
    return torch.where(step > 0, restored, images)


def _defocus(images: Tensor, sigma: Tensor) -> Tensor:
    """Apply a Gaussian blur with `sigma` (B, 1, 1, 1), clamped to between 0.2 and 2 pixels."""
    offset = torch.arange(-4, 5, device=images.device)
    kernel = torch.exp(-0.5 * (offset / sigma.reshape(-1, 1).clamp(0.2, 2)) ** 2)
    kernel = (kernel / kernel.sum(1, keepdim=True)).repeat_interleave(3, 0)
    flat = images.reshape(1, -1, *images.shape[-2:])
    flat = F.pad(flat, (4, 4, 4, 4), mode="replicate")
    flat = F.conv2d(flat, kernel[:, None, None], groups=len(kernel))
    flat = F.conv2d(flat, kernel[:, None, :, None], groups=len(kernel))
    return flat.reshape(images.shape)
