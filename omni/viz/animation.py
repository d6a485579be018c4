"""Encode small animations for TensorBoard."""

import io
import math
from collections.abc import Iterable
from itertools import islice

import cv2
import numpy as np
from PIL import Image

from omni.io.video.previews import MAX_ANIMATION_FPS

__all__ = ["encode_animation"]

MAX_WIDTH_PX = 480
"""Width to which larger frames are shrunk."""

MAX_FRAMES = 30
"""Number of frames beyond which a video is subsampled."""

MAX_FRAME_MS = 1000
"""Longest time for which a frame is shown."""

MAX_BYTES = 2_000_000
"""File size beyond which an animation is encoded as a GIF, and then shrunk."""


def encode_animation(frames: Iterable[np.ndarray], count: int, fps: float = 12.0) -> bytes:
    """Encode frames as an APNG, or as a GIF if the APNG would exceed 2 MB.

    The result has at most 30 frames and is at most 480 px wide. Longer input is subsampled and
    keeps its duration, up to 30 s. A GIF is downscaled until it fits the size limit.

    Args:
        frames: (h, w, 3) uint8 RGB frames. Only the subsampled frames are kept in memory.
        count: Number of input frames, at least 1.
        fps: Frame rate of the input.
    """
    step = math.ceil(count / MAX_FRAMES)
    frames = list(islice(frames, 0, None, step))
    duration_ms = min(max(1000 * step / fps, 1000 / MAX_ANIMATION_FPS), MAX_FRAME_MS)
    images = [_shrink(frame, MAX_WIDTH_PX) for frame in frames]
    if _estimate_apng_bytes(images) <= MAX_BYTES:
        return _encode(images, "PNG", duration_ms)
    data = _encode_gif(images, duration_ms)
    while len(data) > MAX_BYTES and images[0].width > 64:
        width = int(images[0].width * 0.95 * math.sqrt(MAX_BYTES / len(data)))
        images = [_shrink(frame, width) for frame in frames]
        data = _encode_gif(images, duration_ms)
    return data


def _shrink(frame: np.ndarray, width: int) -> Image.Image:
    if frame.shape[1] > width:
        size = (width, max(1, round(len(frame) * width / frame.shape[1])))
        frame = cv2.resize(frame, size, interpolation=cv2.INTER_AREA)
    return Image.fromarray(np.ascontiguousarray(frame))


def _estimate_apng_bytes(images: list[Image.Image]) -> int:
    """Extrapolate the size of an APNG from two frames, because encoding all of them is slow."""
    middle = (len(images) - 1) // 2
    first_bytes = len(_encode(images[middle : middle + 1], "PNG", 100))
    delta_bytes = len(_encode(images[middle : middle + 2], "PNG", 100)) - first_bytes
    return first_bytes + (len(images) - 1) * delta_bytes


def _encode_gif(images: list[Image.Image], duration_ms: float) -> bytes:
    # The octree is thirty times faster than Pillow's default and compresses better.
    paletted = [
        image.quantize(256, Image.Quantize.FASTOCTREE, dither=Image.Dither.NONE) for image in images
    ]
    return _encode(paletted, "GIF", duration_ms)


def _encode(images: list[Image.Image], image_format: str, duration_ms: float) -> bytes:
    buffer = io.BytesIO()
    images[0].save(
        buffer, image_format, save_all=True, append_images=images[1:], duration=duration_ms, loop=0
    )
    return buffer.getvalue()
