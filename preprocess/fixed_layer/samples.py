"""Sample bursts of frames from a video, and estimate their motion despite a fixed layer."""

from collections.abc import Sequence
from dataclasses import replace

import cv2
import numpy as np

from omni.io.video.source import LEAD_FRAMES, VideoSource

__all__ = [
    "BLUR_SIGMA_PX",
    "DETECTION_SIDE_PX",
    "MAX_SIDE_PX",
    "SPECK_WINDOW_PX",
    "Pairs",
    "blur",
    "estimate_coarse_flow",
    "extract_detail",
    "read_samples",
    "remove_specks",
    "shrink",
    "to_gray",
]

BURST_OFFSETS = (0, 1, 2, 4, 7, 12)
"""Frames of a burst that are sampled. Their varied gaps reveal both fast and slow motion."""

NUM_BURSTS = 3
"""Number of bursts, which are spread over the first `LEAD_FRAMES` of the video."""

MAX_SIDE_PX = 540
"""Short side up to which the layer is estimated. Finer detail is removed altogether."""

DETECTION_SIDE_PX = 256
"""Short side up to which the layer is detected. It does no harm if it averages out there."""

BLUR_SIGMA_PX = 1.5
"""Blur that separates the coarse image from the fine detail."""

SPECK_WINDOW_PX = 9
"""Side of the window whose median is the scene, because dots and wires cover under half of it."""

Pairs = Sequence[tuple[int, int]]
"""Indices of the samples to compare."""


def read_samples(video: VideoSource, side: int) -> tuple[list[np.ndarray], Pairs]:
    """Return uint8 RGB samples of the processed region, with a short side of at most `side`."""
    video = replace(video, frames=video.frames[:LEAD_FRAMES])
    span = BURST_OFFSETS[-1] + 1
    region = video.region(0)
    count = int(np.clip(len(video) // span, 1, NUM_BURSTS))
    images: list[np.ndarray] = []
    pairs: list[tuple[int, int]] = []
    for start in ((np.arange(count) + 0.5) * len(video) / count - span / 2).clip(0).astype(int):
        burst = replace(video, frames=video.frames[start : start + span])
        first = len(images)
        images += [
            shrink(region.crop(image), side)
            for offset, image in enumerate(burst)
            if offset in BURST_OFFSETS or len(burst) < 8
        ]
        pairs += [(i, i + step) for step in (1, 2) for i in range(first, len(images) - step)]
    return images, pairs


def estimate_coarse_flow(first: np.ndarray, second: np.ndarray) -> np.ndarray:
    """Return the flow (h, w, 2) between two blurred float32 gray images of any contrast."""
    search = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_FAST)
    search.setFinestScale(1)
    low = min(first.min(), second.min())
    gain = 255 / (max(first.max(), second.max()) - low + 1)
    source, target = (cv2.convertScaleAbs(image - low, alpha=gain) for image in (first, second))
    return np.nan_to_num(search.calc(source, target, None))  # type: ignore[call-overload]


def extract_detail(image: np.ndarray) -> np.ndarray:
    """Return the part (h, w) of a float32 image that is as fine as a fixed layer."""
    return image - blur(image, BLUR_SIGMA_PX)


def remove_specks(gray: np.ndarray) -> np.ndarray:
    """Return float32 gray levels without dots and thin lines, rounded to whole levels."""
    return cv2.medianBlur(cv2.convertScaleAbs(gray), SPECK_WINDOW_PX).astype(np.float32)


def blur(image: np.ndarray, sigma: float) -> np.ndarray:
    """Apply a Gaussian blur of `sigma` pixels."""
    return cv2.GaussianBlur(image, (0, 0), sigma)


def to_gray(image: np.ndarray) -> np.ndarray:
    """Convert an RGB image to float32 gray levels."""
    return cv2.cvtColor(image.astype(np.float32), cv2.COLOR_RGB2GRAY)


def shrink(image: np.ndarray, short_side: int) -> np.ndarray:
    """Reduce an image to at most `short_side` pixels."""
    scale = short_side / min(image.shape[:2])
    if scale >= 1:
        return image
    return cv2.resize(image, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA)
