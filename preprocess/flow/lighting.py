"""Remove a local change of light from a pair of frames, because optical flow would follow it.

Patches of sun or a passing shadow have more contrast than the ground, but leave its finest detail
in place. Phase correlation of that detail gives the motion of the ground. Along this motion,
a change of brightness without one of hue is light, and the target gets the light of the source.

Flow that is not in doubt must not be bound to this coarser estimate. So nothing is changed unless
the detail refutes ordinary flow on a large part of the frame.

Lengths are in pixels at a short side of at most 256, and light is the logarithm of a factor.
"""

import cv2
import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from scipy import fft

from omni.geometry.coords import REFERENCE_SIDE_PX, inside, length, processing_size, resize_frame
from omni.geometry.labels import resize_nearest
from omni.preprocess.flat_regions import square_gradient
from omni.preprocess.flow.texture import extract_texture
from omni.preprocess.flow.variational import fit_affine_flow
from omni.preprocess.flow.warp import estimate_rough_flow, pixel_grid, resize_flow, sample
from omni.runtime.threads import locked_cache

__all__ = ["MovingLight", "match_lighting"]

TILE_SIDE = 64
"""Side of the tiles that are correlated, which overlap by half. A frame needs two rows of them."""

BLACK_OFFSET_GRAY_LEVELS = 4.0
"""Added to a color before its logarithm is taken, which would amplify the noise of black."""

MIN_DETAIL = 0.01
"""Relative amplitude below which detail is not amplified, because it may be noise."""

EDGE_WEIGHT = 2.0
"""Weight of the gradient in the amplitude, which suppresses the edges of shadows."""

WINDOW_SIDE = 21
"""Side of the window in which detail is compared. It is wider than the edge of a shadow."""

MIN_CORRELATION_GAIN = 0.1
"""Correlation by which the detail must prefer one motion to another."""

MIN_MATCHING_CORRELATION = 0.2
"""Correlation below which a motion is not that of the detail."""

MIN_TEXTURE_VARIANCE = 2.0
"""Variance of `extract_texture` from which noise is not the reason."""

MIN_DISAGREEMENT = 0.4
"""Distance between ordinary flow and the ground's motion from which the former may be misled."""

MIN_LIGHT_CHANGE = 0.02
"""Change of the light that can mislead it."""

MIN_MISLED_FRACTION = 0.15
"""Part of the frame in which it must be misled. Motion boundaries account for up to a tenth."""

MIN_GROUND_CORRELATION = 0.47
"""Mean correlation of the detail there. Light leaves it intact, whereas motion blur, which also
misleads the flow, lowers it to about 0.4."""

LENS_SIGMA = 1.2
"""Blur that the detail of ground survives, unlike that of single pixels."""

MIN_BLURRED_GAIN = 0.02
"""Mean correlation by which the blurred detail must still prefer the ground's motion."""

MAX_TINT = 0.15
"""Change of a channel beyond that of the brightness, per unit of light plus one."""

LIGHT_SIGMA = 1.0
"""Blur of the light that is removed, which keeps the detail out of it."""


class MovingLight:
    """Tells between which of `(T, h, w, 3)` uint8 RGB frames light moves, by their key frames."""

    def __init__(self, frames: np.ndarray, key_frames: np.ndarray):
        self._key_frames = key_frames
        self._misleads_after = locked_cache(
            lambda k: _misleads_flow(*frames[key_frames[k : k + 2]]), len(key_frames)
        )

    def misleads(self, source: int, target: int) -> bool:
        """Return whether a pair of frames of one shot needs `match_lighting`."""
        first = int(self._key_frames.searchsorted(min(source, target), "right")) - 1
        last = int(self._key_frames.searchsorted(max(source, target)))
        return any(map(self._misleads_after, range(first, last)))


def match_lighting(source: np.ndarray, target: np.ndarray, flow: np.ndarray | None) -> np.ndarray:
    """Return `target` in the light of `source`.

    Args:
        source: `(h, w, 3)` uint8 RGB reference frame.
        target: Frame to correct, of the same shape.
        flow: Approximate `(h, w, 2)` flow from source to target, in pixels, if it is known.
    """
    size = source.shape[0], source.shape[1]
    pair = _Pair(source, target, flow)
    # An object that moves by itself is not ground.
    is_own = pair.by_ordinary > pair.by_ground + MIN_CORRELATION_GAIN
    motion = resize_flow(np.where(is_own[..., None], pair.ordinary, pair.ground), size)
    ratio = _measure_ratio(source, target, motion, LIGHT_SIGMA * size[0] / len(is_own))

    light = cv2.cvtColor(ratio, cv2.COLOR_RGB2GRAY)
    is_light = np.abs(ratio - light[..., None]).max(-1) < MAX_TINT * (1 + np.abs(light))
    is_light &= ~resize_nearest(_find_strangers(target, pair).view(np.uint8), size).view(bool)
    is_light &= inside(motion + pixel_grid(size) + 0.5, size)
    gain = cv2.exp(ratio * cv2.blur(is_light.astype(np.float32), (5, 5))[..., None])
    relit = (target + np.float32(BLACK_OFFSET_GRAY_LEVELS)) * gain - BLACK_OFFSET_GRAY_LEVELS
    return np.rint(relit).clip(0, 255).astype(np.uint8)


def _find_strangers(target: np.ndarray, pair: _Pair) -> np.ndarray:
    """Return the reduced pixels (h, w) of the target whose clear texture follows neither motion."""
    texture = extract_texture(resize_frame(target, pair.by_ground.shape))
    variance = cv2.blur(texture * texture, (WINDOW_SIDE, WINDOW_SIDE))
    is_unmatched = np.maximum(pair.by_ground, pair.by_ordinary) < MIN_MATCHING_CORRELATION
    return is_unmatched & (variance > MIN_TEXTURE_VARIANCE)


def _misleads_flow(source: np.ndarray, target: np.ndarray) -> bool:
    """Return whether ordinary flow between two frames follows the light on much of them."""
    if min(source.shape[:2]) < 1.5 * TILE_SIDE:
        return False
    pair = _Pair(source, target, None)
    light = _measure_ratio(pair.grays[0], pair.grays[1], pair.ground, 2 * LIGHT_SIGMA)
    is_misled = np.abs(light - np.median(light[::4, ::4])) > MIN_LIGHT_CHANGE
    is_misled &= length(pair.ordinary - pair.ground) > MIN_DISAGREEMENT
    is_misled &= pair.by_ground > pair.by_ordinary + MIN_CORRELATION_GAIN
    if is_misled.mean() < MIN_MISLED_FRACTION:
        return False
    if pair.by_ground[is_misled].mean() < MIN_GROUND_CORRELATION:
        return False

    # On a soft scene, the finest detail may be a sensor's pattern or the blocks of a codec.
    before, after = (
        _extract_detail(cv2.GaussianBlur(gray.astype(np.float32), (0, 0), LENS_SIGMA))
        for gray in pair.grays
    )
    by_ground, by_ordinary = (
        _correlate(after, sample(before, motion, cv2.INTER_CUBIC))
        for motion in (pair.ground, pair.ordinary)
    )
    return bool((by_ground - by_ordinary)[is_misled].mean() > MIN_BLURRED_GAIN)


class _Pair:
    """Two motions from the target to the source, because the light is needed at the former.

    Args:
        source: `(H, W, 3)` uint8 RGB frame.
        target: Another of the same shape.
        flow: `(H, W, 2)` flow from the source to the target, if it is known.

    Attributes:
        grays: Both frames as reduced uint8 images (h, w).
        ordinary: (h, w, 2) flow that keeps the brightness.
        ground: (h, w, 2) dominant affine motion of the detail.
        by_ordinary: (h, w) correlation of the detail along the former.
        by_ground: The same along the latter.
    """

    def __init__(self, source: np.ndarray, target: np.ndarray, flow: np.ndarray | None):
        height, width = source.shape[:2]
        size = processing_size((height, width), min(REFERENCE_SIDE_PX, height, width))
        self.grays = [
            cv2.cvtColor(resize_frame(np.asarray(image), size), cv2.COLOR_RGB2GRAY)
            for image in (source, target)
        ]
        if flow is None:
            self.ordinary = estimate_rough_flow(self.grays[1], self.grays[0])
        else:
            flow = resize_flow(flow, size)
            self.ordinary = -sample(flow, -sample(flow, -flow))

        before, after = map(_extract_detail, self.grays)
        start = fit_affine_flow(self.ordinary)
        self.ground = start + _register_tiles(after, sample(before, start, cv2.INTER_CUBIC))
        self.by_ordinary = _correlate(after, sample(before, self.ordinary))
        self.by_ground = _correlate(after, sample(before, self.ground))


def _extract_detail(gray: np.ndarray) -> np.ndarray:
    """Return the finest detail (h, w) of a gray image, with the same amplitude in any light."""
    logarithm = _take_logarithm(gray)
    smooth = cv2.GaussianBlur(logarithm, (3, 3), 0)
    detail = logarithm - smooth
    energy = cv2.blur(detail * detail + EDGE_WEIGHT * square_gradient(smooth), (3, 3))
    return detail / cv2.sqrt(energy.clip(0) + MIN_DETAIL**2)


def _register_tiles(first: np.ndarray, second: np.ndarray) -> np.ndarray:
    """Return the affine flow (h, w, 2) on which most tiles of two images (h, w) agree."""
    step = TILE_SIDE // 2
    window = cv2.createHanningWindow((TILE_SIDE, TILE_SIDE), cv2.CV_32F)
    before, after = (
        fft.rfft2(window * sliding_window_view(image, window.shape)[::step, ::step])
        for image in (first, second)
    )
    planes = fft.fftshift(fft.irfft2(after * before.conj()), (-2, -1))
    centers = step * (1 + np.indices(planes.shape[:2])[::-1].reshape(2, -1).T) - 0.5
    shifts = np.array([_locate_peak(plane) for row in planes for plane in row]) - step
    matrix, _ = cv2.estimateAffine2D(centers, centers + shifts, ransacReprojThreshold=0.5)
    grid = pixel_grid(first.shape)
    return np.zeros_like(grid) if matrix is None else cv2.transform(grid, matrix) - grid


def _locate_peak(plane: np.ndarray) -> np.ndarray:
    """Return the column and the row (2,) of a maximum, refined by a parabola along each axis."""
    x, y = np.add(cv2.minMaxLoc(plane[1:-1, 1:-1])[3], 1)
    before, peak, after = np.c_[plane[y, x - 1 : x + 2], plane[y - 1 : y + 2, x]]
    return (x, y) + ((after - before) / (4 * peak - 2 * (before + after) + 1e-9)).clip(-0.5, 0.5)


def _correlate(first: np.ndarray, second: np.ndarray) -> np.ndarray:
    """Return the correlation (h, w) of two images of detail in the window around each pixel."""
    product, energy, other = (
        cv2.blur(values, (WINDOW_SIDE, WINDOW_SIDE))
        for values in (first * second, first * first, second * second)
    )
    return product / cv2.sqrt((energy * other).clip(0) + 1e-6)


def _measure_ratio(
    source: np.ndarray, target: np.ndarray, motion: np.ndarray, sigma: float
) -> np.ndarray:
    """Return the blurred light that a uint8 target lacks, given its motion to the source."""
    ratio = sample(_take_logarithm(source), motion) - _take_logarithm(target)
    return cv2.GaussianBlur(ratio, (0, 0), sigma)


def _take_logarithm(image: np.ndarray) -> np.ndarray:
    return cv2.log(image + np.float32(BLACK_OFFSET_GRAY_LEVELS))
