"""Read a few frames that are spread over a video."""

from collections.abc import Iterator

import numpy as np

from omni.io.video.source import VideoSource

__all__ = ["read_samples"]

MIN_SEEK_FRAMES = 125
"""Gap from which seeking in a video file pays off: half of x264's distance between key frames."""


def read_samples(video: VideoSource, indices: np.ndarray) -> Iterator[np.ndarray]:
    """Yield the (H, W, 3) uint8 frames of ascending indices, skipping the others where possible."""
    is_far = video.is_seekable & (np.diff(indices) >= MIN_SEEK_FRAMES)
    for group in np.split(indices, 1 + np.flatnonzero(is_far | video.media.is_sequence)):
        yield from video.read(group)
