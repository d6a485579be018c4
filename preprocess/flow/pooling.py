"""Give noisy frames the motion of their whole region, where that explains them as well as flow.

With a few photons per pixel, as in two-photon microscopy, the flow of a patch follows the noise.
All pixels together still measure an affine motion precisely. Flow stays wherever it matches the
images clearly better than that, as on an object that moves on its own.

Source: Evangelidis and Psarakis, "Parametric Image Alignment Using Enhanced Correlation Coefficient
Maximization", 2008.

Values are in gray levels, and lengths in pixels of the given images.
"""

from functools import partial

import cv2
import numpy as np

from omni.geometry.coords import length
from omni.geometry.labels import dilate_square
from omni.preprocess.flow.variational import fit_affine_motion, select_affine_samples
from omni.preprocess.flow.warp import estimate_rough_flow, pixel_grid, sample
from omni.preprocess.rest import GRAIN_SIDE
from omni.runtime.threads import locked_cache

__all__ = ["NoisyFrames"]

MIN_NOISE = 12.0
"""Median difference between the fine detail of adjacent frames, along their flow, from which they
are noisy. Fast or blurred footage, which flow fails to match, has up to half of that."""

MIN_SCATTER_PX = 0.5
"""Median distance of the flow from the motion of its region, below which it needs no pooling."""

BLUR_SIGMA_PX = 3.0
"""Blur of the images that are compared, which leaves little of the noise that flow can follow."""

WINDOW_SIDE = 33
"""Side of the windows in which they are compared."""

MAX_ERROR_RATIO = 2.0
"""Squared error of the region's motion, relative to that of the flow. Following the noise lowers
the latter by less."""

MIN_CORRELATION = 0.3
"""Correlation that the aligned, blurred images need. Noise alone reaches about 0.1."""

MIN_REGION_FRACTION = 0.5
"""Part of the frame that must move together."""

_STOP = cv2.TERM_CRITERIA_COUNT | cv2.TERM_CRITERIA_EPS, 20, 1e-4


class NoisyFrames:
    """Pools the flow between those of `(T, h, w, 3)` uint8 RGB `frames` that are noisy."""

    def __init__(self, frames: np.ndarray):
        self._frames = frames
        self._is_noisy = locked_cache(partial(_is_noisy, frames), len(frames))

    def denoise(self, t: int) -> np.ndarray:
        """Return a frame (h, w, 3), blurred if it is noisy."""
        frame = np.asarray(self._frames[t])
        return cv2.GaussianBlur(frame, (0, 0), BLUR_SIGMA_PX) if self._is_noisy(t) else frame

    def pool(self, source: int, target: int, flow: np.ndarray) -> np.ndarray:
        """Return the flow (h, w, 2) between two frames, unchanged unless both are noisy."""
        if not (self._is_noisy(source) and self._is_noisy(target)):
            return flow
        return _pool(_to_gray(self._frames[source]), _to_gray(self._frames[target]), flow)


def _is_noisy(frames: np.ndarray, t: int) -> bool:
    """Return whether no motion makes a frame resemble either of its neighbors."""
    source = _to_gray(frames[t])
    if min(source.shape) < WINDOW_SIDE:  # too small to pool, and for OpenCV's DIS
        return False
    for other in {max(t - 1, 0), min(t + 1, len(frames) - 1)} - {t}:
        target = _to_gray(frames[other])
        if _measure_noise(source, target) < MIN_NOISE:  # which spares a static camera the flow
            return False
        if _measure_noise(source, sample(target, estimate_rough_flow(source, target))) < MIN_NOISE:
            return False
    return True


def _measure_noise(first: np.ndarray, second: np.ndarray) -> float:
    """Return the median difference of the fine detail of two uint8 images (h, w)."""
    difference = first.astype(np.float32) - second
    detail = difference - cv2.blur(difference, (GRAIN_SIDE, GRAIN_SIDE))
    return float(np.median(np.abs(detail[::4, ::4])))


def _pool(source: np.ndarray, target: np.ndarray, flow: np.ndarray) -> np.ndarray:
    """Replace the flow (h, w, 2) between two uint8 images (h, w) where it only follows noise."""
    source, target = (
        cv2.GaussianBlur(image.astype(np.float32), (0, 0), BLUR_SIGMA_PX)
        for image in (source, target)
    )
    target = target + (source.mean() - target.mean())
    size = source.shape
    grid = pixel_grid(size)

    def measure_error(motion: np.ndarray) -> np.ndarray:
        return cv2.blur(np.square(source - sample(target, motion)), (WINDOW_SIDE, WINDOW_SIDE))

    limit = MAX_ERROR_RATIO * measure_error(flow)

    def find_region(motion: np.ndarray) -> np.ndarray:
        return ~dilate_square(measure_error(motion) > limit, WINDOW_SIDE // 4)

    # What moves on its own must not pull the alignment, whose mask lies in the target.
    matrix = fit_affine_motion(flow[select_affine_samples(size)], size).astype(np.float32)
    start = cv2.transform(grid, matrix) - grid
    mask = sample(find_region(start).view(np.uint8), -start)
    try:
        correlation, aligned = cv2.findTransformECC(
            source, target, matrix, cv2.MOTION_AFFINE, _STOP, mask
        )
    except cv2.error:  # the images have nothing in common
        return flow

    pooled = cv2.transform(grid, aligned) - grid
    in_region = find_region(pooled)
    if correlation < MIN_CORRELATION or in_region.mean() < MIN_REGION_FRACTION:
        return flow
    if np.median(length(flow - pooled)[in_region]) < MIN_SCATTER_PX:
        return flow
    return np.where(in_region[..., None], pooled, flow)


def _to_gray(image: np.ndarray) -> np.ndarray:
    return cv2.cvtColor(np.asarray(image), cv2.COLOR_RGB2GRAY)
