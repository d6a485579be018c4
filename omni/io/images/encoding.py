"""Encode ordinary 8-bit images with imageio, without color metadata.

Use `omni.io.images.reading` for files that the user supplies, and `omni.io.images.writing` for
high bit depths or to preserve a header.
"""

from pathlib import Path
from typing import Any

import imageio.v3 as iio
import numpy as np

from omni.runtime.files import write_atomic

__all__ = ["encode_image", "write_png"]


def encode_image(image: np.ndarray, extension: str, **options: Any) -> bytes:
    """Encode an image in memory.

    Args:
        image: (H, W), (H, W, 3) or (H, W, 4) uint8 gray, RGB or RGBA values.
        extension: File extension that selects the format, such as `.png` or `.jpg`.
        **options: Encoder options, such as `quality` for JPEG or `compress_level` for PNG.
    """
    return iio.imwrite("<bytes>", image, plugin="pillow", extension=extension, **options)


def write_png(path: Path, image: np.ndarray) -> None:
    """Write a uint8 gray, RGB or RGBA image as a PNG file, atomically.

    Raises:
        OmniError: The file cannot be written.
    """
    write_atomic(path, encode_image(image, ".png"))
