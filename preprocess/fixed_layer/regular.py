"""Estimate a fixed pattern that repeats, such as the honeycomb of a fiber bundle.

Such a pattern can be too strong for any motion to show through it. It is found without motion, as
the peaks in the spectrum of the mean frame.

Source: Winter et al., "Automatic Adaptive Enhancement for Images Obtained With Fiberscopic
Endoscopes", IEEE Transactions on Biomedical Engineering 2006.
"""

from collections.abc import Sequence

import cv2
import numpy as np
from scipy import fft, ndimage

__all__ = ["find_regular_pattern"]

MAX_PERIOD_PX = 20
"""Longest period of a pattern."""

CUTOFF = 0.7, 0.9
"""Frequencies, relative to its lowest, between which the mean frame turns from scene to pattern."""

MIN_PEAK_RATIO = 8.0
"""Factor by which a peak exceeds the median amplitude of the frequencies around it."""

MIN_CONSTANCY = 0.95
"""Amplitude of a peak in the mean frame, relative to that in single frames. Motion lowers it."""

MIN_POWER_FRACTION = 0.3
"""Fraction of the fine detail that the peaks must hold."""


def find_regular_pattern(images: Sequence[np.ndarray]) -> tuple[np.ndarray, np.ndarray] | None:
    """Return the gain to apply and then the offset to subtract, or None without a regular pattern.

    Args:
        images: (h, w, 3) uint8 samples of a video.

    Returns:
        Two (h, w, 3) float32 images. Only one has an effect: fibers and meshes attenuate the light,
        whereas interference adds to the signal.
    """
    grays = [cv2.cvtColor(image, cv2.COLOR_RGB2GRAY).astype(np.float32) for image in images]
    if (frequency := _find_lowest_peak(grays)) is None:
        return None

    mean = np.mean(images, axis=0, dtype=np.float32) + 1
    rows, columns = (np.arange(side) / (2 * side) for side in mean.shape[:2])
    # The cutoff is steep, so that the mean leaves no ghost of the scene below the peaks.
    passed = np.interp(np.hypot(rows[:, None], columns) / frequency, CUTOFF, (1, 0))[..., None]
    smooth = fft.idctn(passed * fft.dctn(mean, axes=(0, 1)), axes=(0, 1)).astype(np.float32)
    zero = np.zeros_like(mean)
    image = images[0]
    models = (smooth / mean, zero), (zero + 1, mean - smooth)
    return min(models, key=lambda m: np.median(np.abs(cv2.Laplacian(image * m[0] - m[1], -1))))


def _find_lowest_peak(grays: Sequence[np.ndarray]) -> float | None:
    """Return the lowest frequency, in cycles per pixel, of strong peaks that all images share."""
    height, width = grays[0].shape
    window = np.outer(np.hanning(height), np.hanning(width)).astype(np.float32)
    spectra = np.stack([fft.rfft2(window * (gray - gray.mean())) for gray in grays])
    shared = np.abs(spectra.mean(0))
    single = np.abs(spectra).mean(0)
    frequency = np.hypot(fft.fftfreq(height)[:, None], fft.rfftfreq(width))
    # Random stripes form a ridge along an axis, which is no peak.
    floor = np.maximum(*(ndimage.median_filter(single, size) for size in ((1, 15), (15, 1))))
    fine = frequency > 1 / MAX_PERIOD_PX
    peaks = fine & (shared > MIN_PEAK_RATIO * floor) & (shared > MIN_CONSTANCY * single)
    if np.square(shared[peaks]).sum() <= MIN_POWER_FRACTION * np.square(single[fine]).sum():
        return None
    return float(frequency[peaks & (shared > shared[peaks].max() / 4)].min())
