"""Convert between the pixels that a video displays and those that its file stores.

omni works in displayed pixels, which are square and cover only the clean aperture. Most other
programs address the stored ones. Both are upright here. Sizes are (height, width).
"""

from dataclasses import dataclass
from typing import Annotated

import cv2
import numpy as np
from pydantic import Field

from omni.geometry.coords import rescale

__all__ = ["Raster", "Window"]

_Side = Annotated[int, Field(gt=0, lt=1 << 16)]
_Offset = Annotated[int, Field(ge=0, lt=1 << 16)]
_Rounding = Annotated[int, Field(gt=-16, lt=16)]

Window = tuple[int, int, int, int]
"""A part of the stored frame, as (x, y, width, height)."""


@dataclass(frozen=True)
class Raster:
    """The stored pixels of footage that is anamorphic or has a clean aperture.

    Attributes:
        displayed_size: Size of the displayed frame, in which omni tracks.
        stored_size: Size of the whole stored frame.
        aperture: The stored pixels that are displayed, as (x, y, width, height).
        pixel_aspect: Displayed width of a stored pixel, divided by its height.
        aperture_rounding: What FFmpeg adds to `aperture` when it extracts frames, because it crops
            only at whole chroma samples.

    Examples:
        >>> raster = Raster((80, 224), (96, 128), (8, 8, 112, 80), 2.0)
        >>> raster.to_stored(np.array([112.0, 0.0])).tolist()
        [64.0, 8.0]
    """

    displayed_size: tuple[_Side, _Side]
    stored_size: tuple[_Side, _Side]
    aperture: tuple[_Offset, _Offset, _Side, _Side]
    pixel_aspect: Annotated[float, Field(gt=0.1, lt=10)]
    aperture_rounding: tuple[_Rounding, _Rounding, _Rounding, _Rounding] = (0, 0, 0, 0)

    def __post_init__(self) -> None:
        rows, columns = self.stored_size
        for x, y, width, height in self.aperture, self.extracted:
            if not (0 <= x < x + width <= columns and 0 <= y < y + height <= rows):
                raise ValueError("the aperture is outside the stored frame")

    @property
    def aperture_size(self) -> tuple[int, int]:
        """Size of the aperture in stored pixels."""
        return self.aperture[3], self.aperture[2]

    @property
    def extracted(self) -> Window:
        """The part of the stored frame that FFmpeg extracts."""
        x, y, width, height = np.add(self.aperture, self.aperture_rounding).tolist()
        return x, y, width, height

    def to_stored(self, xy: np.ndarray, origin: tuple[int, int] = (0, 0)) -> np.ndarray:
        """Convert positions (..., 2) from displayed to stored pixels, counted from an (x, y)."""
        return self.scale_vectors(xy) + np.subtract(self.aperture[:2], origin).astype(xy.dtype)

    def scale_vectors(self, vectors: np.ndarray) -> np.ndarray:
        """Convert displacements (..., 2) from displayed to stored pixels."""
        return rescale(vectors, self.displayed_size, self.aperture_size)

    def resample(
        self, image: np.ndarray, interpolation: int = cv2.INTER_LINEAR, border: float = 0
    ) -> np.ndarray:
        """Convert a displayed image (H, W, ...) to the stored frame, with a value in the border."""
        stored = np.full((*self.stored_size, *image.shape[2:]), border, image.dtype)
        self.crop(stored)[:] = cv2.resize(image, self.aperture[2:], interpolation=interpolation)
        return stored

    def crop(self, image: np.ndarray, window: Window | None = None) -> np.ndarray:
        """Return a view of a window, or else of the aperture, in a stored image (h, w, ...)."""
        x, y, width, height = window or self.aperture
        return image[y : y + height, x : x + width]
