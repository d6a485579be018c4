"""Estimate and remove a pattern that is fixed to the sensor: pixel offsets, stripes, hot pixels.

In dark, thermal and endoscopic video, this pattern can be the strongest fine detail, and flow locks
onto it. It differs from the detail of a static scene in one way only: it stays in place where the
coarse image moves. It is therefore detected and estimated only where coarse flow shows motion, and
a static background keeps all of its detail. Static ground under moving light or haze looks the
same, so the pattern is removed only on request.

Source: Hardie et al., "Scene-Based Nonuniformity Correction with Video Sequences and
Registration", Applied Optics 2000.
"""

import logging
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import cv2
import numpy as np

from omni.config import DataConfig
from omni.geometry.coords import inside, length, resize_frame
from omni.io.video.source import VideoSource
from omni.preprocess.flow.warp import pixel_grid, resize_flow, sample
from omni.preprocess.regular_pattern import find_regular_pattern
from omni.storage.layout import RunPaths
from omni.storage.results import ArrayFile
from omni.storage.stage import FIXED_PATTERN

__all__ = ["enhance_video", "has_fixed_layer", "remove_sensor_pattern"]

logger = logging.getLogger(__name__)

BURST_OFFSETS = (0, 1, 2, 4, 7, 12)
"""Frames of a burst that are sampled. Their varied gaps reveal both fast and slow motion."""

NUM_BURSTS = 3
"""Number of bursts, which are spread over the video."""

MAX_SIDE_PX = 540
"""Short side up to which the pattern is estimated. Finer detail is removed altogether."""

DETECTION_SIDE_PX = 256
"""Short side up to which the pattern is detected. It does no harm if it averages out there."""

BLUR_SIGMA_PX = 1.5
"""Blur that separates the coarse image from the fine detail."""

PATTERN_SIGMA_PX = 4.0
"""Variations broader than this are left in the frames, unless they are stripes."""

WINDOW_PX = 17
"""Side of the windows in which frames are compared."""

MIN_MOTION_PX = 0.8
"""Smallest displacement that separates the scene from the pattern."""

MIN_MOTION_VOTE = 0.3
"""Mean vote at which a window has moved, from -1 (matches only in place) to 1 (only with flow)."""

MIN_MOVING_FRACTION = 0.01
"""Fraction of all sampled pixels that must have moved."""

MIN_MOVING_BEHIND_PATTERN = 0.4
"""The same in one pair behind a regular pattern. Less may be an object in front of a tiled wall."""

MIN_EXCESS_CORRELATION = 0.1
"""Median amount by which moving windows must correlate better in place than along the flow."""

MAX_NEIGHBOR_CORRELATION = 0.2
"""Relative correlation of diagonal neighbors above which the constant detail counts as blurred."""

MAX_BLURRED_CORRELATION = 0.75
"""Limit on the correlation in place for blurred detail, which must be close to the noise."""

MAX_LOCAL_CORRELATION = 0.95
"""Limit on the correlation in place for sharp detail, if only a small part of the image moves."""

LOCAL_FRACTION = 0.25
"""Moving fraction below which `MAX_LOCAL_CORRELATION` applies."""

MIN_PRESENCE = 0.85
"""Fraction of an estimate that the frames must contain. Wrong flow on a repeated texture gives an
estimate that they do not, and subtracting it would add a pattern."""

NUM_ROUNDS = 2
"""Rounds of flow estimation."""

NUM_ITERATIONS = 4
"""Updates of the pattern in each round of flow estimation."""


@dataclass(frozen=True)
class _Motion:
    """The `(h, w, 2)` coarse flow between two samples, and the `(h, w)` mask of verified motion."""

    source: int
    target: int
    flow: np.ndarray
    moving: np.ndarray


def has_fixed_layer(video: VideoSource) -> bool:
    """Return whether fine detail stays in place where the coarse image moves.

    Raises:
        OmniError: A frame cannot be decoded.
    """
    images, pairs = _read_samples(video)
    small = [_shrink(image, DETECTION_SIDE_PX) for image in images]
    if not pairs or min(small[0].shape[:2]) < 2 * WINDOW_PX:
        return False
    if regular := find_regular_pattern(small):  # it may be too strong for any motion to show
        motions = _find_motion(
            [_to_gray(image * regular[0] - regular[1]) for image in small], pairs
        )
        if max(motion.moving.mean() for motion in motions) > MIN_MOVING_BEHIND_PATTERN:
            return True
    return (
        _has_pattern(list(map(_to_gray, small)), pairs)
        and _estimate_irregular_pattern(images, pairs) is not None
    )


def enhance_video(video: VideoSource, data: DataConfig, run: Path) -> VideoSource:
    """Return a video as a run tracks it: with enough contrast and, if set, without its pattern.

    Raises:
        OmniError: A frame cannot be decoded.
    """
    video = video.contrast_enhanced()
    return remove_sensor_pattern(video, RunPaths(run).store) if data.remove_fixed_pattern else video


def remove_sensor_pattern(video: VideoSource, cache: Path) -> VideoSource:
    """Return the video without a fixed pattern, or `video` itself if it has none.

    Only the processed region is corrected. The estimate is kept in the folder `cache`, and the call
    that computes it warns if there is no pattern.

    Raises:
        OmniError: A frame cannot be decoded.
    """
    region = video.region(0)
    key = FIXED_PATTERN.key({}, None, video.fingerprint, video.crop)
    file = ArrayFile(cache / f"{FIXED_PATTERN.name}.npz", key)
    shape = *_shrink(np.zeros(region.extent, np.uint8), MAX_SIDE_PX).shape, 3
    shapes = {"gain": shape, "offset": shape}
    gain, offset = file.load_or_compute(shapes, lambda: _estimate_pattern(video))
    if (gain == 1).all() and not offset.any():
        return video

    def subtract(_: int, frame: np.ndarray) -> np.ndarray:
        # Refinement would lock onto any pattern that is finer than the estimate.
        clean = np.rint(_shrink(region.crop(frame), MAX_SIDE_PX) * gain - offset).clip(0, 255)
        frame = frame.copy()
        region.crop(frame)[:] = resize_frame(clean.astype(np.uint8), region.extent)
        return frame

    corrected = video.derive(np.arange(len(video)), video.size, subtract, video.fingerprint)
    return replace(corrected, crop=video.crop)


def _estimate_pattern(video: VideoSource) -> tuple[np.ndarray, np.ndarray]:
    """Return the gain and the offset `(h, w, 3)` that correct each pixel of the samples."""
    images, pairs = _read_samples(video)
    regular = find_regular_pattern(images)
    gain, offset = np.empty((2, *images[0].shape), np.float32)
    gain[:], offset[:] = regular or (1, 0)
    irregular = _estimate_irregular_pattern([image * gain - offset for image in images], pairs)
    if irregular is not None:
        offset += irregular
    elif regular is None:
        logger.warning("data.remove_fixed_pattern is set, but %s shows none", video.path.name)
    return gain, offset


def _read_samples(video: VideoSource) -> tuple[list[np.ndarray], list[tuple[int, int]]]:
    """Return uint8 RGB samples of the processed region, and the index pairs to compare."""
    span = BURST_OFFSETS[-1] + 1
    region = video.region(0)
    count = int(np.clip(len(video) // span, 1, NUM_BURSTS))
    images: list[np.ndarray] = []
    pairs: list[tuple[int, int]] = []
    for start in ((np.arange(count) + 0.5) * len(video) / count - span / 2).clip(0).astype(int):
        burst = replace(video, frames=video.frames[start : start + span])
        first = len(images)
        images += [
            _shrink(region.crop(image), MAX_SIDE_PX)
            for offset, image in enumerate(burst)
            if offset in BURST_OFFSETS or len(burst) < 8
        ]
        pairs += [(i, i + step) for step in (1, 2) for i in range(first, len(images) - step)]
    return images, pairs


def _has_pattern(grays: Sequence[np.ndarray], pairs: Sequence[tuple[int, int]]) -> bool:
    """Return whether fine detail stays in place where the coarse image moves."""
    details = [gray - _blur(gray, BLUR_SIGMA_PX) for gray in grays]
    correlations = []
    for motion in _find_motion(_without_constant_detail(grays), pairs):
        first = details[motion.source]
        second = details[motion.target]
        others = second, sample(second, motion.flow, cv2.INTER_CUBIC), np.roll(second, 1, (0, 1))
        correlations.append([_correlate(first, other, motion.moving) for other in others])
    in_place, along_flow, diagonal = np.concatenate(correlations, axis=1)
    fraction = len(in_place) / (len(pairs) * grays[0].size)
    if fraction < MIN_MOVING_FRACTION:
        return False
    # A static surface under a moving shadow, haze or reflection also stays in place. It is well
    # above the noise, and unlike the sensor's pattern, it is blurred by the lens.
    if np.median(diagonal) > MAX_NEIGHBOR_CORRELATION * np.median(in_place):
        limit = MAX_BLURRED_CORRELATION
    else:
        limit = MAX_LOCAL_CORRELATION if fraction < LOCAL_FRACTION else 1.0
    excess = np.median(in_place - along_flow.clip(0))
    return bool(excess > MIN_EXCESS_CORRELATION and np.median(in_place) <= limit)


def _estimate_irregular_pattern(
    images: Sequence[np.ndarray], pairs: Sequence[tuple[int, int]]
) -> np.ndarray | None:
    """Estimate the `(h, w, 3)` float32 pattern, which is zero where nothing moves, if any.

    The pattern at a pixel is what it shows beyond what other pixels show of the same scene point.
    These have a pattern too, so the estimate is iterated.
    """
    if not pairs or min(images[0].shape[:2]) < 2 * WINDOW_PX:
        return None
    pairs = [*pairs, *((j, i) for i, j in pairs)]
    pattern = np.zeros(images[0].shape, np.float32)
    grays = _without_constant_detail(list(map(_to_gray, images)))
    for _ in range(NUM_ROUNDS):
        motions = list(_find_motion(grays, pairs))
        for _ in range(NUM_ITERATIONS):
            for channel in range(3):
                planes = [image[..., channel] - pattern[..., channel] for image in images]
                # A full step would oscillate, because both pixels correct the same difference.
                pattern[..., channel] += 0.7 * _keep_detail(_median_residual(planes, motions))
        grays = [_to_gray(image - pattern) for image in images]
    return pattern if _measure_presence(pattern, images) >= MIN_PRESENCE else None


def _measure_presence(pattern: np.ndarray, images: Sequence[np.ndarray]) -> float:
    """Regress the detail of the mean image on that of a pattern, giving 1 for a true pattern."""
    pattern_gray = _to_gray(pattern)
    mean_gray = np.mean(list(map(_to_gray, images)), axis=0)
    detail = pattern_gray - _blur(pattern_gray, BLUR_SIGMA_PX)
    shown = mean_gray - _blur(mean_gray, BLUR_SIGMA_PX)
    return float((detail * shown).sum() / (np.square(detail).sum() + 1e-6))


def _median_residual(planes: Sequence[np.ndarray], motions: Sequence[_Motion]) -> np.ndarray:
    """Return each pixel's median difference along the flow, over the pairs in which it moves."""
    residuals = np.empty((*planes[0].shape, len(motions)), np.float32)
    for k, motion in enumerate(motions):
        difference = planes[motion.source] - sample(planes[motion.target], motion.flow)
        residuals[..., k] = np.where(motion.moving, difference, np.inf)
    residuals.sort()
    count = np.isfinite(residuals).sum(-1, keepdims=True)
    middle = np.take_along_axis(residuals, np.dstack([(count - 1) // 2, count // 2]), -1)
    return np.where(count > 1, middle, 0).mean(-1)


def _find_motion(
    grays: Sequence[np.ndarray], pairs: Sequence[tuple[int, int]]
) -> Iterator[_Motion]:
    """Compute and verify the flow of each pair at a scale at which the pattern is faint."""
    coarse = [_blur(_shrink(gray, DETECTION_SIDE_PX), BLUR_SIGMA_PX) for gray in grays]
    size = grays[0].shape
    search = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_FAST)
    search.setFinestScale(1)
    for i, j in pairs:
        first = coarse[i]
        second = coarse[j]
        low = min(first.min(), second.min())
        high = max(first.max(), second.max())
        gain = 255 / (high - low + 1)
        source = cv2.convertScaleAbs(first - low, alpha=gain)
        target = cv2.convertScaleAbs(second - low, alpha=gain)
        flow = np.nan_to_num(search.calc(source, target, None))  # type: ignore[call-overload]

        residual = first - sample(second, flow)
        flicker = np.median(residual[::4, ::4])
        moved = _blur((residual - flicker) ** 2, BLUR_SIGMA_PX)
        fixed = _blur((first - second - flicker) ** 2, BLUR_SIGMA_PX)
        # Each pixel has one vote, or a strong edge would outvote the static background beside it.
        votes = (fixed - moved) / (fixed + moved + 0.01)
        verified = ((_window_mean(votes) > MIN_MOTION_VOTE) & (votes > 0)).astype(np.uint8)
        flow = resize_flow(flow, size)
        moving = cv2.resize(verified, size[::-1], interpolation=cv2.INTER_NEAREST) > 0
        moving &= (length(flow) > MIN_MOTION_PX) & inside(flow + pixel_grid(size) + 0.5, size)
        yield _Motion(i, j, flow, moving)


def _without_constant_detail(grays: Sequence[np.ndarray]) -> list[np.ndarray]:
    """Subtract the detail that all frames share, whether it is pattern or static scene."""
    mean = np.mean(grays, axis=0)
    detail = mean - _blur(cv2.medianBlur(mean, 3), BLUR_SIGMA_PX)
    return [gray - detail for gray in grays]


def _keep_detail(values: np.ndarray) -> np.ndarray:
    """Remove broad variations, which come from errors of the flow and changes of illumination."""
    broad = _blur(cv2.medianBlur(values, 3), PATTERN_SIGMA_PX)
    stripes = np.median(broad, axis=0) + np.median(broad, axis=1)[:, None] - 2 * np.median(broad)
    return values - broad + stripes


def _correlate(first: np.ndarray, second: np.ndarray, mask: np.ndarray) -> np.ndarray:
    """Correlate the masked pixels of two zero-mean images, in the window around each of them."""
    first = first * mask
    second = second * mask
    energy = _window_mean(first * first) * _window_mean(second * second)
    return _window_mean(first * second)[mask] / (np.sqrt(energy[mask].clip(0)) + 0.1)


def _window_mean(values: np.ndarray) -> np.ndarray:
    return cv2.blur(values, (WINDOW_PX, WINDOW_PX))


def _blur(image: np.ndarray, sigma: float) -> np.ndarray:
    return cv2.GaussianBlur(image, (0, 0), sigma)


def _to_gray(image: np.ndarray) -> np.ndarray:
    return cv2.cvtColor(image.astype(np.float32), cv2.COLOR_RGB2GRAY)


def _shrink(image: np.ndarray, short_side: int) -> np.ndarray:
    """Reduce an image to at most `short_side` pixels."""
    scale = short_side / min(image.shape[:2])
    if scale >= 1:
        return image
    return cv2.resize(image, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA)
