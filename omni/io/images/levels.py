"""Map high-bit-depth and low-contrast images to the 8-bit display range.

High-bit-depth images rarely use their full range: microscopes and depth cameras may store only a
few hundred values in 16 bits. Black and white levels are therefore estimated once per clip. 8-bit
video is displayed unchanged, but dark or low-contrast clips are enhanced for tracking.
"""

from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np

__all__ = ["Levels", "contrast_lut", "reduce_to_8bit", "saturate_cast", "white_level"]

_CLIPPED_PERCENT = 0.05
"""Values clipped at each end of the range, to ignore dead pixels, hot pixels and highlights."""
_SAMPLES_PER_FRAME = 1 << 16
_MIN_CONTRAST_FRACTION = 0.5
"""Clips that span a smaller fraction of the 8-bit range are stretched."""
_IGNORED_BLACK_LEVELS = 4
"""The darkest gray levels are ignored, because letterbox bars can dominate the histogram."""
_DARK_MEDIAN_FRACTION = 0.15
"""A clip is dark if its median is below this fraction of white."""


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
    def estimate(cls, images: Iterable[np.ndarray], linear: bool) -> "Levels":
        """Estimate the levels of a clip from the percentiles of sample frames.

        Args:
            images: (h, w, 3) frames of any dtype.
            linear: Whether values are linear light, in which case black is fixed at 0.
        """
        low, high = [], []
        for image in images:
            values = _to_float32(image).reshape(-1)
            values = values[:: max(1, len(values) // _SAMPLES_PER_FRAME)]
            values = values[np.isfinite(values)]
            if len(values):
                low.append(np.percentile(values, _CLIPPED_PERCENT))
                high.append(np.percentile(values, 100 - _CLIPPED_PERCENT))
        black, white = (float(min(low)), float(max(high))) if low else (0.0, 1.0)
        black = 0.0 if linear else black
        return cls(black, white if white > black else black + 1, linear)

    def to_uint8(self, image: np.ndarray) -> np.ndarray:
        """Convert an (h, w, 3) image from native values to uint8. NaN becomes black."""
        normalized = (_to_float32(image) - np.float32(self.black)) / np.float32(
            self.white - self.black
        )
        normalized = np.nan_to_num(normalized, nan=0.0, posinf=1.0, neginf=0.0).clip(0, 1)
        if self.linear:
            # IEC 61966-2-1.
            curved = 1.055 * np.power(normalized, np.float32(1 / 2.4)) - 0.055
            normalized = np.where(normalized <= 0.0031308, 12.92 * normalized, curved)
        return np.rint(normalized * 255).astype(np.uint8)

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


def contrast_lut(images: Iterable[np.ndarray]) -> np.ndarray | None:
    """Build a lookup table that enhances a dark or low-contrast clip for tracking.

    The histogram is stretched if it spans less than half of the range. If the result is still dark,
    as in a night scene with bright lamps, a square root is applied. This also equalizes the
    variance of photon noise (Anscombe transform).

    Args:
        images: Sample frames, (h, w, 3) uint8.

    Returns:
        A (256,) uint8 lookup table, or None if the clip needs no enhancement.
    """
    counts = np.sum([np.bincount(image.ravel(), minlength=256) for image in images], 0)
    counts[:_IGNORED_BLACK_LEVELS] = 0
    limits = np.array([_CLIPPED_PERCENT / 100, 0.5, 1 - _CLIPPED_PERCENT / 100]) * counts.sum()
    black, median, white = np.searchsorted(np.cumsum(counts), limits).tolist()
    if white == black:
        return None
    if white - black >= _MIN_CONTRAST_FRACTION * 255:
        black, white = 0, 255
    normalized = np.clip((np.arange(256) - black) / (white - black), 0, 1)
    if normalized[median] < _DARK_MEDIAN_FRACTION:
        normalized = np.sqrt(normalized)
    curve = np.rint(255 * normalized).astype(np.uint8)
    return None if (curve == np.arange(256)).all() else curve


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
