"""From stored to displayed pixels, as every player shows them: turned, mirrored, and square.

Sizes are (height, width).
"""

from dataclasses import dataclass

import cv2
import numpy as np

__all__ = ["Display", "opaque"]


@dataclass(frozen=True)
class Display:
    """How a picture is shown: its pixels made square, then its axes swapped, then flipped.

    Attributes:
        aspect: width of a stored pixel by its height.
        transposed: whether rows become columns.
        mirrored: whether x and y of the result run backwards.
    """

    aspect: float = 1.0
    transposed: bool = False
    mirrored: tuple[bool, bool] = (False, False)

    def __post_init__(self) -> None:
        if not 0.1 < self.aspect < 10:  # an untrusted file declares pixels that no camera has
            object.__setattr__(self, "aspect", 1.0)

    @classmethod
    def of_orientation(cls, orientation: int, aspect: float = 1.0) -> "Display":
        """From the EXIF and TIFF tag `Orientation`, 1 to 8."""
        mirrored = {2: (1, 0), 3: (1, 1), 4: (0, 1), 6: (1, 0), 7: (1, 1), 8: (0, 1)}
        x, y = mirrored.get(orientation, (0, 0))
        return cls(aspect, 5 <= orientation <= 8, (bool(x), bool(y)))

    @classmethod
    def of_matrix(cls, matrix: np.ndarray, aspect: float = 1.0) -> "Display":
        """From the 3 x 3 display matrix of a video stream, to the nearest quarter turn."""
        (a, b, _), (c, d, _), _ = matrix.reshape(3, 3).tolist()
        if abs(b) > abs(a):
            return cls(aspect, True, (c < 0, b < 0))
        return cls(aspect, False, (a < 0, d < 0))

    def size(self, stored: tuple[int, int]) -> tuple[int, int]:
        """Displayed size of a picture of `stored` size; pixels become square by their width."""
        height, width = stored[0], max(1, round(stored[1] * self.aspect))
        return (width, height) if self.transposed else (height, width)

    def show(self, image: np.ndarray) -> np.ndarray:
        """A stored `(h, w, ...)` image as displayed, of any type."""
        height, width = image.shape[:2]
        wide = max(1, round(width * self.aspect))
        if wide != width:
            method = cv2.INTER_LINEAR if wide > width else cv2.INTER_AREA
            image = cv2.resize(image, (wide, height), interpolation=method)
        if self.transposed:
            image = image.swapaxes(0, 1)
        x, y = (-1 if mirrored else 1 for mirrored in self.mirrored)
        return np.ascontiguousarray(image[::y, ::x])

    def store(self, image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
        """Invert `show`: return a displayed image in its stored orientation and `size`."""
        x, y = (-1 if mirrored else 1 for mirrored in self.mirrored)
        image = image[::y, ::x]
        image = np.ascontiguousarray(image.swapaxes(0, 1) if self.transposed else image)
        if image.shape[:2] == size:
            return image
        return cv2.resize(image, size[::-1], interpolation=cv2.INTER_CUBIC)


def opaque(image: np.ndarray) -> np.ndarray:
    """The colours of a picture `(h, w, 4)` with alpha, black where nothing of them is seen.

    What was cut out keeps colours that no player shows. Alpha that is 0 everywhere means nothing.

    >>> opaque(np.array([[[9, 9, 9, 0], [9, 9, 9, 1]]])).tolist()
    [[[0, 0, 0], [9, 9, 9]]]
    """
    colors, alpha = image[..., :3], image[..., 3:]
    return np.where(alpha > 0, colors, 0).astype(image.dtype) if alpha.any() else colors
