"""Uniform subsampling of sequences."""

import numpy as np

__all__ = ["evenly_spaced_indices"]


def evenly_spaced_indices(count: int, max_count: int) -> np.ndarray:
    """Return at most `max_count` evenly spaced indices from 0 to `count - 1`, inclusive.

    >>> evenly_spaced_indices(9, 3).tolist(), evenly_spaced_indices(2, 3).tolist()
    ([0, 4, 8], [0, 1])
    """
    return np.linspace(0, count - 1, min(count, max_count)).round().astype(int)
