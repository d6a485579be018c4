"""Decide whether a fixed layer and a moving scene explain a video better than one layer does.

Static ground under moving light or haze also keeps its fine detail in place while the coarse image
moves. Three things tell it from a layer that should be removed:

- Ground has coarse structure too, which the motion leaves unexplained.
- Ground with nothing but grain, such as sand, is brighter where the light is. The offsets of a
  sensor are not. Its gains are, but they come with offsets of whole rows or columns. Dots and wires
  are too, but they are sparse or regular.
- So are tiles. But light has one color, whereas a scene has many, unless the video is gray.
"""

from collections.abc import Sequence
from enum import Enum, auto
from typing import NamedTuple

import cv2
import numpy as np
from scipy import fft

from omni.geometry.coords import inside, length
from omni.io.video.source import VideoSource
from omni.preprocess.fixed_layer.samples import (
    BLUR_SIGMA_PX,
    DETECTION_SIDE_PX,
    blur,
    estimate_coarse_flow,
    extract_detail,
    read_samples,
    remove_specks,
    to_gray,
)
from omni.preprocess.flow.variational import fit_affine_flow
from omni.preprocess.flow.warp import pixel_grid, sample
from omni.runtime.threads import map_in_order

__all__ = ["Layers", "detect_layers", "estimate_scene_flow"]

WINDOW_PX = 25
"""Side of the windows in which frames are compared."""

MIN_MOTION_PX = 3.0
"""Displacement from which the scene is told from a fixed layer."""

MIN_MOVING_FRACTION = 0.25
"""Part of a frame that must move so far, for a pair to count."""

COARSE_SIGMAS_PX = 4.0, 9.0
"""Blurs whose difference is the coarse structure."""

BLACK_OFFSET_GRAY_LEVELS = 10.0
"""Added to the brightness before its logarithm is taken, which would amplify the noise of black."""

MIN_FIXED_FRACTION = 0.25
"""Part of the energy of the fine detail that must stay in place."""

MAX_UNEXPLAINED_CHANGE = 0.85
"""Part of the change of the coarse structure that the motion may leave, as an amplitude."""

MAX_COARSE_RATIO = 0.6
"""Unexplained change of the coarse structure, divided by the amplitude of the fixed detail. Ground
under moving light has about 1, and a pattern less than 0.5."""

MAX_MODULATION = 0.15
"""Part of a relative change of brightness by which the detail of an additive pattern changes."""

MIN_SPARSE_KURTOSIS = 6.0
"""Kurtosis from which the fixed detail consists of separate dots or lines. Grain has 3."""

MIN_REPETITION = 0.3
"""Correlation with a shifted copy of itself from which it is regular."""

MIN_PERIOD_PX = 3
"""Shift up to which any detail may correlate with itself."""

MIN_STRIPE_RATIO = 6.0
"""Energy of the detail that whole rows or columns share, relative to what grain has by chance."""

MIN_SATURATION_GRAY_LEVELS = 3.0
"""Mean difference between the channels from which a video has color."""

MAX_HUE_CHANGE = 0.11
"""Change of the colors that one light leaves unexplained, relative to that which it explains.
Compression causes up to about 0.08."""

MAX_DOUBTFUL_HUE_CHANGE = 0.22
"""That change in the most strongly compressed footage."""


class Layers(Enum):
    """Whether something stays in place in the image while the scene moves."""

    ONE = auto()
    """Nothing stays in place while the rest moves."""

    DOUBTFUL = auto()
    """Something does, but it may be the scene itself, under moving light or haze."""

    LIKELY = auto()
    """A regular pattern does. It is probably a fence, but no colors rule out tiles under light."""

    FIXED = auto()
    """A fixed layer lies over a moving scene."""


class _Measures(NamedTuple):
    """The medians over the moving part of a pair, named after the constants that limit them."""

    fixed_fraction: float
    unexplained_change: float
    coarse_ratio: float
    modulation: float


def detect_layers(video: VideoSource) -> Layers:
    """Examine some samples of a video.

    Raises:
        OmniError: A frame cannot be decoded.
    """
    images, pairs = read_samples(video, DETECTION_SIDE_PX)
    if not pairs or min(images[0].shape[:2]) < 2 * WINDOW_PX:
        return Layers.ONE
    grays = list(map(to_gray, images))
    mean = np.mean(grays, axis=0)
    bands = list(map_in_order(_Bands.split, grays))

    def measure(pair: tuple[int, int]) -> _Measures | None:
        i, j = pair
        # Unlike a dense flow, one motion cannot follow both layers.
        flow = fit_affine_flow(estimate_coarse_flow(bands[i].blurred, bands[j].blurred))
        moving = (length(flow) > MIN_MOTION_PX) & inside(flow + pixel_grid(mean.shape), mean.shape)
        if moving.mean() < MIN_MOVING_FRACTION:
            return None
        return _measure_pair(bands[i], bands[j], mean, flow, moving)

    if not (found := list(filter(None, map_in_order(measure, pairs)))):
        return Layers.ONE

    fixed_fraction, unexplained_change, coarse_ratio, modulation = np.median(found, 0)
    if fixed_fraction < MIN_FIXED_FRACTION or unexplained_change > MAX_UNEXPLAINED_CHANGE:
        return Layers.ONE
    if coarse_ratio > MAX_COARSE_RATIO:
        return Layers.DOUBTFUL
    if modulation <= MAX_MODULATION:
        return Layers.FIXED

    detail = extract_detail(mean)
    if _is_grain(detail):
        return Layers.FIXED if _has_stripes(detail) else Layers.DOUBTFUL
    if (hue_change := _measure_hue_change(images)) is not None and hue_change < MAX_HUE_CHANGE:
        return Layers.DOUBTFUL
    has_many_hues = hue_change is not None and hue_change > MAX_DOUBTFUL_HUE_CHANGE
    return Layers.FIXED if has_many_hues else Layers.LIKELY


def estimate_scene_flow(source: np.ndarray, target: np.ndarray) -> np.ndarray:
    """Return the affine flow (h, w, 2) of the coarse image between two uint8 RGB frames."""
    first, second = (_Bands.split(to_gray(image)).blurred for image in (source, target))
    return fit_affine_flow(estimate_coarse_flow(first, second))


class _Bands(NamedTuple):
    """A frame's `gray` levels, also `blurred`, and two bands of their logarithm, all (h, w)."""

    gray: np.ndarray
    blurred: np.ndarray
    fine: np.ndarray
    coarse: np.ndarray

    @classmethod
    def split(cls, gray: np.ndarray) -> _Bands:
        scene = remove_specks(gray)  # even blurred, bright dots would outweigh a soft scene
        logarithm, of_scene = (cv2.log(image + BLACK_OFFSET_GRAY_LEVELS) for image in (gray, scene))
        narrow, wide = (blur(of_scene, sigma) for sigma in COARSE_SIGMAS_PX)
        blurred = blur(scene, COARSE_SIGMAS_PX[0])
        return cls(gray, blurred, extract_detail(logarithm), narrow - wide)


def _measure_pair(
    first: _Bands, second: _Bands, mean: np.ndarray, flow: np.ndarray, moving: np.ndarray
) -> _Measures:
    """Compare two frames where (h, w) a flow (h, w, 2) moves them, given the mean of all."""

    def divide(numerator: np.ndarray, denominator: np.ndarray) -> float:
        ratios = _window_mean(numerator) / (_window_mean(denominator) + 1e-9)
        return float(np.median(ratios[moving]))

    # Soft or repeated detail of the scene matches in place as well as it matches its shifted self.
    fixed = first.fine * (second.fine - sample(first.fine, -flow, cv2.INTER_CUBIC))
    unexplained = np.square(first.coarse - sample(second.coarse, flow))
    change = first.gray - second.gray
    light = blur(change, BLUR_SIGMA_PX) / blur(mean + 1, BLUR_SIGMA_PX)
    lit = moving * light * extract_detail(mean)  # how the detail of ground would change
    return _Measures(
        fixed_fraction=divide(fixed, np.square(first.fine)),
        unexplained_change=divide(unexplained, np.square(first.coarse - second.coarse)) ** 0.5,
        coarse_ratio=divide(unexplained, fixed) ** 0.5,
        modulation=float((lit * extract_detail(change)).sum() / (np.square(lit).sum() + 1e-9)),
    )


def _is_grain(detail: np.ndarray) -> bool:
    """Return whether the fine detail (h, w) of an image is neither sparse nor regular."""
    squares = np.square(detail)
    energy = _window_mean(squares) + 1e-9
    kurtosis = np.median(_window_mean(squares**2) / energy**2)
    correlation = fft.irfft2(np.abs(fft.rfft2(detail / np.sqrt(energy))) ** 2, detail.shape)
    rows, columns = (np.abs(fft.fftfreq(side, 1 / side)) for side in detail.shape)
    # Stripes repeat along themselves at every distance, and a mesh at its period.
    repetition = correlation[np.hypot(rows[:, None], columns) > MIN_PERIOD_PX].max()
    return bool(kurtosis < MIN_SPARSE_KURTOSIS and repetition < MIN_REPETITION * correlation[0, 0])


def _has_stripes(detail: np.ndarray) -> bool:
    """Return whether most rows or columns of a grain (h, w) have an offset, as a sensor's do."""
    for lines in detail, detail.T:
        # The median ignores a few edges of the scene. The next frequencies show the grain's share.
        energy = np.median(np.abs(fft.rfft(lines)[:, :8]) ** 2, 0)
        if energy[0] > MIN_STRIPE_RATIO * energy[2:].mean():
            return True
    return False


def _measure_hue_change(images: Sequence[np.ndarray]) -> float | None:
    """Return the value that `MAX_HUE_CHANGE` limits, or None if uint8 RGB samples are gray."""
    colors = np.array(
        [blur(image.astype(np.float32), COARSE_SIGMAS_PX[0])[::4, ::4] for image in images]
    )
    if np.ptp(colors, axis=-1).mean() < MIN_SATURATION_GRAY_LEVELS:
        return None
    changes = np.diff(np.log(colors + 1), axis=0).reshape(-1, 3)
    *hue, light = np.linalg.eigvalsh(np.cov(changes.T))
    return float(np.sqrt(max(sum(hue), 0) / (light + 1e-12)))


def _window_mean(values: np.ndarray) -> np.ndarray:
    return cv2.blur(values, (WINDOW_PX, WINDOW_PX)).clip(0)
