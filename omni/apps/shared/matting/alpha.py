"""Solve for the alpha of one object in one frame.

Shapes: h x w pixels of a crop, N pixels of the band, K levels of alpha.
"""

import cv2
import numpy as np

from omni.apps.shared.masks.outline import find_bridges
from omni.apps.shared.matting.backdrop import Backdrop
from omni.apps.shared.matting.band import Band, find_darkened, make_band
from omni.apps.shared.matting.color_models import LEVELS, compute_likelihood, fit_color_models
from omni.apps.shared.matting.prior import AlphaPrior
from omni.apps.shared.matting.smoothing import Smoother
from omni.apps.shared.regions import drop_slivers, keep_connected
from omni.geometry.labels import dilate, measure_components

__all__ = ["solve_alpha"]

NUM_ROUNDS = 3
"""Number of times that alpha is solved. Each result chooses the color samples of the next."""

BACKDROP_WEIGHT = 0.9
"""Probability that the backdrop is the background of a pixel. Else its surroundings are."""

OWN_COLOR_DENSITY = 50.0
"""Density of a color that only a thin part has, in the units of `compute_likelihood`."""

LIMB_LOSS_ODDS = 0.02
"""Factor on the probability that the middle of a thin part is mostly transparent."""

LIMB_SAMPLE_WEIGHT = 0.2
"""Weight as a color sample of an opaque pixel of the mask whose neighbors are not opaque."""

SHADOW_DISTANCE_PX = 2.0
"""Distance from the mask beyond which a dark pixel may be a shadow."""

MIN_VARIANCE = 0.003
"""Variance of alpha that even the clearest color leaves."""

DOUBT_RANGE = (0.1, 0.3)
"""Variance of alpha, relative to that of a coin toss, at which doubt begins and is complete."""

DOUBT_BLUR_PX = 1.2
"""Standard deviation of the blur that rounds such an edge."""

DOUBT_GAIN = 2.0
"""Factor by which its contrast is then raised."""

TOE = 0.03
"""Distance from 0 and 1 within which alpha is noise."""

MIN_GAP_AREA_PX = 6
"""Smallest area of a hole in a mask that may be a gap in the object."""

MIN_GAP_CONTRAST = 0.05
"""Standard deviation of a channel in and around such a hole, from which it is one."""

MAX_SPECK_AREA_PX = 20
"""Largest area of an island or a hole that is removed from a matte."""


def solve_alpha(
    image: np.ndarray,
    mask: np.ndarray,
    backdrop: Backdrop | None,
    excluded: np.ndarray,
    scale: float,
) -> np.ndarray:
    """Return the (h, w) float32 alpha of an object.

    The (h, w, 3) float32 `image` and its `backdrop` have their brightest colors at about 1. The
    (h, w) bool `mask` may be a few pixels off, and `excluded` marks what stands in front of the
    object. `scale` is the size of the frame relative to a short side of 480.
    """
    mask = mask & ~excluded
    if excluded.any():  # the rim of an occluder is no thin part of the object
        radius = max(1, 2 * scale)
        mask &= drop_slivers(mask, radius) | ~dilate(excluded, 2 * radius)
    alpha = mask.astype(np.float32)
    if mask.all() or not mask.any():
        return alpha
    band = make_band(image, mask, backdrop, excluded, scale)
    if not band.back.any() or not len(band.pixels[0]):
        return alpha
    colors = image[band.pixels]
    is_beyond = band.depth[band.pixels] < -SHADOW_DISTANCE_PX
    prior = AlphaPrior(band, scale)
    smoother = Smoother(image, band.pixels)
    purity = _weigh_thin_parts(image, band, backdrop, excluded, scale)
    front = band.front * purity
    back = band.back.astype(np.float32)
    square = np.ones((3, 3), np.uint8)
    for _ in range(NUM_ROUNDS):
        fronts = fit_color_models(image, front, band.pixels)
        backs = fit_color_models(image, back, band.pixels)
        likelihood = sum(map(compute_likelihood, (colors, colors), fronts, backs, strict=True))
        if backdrop is not None:
            behind = _model_backdrop(image, backdrop, back * ~excluded, band)
            revealed = sum(compute_likelihood(colors, model, behind) for model in fronts)
            weight = np.float32(BACKDROP_WEIGHT) * backdrop.is_seen[band.pixels]
            likelihood = (1 - weight) * likelihood + weight * revealed
        likelihood = np.ascontiguousarray(np.transpose(likelihood)) + 1e-12
        likelihood[np.ix_(band.limbs[band.pixels], LEVELS < 0.5)] *= LIMB_LOSS_ODDS
        # The shadow at a dark foot has its color, so beyond the mask, color does not claim it.
        is_shadow = is_beyond & find_darkened(colors, backs[1][:, :3])
        is_shadow &= LEVELS[likelihood.argmax(1)] > 0.5
        likelihood[is_shadow, 0] = likelihood[is_shadow].max(1)
        posterior = prior.update(likelihood)
        alpha[band.pixels] = mean = posterior @ LEVELS
        variance = posterior @ LEVELS**2 - mean**2
        alpha[band.pixels] = smoother.smooth(alpha, variance + MIN_VARIANCE)
        opaque = (5 * cv2.erode(alpha, square) - 4).clip(0) ** 2
        front = purity * (opaque + LIMB_SAMPLE_WEIGHT * band.front * alpha**4)
        back = (1 - 10 * cv2.dilate(alpha, square)).clip(0) ** 2 + np.float32(1e-6) * band.back
    alpha[band.pixels] = _decide_doubts(alpha, band, mean, variance, scale)
    alpha = np.maximum(alpha, find_bridges(alpha > 0.5, mask, band.limbs, scale))
    alpha = _remove_specks(alpha, mask, MAX_SPECK_AREA_PX * scale**2)
    return _reopen_gaps(alpha, mask, image, scale)


def _model_backdrop(
    image: np.ndarray, backdrop: Backdrop, weight: np.ndarray, band: Band
) -> np.ndarray:
    """Return the (N, 9) color model of the backdrop, with the error that it has in the samples."""
    errors = fit_color_models(image - backdrop.colors, weight * backdrop.is_seen, band.pixels)
    model = (errors[0] + errors[1]) / 2
    model[:, :3] += backdrop.colors[band.pixels]
    model[:, [3, 6, 8]] += backdrop.variance[band.pixels][:, None]
    return model


def _weigh_thin_parts(
    image: np.ndarray, band: Band, backdrop: Backdrop | None, excluded: np.ndarray, scale: float
) -> np.ndarray:
    """Return the (h, w) weight of each pixel as a sample of the object's color.

    A thin part may have a color of its own, like a white sock. But if its color is a mixture of the
    solid parts and the background, it is translucent, and if it is the backdrop's, it is a stray.
    """
    front, _ = fit_color_models(image, band.solid, band.pixels)
    back, _ = fit_color_models(image, band.back, band.pixels)
    may_be_stray = np.zeros(len(front), bool)
    if backdrop is not None:
        is_seen = backdrop.is_seen[band.pixels]
        back[is_seen] = _model_backdrop(image, backdrop, band.back & ~excluded, band)[is_seen]
        may_be_stray = is_seen & ~band.limbs[band.pixels]
    likelihood = compute_likelihood(image[band.pixels], front, back)
    pure = likelihood[LEVELS > 0.85].mean(0) + OWN_COLOR_DENSITY
    mixed = likelihood[(LEVELS > 0.35) & (LEVELS < 0.85)].mean(0) + may_be_stray * likelihood[0]
    votes = np.zeros((*band.front.shape, 2), np.float32)
    log_odds = np.log(pure / (mixed + 1e-9)).clip(-4, 4)
    votes[band.pixels] = np.stack([log_odds, np.ones_like(log_odds)], 1)
    total, count = cv2.split(cv2.GaussianBlur(votes * band.front[..., None], (0, 0), 2 * scale))
    return np.where(band.solid, 1, ((1 + total / (count + 1e-6)) / 2).clip(0, 1) ** 2)


def _decide_doubts(
    alpha: np.ndarray, band: Band, mean: np.ndarray, variance: np.ndarray, scale: float
) -> np.ndarray:
    """Return the (N,) alpha of the band, with a clean edge where the colors leave it in doubt.

    There, a `mean` (N,) of 0.5 stands for either 0 or 1, as its `variance` (N,) shows, and would
    look like a ragged veil. Translucent pixels have little variance.
    """
    spread = np.zeros((*alpha.shape, 2), np.float32)
    spread[band.pixels] = np.stack([variance, mean * (1 - mean)], 1)
    actual, largest = cv2.GaussianBlur(spread, (0, 0), 2 * scale)[band.pixels].T
    doubt = np.interp(actual / (largest + 1e-3), DOUBT_RANGE, (0, 1))
    rounded = cv2.GaussianBlur(alpha, (0, 0), DOUBT_BLUR_PX * scale)[band.pixels]
    edge = (0.5 + DOUBT_GAIN * (rounded - 0.5)).clip(0, 1)
    values = alpha[band.pixels]
    # Blurring would erase a thin part.
    doubt *= ~dilate(band.limbs & (cv2.blur(alpha, (5, 5)) < 0.7), 2)[band.pixels]
    return values + doubt * (edge - values)


def _remove_specks(alpha: np.ndarray, mask: np.ndarray, max_area: float) -> np.ndarray:
    """Clear the noise of an (h, w) matte, its small islands and holes, and what left its mask."""
    alpha = ((alpha - TOE) / (1 - 2 * TOE)).clip(0, 1)
    for level in (0.9, 0.5):  # holes and islands are cut off where they join the rest
        alpha[_find_small(alpha < level, max_area)] = 1
    for level in (0.5, 0.25, 0.1):
        is_attached = keep_connected(alpha > level / 2, alpha > 0.9)
        alpha[_find_small(alpha > level, max_area) & ~is_attached] = 0
    return alpha * keep_connected(alpha > 0, mask & (alpha > 0.25))


def _reopen_gaps(
    alpha: np.ndarray, mask: np.ndarray, image: np.ndarray, scale: float
) -> np.ndarray:
    """Restore the holes of an (h, w) mask that its matte has closed, unless the image is even.

    The gap between an arm and the body is too small to have a color model of its own.
    """
    count, holes, stats = measure_components(~mask, connectivity=4)
    area = stats[:, cv2.CC_STAT_AREA]
    is_closed = np.bincount(holes[alpha < 0.5], minlength=count) < 0.25 * area
    for label in 1 + np.flatnonzero((is_closed & (area >= MIN_GAP_AREA_PX * scale**2))[1:]):
        hole = holes == label
        if image[dilate(hole, 2 * scale)].std(0).max() > MIN_GAP_CONTRAST:
            alpha *= 1 - cv2.GaussianBlur(hole.astype(np.float32), (3, 3), 0.5)
    return alpha


def _find_small(region: np.ndarray, max_area: float) -> np.ndarray:
    """Return the small components of an (h, w) bool mask, except for the largest of all."""
    count, parts, stats = measure_components(region)
    area = stats[:, cv2.CC_STAT_AREA]
    return region & ((area <= max_area) & (area < area[1:].max(initial=0)))[parts]
