"""A small generated clip for trying omni and checking an installation."""

import cv2
import numpy as np

__all__ = ["render_example"]

PAN_PX = (1.5, 0.4)
"""Motion (x, y) of the camera per frame."""

ROTATION_DEGREES = 3.0
"""Rotation of the disk per frame."""

TEXTURE_SCALES_PX = (1.0, 2.5, 6.0)
"""Standard deviations of the Gaussian filters that shape the noise of a texture."""


def render_example(frames: int = 12, size: tuple[int, int] = (96, 128)) -> np.ndarray:
    """Render an orange disk that rolls to the right, in front of a blue background that pans.

    Args:
        frames: Number of frames.
        size: Frame size (H, W).

    Returns:
        Frames (T, H, W, 3) as uint8 RGB, which are the same in every call.

    >>> render_example(2, (32, 48)).shape
    (2, 32, 48, 3)
    """
    height, width = size
    rng = np.random.default_rng(0)
    background, disk = (
        _make_texture(rng, size, (90, 130, 170)),
        _make_texture(rng, size, (200, 130, 70)),
    )
    center = np.array([0.3 * width, 0.5 * height])
    distance = np.linalg.norm(np.indices(size)[::-1] - center[:, None, None], axis=0)
    disk = np.dstack([disk, np.clip(min(size) / 5 - distance, 0, 1)])
    video = np.empty((frames, height, width, 3), np.uint8)
    for t in range(frames):
        pan = np.column_stack([np.eye(2), -t * np.array(PAN_PX)])
        behind = cv2.warpAffine(background, pan, (width, height), borderMode=cv2.BORDER_REFLECT)
        roll = cv2.getRotationMatrix2D(center.tolist(), -t * ROTATION_DEGREES, 1.0)
        roll[0, 2] += 0.4 * width * t / frames
        color, alpha = np.dsplit(cv2.warpAffine(disk, roll, (width, height)), [3])
        video[t] = (alpha * color + (1 - alpha) * behind).clip(0, 255).round()
    return video


def _make_texture(
    rng: np.random.Generator, size: tuple[int, int], color: tuple[int, int, int]
) -> np.ndarray:
    """Generate an image (H, W, 3) whose brightness varies around a color, at several scales."""
    noise = [cv2.GaussianBlur(rng.normal(size=size), (0, 0), scale) for scale in TEXTURE_SCALES_PX]
    brightness = 1 + 0.14 * np.sum([layer / layer.std() for layer in noise], axis=0)
    return brightness[..., None] * color
