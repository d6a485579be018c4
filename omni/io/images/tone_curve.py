"""Choose the gray levels in which a clip is tracked.

Optical flow and the networks see 8 bits. A dark or low-contrast clip is therefore stretched. With
more bits, ranges of values that few pixels have are also compressed before the rounding, so that
one lamp cannot take the gray levels from everything else.

Values are those of `omni.io.images.levels.normalize`: 0 is displayed as black, and 1 as white.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

import numpy as np

from omni.io.images.levels import CLIPPED_PERCENT, Levels, normalize

__all__ = ["ToneCurve"]

MIN_CONTRAST_FRACTION = 0.5
"""Clips that span a smaller fraction of the displayed range are stretched."""

IGNORED_BLACK_LEVELS = 4
"""The darkest 8-bit levels are ignored, because letterbox bars can dominate the histogram."""

DARK_MEDIAN_FRACTION = 0.15
"""A clip is dark if its median is below this fraction of white."""

NUM_INTERVALS = 64
"""Number of intervals, with equally many pixels each, into which the values are divided."""

MAX_MEAN_WIDTH = 4.0
"""Mean width of these intervals, in median widths, beyond which the widest are compressed."""

MAX_NOISE_GRAY_LEVELS = 2.0
"""Noise at which the compression stops, because further gray levels would show nothing more."""

NUM_SAMPLED_ROWS = 128
"""Number of rows of a high-bit-depth frame that are examined, at least."""


@dataclass(frozen=True, eq=False)
class ToneCurve:
    """A piecewise linear map from values to gray levels. The default changes nothing.

    Attributes:
        knots: Ascending values.
        heights: Their brightness, from 0 to 1.
        lifts_shadows: Whether a square root follows, as for a night scene with bright lamps. This
            also equalizes the variance of photon noise (Anscombe transform).
        noise: Typical noise of the result in gray levels, if the clip has more than 8 bits.
    """

    knots: tuple[float, ...] = (0, 1)
    heights: tuple[float, ...] = (0, 1)
    lifts_shadows: bool = False
    noise: float | None = None

    @classmethod
    def estimate(cls, images: Iterable[np.ndarray], levels: Levels | None) -> ToneCurve:
        """Fit a curve to the processed region (h, w, 3) of sample frames, in native values."""
        counts = np.zeros(256, int)
        samples = []
        for image in images:
            if levels is None and image.dtype == np.uint8:
                counts += np.bincount(image.ravel(), minlength=256)
            else:
                samples.append(normalize(image[:: len(image) // NUM_SAMPLED_ROWS or 1], levels))
        return _fit_to_samples(np.array(samples)) if samples else _fit_to_histogram(counts)

    @classmethod
    def from_record(cls, record: dict[str, Any]) -> ToneCurve:
        """Invert `to_record`."""
        knots, heights = zip(*record["points"], strict=True)
        return cls(knots, heights, record["lifts_shadows"], record["noise"])

    def to_record(self) -> dict[str, Any]:
        """Describe the curve in JSON values."""
        points = np.c_[self.knots, self.heights].astype(float).tolist()
        return {"points": points, "lifts_shadows": self.lifts_shadows, "noise": self.noise}

    @property
    def is_identity(self) -> bool:
        """Whether the clip is tracked as it is displayed."""
        return self.knots == self.heights and not self.lifts_shadows

    def __call__(self, values: np.ndarray) -> np.ndarray:
        """Map values (...) to float32 gray levels from 0 to 255."""
        brightness = np.interp(values, self.knots, self.heights)
        return (255 * (np.sqrt(brightness) if self.lifts_shadows else brightness)).astype("f4")


def _fit_to_histogram(counts: np.ndarray) -> ToneCurve:
    """Return the curve for the histogram (256,) of an 8-bit clip."""
    cumulative = np.cumsum(counts * (np.arange(256) >= IGNORED_BLACK_LEVELS))
    limits = np.array([CLIPPED_PERCENT, 50, 100 - CLIPPED_PERCENT]) / 100 * cumulative[-1]
    black, median, white = (cumulative.searchsorted(limits) / 255).tolist()
    if white == black:
        return ToneCurve()
    if white - black >= MIN_CONTRAST_FRACTION:
        black = 0
        white = 1
    return ToneCurve(
        (black, white), (0, 1), median - black < DARK_MEDIAN_FRACTION * (white - black)
    )


def _fit_to_samples(values: np.ndarray) -> ToneCurve:
    """Return the curve for rows (T, h, w, 3) of a clip with more than 8 bits."""
    ends = np.percentile(values, [CLIPPED_PERCENT, 100 - CLIPPED_PERCENT], (1, 2, 3))
    black = ends[0].min()
    white = ends[1].max()
    if white == black:
        return ToneCurve()
    content = values[values > black]  # without letterbox bars
    inner = np.quantile(content, np.arange(1, NUM_INTERVALS) / NUM_INTERVALS)
    knots = np.unique(np.r_[black, inner.clip(max=white), white])
    widths = np.diff(knots)
    probe = values[:, ::8]
    allowed = max(
        MAX_MEAN_WIDTH * len(widths) * float(np.median(widths)),
        255 * _estimate_noise(probe) / MAX_NOISE_GRAY_LEVELS,
    )
    heights = knots - black
    shown = min(white, 1) - max(black, 0)
    if allowed < white - black:
        knots, heights = _compress(knots, content, allowed)
    elif shown >= max(MIN_CONTRAST_FRACTION, 0.9 * (white - black)):
        knots = np.arange(2)
        heights = np.arange(2)

    inputs = tuple(knots.tolist())
    outputs = tuple((heights / heights[-1]).tolist())
    is_dark = bool(np.interp(np.median(inner), inputs, outputs) < DARK_MEDIAN_FRACTION)
    curve = ToneCurve(inputs, outputs, is_dark)
    return ToneCurve(inputs, outputs, is_dark, _estimate_noise(curve(probe)))


def _compress(knots: np.ndarray, values: np.ndarray, total: float) -> tuple[np.ndarray, np.ndarray]:
    """Narrow the widest intervals between quantiles to a total; return new knots and heights."""
    # The last interval may hold a few beads as well as a far brighter lamp.
    octaves = np.median(knots) + total * np.outer([-1, 1], 2.0 ** np.arange(-3, 24)).ravel()
    knots = np.union1d(knots, octaves.clip(knots[0], knots[-1]))
    widths = np.diff(knots)
    is_empty = np.histogram(values, knots)[0] < 1e-4 * len(values)
    widths[is_empty] = widths[is_empty].clip(max=np.median(widths))
    limits = np.sort(widths)
    limit = np.interp(total, np.minimum(widths, limits[:, None]).sum(1), limits)
    return knots, np.r_[0, widths.clip(max=limit).cumsum()]


def _estimate_noise(rows: np.ndarray) -> float:
    """Return a robust standard deviation of the noise in rows (..., w, 3), where there is any."""
    detail = np.abs(np.diff(rows, 4, axis=-2))  # which has 70 times the variance of white noise
    return 1.48 * float(np.median(detail[detail > 0])) / 70**0.5 if detail.any() else 0
