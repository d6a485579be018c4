"""Pictures of what was measured and fitted: flow, depth, error, labels, small animations.

Pure functions from arrays to uint8 RGB arrays (or encoded bytes); nothing is written to files.
"""

import io
import math
from collections.abc import Iterable
from itertools import islice

import cv2
import numpy as np
from PIL import Image

__all__ = ["encode_animation"]
MAX_WIDTH_PX, MAX_FRAMES, MAX_BYTES = 480, 30, 2_000_000


def encode_animation(frames: Iterable[np.ndarray], count: int, fps: float = 12.0) -> bytes:
    """Encode an animation small enough for TensorBoard: APNG, or a GIF where that exceeds 2 MB.

    At most 480 pixels wide and 30 frames (longer input is thinned evenly and plays at the same
    speed); a GIF is made narrower until it fits the 2 MB too.

    Args:
        frames: T of (h, w, 3) uint8 RGB, which may be drawn only as they are asked for: a long
            video of them would not fit in memory.
        count: T, at least 1.
        fps: frames per second of the input.
    """
    step = math.ceil(count / MAX_FRAMES)
    frames, duration = list(islice(frames, 0, None, step)), 1000 * step / fps
    images = [_shrink(frame, MAX_WIDTH_PX) for frame in frames]
    if _estimate_apng_bytes(images) <= MAX_BYTES:
        return _encode(images, "PNG", duration)
    data = _encode_gif(images, duration)
    while len(data) > MAX_BYTES and images[0].width > 64:
        width = int(images[0].width * 0.95 * math.sqrt(MAX_BYTES / len(data)))
        images = [_shrink(frame, width) for frame in frames]
        data = _encode_gif(images, duration)
    return data


def _shrink(frame: np.ndarray, width: int) -> Image.Image:
    if frame.shape[1] > width:
        size = (width, max(1, round(len(frame) * width / frame.shape[1])))
        frame = cv2.resize(frame, size, interpolation=cv2.INTER_AREA)
    return Image.fromarray(np.ascontiguousarray(frame))


def _estimate_apng_bytes(images: list[Image.Image]) -> int:
    """Predict the size of an APNG from a still and a change; encoding it all to see is slow."""
    middle = (len(images) - 1) // 2
    still = len(_encode(images[middle : middle + 1], "PNG", 100))
    change = len(_encode(images[middle : middle + 2], "PNG", 100)) - still
    return still + (len(images) - 1) * change


def _encode_gif(images: list[Image.Image], duration: float) -> bytes:
    # The octree is thirty times faster than Pillow's default and compresses better.
    paletted = [
        image.quantize(256, Image.Quantize.FASTOCTREE, dither=Image.Dither.NONE) for image in images
    ]
    return _encode(paletted, "GIF", duration)


def _encode(images: list[Image.Image], kind: str, duration: float) -> bytes:
    buffer = io.BytesIO()
    images[0].save(buffer, kind, save_all=True, append_images=images[1:], duration=duration, loop=0)
    return buffer.getvalue()
