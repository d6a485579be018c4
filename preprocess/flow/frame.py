"""Image statistics and filtered images shared by the steps of flow estimation."""

from functools import cached_property

import cv2
import numpy as np

__all__ = ["Frame", "Size", "compute_gradients", "matching_features"]

Size = tuple[int, int]

BLUR_SIGMA_PX = 0.6
"""Presmoothing for variational refinement."""

_NORMAL_CONTRAST_GRAY_LEVELS = 20.0
"""RMS contrast that counts as full contrast."""

_MAX_CLEAN_NOISE_GRAY_LEVELS = 3.3
"""Noise estimate up to which a frame counts as clean, since fine texture may be its cause."""

_MAX_NOISE_FACTOR = 4.0
"""Limit on `Frame.noise_factor`. Fine texture is unreliable in noisy images, and absent in soft
objects such as cells."""

RGB_TO_OPPONENT = np.array([[0.299, 0.587, 0.114], [0.45, 0, -0.45], [-0.225, 0.45, -0.225]])
"""Matrix that converts RGB to luma, red-blue and green-magenta channels."""


class Frame:
    """An image with lazily computed derived data.

    Instances are not reused between frame pairs, because that would save less than 1% of the time.

    Args:
        image: `(h, w, 3)` uint8 RGB image, which must not be modified afterward.
    """

    def __init__(self, image: np.ndarray):
        self.image = image
        self.gray = cv2.cvtColor(image, cv2.COLOR_RGB2GRAY)
        self.size = self.gray.shape[1], self.gray.shape[0]
        self._guide = self.gray.astype(np.float32)

    def crop(self, start: np.ndarray, stop: np.ndarray) -> Frame:
        """Return the part between two corners (x, y), with the contrast and noise of the whole."""
        part = Frame(self.image[start[1] : stop[1], start[0] : stop[0]].copy())
        part.contrast = self.contrast
        part.noise = self.noise
        return part

    @cached_property
    def contrast(self) -> float:
        """Relative contrast, from 0.1 (faint images, as in microscopy) to 1 (normal images).

        It scales the smoothness term, which would otherwise dominate the data term in faint images.
        """
        side = min(self.size) // 2 | 1  # subtract a wide blur to ignore uneven illumination
        detail = cv2.norm(self.image, cv2.blur(self.image, (side, side))) / self.image.size**0.5
        return min(max(detail / _NORMAL_CONTRAST_GRAY_LEVELS, 0.1), 1.0)

    @cached_property
    def noise(self) -> float:
        """Noise standard deviation in gray levels, estimated from the smoothest 10% of the image.

        Source: Immerkaer, "Fast Noise Variance Estimation", CVIU 1996.
        """
        second_derivative = np.array([1, -2, 1], np.float32)
        high_pass = cv2.sepFilter2D(self._guide, -1, second_derivative, second_derivative / 6)
        blocks = cv2.resize(high_pass**2, (16, 16), interpolation=cv2.INTER_AREA)
        noisy = blocks[blocks > 1e-3]  # skip black borders and overexposed areas
        return float(np.sqrt(np.quantile(noisy, 0.1))) if noisy.size else 0.0

    @property
    def noise_factor(self) -> float:
        """Scale of the noise-dependent parameters, which is 1 for a clean image."""
        ratio = self.noise / (_MAX_CLEAN_NOISE_GRAY_LEVELS * self.contrast)
        return min(max(ratio, 1) ** 2, _MAX_NOISE_FACTOR)

    @cached_property
    def features(self) -> np.ndarray:
        """Its `matching_features` (h, w, 4)."""
        return matching_features(self.image)

    def smoothed_gray(self, size: Size) -> np.ndarray:
        """Return the blurred float32 grayscale image in [0, 1], resized to `size` (w, h)."""
        return cv2.resize(self._smoothed, size, interpolation=cv2.INTER_AREA)

    def opponent_colors(self, size: Size) -> np.ndarray:
        """Return blurred luma and two opponent colors (h, w, 3) at `size` (w, h), as float32."""
        return cv2.resize(self._opponents, size, interpolation=cv2.INTER_AREA)

    @cached_property
    def _smoothed(self) -> np.ndarray:
        return cv2.GaussianBlur(self._guide / 255, (0, 0), BLUR_SIGMA_PX)

    @cached_property
    def _opponents(self) -> np.ndarray:
        colors = cv2.transform(self.image.astype(np.float32), RGB_TO_OPPONENT)
        return cv2.GaussianBlur(colors, (0, 0), BLUR_SIGMA_PX)


def compute_gradients(image: np.ndarray) -> np.ndarray:
    """Return the float32 gradients `(h, w, 2 C)` of C channels, in gray levels per pixel."""
    return np.dstack([cv2.Sobel(image, cv2.CV_32F, *xy, scale=1 / 8) for xy in ((1, 0), (0, 1))])


def matching_features(image: np.ndarray) -> np.ndarray:
    """Compute `(h, w, 4)` features: gray, red minus blue, and the x and y gradients.

    They are stored as uint8 for fast sampling, with signed channels offset by 128.

    Args:
        image: `(h, w, 3)` uint8 RGB image.
    """
    gray = cv2.cvtColor(image, cv2.COLOR_RGB2GRAY)
    gradients = (cv2.Sobel(gray, cv2.CV_16S, *axes, ksize=3) // 4 for axes in ((1, 0), (0, 1)))
    red, _, blue = cv2.split(image.astype(np.int16))
    signed = [(red - blue) // 2, *gradients]
    return cv2.merge([gray, *(np.clip(v + 128, 0, 255).astype(np.uint8) for v in signed)])
