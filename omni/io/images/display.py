"""Convert stored pixels to displayed pixels: pixel aspect ratio, orientation and transparency.

Sizes are (height, width).
"""

from dataclasses import dataclass

import cv2
import numpy as np

__all__ = ["DisplayTransform", "drop_alpha"]


@dataclass(frozen=True)
class DisplayTransform:
    """The transform that displays a stored image: resample to square pixels, transpose, flip.

    Attributes:
        aspect: Pixel aspect ratio (width / height) of the stored image.
        transposed: Whether rows and columns are swapped.
        mirrored: Whether the x and y axes are flipped after transposing.
    """

    aspect: float = 1.0
    transposed: bool = False
    mirrored: tuple[bool, bool] = (False, False)

    def __post_init__(self) -> None:
        if not 0.1 < self.aspect < 10:  # ignore implausible values from untrusted files
            object.__setattr__(self, "aspect", 1.0)

    @classmethod
    def from_orientation(cls, orientation: int, aspect: float = 1.0) -> "DisplayTransform":
        """Create the transform for an EXIF or TIFF `Orientation` tag (1 to 8)."""
        mirrored = {2: (1, 0), 3: (1, 1), 4: (0, 1), 6: (1, 0), 7: (1, 1), 8: (0, 1)}
        x, y = mirrored.get(orientation, (0, 0))
        return cls(aspect, 5 <= orientation <= 8, (bool(x), bool(y)))

    @classmethod
    def from_matrix(cls, matrix: np.ndarray, aspect: float = 1.0) -> "DisplayTransform":
        """Create the transform for a video's 3x3 display matrix, rounded to 90-degree steps."""
        (a, b, _), (c, d, _), _ = matrix.reshape(3, 3).tolist()
        if abs(b) > abs(a):
            return cls(aspect, True, (c < 0, b < 0))
        return cls(aspect, False, (a < 0, d < 0))

    def size(self, stored: tuple[int, int]) -> tuple[int, int]:
        """Return the displayed size for a stored size. The aspect ratio scales the stored width."""
        height = stored[0]
        width = max(1, round(stored[1] * self.aspect))
        return (width, height) if self.transposed else (height, width)

    def apply(self, image: np.ndarray) -> np.ndarray:
        """Transform a stored (h, w, ...) image for display, keeping its dtype."""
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
        """Invert `apply`: return a displayed image in its stored orientation and `size`."""
        x, y = (-1 if mirrored else 1 for mirrored in self.mirrored)
        image = image[::y, ::x]
        image = np.ascontiguousarray(image.swapaxes(0, 1) if self.transposed else image)
        if image.shape[:2] == size:
            return image
        return cv2.resize(image, size[::-1], interpolation=cv2.INTER_CUBIC)


def drop_alpha(image: np.ndarray) -> np.ndarray:
    """Convert (h, w, 4) RGBA to RGB, setting fully transparent pixels to black.

    Transparent pixels may store colors that no player shows. An all-zero alpha channel is ignored.

    Examples:
        >>> drop_alpha(np.array([[[9, 9, 9, 0], [9, 9, 9, 1]]])).tolist()
        [[[0, 0, 0], [9, 9, 9]]]
    """
    colors = image[..., :3]
    alpha = image[..., 3:]
    return np.where(alpha > 0, colors, 0).astype(image.dtype) if alpha.any() else colors
