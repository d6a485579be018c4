"""Choose the key frames of a shot, one after the other.

An interval first reaches as far as `distance` allows. While `prediction` finds a frame in it that
its ends do not explain, it is cut off at the frame that departs most, such as a turning point.
A moving surface that comes or goes keeps all of its frames, because its tracks need several.

Source: the splitting of Douglas and Peucker, "Algorithms for the Reduction of the Number of Points
Required to Represent a Digitized Line or its Caricature", 1973.
"""

from collections.abc import Iterator, Sequence
from itertools import islice

import numpy as np

from omni.preprocess.key_frames.distance import count_close_frames
from omni.preprocess.key_frames.prediction import measure_departure
from omni.preprocess.key_frames.steps import Step, measure_step
from omni.runtime.threads import map_in_order

__all__ = ["MAX_GAP_FRAMES", "MAX_KEY_FRACTION", "MIN_FRAMES", "choose_key_frames"]

MIN_FRAMES = 24
"""Length below which a video keeps every frame, because fixed costs outweigh the rest."""

MAX_KEY_FRACTION = 0.6
"""Fraction of key frames above which it does so too, because filling in the others saves little."""

MAX_GAP_FRAMES = 10
"""Largest distance between two key frames, which bounds the drift of the flow between them."""

TRANSIENT_MARGIN_FRAMES = 2
"""Number of frames before and after a transient surface in which it may be too small to find."""


def choose_key_frames(
    frames: np.ndarray, span: Sequence[int], motion: float
) -> Iterator[list[int]]:
    """Yield the key frames among consecutive frames without a cut, including both ends.

    They come in ascending groups. Starting from the end of any group gives the same later ones.

    Args:
        frames: (T, h, w, 3) uint8 RGB frames.
        span: Indices of the frames to choose from.
        motion: Distance that an object may travel between two key frames, in pixels at a short
            side of at most 256. The other limits on motion are proportional to it.
    """
    steps = map_in_order(lambda t: measure_step(frames[t], frames[t + 1]), span[:-1])
    ahead: list[Step] = []
    key = span[0]
    yield [key]
    while key < span[-1]:
        ahead += islice(steps, MAX_GAP_FRAMES - len(ahead))
        gap = max(1, count_close_frames(ahead, motion))
        offsets = _choose_next(ahead[:gap], motion)
        yield [key + offset for offset in offsets]
        key += offsets[-1]
        del ahead[: offsets[-1]]


def _choose_next(steps: Sequence[Step], motion: float) -> range:
    """Return the next consecutive key frames of an interval, counted in steps from its start."""
    end = len(steps)
    departures = {k: measure_departure(steps, k, motion) for k in range(1, end)}
    if transient := [k for k, departure in departures.items() if departure.is_transient]:
        first = max(1, transient[0] - TRANSIENT_MARGIN_FRAMES)
        last = min(end, transient[-1] + TRANSIENT_MARGIN_FRAMES)
        earlier = _choose_next(steps[:first], motion)
        return range(earlier[0], last + 1) if first in earlier else earlier
    if any(departure.total for departure in departures.values()):
        return _choose_next(steps[: max(departures, key=lambda k: departures[k].total)], motion)
    return range(end, end + 1)
