"""Set the flow of the static background to zero.

On textureless surfaces such as a white wall or an arena floor, flow bleeds in from nearby moving
objects and still passes the cycle test. If the camera is static, background subtraction against the
temporal median of the shot identifies these pixels.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import cv2
import numpy as np

from omni.geometry.coords import length
from omni.geometry.labels import dilate_square, erode_square, label_components
from omni.preprocess.flow.frame import compute_gradients
from omni.preprocess.flow.pairs import CACHED_FRAMES
from omni.preprocess.flow.warp import sample
from omni.preprocess.rest import RestTest
from omni.preprocess.static_overlay import find_overlay
from omni.runtime.threads import locked_cache

__all__ = ["StaticBackground"]

_NUM_MEDIAN_FRAMES = 25
"""Number of frames sampled for the median background of a shot."""

_BLUR_SIGMA_PX = 1.0
"""Standard deviation of the denoising blur."""

_MAX_SHADOW_FRACTION = 0.3
"""Largest relative brightness change that is attributed to illumination."""

_BLACK_OFFSET_GRAY_LEVELS = 8.0
"""Added to the brightness in the shadow test, so that black pixels have some tolerance too."""

_GRADIENT_ABS_TOLERANCE = 1.5
"""Allowed deviation from the background gradient, in gray levels per pixel."""

_GRADIENT_REL_TOLERANCE = 0.3
"""Additional allowed deviation, as a fraction of the background gradient."""

_NOISE_GRAY_LEVELS = 2.0
"""Amount by which a pixel's brightness change may deviate from the local mean change."""

_SHADOW_WINDOW_PX = 33
"""Window size for the local mean change."""

_MIN_TEXTURE_GRADIENT = 2.0
"""Gradient magnitude, in gray levels per pixel, above which a pixel counts as textured."""

_SUBPIXEL_FLOW_PX = 1.0
"""Shorter flow vectors are preserved on textured pixels."""

_MIN_TEXTURED_PIXELS = 30
"""Number of unchanged textured pixels that a region needs to count as background."""

_MIN_STATIC_TEXTURE_FRACTION = 0.15
"""Fraction of textured pixels that must match the background. Measured values are 0.2 to 0.9 for
static cameras, and below 0.03 for moving cameras.
"""

_MAX_DRIFT_PX = 0.25
"""Largest global shift of the background for a static camera."""

_SINGLE_FRAME_TOLERANCE = 2.0
"""Factor that relaxes the texture fraction and drift limits for an individual frame."""

_MAX_MOVING_ERROR_RATIO = 0.7
"""A region has moved if its flow reduces the photometric error below this fraction."""


class StaticBackground:
    """Identifies the static pixels in each frame of a video.

    Args:
        rest: Test of the frames.
        shots: `(T,)` shot ID of each frame.
        scenery: Whether to look for the background of a static camera.
        overlays: Whether to look for bars, borders and logos.
    """

    def __init__(
        self, rest: RestTest, shots: np.ndarray, scenery: bool = True, overlays: bool = True
    ):
        frames = rest.frames
        self._overlay = find_overlay(rest) if overlays else np.zeros(frames.shape[1:3], bool)
        backgrounds: dict[int, _BackgroundModel] = {}
        for shot in np.unique(shots).tolist() if scenery else ():
            shot_frames = np.flatnonzero(shots == shot)
            samples = np.unique(
                np.linspace(0, len(shot_frames) - 1, _NUM_MEDIAN_FRAMES).astype(int)
            )
            background = _BackgroundModel([frames[t] for t in shot_frames[samples]])
            if background.camera_is_static:
                backgrounds[shot] = background

        def segment_frame(frame: int) -> _Segmentation | None:
            background = backgrounds.get(int(shots[frame]))
            return background.segment(frames[frame]) if background else None

        self._segment_frame = locked_cache(segment_frame, CACHED_FRAMES)
        self._rest = rest

    def has_static_camera(self, source: int, target: int) -> bool:
        """Return whether the camera has the usual position of its shot in both of two frames."""
        return self._segment_frame(source) is not None and self._segment_frame(target) is not None

    def zero_static_flow(self, source: int, target: int, flow: np.ndarray) -> np.ndarray:
        """Return a copy of `flow` that is zero on overlays and on the static background.

        The background is only affected while the camera is static. Subpixel flow on textured
        background is preserved, because it may be real vibration or strain. So is that of a
        plain area whose grain moves, such as a belt, water or cells.

        Args:
            source: Index of the source frame.
            target: Index of the target frame.
            flow: `(h, w, 2)` flow between these frames, in pixels.
        """
        static = self._overlay
        before = self._segment_frame(source)
        after = self._segment_frame(target)
        if before and after:
            subpixel = before.textured & (length(flow) < _SUBPIXEL_FLOW_PX)
            moves = self._rest.find_motion(source) | self._rest.find_motion(target)
            moves |= _find_moving_regions(before, after, flow)
            static = static | (before.background & ~subpixel & ~moves)
        return cv2.copyTo(flow, (~static).view(np.uint8), np.zeros_like(flow))


@dataclass(frozen=True)
class _Segmentation:
    """A frame's blurred grayscale image, texture mask and background mask, each `(h, w)`."""

    gray: np.ndarray
    textured: np.ndarray
    background: np.ndarray


def _find_moving_regions(
    before: _Segmentation, after: _Segmentation, flow: np.ndarray
) -> np.ndarray:
    """Return an `(h, w)` mask of apparent background that moves between two frames.

    An animal that sits still in most frames becomes part of the median. A region that stops
    matching the background has either been occluded or has moved. It has moved if the flow explains
    the image change at its destination.
    """
    _, labels = label_components(before.background & ~after.background)
    changed = labels > 0
    warped = sample(after.gray, flow)

    def sum_errors_by_region(expected: np.ndarray) -> np.ndarray:
        errors = np.abs(warped - expected)[changed] + _NOISE_GRAY_LEVELS
        return np.bincount(labels[changed], errors, minlength=1)

    moving_error = sum_errors_by_region(before.gray)
    static_error = sum_errors_by_region(sample(before.gray, flow))
    return (moving_error < _MAX_MOVING_ERROR_RATIO * static_error)[labels]


class _BackgroundModel:
    """Temporal median of uint8 RGB frames from one shot, with a test for a static camera."""

    def __init__(self, frames: Sequence[np.ndarray]):
        grays = list(map(_blur_to_gray, frames))
        gradients = list(map(compute_gradients, grays))
        self._gray = np.median(grays, axis=0)
        self._gradients = np.median(gradients, axis=0)
        self._high_pass_gradients = compute_gradients(_high_pass(self._gray))
        # These gradients are too strong for a textureless occluder to pass the gradient test.
        self._distinctive = length(self._gradients) > _GRADIENT_ABS_TOLERANCE / (
            1 - _GRADIENT_REL_TOLERANCE
        )
        textured = list(map(_is_textured, gradients))
        is_background = list(map(self._match_background, grays, gradients, strict=True))
        enough_texture = np.logical_and(
            is_background, textured
        ).sum() > _MIN_STATIC_TEXTURE_FRACTION * np.sum(textured)
        self.camera_is_static = bool(
            enough_texture
            and np.quantile(
                list(map(self._estimate_drift, grays, is_background, strict=True)), 0.75
            )
            < _MAX_DRIFT_PX
        )

    def segment(self, frame: np.ndarray) -> _Segmentation | None:
        """Find the background in a uint8 RGB frame; return None if the camera has moved."""
        gray = _blur_to_gray(frame)
        gradients = compute_gradients(gray)
        is_background = self._match_background(gray, gradients)
        textured = _is_textured(gradients)
        enough_texture = (
            _SINGLE_FRAME_TOLERANCE * (is_background & textured).sum()
            > _MIN_STATIC_TEXTURE_FRACTION * textured.sum()
        )
        if (
            not enough_texture
            or self._estimate_drift(gray, is_background) > _SINGLE_FRAME_TOLERANCE * _MAX_DRIFT_PX
        ):
            return None
        return _Segmentation(gray, dilate_square(textured, 2), is_background)

    def _estimate_drift(self, gray: np.ndarray, is_background: np.ndarray) -> float:
        """Estimate the global shift of the background in pixels, with one Lucas-Kanade step.

        Faint texture and edges parallel to the motion pass the per-pixel tests even while the
        camera drifts. Pooling all pixels reveals the shift.
        """
        inner = erode_square(is_background, 4)
        gradients = self._high_pass_gradients[inner]
        change = _high_pass(self._gray - gray)[inner].clip(-_NOISE_GRAY_LEVELS, _NOISE_GRAY_LEVELS)
        return float(
            np.hypot(*np.linalg.solve(gradients.T @ gradients + np.eye(2), change @ gradients))
        )

    def _match_background(self, gray: np.ndarray, gradients: np.ndarray) -> np.ndarray:
        """Return an `(h, w)` mask of pixels whose brightness and gradient match the background.

        A connected region counts only if it contains unchanged texture, because the interior of a
        slow, textureless object does not change either.
        """
        change = gray - self._gray
        matches = np.abs(change) < _MAX_SHADOW_FRACTION * (self._gray + _BLACK_OFFSET_GRAY_LEVELS)
        gradient_error = length(gradients - self._gradients)
        matches &= gradient_error < _GRADIENT_ABS_TOLERANCE + _GRADIENT_REL_TOLERANCE * length(
            self._gradients
        )
        # A shadow changes brightness smoothly, whereas a faint moving object does not.
        match_fraction = np.maximum(_local_mean(matches.astype(np.float32)), 1e-3)
        uneven = matches & (
            np.abs(change - _local_mean(change * matches) / match_fraction) > _NOISE_GRAY_LEVELS
        )
        matches &= cv2.medianBlur(uneven.view(np.uint8), 5) == 0
        areas = erode_square(matches, 1).view(np.uint8)
        count, labels = label_components(areas, connectivity=4)
        static = np.bincount(labels[self._distinctive], minlength=count) > _MIN_TEXTURED_PIXELS
        static[0] = False
        return static[labels]


def _blur_to_gray(image: np.ndarray) -> np.ndarray:
    """Convert an RGB image to denoised `(h, w)` float32 gray levels."""
    gray = cv2.cvtColor(np.asarray(image), cv2.COLOR_RGB2GRAY).astype(np.float32)
    return cv2.GaussianBlur(gray, (0, 0), _BLUR_SIGMA_PX)


def _high_pass(gray: np.ndarray) -> np.ndarray:
    """Subtract the local mean, which varies with illumination."""
    return gray - cv2.blur(gray, (9, 9))


def _local_mean(values: np.ndarray) -> np.ndarray:
    return cv2.blur(values, (_SHADOW_WINDOW_PX, _SHADOW_WINDOW_PX))


def _is_textured(gradients: np.ndarray) -> np.ndarray:
    return length(gradients) > _MIN_TEXTURE_GRADIENT
