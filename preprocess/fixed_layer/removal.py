"""Estimate and remove a pattern that is fixed in the image: pixel offsets, stripes, dots, wires.

It differs from the detail of a static scene by staying in place where the coarse image moves. It is
therefore estimated only where coarse flow shows motion, and a static background keeps its detail.

Source: Hardie et al., "Scene-Based Nonuniformity Correction with Video Sequences and
Registration", Applied Optics 2000.
"""

import logging
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

import cv2
import numpy as np

from omni.geometry.coords import inside, length, resize_frame
from omni.geometry.labels import resize_nearest
from omni.io.video.source import VideoSource
from omni.preprocess.fixed_layer.fence import fill_hidden, find_hidden
from omni.preprocess.fixed_layer.regular import find_regular_pattern
from omni.preprocess.fixed_layer.samples import (
    BLUR_SIGMA_PX,
    DETECTION_SIDE_PX,
    MAX_SIDE_PX,
    Pairs,
    blur,
    estimate_coarse_flow,
    extract_detail,
    read_samples,
    shrink,
    to_gray,
)
from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.variational import fit_affine_flow
from omni.preprocess.flow.warp import pixel_grid, resize_flow, sample
from omni.storage.layout import RunPaths
from omni.storage.results import ArrayFile
from omni.storage.stage import FIXED_PATTERN

__all__ = ["enhance_video", "leaves_residue", "remove_fixed_layer"]

logger = logging.getLogger(__name__)

PATTERN_SIGMA_PX = 4.0
"""Variations broader than this are left in the frames, unless they are stripes."""

WINDOW_PX = 17
"""Side of the windows in which frames are compared."""

MIN_MOTION_PX = 0.8
"""Smallest displacement that separates the scene from the pattern."""

MIN_MOTION_VOTE = 0.3
"""Mean vote at which a window has moved, from -1 (matches only in place) to 1 (only with flow)."""

MIN_PANNING_FRACTION = 0.4
"""Part of a frame that must confirm one affine motion, for it to be that of the camera."""

MIN_PRESENCE = 0.85
"""Fraction of an estimate that the frames must contain. Wrong flow on a repeated texture gives an
estimate that they do not, and subtracting it would add a pattern."""

RESIDUE_SIGMAS_PX = 0.0, 1.0, 2.0, 4.0
"""Blurs that are tried against what the correction leaves of a pattern."""

MIN_MEDIAN_OFFSET = 0.25
"""Offset, in gray levels, below which most of the frame was found to rest, and stays sharp."""

MIN_FREE_SPEED = 0.93
"""Speed of flow that does not stick to it, relative to the speed with the strongest blur."""

SPEED_NOISE_PX = 0.05
"""Difference between these speeds that means nothing."""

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


def enhance_video(video: VideoSource, run: Path, removes_layer: bool) -> VideoSource:
    """Return a video as a run tracks it: with enough contrast, and perhaps without a fixed layer.

    Raises:
        OmniError: A frame cannot be decoded.
    """
    video = video.contrast_enhanced()
    return remove_fixed_layer(video, RunPaths(run).store) if removes_layer else video


def remove_fixed_layer(video: VideoSource, cache: Path) -> VideoSource:
    """Return the video without a fixed pattern, or `video` itself if it has none.

    Only the processed region is corrected. The estimate is kept in the folder `cache`, and the call
    that computes it warns if there is no pattern.

    Raises:
        OmniError: A frame cannot be decoded.
    """
    region = video.region(0)
    correction = _load_correction(video, cache)
    if correction.is_empty:
        return video

    def correct(_: int, frame: np.ndarray) -> np.ndarray:
        # Refinement would lock onto any pattern that is finer than the estimate.
        clean = correction.apply(shrink(region.crop(frame), MAX_SIDE_PX))
        frame = frame.copy()
        region.crop(frame)[:] = resize_frame(clean, region.extent)
        return frame

    corrected = video.derive(np.arange(len(video)), video.size, correct, video.fingerprint)
    return replace(corrected, crop=video.crop)


def leaves_residue(video: VideoSource, cache: Path) -> bool:
    """Return whether `remove_fixed_layer` leaves so much of a pattern that it may still mislead."""
    return bool(_load_correction(video, cache).sigma >= RESIDUE_SIGMAS_PX[-2])


class _Correction(NamedTuple):
    """The steps that remove a fixed layer from a frame, in the order in which they apply.

    Attributes:
        hidden: (h, w) ones where the scene is filled in.
        gain: (h, w, 3) factors.
        offset: (h, w, 3) gray levels to subtract.
        sigma: () blur that hides what is left, in pixels at `DETECTION_SIDE_PX`.
    """

    hidden: np.ndarray
    gain: np.ndarray
    offset: np.ndarray
    sigma: np.ndarray

    @property
    def is_empty(self) -> bool:
        return bool((self.gain == 1).all() and not self.offset.any() and not self.hidden.any())

    def apply(self, image: np.ndarray) -> np.ndarray:
        """Correct a uint8 RGB image (h, w, 3)."""
        clean = fill_hidden(image, self.hidden > 0) * self.gain - self.offset
        if self.sigma:
            scale = max(1, min(self.hidden.shape) / DETECTION_SIDE_PX)
            clean = blur(clean, float(self.sigma) * scale)
        return np.rint(clean).clip(0, 255).astype(np.uint8)


def _load_correction(video: VideoSource, cache: Path) -> _Correction:
    key = FIXED_PATTERN.key({}, None, video.fingerprint, video.crop)
    file = ArrayFile(cache / f"{FIXED_PATTERN.name}.npz", key)
    size = shrink(np.zeros(video.region(0).extent, np.uint8), MAX_SIDE_PX).shape
    shapes = {"hidden": size, "gain": (*size, 3), "offset": (*size, 3), "sigma": ()}
    return _Correction(*file.load_or_compute(shapes, lambda: _estimate_correction(video)))


def _estimate_correction(video: VideoSource) -> _Correction:
    samples, pairs = read_samples(video, MAX_SIDE_PX)
    hidden = find_hidden(samples)
    images = [fill_hidden(image, hidden) for image in samples]
    gain, offset = np.empty((2, *images[0].shape), np.float32)
    gain[:], offset[:] = find_regular_pattern(images) or (1, 0)
    irregular = _estimate_irregular_pattern([image * gain - offset for image in images], pairs)
    if irregular is not None:
        offset += irregular

    correction = _Correction(hidden.astype(np.float32), gain, offset, np.zeros(()))
    if correction.is_empty:
        logger.warning("%s shows no fixed pattern that could be removed", video.path.name)
    elif pairs and (hidden.any() or np.median(np.abs(offset)) > MIN_MEDIAN_OFFSET):
        return _blur_residue(correction, [samples[k] for k in pairs[0]])
    return correction


def _blur_residue(correction: _Correction, images: Sequence[np.ndarray]) -> _Correction:
    """Add the least blur with which the flow between two samples no longer sticks to the pattern.

    A codec changes the pattern from frame to frame, and faint wires are missed.
    """
    *options, strongest = (correction._replace(sigma=np.array(s)) for s in RESIDUE_SIGMAS_PX)

    def measure_speed(option: _Correction) -> float:
        first, second = (shrink(option.apply(image), DETECTION_SIDE_PX) for image in images)
        return float(np.hypot(*np.median(DisFlow().estimate(first, second), (0, 1))))

    least_speed = MIN_FREE_SPEED * measure_speed(strongest) - SPEED_NOISE_PX
    return next((option for option in options if measure_speed(option) >= least_speed), strongest)


def _estimate_irregular_pattern(images: Sequence[np.ndarray], pairs: Pairs) -> np.ndarray | None:
    """Estimate the `(h, w, 3)` float32 pattern, which is zero where nothing moves, if any.

    The pattern at a pixel is what it shows beyond what other pixels show of the same scene point.
    These have a pattern too, so the estimate is iterated.
    """
    if not pairs or min(images[0].shape[:2]) < 2 * WINDOW_PX:
        return None
    pairs = [*pairs, *((j, i) for i, j in pairs)]
    pattern = np.zeros(images[0].shape, np.float32)
    grays = _without_constant_detail(list(map(to_gray, images)))
    for _ in range(NUM_ROUNDS):
        motions = list(_find_motion(grays, pairs))
        for _ in range(NUM_ITERATIONS):
            for channel in range(3):
                planes = [image[..., channel] - pattern[..., channel] for image in images]
                # A full step would oscillate, because both pixels correct the same difference.
                pattern[..., channel] += 0.7 * _keep_detail(_median_residual(planes, motions))
        grays = [to_gray(image - pattern) for image in images]
    return pattern if _measure_presence(pattern, images) >= MIN_PRESENCE else None


def _measure_presence(pattern: np.ndarray, images: Sequence[np.ndarray]) -> float:
    """Regress the detail of the mean image on that of a pattern, giving 1 for a true pattern."""
    detail = extract_detail(to_gray(pattern))
    shown = extract_detail(np.mean(list(map(to_gray, images)), axis=0))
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


def _find_motion(grays: Sequence[np.ndarray], pairs: Pairs) -> Iterator[_Motion]:
    """Compute and verify the flow of each pair at a scale at which the pattern is faint."""
    coarse = [blur(shrink(gray, DETECTION_SIDE_PX), BLUR_SIGMA_PX) for gray in grays]
    size = grays[0].shape
    for i, j in pairs:
        first = coarse[i]
        second = coarse[j]
        flow = estimate_coarse_flow(first, second)

        votes = _vote(first, second, flow)
        verified = (_window_mean(votes) > MIN_MOTION_VOTE) & (votes > 0)

        # If the whole scene moves, so do its plain parts, which cannot show that themselves.
        dominant = fit_affine_flow(flow)
        support = _window_mean(_vote(first, second, dominant))
        if (support > MIN_MOTION_VOTE).mean() > MIN_PANNING_FRACTION:
            is_plain = ~verified & (support > -MIN_MOTION_VOTE)
            flow = np.where(is_plain[..., None], dominant, flow)
            verified |= is_plain

        flow = resize_flow(flow, size)
        moving = resize_nearest(verified.view(np.uint8), size) > 0
        moving &= (length(flow) > MIN_MOTION_PX) & inside(flow + pixel_grid(size) + 0.5, size)
        yield _Motion(i, j, flow, moving)


def _without_constant_detail(grays: Sequence[np.ndarray]) -> list[np.ndarray]:
    """Subtract the detail that all frames share, whether it is pattern or static scene."""
    mean = np.mean(grays, axis=0)
    detail = mean - blur(cv2.medianBlur(mean, 3), BLUR_SIGMA_PX)
    return [gray - detail for gray in grays]


def _vote(first: np.ndarray, second: np.ndarray, flow: np.ndarray) -> np.ndarray:
    """Return how much better (h, w), from -1 to 1, two images match along a flow than in place."""
    residual = first - sample(second, flow)
    flicker = np.median(residual[::4, ::4])
    moved = blur((residual - flicker) ** 2, BLUR_SIGMA_PX)
    fixed = blur((first - second - flicker) ** 2, BLUR_SIGMA_PX)
    # Each pixel has one vote, or a strong edge would outvote the static background beside it.
    return (fixed - moved) / (fixed + moved + 0.01)


def _keep_detail(values: np.ndarray) -> np.ndarray:
    """Remove broad variations, which come from errors of the flow and changes of illumination."""
    broad = blur(cv2.medianBlur(values, 3), PATTERN_SIGMA_PX)
    stripes = np.median(broad, axis=0) + np.median(broad, axis=1)[:, None] - 2 * np.median(broad)
    return values - broad + stripes


def _window_mean(values: np.ndarray) -> np.ndarray:
    return cv2.blur(values, (WINDOW_PX, WINDOW_PX))
