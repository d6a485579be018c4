"""What the parts of a flow need of one frame, computed once: features, smoothed images, windows."""

from functools import cached_property

import cv2
import numpy as np

__all__ = ["Frame", "matching_features"]

Size = tuple[int, int]

_SOFTNESS = 25.0  # grey levels squared: weaker edges do not separate in a guided filter
_BLUR = 0.6  # pixels, standard deviation before variational refinement
_USUAL = 20.0  # grey levels, root mean square, from which a picture is not pale
_CLEAN = 3.3  # grey levels: below, rich texture may be taken for noise
_OPPONENTS = np.array([[0.299, 0.587, 0.114], [0.45, 0, -0.45], [-0.225, 0.45, -0.225]])


class Frame:
    """An image and its parts that several steps of one flow share, computed on first use.

    It is not kept from one pair to the next: that saves less than a hundredth of the time.

    Args:
        image: `(h, w, 3)` uint8 RGB, which must not change afterwards.
    """

    def __init__(self, image: np.ndarray):
        self.image = image
        self.gray = cv2.cvtColor(image, cv2.COLOR_RGB2GRAY)
        self.size = self.gray.shape[1], self.gray.shape[0]
        self._guide = self.gray.astype(np.float32)
        self._smooth: dict[Size, np.ndarray] = {}

    @cached_property
    def contrast(self) -> float:
        """1 for a usual picture, down to 0.1 for one that is pale all over, as of cells.

        Smoothness of flow is weighted by it, or it would outweigh all that such a picture tells.
        """
        side = min(self.size) // 2 | 1  # uneven light is no contrast
        detail = cv2.norm(self.image, cv2.blur(self.image, (side, side))) / self.image.size**0.5
        return min(max(detail / _USUAL, 0.1), 1.0)

    @cached_property
    def noise(self) -> float:
        """Standard deviation of the noise in grey levels, from the evenest tenth of the picture.

        Source: Immerkaer, "Fast Noise Variance Estimation", CVIU 1996.
        """
        second = np.array([1, -2, 1], np.float32)
        finest = cv2.sepFilter2D(self._guide, -1, second, second / 6)
        blocks = cv2.resize(finest**2, (16, 16), interpolation=cv2.INTER_AREA)
        noisy = blocks[blocks > 1e-3]  # black borders and what is overexposed have none
        return float(np.sqrt(np.quantile(noisy, 0.1))) if noisy.size else 0.0

    @property
    def grain(self) -> float:
        """Noise over what a clean picture of this contrast may have: above 1 it is noisy."""
        return self.noise / (_CLEAN * self.contrast)

    def smooth(self, size: Size) -> np.ndarray:
        """The smoothed grey image in [0, 1], float32, at `size` (w, h)."""
        if self.size not in self._smooth:
            self._smooth[self.size] = cv2.GaussianBlur(self._guide / 255, (0, 0), _BLUR)
        if size not in self._smooth:
            level = cv2.resize(self._smooth[self.size], size, interpolation=cv2.INTER_AREA)
            self._smooth[size] = level
        return self._smooth[size]

    def colors(self, size: Size) -> list[np.ndarray]:
        """Brightness and two opponent colours, smoothed, at `size` (w, h); float32 grey levels."""
        return [cv2.resize(each, size, interpolation=cv2.INTER_AREA) for each in self._opponents]

    @cached_property
    def _opponents(self) -> list[np.ndarray]:
        channels = cv2.split(cv2.transform(self.image.astype(np.float32), _OPPONENTS))
        return [cv2.GaussianBlur(each, (0, 0), _BLUR) for each in channels]

    def guide(self, radius: int) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Grey levels, and their mean and softened variance in windows of `radius` (pixels).

        All `(h, w)` float32, as guided filters need them (He et al., TPAMI 2013).
        """
        box = 2 * radius + 1, 2 * radius + 1
        mean = cv2.blur(self._guide, box)
        return self._guide, mean, cv2.blur(self._guide**2, box) - mean**2 + _SOFTNESS


def matching_features(image: np.ndarray) -> np.ndarray:
    """Grey, red minus blue and the two gradients, `(h, w, 4)` uint8: bytes are fast to sample.

    Args:
        image: `(h, w, 3)` uint8 RGB.
    """
    gray = cv2.cvtColor(image, cv2.COLOR_RGB2GRAY)
    slopes = (cv2.Sobel(gray, cv2.CV_16S, *axes, ksize=3) // 4 for axes in ((1, 0), (0, 1)))
    red, _, blue = cv2.split(image.astype(np.int16))
    signed = [(red - blue) // 2, *slopes]
    return cv2.merge([gray, *(np.clip(v + 128, 0, 255).astype(np.uint8) for v in signed)])
