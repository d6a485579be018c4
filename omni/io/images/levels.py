"""From the values of a camera or a renderer to the 8 bits of a display.

Pictures of more than 8 bits rarely use their whole range: microscopes and depth cameras store 12
bits or a few hundred values in 16. So black and white are found in the clip itself, once, and are
the same for all of its frames. Video of 8 bits is shown as it is; where it is dark or dull, points
are followed in a copy that has the contrast of other video (`contrast_lut`).
"""

from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np

__all__ = ["Levels", "reduce_to_8bit", "contrast_lut", "white_level"]

_TAIL = 0.05
"""Percent of the values beyond black and beyond white: dead and hot pixels, highlights."""
_SAMPLES = 1 << 16
"""Values looked at in each frame."""
_FEW = 0.5
"""Share of all 256 levels from which a clip has contrast enough."""
_BARS = 4
"""Levels that do not count: black bars and borders may be larger than the picture."""
_DARK = 0.15
"""Median, as a share of white, below which a clip is dark."""


@dataclass(frozen=True)
class Levels:
    """Values that are shown as black and as white.

    Attributes:
        black: in the unit of the files; of 8-bit files among deeper ones times 257.
        white: the same.
        linear: whether values are proportional to light, so that the sRGB curve is applied.
    """

    black: float
    white: float
    linear: bool

    @classmethod
    def of(cls, images: Iterable[np.ndarray], linear: bool) -> "Levels":
        """Levels of a clip, from some of its frames `(h, w, 3)` of any type.

        Args:
            images: the frames.
            linear: whether values are proportional to light; black is then 0.
        """
        low, high = [], []
        for image in images:
            values = _values(image).reshape(-1)
            values = values[:: max(1, len(values) // _SAMPLES)]
            values = values[np.isfinite(values)]
            if len(values):
                low.append(np.percentile(values, _TAIL))
                high.append(np.percentile(values, 100 - _TAIL))
        black, white = (float(min(low)), float(max(high))) if low else (0.0, 1.0)
        black = 0.0 if linear else black
        return cls(black, white if white > black else black + 1, linear)

    def show(self, image: np.ndarray) -> np.ndarray:
        """`(h, w, 3)` of any type as uint8; what is no number becomes black."""
        shown = (_values(image) - np.float32(self.black)) / np.float32(self.white - self.black)
        shown = np.nan_to_num(shown, nan=0.0, posinf=1.0, neginf=0.0).clip(0, 1)
        if self.linear:
            # IEC 61966-2-1.
            curved = 1.055 * np.power(shown, np.float32(1 / 2.4)) - 0.055
            shown = np.where(shown <= 0.0031308, 12.92 * shown, curved)
        return np.rint(shown * 255).astype(np.uint8)

    def store(self, image: np.ndarray) -> np.ndarray:
        """`(h, w, 3)` uint8 as float32 in the unit of the files: the inverse of `show`."""
        values = image.astype(np.float32) / 255
        if self.linear:
            curved = np.power((values + 0.055) / 1.055, np.float32(2.4))
            values = np.where(values <= 0.04045, values / 12.92, curved)
        return values * np.float32(self.white - self.black) + np.float32(self.black)

    def __str__(self) -> str:
        light = " of linear light" if self.linear else ""
        return f"values {self.black:.6g} to {self.white:.6g}{light} are shown as black to white"


def contrast_lut(images: Iterable[np.ndarray]) -> np.ndarray | None:
    """Curve `(256,)` uint8 that gives a dark or dull clip the contrast of others; None for others.

    Black and white are spread over all levels where they use less than half of them. The square
    root then lightens night scenes, whose lamps leave no room to spread anything; it makes the
    noise of light, which grows with the root of its brightness, the same everywhere (Anscombe).

    Args:
        images: some frames `(h, w, 3)` uint8.
    """
    counts = np.sum([np.bincount(image.ravel(), minlength=256) for image in images], 0)
    counts[:_BARS] = 0
    limits = np.array([_TAIL / 100, 0.5, 1 - _TAIL / 100]) * counts.sum()
    black, middle, white = np.searchsorted(np.cumsum(counts), limits).tolist()
    if white == black:
        return None
    if white - black >= _FEW * 255:
        black, white = 0, 255
    shown = np.clip((np.arange(256) - black) / (white - black), 0, 1)
    if shown[middle] < _DARK:
        shown = np.sqrt(shown)
    curve = np.rint(255 * shown).astype(np.uint8)
    return None if (curve == np.arange(256)).all() else curve


def white_level(kind: np.dtype) -> int:
    """The value that is white, and opaque, in a type of pictures.

    >>> white_of(np.dtype(np.uint16)), white_of(np.dtype(np.float32))
    (65535, 1)
    """
    return int(np.iinfo(kind).max) if kind.kind == "u" else 1


def saturate_cast(picture: np.ndarray, kind: np.dtype) -> np.ndarray:
    """Computed values of a picture in its own type, rounded and within its range.

    >>> in_type(np.array([-3.0, 7.6, 300.0]), np.dtype(np.uint8)).tolist()
    [0, 8, 255]
    """
    if kind.kind == "u":
        picture = np.rint(picture).clip(0, white_level(kind))
    return picture.astype(kind)


def reduce_to_8bit(image: np.ndarray) -> np.ndarray:
    """An image of 8 or 16 bits as uint8, whose white is the largest value of its type.

    >>> full_range(np.array([65535], np.uint16)).tolist()
    [255]
    """
    return image if image.dtype == np.uint8 else (image >> 8).astype(np.uint8)


def _values(image: np.ndarray) -> np.ndarray:
    """Float32 values, 8-bit ones as in 16 bits."""
    scale = 257 if image.dtype == np.uint8 else 1
    return image.astype(np.float32) * np.float32(scale)
