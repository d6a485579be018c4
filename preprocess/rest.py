"""Test whether a plain area rests, before any step assumes so.

Static backgrounds, overlays, flat regions and static surfaces all yield to this test. If they are
assumed to move with the camera, it is given images in which they would rest.

The grain of such an area can be far weaker than the noise of a pixel. Its cross-correlation from
frame to frame is therefore summed over several frames, first in each window, and then over the
whole area. Noise averages out, and the area moves if a shift stands out against rest.

Edges say nothing here, because those of a belt stay in place while it runs. Nor does anything that
changes the coarse image, such as a shadow or a passing object.

Source: Meinhart et al., "A PIV Algorithm for Estimating Time-Averaged Velocity Fields", 2000.

Shapes: F frames of a series, N windows. Values are in gray levels, and lengths in pixels.
"""

import math
from collections.abc import Sequence

import cv2
import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from scipy import fft

from omni.geometry.labels import dilate_square, erode_square, measure_components
from omni.runtime.threads import locked_cache

__all__ = ["GRAIN_SIDE", "SERIES_PAIRS", "RestTest", "find_moving_grain"]

STRIDES = 1, 4, 16
"""Frame gaps that are compared. The longer ones reveal creep."""

SERIES_PAIRS = 8
"""Number of consecutive pairs of frames whose evidence is summed."""

WINDOW_SIDE = 32
"""Side of the windows, which overlap by half. Shifts of up to half of it are found."""

GRAIN_SIDE = 7
"""Side of the mean that is subtracted from an image to leave its grain."""

MAX_GRAIN = 3.0
"""Limit on the grain, so that a speck does not outweigh the area around it."""

EDGE_CONTRAST = 12.0
"""Contrast within three pixels, after denoising, at which a plain area ends."""

RIM = 3
"""Distance from an edge within which the grain includes it."""

MAX_COARSE_CHANGE = 0.3
"""Change of the coarse image from which something else, or other light, is on a pixel."""

COARSE_CHANGE_PER_GRAIN = 6.0
"""Further change that a moving texture explains, relative to its mean grain."""

MIN_FREQUENCY = 1 / 12
"""Cycles per pixel below which the grain is ignored, because soft shadows leave some."""

MIN_AREA = 200
"""Number of pixels that an area, or its part in a window, needs."""

MIN_SIGNIFICANCE = 24.0
"""Margin by which a shift must beat rest, in units of the noise's energy over the root of the
number of samples. Pure noise reaches about 10, because it is smoothed and there are many shifts."""

MIN_COVARIANCE = 0.002
"""That margin per pixel, in squared gray levels. Without noise, rounding would be significant."""


class RestTest:
    """Finds the plain areas of `(T, h, w, 3)` uint8 RGB `frames` whose grain moves, if enabled."""

    def __init__(self, frames: np.ndarray, is_enabled: bool = True):
        self.frames = frames
        self._is_enabled = is_enabled
        self._test_series = locked_cache(
            lambda series: find_moving_grain([frames[t] for t in series]), 4 * len(STRIDES)
        )

    def find_motion(self, t: int) -> np.ndarray:
        """Return the pixels `(h, w)` that are shown to move in the frames around frame `t`."""
        if not self._is_enabled:
            return np.zeros(self.frames.shape[1:3], bool)
        series = [self._choose_series(t, stride) for stride in STRIDES]
        return np.any([self._test_series(frames) for frames in series], 0)

    def _choose_series(self, t: int, stride: int) -> range:
        """Return the frames around `t`, which it shares with its neighbors."""
        count = len(self.frames)
        stride = max(1, min(stride, count - 1))
        span = SERIES_PAIRS * stride
        start = max(0, min(t - t % span, count - 1 - span))
        return range(start, min(start + span + 1, count), stride)


def find_moving_grain(images: Sequence[np.ndarray]) -> np.ndarray:
    """Return the pixels `(h, w)` of the plain areas whose grain moves along a series of frames."""
    moving = np.zeros(images[0].shape[:2], bool)
    if len(images) < 2:
        return moving
    grays = np.array(
        [cv2.cvtColor(image.astype(np.float32), cv2.COLOR_RGB2GRAY) for image in images]
    )
    coarse = np.array([cv2.blur(gray, (GRAIN_SIDE, GRAIN_SIDE)) for gray in grays])
    denoised = np.array([cv2.GaussianBlur(gray, (3, 3), 0) for gray in grays])

    change = coarse - _median(coarse)
    change -= np.median(change[:, ::8, ::8], (1, 2), keepdims=True)  # flicker
    grain = denoised - coarse
    side = WINDOW_SIDE // 2 + 1
    # The least amplitude nearby is not raised by the edge of a shadow.
    amplitude = cv2.erode(cv2.blur(_median(np.abs(grain)), (side, side)), np.ones((side, side)))
    tolerance = MAX_COARSE_CHANGE + COARSE_CHANGE_PER_GRAIN * amplitude
    is_calm = np.abs(change) < tolerance
    # The mask is the same in all frames, because its own motion would correlate too.
    is_usable = erode_square(is_calm.all(0), RIM)

    square = np.ones((3, 3), np.uint8)
    contrast = cv2.morphologyEx(_median(denoised), cv2.MORPH_GRADIENT, square)
    plain = erode_square((contrast < EDGE_CONTRAST) & (is_calm.mean(0) > 0.5), RIM)
    count, labels, boxes = measure_components(plain, connectivity=4)
    for label, (x, y, width, height, size) in enumerate(boxes.tolist()):
        if label and size >= MIN_AREA:  # which spares the test of many specks
            box = np.s_[y : y + height, x : x + width]
            area = labels[box] == label
            moving[box] |= area & _test_area(grain[:, *box], area & is_usable[box])
    return dilate_square(moving, RIM + 1)


def _test_area(grain: np.ndarray, usable: np.ndarray) -> np.ndarray:
    """Return the moving part (h, w) of an area's box, given its grain (F, h, w) at some pixels."""
    moving = np.zeros_like(usable)
    if usable.sum() < MIN_AREA:
        return moving
    grain = grain.clip(-MAX_GRAIN, MAX_GRAIN) * usable
    sizes = _cut_windows(usable).sum((-2, -1))
    cells = np.nonzero(sizes)
    sizes = sizes[cells]

    is_fine = np.hypot(fft.fftfreq(WINDOW_SIDE)[:, None], fft.rfftfreq(WINDOW_SIDE)) > MIN_FREQUENCY
    spectra = np.array([fft.rfft2(_cut_windows(image)[cells]) * is_fine for image in grain])
    correlation = fft.irfft2((spectra[1:] * spectra[:-1].conj()).mean(0)).reshape(len(sizes), -1)
    energy = fft.irfft2(np.square(np.abs(spectra)).mean(0))[:, 0, 0]

    def beats_rest(windows: np.ndarray, num_pixels: int) -> bool:
        """Return whether the correlations of some windows together peak clearly off shift 0."""
        total = correlation[windows].sum(0)
        noise = energy[windows].sum() - total.max()
        chance = MIN_SIGNIFICANCE * noise / math.sqrt(num_pixels * (len(grain) - 1))
        return bool(total.max() - total[0] > max(chance, MIN_COVARIANCE * sizes[windows].sum()))

    resting = []
    for k, (y, x) in enumerate(np.transpose(cells) * (WINDOW_SIDE // 2)):
        if sizes[k] >= MIN_AREA and beats_rest(np.array([k]), sizes[k]):
            moving[y : y + WINDOW_SIDE, x : x + WINDOW_SIDE] = True
        else:
            resting.append(k)
    # The windows that have shown motion must not speak for those that rest beside them.
    remaining = int(np.count_nonzero(usable & ~moving))
    return moving | (remaining < MIN_AREA or beats_rest(np.array(resting), remaining))


def _cut_windows(image: np.ndarray) -> np.ndarray:
    """Return the windows (r, c, side, side) that cover an image (h, w), padded with zeros."""
    step = WINDOW_SIDE // 2
    padded = np.pad(image, [(0, max(WINDOW_SIDE - side, -side % step)) for side in image.shape])
    return sliding_window_view(padded, (WINDOW_SIDE, WINDOW_SIDE))[::step, ::step]


def _median(images: np.ndarray) -> np.ndarray:
    """Return the median (h, w) of the first, the middle and the last of images (F, h, w)."""
    first, middle, last = images[[0, len(images) // 2, -1]]
    return np.maximum(np.minimum(first, middle), np.minimum(np.maximum(first, middle), last))
