"""Map high-bit-depth images to the 8-bit display range.

High-bit-depth images rarely use their full range: microscopes and depth cameras may store only a
few hundred values in 16 bits. Black and white levels are therefore estimated once per clip. 8-bit
video is displayed unchanged. For tracking, `omni.io.images.tone_curve` follows.
"""

from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np

__all__ = [
    "CLIPPED_PERCENT",
    "Levels",
    "normalize",
    "reduce_to_8bit",
    "saturate_cast",
    "white_level",
]

CLIPPED_PERCENT = 0.05
"""Values clipped at each end of the range, to ignore dead pixels, hot pixels and highlights."""
_SAMPLES_PER_FRAME = 1 << 16
"""Approximate number of a frame's values from which the levels are estimated."""


@dataclass(frozen=True)
class Levels:
    """The pixel values that are displayed as black and white.

    Attributes:
        black: Black level in the files' native values. In a sequence of mixed bit depths, 8-bit
            frames are first scaled to 16 bits.
        white: White level in the same units.
        linear: Whether values are linear light, which is displayed through the sRGB curve.
    """

    black: float
    white: float
    linear: bool

    @classmethod
    def estimate(cls, images: Iterable[np.ndarray], linear: bool) -> Levels:
        """Estimate the levels of a clip from the percentiles of sample frames.

        Args:
            images: (h, w, 3) frames of any dtype.
            linear: Whether values are linear light, in which case black is fixed at 0.
        """
        low = []
        high = []
        for image in images:
            values = _to_float32(image).reshape(-1)
            values = values[:: max(1, len(values) // _SAMPLES_PER_FRAME)]
            values = values[np.isfinite(values)]
            if len(values):
                low.append(np.percentile(values, CLIPPED_PERCENT))
                high.append(np.percentile(values, 100 - CLIPPED_PERCENT))
        black = float(min(low, default=0.0))
        white = float(max(high, default=1.0))
        black = 0.0 if linear else black
        return cls(black, white if white > black else black + 1, linear)

    def to_uint8(self, image: np.ndarray) -> np.ndarray:
        """Convert an (h, w, 3) image from native values to uint8. NaN becomes black."""
        return np.rint(normalize(image, self).clip(0, 1) * 255).astype(np.uint8)

    def to_native(self, image: np.ndarray) -> np.ndarray:
        """Convert an (h, w, 3) uint8 image to float32 native values, inverting `to_uint8`."""
        values = image.astype(np.float32) / 255
        if self.linear:
            curved = np.power((values + 0.055) / 1.055, np.float32(2.4))
            values = np.where(values <= 0.04045, values / 12.92, curved)
        return values * np.float32(self.white - self.black) + np.float32(self.black)

    def __str__(self) -> str:
        # This text is hashed into the video fingerprint: changing it invalidates existing runs.
        light = " of linear light" if self.linear else ""
        return f"values {self.black:.6g} to {self.white:.6g}{light} are shown as black to white"


def normalize(image: np.ndarray, levels: Levels | None) -> np.ndarray:
    """Convert native values to float32, so that 0 is displayed as black and 1 as white.

    Nothing is clipped, and NaN becomes black. Without `levels`, the dtype's range is displayed.
    """
    if levels is None:
        return image / np.float32(white_level(image.dtype))
    values = (_to_float32(image) - np.float32(levels.black)) / np.float32(
        levels.white - levels.black
    )
    values = np.nan_to_num(values, nan=0.0, posinf=1.0, neginf=0.0)
    if not levels.linear:
        return values
    curved = 1.055 * np.power(values.clip(0), np.float32(1 / 2.4)) - 0.055  # IEC 61966-2-1
    return np.where(values <= 0.0031308, 12.92 * values, curved)


def white_level(dtype: np.dtype) -> int:
    """Return the value that represents white, or full opacity, in an image dtype.

    Examples:
        >>> white_level(np.dtype(np.uint16)), white_level(np.dtype(np.float32))
        (65535, 1)
    """
    return int(np.iinfo(dtype).max) if dtype.kind == "u" else 1


def saturate_cast(image: np.ndarray, dtype: np.dtype) -> np.ndarray:
    """Cast an image to a dtype, rounding and clipping if that is an unsigned integer type.

    Examples:
        >>> saturate_cast(np.array([-3.0, 7.6, 300.0]), np.dtype(np.uint8)).tolist()
        [0, 8, 255]
    """
    if dtype.kind == "u":
        image = np.rint(image).clip(0, white_level(dtype))
    return image.astype(dtype)


def reduce_to_8bit(image: np.ndarray) -> np.ndarray:
    """Convert a uint8 or uint16 image to uint8 by keeping the most significant byte.

    Examples:
        >>> reduce_to_8bit(np.array([65535], np.uint16)).tolist()
        [255]
    """
    return image if image.dtype == np.uint8 else (image >> 8).astype(np.uint8)


def _to_float32(image: np.ndarray) -> np.ndarray:
    """Convert an image to float32, scaling uint8 values to the 16-bit range."""
    scale = 257 if image.dtype == np.uint8 else 1
    return image.astype(np.float32) * np.float32(scale)
