"""Give a rendered clip the flaws of real footage that move no point: light, sensor and codec.

Shapes: T frames of H x W pixels. Values are in gray levels.
"""

from pathlib import Path

import cv2
import numpy as np

from omni.io.video.writing import write_video

__all__ = ["add_flaws", "encode_video"]

FPS = 24.0
"""Frame rate of the videos."""


def add_flaws(video: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    """Return a uint8 RGB video (T, H, W, 3) with each of several flaws, or without it."""
    frames = video.astype(np.float32)
    if rng.random() < 0.12:
        frames *= _sample_patches_of_light(video.shape[:3], rng)[..., None]
    if rng.random() < 0.12:
        frames[:] = frames.mean(-1, keepdims=True)
    if rng.random() < 0.12:
        frames = frames * rng.uniform(0.12, 0.5) + rng.uniform(0, 80)
    if rng.random() < 0.15:
        frames += _sample_fixed_pattern(video.shape[1:3], rng)[..., None]
    return frames.round().clip(0, 255).astype(np.uint8)


def encode_video(path: Path, video: np.ndarray, max_scale: int, rng: np.random.Generator) -> int:
    """Write H.264 from lossless to coarse, and sometimes enlarged; return that factor."""
    scale = max_scale if rng.random() < 0.2 else 1
    crf = int(rng.integers(16, 33)) if rng.random() < 0.6 else 0
    frames = (cv2.resize(image, None, None, scale, scale, cv2.INTER_CUBIC) for image in video)
    write_video(path, frames, FPS, crf)
    return scale


def _sample_patches_of_light(shape: tuple[int, ...], rng: np.random.Generator) -> np.ndarray:
    """Return the brightness (T, H, W) under drifting foliage or clouds."""
    count, *size = shape
    blobs = cv2.GaussianBlur(rng.normal(size=size), (0, 0), rng.uniform(4, 25))
    light = 1 - rng.uniform(0.2, 0.7) / (1 + np.exp(rng.uniform(1, 6) * blobs / blobs.std()))
    velocity = rng.normal(0, 1.5, 2)
    shifts = (np.c_[np.eye(2), t * velocity] for t in range(count))
    border = {"borderMode": cv2.BORDER_REFLECT}
    return np.array([cv2.warpAffine(light, shift, size[::-1], **border) for shift in shifts])


def _sample_fixed_pattern(size: tuple[int, ...], rng: np.random.Generator) -> np.ndarray:
    """Return the offsets (H, W) of a sensor's pixels and columns, or of dust on its lens."""
    if rng.random() < 0.6:
        return rng.normal(0, rng.uniform(0.5, 5), size) + rng.normal(0, rng.uniform(0, 3), size[1])
    specks = (rng.random(size) < rng.uniform(0.001, 0.02)).astype(float)
    specks = cv2.GaussianBlur(specks, (0, 0), rng.uniform(0.6, 2))
    return rng.uniform(-60, 60) * specks / specks.max(initial=1e-6)
