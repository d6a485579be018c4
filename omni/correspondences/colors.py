"""Compare the colors along the possible paths of a point with the patch at which it starts.

Shapes: N points, K paths, T frames, M compared frames, P samples of a patch. Positions are in
processing pixels, and colors in 8-bit gray levels.
"""

from dataclasses import dataclass
from typing import Self

import cv2
import numpy as np
from scipy.special import softmax

from omni.correspondences.flow.graph import RELIABLE_ERROR_PX, FlowGraph
from omni.correspondences.interface import FrameQueries
from omni.geometry.bilinear import sample_color, sample_colors
from omni.geometry.coords import inside, pixel_centers, tolerance_scale
from omni.runtime.kernels import as_input, inline_kernel, kernel

__all__ = ["ColorModel", "estimate_noise", "sample_query_patches"]

MISALIGNMENT_PX = 0.5
"""Misalignment whose color error is part of a frame's noise level."""

CONTRAST_FRACTION = 0.1
"""Fraction of a frame's standard deviation in its noise level, for changes of illumination."""

NOISE_STRIDE = 4
"""Spacing of the rows and columns from which the noise level is estimated."""

PATCH_OFFSETS_PX = np.array([(0, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)], np.float32)
"""Samples (P, 2) of the patch that tells surfaces apart, at a 256 px short side."""

SUPPORT_ERROR = 1.0
"""Difference from the center, in noise levels, at which a sample has weight 1/e. At an outline or
on a thin structure, such a sample lies on another surface."""

MAX_COLOR_ERROR = 5.0
"""Error of a sample, in noise levels, beyond which it is simply wrong or occluded."""

MAX_SHADOW = 2.0
"""Largest factor by which a shadow changes the brightness of a patch."""

SHADOW_ERROR = 0.5
"""Error that assuming a shadow costs, in noise levels."""

SHADED_WEIGHT = 1.5
"""Weight of the error that remains after a patch is corrected for a shadow."""

WIDE_OFFSETS_PX = 15 / 7 * (pixel_centers((7, 7)).reshape(-1, 2) - 3.5)
"""Samples of the patch that resolves fractions of a pixel. Their fractional parts are evenly
spread, because interpolation smooths noise, which would otherwise favor positions between pixels.
"""

EXPOSURE_POINTS_PER_SIDE = 24
"""Size of the grid whose colors show the change of exposure from frame to frame."""

MIN_EXPOSURE_FRACTION = 0.4
"""Fraction of the exposure grid whose flow must be reliable, or else a shorter flow is used."""


@dataclass(frozen=True)
class ColorModel:
    """A video with the statistics that make the colors of its frames comparable.

    Attributes:
        video: (T, h, w, 3) uint8 frames, of which a comparison reads only those that it names.
        gain: (T, 3) exposure of each channel, relative to the first frame.
        noise: (T,) result of `estimate_noise` in gray levels.
    """

    video: np.ndarray
    gain: np.ndarray
    noise: np.ndarray

    @classmethod
    def measure(cls, video: np.ndarray, graph: FlowGraph) -> Self:
        """Measure the exposure and noise of uint8 frames (T, h, w, 3), given their flows."""
        gain = _estimate_gain(video, graph)
        noise = np.array([255 * estimate_noise(frame) for frame in video], np.float32)
        return cls(video, gain, noise)

    def compare(self, queries: FrameQueries, paths: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Return the errors (N, K, M), in noise levels, of paths (N, K, M, 2) in frames (M,)."""
        offsets = np.float32(tolerance_scale(self.video.shape[1:3])) * PATCH_OFFSETS_PX
        templates = self._cut_templates(queries, offsets)
        # The noise level, at the exposure of the templates.
        unit = (
            SUPPORT_ERROR * self.noise[queries.frames, None, None] / self.gain[queries.frames, None]
        )
        center = templates[:, :1]
        difference = np.abs((templates - center) / unit).mean(2)
        support = softmax(-difference, axis=1)

        errors = np.empty(paths.shape[:3], np.float32)
        paths = as_input(paths, np.float32)
        for column, t in enumerate(times.tolist()):
            frame = as_input(self.video[t]), self.gain[t], self.noise[t]
            _fill_errors(*frame, templates, support, offsets, paths, column, errors)
        return errors

    def measure_misalignment(
        self, queries: FrameQueries, xy: np.ndarray, compared: np.ndarray
    ) -> np.ndarray:
        """Return the variance (N, T) of the difference between wide patches and the query's patch.

        It is measured at the positions (N, T, 2) that the mask `compared` selects, and 0 elsewhere.
        """
        variance = np.zeros(compared.shape, np.float32)
        templates = self._cut_templates(queries, WIDE_OFFSETS_PX)
        xy = as_input(xy, np.float32)
        compared = as_input(compared)
        for t in np.flatnonzero(compared.any(0)).tolist():
            frame = as_input(self.video[t]), self.gain[t]
            _fill_variances(*frame, templates, WIDE_OFFSETS_PX, xy, compared, t, variance)
        return variance

    def _cut_templates(self, queries: FrameQueries, offsets: np.ndarray) -> np.ndarray:
        """Return the patches (N, P, 3) of queries at the exposure of the first frame."""
        return sample_query_patches(self.video, queries, offsets) / self.gain[queries.frames, None]


def sample_query_patches(
    video: np.ndarray, queries: FrameQueries, offsets: np.ndarray
) -> np.ndarray:
    """Return the float32 colors (N, P, 3) at offsets (P, 2) from queries in a uint8 video."""
    colors = np.empty((len(queries), len(offsets), 3), np.float32)
    for t in np.unique(queries.frames):
        rows = queries.frames == t
        colors[rows] = sample_colors(video[t], queries.xy[rows], offsets)
    return colors


def estimate_noise(frame: np.ndarray) -> float:
    """Return the unit of the color errors of a uint8 frame, as a fraction of white."""
    rows = np.ascontiguousarray(frame[::NOISE_STRIDE])
    columns = np.ascontiguousarray(cv2.transpose(frame)[::NOISE_STRIDE])
    gradients = [
        cv2.norm(lines[:, 1:], lines[:, :-1], cv2.NORM_L1) / lines.size for lines in (rows, columns)
    ]
    _, deviation = cv2.meanStdDev(rows.reshape(1, -1))
    gray_levels = MISALIGNMENT_PX * np.mean(gradients) + CONTRAST_FRACTION * deviation.item()
    return max(float(gray_levels), 1.0) / 255  # at least the quantization


def _estimate_gain(video: np.ndarray, graph: FlowGraph) -> np.ndarray:
    """Return the exposure (T, 3) of each channel, relative to the first frame.

    Colors are compared along the flow, so that a bright object that enters is no change.
    """
    stride = max(1, min(graph.size) // EXPOSURE_POINTS_PER_SIDE)
    grid = pixel_centers(graph.size, stride).reshape(-1, 2)
    gain = np.ones((len(video), 3), np.float32)
    for t in range(1, len(video)):
        gain[t] = gain[t - 1]
        # The longest reliable flow drifts least.
        sources = [t - gap for gap in reversed(graph.gaps) if graph.has_pair(t, t - gap)]
        for source in sources:
            moved, error = graph.advect(t, source, grid)
            reliable = (error < RELIABLE_ERROR_PX) & inside(moved, graph.size)
            is_enough = reliable.mean() > MIN_EXPOSURE_FRACTION
            if is_enough or source == t - 1:
                used = reliable | ~is_enough  # the last resort is all points of the adjacent frame
                before = sample_colors(video[source], moved[used], PATCH_OFFSETS_PX).mean(1)
                after = sample_colors(video[t], grid[used], PATCH_OFFSETS_PX).mean(1)
                gain[t] = gain[source] * np.median((after + 1) / (before + 1), axis=0)
                break
    return gain


@kernel
def _fill_errors(
    image: np.ndarray,
    gain: np.ndarray,
    noise: float,
    templates: np.ndarray,
    support: np.ndarray,
    offsets: np.ndarray,
    paths: np.ndarray,
    m: int,
    errors: np.ndarray,
) -> None:
    """Fill the frame `m` of `ColorModel.compare`, given the weights `support` (N, P) of samples."""
    expected = np.empty((len(offsets), 3), np.float32)
    seen = np.empty_like(expected)
    for n in range(paths.shape[0]):
        for p in range(len(offsets)):
            for c in range(3):
                expected[p, c] = min(gain[c] * templates[n, p, c], 255)
        weight = support[n]
        brightness = _measure_brightness(expected, weight)
        for k in range(paths.shape[1]):
            for p in range(len(offsets)):
                x = paths[n, k, m, 0] + offsets[p, 0]
                y = paths[n, k, m, 1] + offsets[p, 1]
                seen[p, 0], seen[p, 1], seen[p, 2] = sample_color(image, x, y)
            error = _measure_error(seen, expected, weight, 1.0, noise)
            if error > SHADOW_ERROR:  # otherwise, assuming a shadow cannot lower it
                light = _measure_brightness(seen, weight) / brightness
                light = min(max(light, 1 / MAX_SHADOW), MAX_SHADOW)
                shaded_error = _measure_error(seen, expected, weight, light, noise)
                error = min(error, SHADOW_ERROR + SHADED_WEIGHT * shaded_error)
            errors[n, k, m] = error


@inline_kernel
def _measure_brightness(colors: np.ndarray, weight: np.ndarray) -> float:
    """Return the weighted sum of the colors (P, 3) of a patch."""
    total = 1.0  # keeps the ratio to a black patch finite
    for p in range(len(colors)):
        total += weight[p] * (colors[p, 0] + colors[p, 1] + colors[p, 2])
    return total


@inline_kernel
def _measure_error(
    seen: np.ndarray, expected: np.ndarray, weight: np.ndarray, light: float, noise: float
) -> float:
    """Return the weighted error of a patch (P, 3), given a factor on its expected colors."""
    total = 0.0
    for p in range(len(seen)):
        error = 0.0
        for c in range(3):
            error += abs(seen[p, c] - light * expected[p, c])
        total += weight[p] * min(error, 3 * noise * MAX_COLOR_ERROR)
    return total / (3 * noise)


@kernel
def _fill_variances(
    image: np.ndarray,
    gain: np.ndarray,
    templates: np.ndarray,
    offsets: np.ndarray,
    xy: np.ndarray,
    compared: np.ndarray,
    t: int,
    variance: np.ndarray,
) -> None:
    """Fill the frame `t` of `ColorModel.measure_misalignment`."""
    for n in range(len(xy)):
        if not compared[n, t]:
            continue
        x = xy[n, t, 0]
        y = xy[n, t, 1]
        total = 0.0
        squares = 0.0
        for p in range(len(offsets)):
            color = sample_color(image, x + offsets[p, 0], y + offsets[p, 1])
            error = 0.0
            for c in range(3):
                error += color[c] - gain[c] * templates[n, p, c]
            total += error
            squares += error * error
        # Dividing by 3 squared turns the sum of the channels into their mean.
        variance[n, t] = (squares / len(offsets) - (total / len(offsets)) ** 2) / 9
