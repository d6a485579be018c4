"""Compare frames with the background that the other frames show at the same place.

The frames are aligned by the camera's motion. Their median, without the labeled objects, is the
*plate*. It is known only where they agree, so parallax, water and foliage leave gaps in it, and a
camera that travels has none.

Shapes: T frames, S of them sampled. Colors are in gray levels.
"""

from typing import NamedTuple

import cv2
import numpy as np

from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import tolerance_scale
from omni.geometry.labels import dilate_square, erode_square
from omni.geometry.subsampling import evenly_spaced_indices

__all__ = ["Comparison", "Plate"]

NUM_SAMPLES = 11
"""Number of frames from which a plate is made."""

MIN_SAMPLES = 3
"""Number of them that must show a pixel."""

OBJECT_MARGIN_PX = 2
"""Distance beyond a mask that may still show its object, at a 256 px short side."""

MAX_SPREAD = 8.0
"""Median deviation of the samples from the plate, beyond which it is unknown."""

MIN_AGREEING_FRACTION = 0.75
"""Part of the background in which the first and the last frame must agree, for there to be a plate.
"""

NOISE = 5.0
"""Difference from the plate that is none, in addition to `SPREAD_FACTOR` times the deviation."""

SPREAD_FACTOR = 2.0
"""See `NOISE`."""

CHANGE_FACTOR = 1.5
"""Multiple of that difference from which a pixel has changed."""

MAX_LIGHT_FACTOR = 4.0
"""Largest factor by which a shadow or a light changes a color."""

MAX_TINT = 0.08
"""Part of its brightness by which they change a single channel more."""


class Comparison(NamedTuple):
    """A frame against its background. Where that is unknown, all masks (h, w) are false.

    Attributes:
        plate: (h, w, 3) float32 background, aligned with the frame.
        is_shown: The frame shows the background at and around the pixel.
        is_changed: It shows something else, or other light.
        is_covered: Light does not explain that change.
    """

    plate: np.ndarray
    is_shown: np.ndarray
    is_changed: np.ndarray
    is_covered: np.ndarray


class Plate:
    """The background of some frames of one shot, in the view of the middle one.

    Args:
        video: (T, h, w, 3) uint8 RGB frames.
        labels: (T, h, w) labels, which are 0 on the background.
        camera: Motion of the camera in the video.
        frames: Ascending indices of the frames.

    Attributes:
        exists: Whether the camera's motion aligns the background.
    """

    def __init__(
        self, video: np.ndarray, labels: np.ndarray, camera: GlobalAffineMotion, frames: list[int]
    ):
        self._video = video
        self._size = video.shape[1], video.shape[2]
        self._maps = camera.maps_to(frames[len(frames) // 2], (0, 0), self._size)
        margin = round(OBJECT_MARGIN_PX * tolerance_scale(self._size))

        def align(t: int) -> np.ndarray:
            """Return a frame (h, w, 3) in the plate's view, with NaN where it has no background."""
            image = _denoise(video[t])
            image[dilate_square(labels[t] > 0, margin)] = np.nan
            return self._warp(image, t)

        first, last = align(frames[0]), align(frames[-1])
        difference = _compare(_match_exposure(first, last), last)
        is_shared = np.isfinite(difference)
        agreeing = np.count_nonzero(difference < 2 * MAX_SPREAD)
        self.exists = len(frames) >= MIN_SAMPLES and bool(
            agreeing > MIN_AGREEING_FRACTION * max(is_shared.sum(), is_shared.size / 2)
        )
        if self.exists:
            sampled = (frames[k] for k in evenly_spaced_indices(len(frames), NUM_SAMPLES))
            samples = np.array([_match_exposure(align(t), last) for t in sampled])
            colors = _median(samples)
            spread = _median(np.array([_compare(sample, colors) for sample in samples]))
            is_known = (spread < MAX_SPREAD) & (np.isfinite(samples[..., 0]).sum(0) >= MIN_SAMPLES)
            tolerance = np.where(is_known, NOISE + SPREAD_FACTOR * spread, np.nan)
            self._layers = np.dstack([colors, tolerance])

    def compare(self, t: int) -> Comparison:
        """Compare one of the frames with the plate, which must exist."""
        layers = self._warp(self._layers, t, cv2.WARP_INVERSE_MAP)
        image = _denoise(self._video[t])
        plate, tolerance = _match_exposure(layers[..., :3], image), layers[..., 3]
        difference = _compare(image, plate)
        is_changed = difference > CHANGE_FACTOR * tolerance

        brightness = cv2.cvtColor(image, cv2.COLOR_RGB2GRAY)
        light = (brightness + 1) / (cv2.cvtColor(plate, cv2.COLOR_RGB2GRAY) + 1)
        relit = plate * light.clip(1 / MAX_LIGHT_FACTOR, MAX_LIGHT_FACTOR)[..., None]
        is_covered = is_changed & (_compare(image, relit) > NOISE + MAX_TINT * brightness)
        return Comparison(plate, erode_square(difference < tolerance, 1), is_changed, is_covered)

    def _warp(self, image: np.ndarray, t: int, flags: int = 0) -> np.ndarray:
        """Warp an image (h, w, C) from a frame to the plate, or back, with NaN outside."""
        matrix = self._maps[t].copy()
        matrix[:, 2] += matrix[:, :2].sum(1) / 2 - 0.5  # OpenCV's first pixel is at 0
        flags |= cv2.INTER_LINEAR
        return cv2.warpAffine(image, matrix, self._size[::-1], None, flags, 0, (np.nan,) * 4)


def _denoise(image: np.ndarray) -> np.ndarray:
    """Blur a uint8 image, which also hides the blur of interpolation, and return it as float32."""
    return cv2.GaussianBlur(np.asarray(image, np.float32), (3, 3), 0)


def _compare(first: np.ndarray, second: np.ndarray) -> np.ndarray:
    """Return the largest difference (h, w) between the channels of two images, which may be NaN."""
    red, green, blue = cv2.split(np.abs(first - second))
    return np.maximum(np.maximum(red, green), blue)


def _match_exposure(image: np.ndarray, reference: np.ndarray) -> np.ndarray:
    """Scale the channels of an image (h, w, 3) to those of a reference. Both may have NaN."""
    ratios = ((reference[::8, ::8] + 1) / (image[::8, ::8] + 1)).reshape(-1, 3)
    ratios = ratios[np.isfinite(ratios[:, 0])]
    return image * np.median(ratios, 0) if len(ratios) else image.copy()


def _median(samples: np.ndarray) -> np.ndarray:
    """Return the median (...) of the samples (S, ...) that are not NaN, faster than `nanmedian`."""
    count = np.isfinite(samples).sum(0, keepdims=True)
    return np.take_along_axis(np.sort(samples, 0), count // 2, 0)[0]
