"""Convert stored pixels to displayed pixels: aperture, aspect ratio, orientation and transparency.

Sizes are (height, width).
"""

from dataclasses import dataclass, replace

import cv2
import numpy as np

from omni.geometry.raster import Raster

__all__ = ["DisplayTransform", "drop_alpha"]


@dataclass(frozen=True)
class DisplayTransform:
    """The transform that displays a stored image: crop, make the pixels square, transpose, flip.

    Attributes:
        aspect: Pixel aspect ratio (width / height) of the stored image.
        transposed: Whether rows and columns are swapped.
        mirrored: Whether the x and y axes are flipped after transposing.
        border: Stored pixels outside the clean aperture: at the top, bottom, left and right.
    """

    aspect: float = 1.0
    transposed: bool = False
    mirrored: tuple[bool, bool] = (False, False)
    border: tuple[int, int, int, int] = (0, 0, 0, 0)

    def __post_init__(self) -> None:
        if not 0.1 < self.aspect < 10:  # ignore implausible values from untrusted files
            object.__setattr__(self, "aspect", 1.0)

    @classmethod
    def from_orientation(cls, orientation: int, aspect: float = 1.0) -> DisplayTransform:
        """Create the transform for an EXIF or TIFF `Orientation` tag (1 to 8)."""
        mirrored = {2: (1, 0), 3: (1, 1), 4: (0, 1), 6: (1, 0), 7: (1, 1), 8: (0, 1)}
        x, y = mirrored.get(orientation, (0, 0))
        return cls(aspect, 5 <= orientation <= 8, (bool(x), bool(y)))

    @classmethod
    def from_matrix(cls, matrix: np.ndarray, aspect: float = 1.0) -> DisplayTransform:
        """Create the transform for a video's 3x3 display matrix, rounded to 90-degree steps."""
        (a, b, _), (c, d, _), _ = matrix.reshape(3, 3).tolist()
        if abs(b) > abs(a):
            return cls(aspect, True, (c < 0, b < 0))
        return cls(aspect, False, (a < 0, d < 0))

    def keep_border(self) -> DisplayTransform:
        """Return the same transform without the cropping."""
        return replace(self, border=(0, 0, 0, 0))

    def crop_size(self, stored: tuple[int, int]) -> tuple[int, int]:
        """Return the size of the clean aperture, as it is stored."""
        top, bottom, left, right = self.border
        return stored[0] - top - bottom, stored[1] - left - right

    def size(self, stored: tuple[int, int]) -> tuple[int, int]:
        """Return the displayed size for a stored size. The aspect ratio scales the stored width."""
        height, width = self.crop_size(stored)
        width = max(1, round(width * self.aspect))
        return (width, height) if self.transposed else (height, width)

    def to_raster(self, stored: tuple[int, int]) -> Raster | None:
        """Return the upright stored pixels, or None if they are the displayed ones."""
        rows, columns = self.border[:2], self.border[2:]
        upright = stored
        aspect = self.aspect
        if self.transposed:
            rows, columns = columns, rows
            upright = stored[::-1]
            aspect = 1 / aspect
        if self.size(stored) == upright and not any(self.border):
            return None
        x, y = columns[self.mirrored[0]], rows[self.mirrored[1]]
        aperture = x, y, upright[1] - sum(columns), upright[0] - sum(rows)
        return Raster(self.size(stored), upright, aperture, aspect)

    def crop(self, image: np.ndarray, steps: tuple[int, int] = (1, 1)) -> np.ndarray:
        """Return the clean aperture of a stored (h, w, ...) image.

        For subsampled chroma, `steps` are the pixels per sample along x and y.
        """
        top, bottom, left, right = self.border
        x, y = steps
        return image[top // y : len(image) - bottom // y, left // x : image.shape[1] - right // x]

    def apply(self, image: np.ndarray) -> np.ndarray:
        """Transform a stored (h, w, ...) image for display, keeping its dtype."""
        image = self.crop(image)
        height, width = image.shape[:2]
        square_width = max(1, round(width * self.aspect))
        if square_width != width:
            method = cv2.INTER_LINEAR if square_width > width else cv2.INTER_AREA
            image = cv2.resize(image, (square_width, height), interpolation=method)
        if self.transposed:
            image = image.swapaxes(0, 1)
        x, y = (-1 if mirrored else 1 for mirrored in self.mirrored)
        return np.ascontiguousarray(image[::y, ::x])

    def invert(self, image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
        """Invert `apply`: return the clean aperture in its stored orientation and `size`."""
        x, y = (-1 if mirrored else 1 for mirrored in self.mirrored)
        image = image[::y, ::x]
        image = np.ascontiguousarray(image.swapaxes(0, 1) if self.transposed else image)
        if image.shape[:2] == size:
            return image
        return cv2.resize(image, size[::-1], interpolation=cv2.INTER_CUBIC)


def drop_alpha(image: np.ndarray) -> np.ndarray:
    """Convert (h, w, 3 or 4) RGB(A) to RGB, setting fully transparent pixels to black.

    Transparent pixels may store colors that no player shows. An all-zero alpha channel is ignored.

    Examples:
        >>> drop_alpha(np.array([[[9, 9, 9, 0], [9, 9, 9, 1]]])).tolist()
        [[[0, 0, 0], [9, 9, 9]]]
    """
    colors = image[..., :3]
    alpha = image[..., 3:]
    return np.where(alpha > 0, colors, 0).astype(image.dtype) if alpha.any() else colors
