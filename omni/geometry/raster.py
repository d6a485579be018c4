"""Convert between the pixels that a video displays and those that its file stores.

omni works in displayed pixels, which are square and cover only the clean aperture. Most other
programs address the stored ones. Both are upright here. Sizes are (height, width).
"""

from dataclasses import dataclass, replace
from typing import Annotated

import cv2
import numpy as np
from pydantic import Field

from omni.geometry.coords import rescale

__all__ = ["Raster"]

_Side = Annotated[int, Field(gt=0, lt=1 << 16)]
_Offset = Annotated[int, Field(ge=0, lt=1 << 16)]


@dataclass(frozen=True)
class Raster:
    """The stored pixels of footage that is anamorphic or has a clean aperture.

    Attributes:
        displayed_size: Size of the displayed frame, in which omni tracks.
        stored_size: Size of the whole stored frame.
        aperture: The stored pixels that are displayed, as (x, y, width, height).
        pixel_aspect: Displayed width of a stored pixel, divided by its height.

    Examples:
        >>> raster = Raster((80, 224), (96, 128), (8, 8, 112, 80), 2.0)
        >>> raster.to_stored(np.array([112.0, 0.0])).tolist()
        [64.0, 8.0]
    """

    displayed_size: tuple[_Side, _Side]
    stored_size: tuple[_Side, _Side]
    aperture: tuple[_Offset, _Offset, _Side, _Side]
    pixel_aspect: Annotated[float, Field(gt=0.1, lt=10)]

    def __post_init__(self) -> None:
        x, y, width, height = self.aperture
        if x + width > self.stored_size[1] or y + height > self.stored_size[0]:
            raise ValueError("the aperture is outside the stored frame")

    @property
    def aperture_size(self) -> tuple[int, int]:
        """Size of the aperture in stored pixels."""
        return self.aperture[3], self.aperture[2]

    def drop_border(self) -> Raster:
        """Return the raster of the aperture alone, which is that of frames extracted by FFmpeg."""
        return replace(self, stored_size=self.aperture_size, aperture=(0, 0, *self.aperture[2:]))

    def to_stored(self, xy: np.ndarray) -> np.ndarray:
        """Convert positions (..., 2) from displayed to stored pixels."""
        return self.scale_vectors(xy) + np.array(self.aperture[:2], xy.dtype)

    def scale_vectors(self, vectors: np.ndarray) -> np.ndarray:
        """Convert displacements (..., 2) from displayed to stored pixels."""
        return rescale(vectors, self.displayed_size, self.aperture_size)

    def resample(self, image: np.ndarray, interpolation: int = cv2.INTER_LINEAR) -> np.ndarray:
        """Convert a displayed image (H, W, ...) to the stored frame, with 0 in the border."""
        stored = np.zeros((*self.stored_size, *image.shape[2:]), image.dtype)
        self.crop(stored)[:] = cv2.resize(image, self.aperture[2:], interpolation=interpolation)
        return stored

    def crop(self, image: np.ndarray) -> np.ndarray:
        """Return a view of the aperture in a stored image (h, w, ...)."""
        x, y, width, height = self.aperture
        return image[y : y + height, x : x + width]
