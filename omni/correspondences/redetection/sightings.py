"""Choose the last frame that shows a point well, from which its track is continued.

Shapes: N points, T frames.
"""

import numpy as np
from scipy.ndimage import minimum_filter1d

__all__ = ["LONG_OCCLUSION_FRAMES", "find_last_sightings"]

SIGHTING_FRAMES = 5
"""Length of a run of confident frames whose middle one is clear of any occluder."""

SIGHTING_FRACTION = 0.85
"""Fraction of the best recent confidence that a run of `SIGHTING_FRAMES` must have."""

LONG_OCCLUSION_FRAMES = 16
"""Time beyond which a sighting is no longer recent, and stored flows rarely lead from it."""


def find_last_sightings(confidence: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Find the last frame that shows each point well, given its confidences (N, T).

    Returns:
        The frames (N,), and a mask (N,) of the points that have such a frame.

    >>> find_last_sightings(np.array([[0.8, 0.9, 0.9, 0.9, 0.9, 0.9, 0.6, 0.1]]))
    (array([3]), array([ True]))
    """
    times = np.arange(confidence.shape[1])
    steady = minimum_filter1d(confidence, SIGHTING_FRAMES, mode="nearest")
    usable = (steady > 0.5) | (confidence == 1)  # it was tracked from there

    # An occluder of a similar color leaves some confidence, but less than there was just before.
    last = np.where(usable, times, -1).max(1)
    recent = times > last[:, None] - LONG_OCCLUSION_FRAMES
    best_recent = (steady * usable * recent).max(1, keepdims=True)
    usable &= steady >= SIGHTING_FRACTION * best_recent

    last = np.where(usable, times, -1).max(1)
    candidates = usable & (times > last[:, None] - SIGHTING_FRAMES)
    # Searching from the end gives a tie to the later frame.
    frames_from_end = np.where(candidates, steady, -1)[:, ::-1].argmax(1)
    return times[-1] - frames_from_end, last >= 0
