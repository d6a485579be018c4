"""Uniform subsampling of sequences."""

import numpy as np

__all__ = ["as_slice", "evenly_spaced_indices"]


def as_slice(indices: np.ndarray) -> slice | np.ndarray:
    """Return indices as a slice if they are consecutive, which selects much faster.

    >>> as_slice(np.array([2, 3, 4])), as_slice(np.array([2, 4]))
    (slice(2, 5, None), array([2, 4]))
    """
    is_consecutive = len(indices) and (np.diff(indices) == 1).all()
    return slice(int(indices[0]), int(indices[-1]) + 1) if is_consecutive else indices


def evenly_spaced_indices(count: int, max_count: int) -> np.ndarray:
    """Return at most `max_count` evenly spaced indices from 0 to `count - 1`, inclusive.

    >>> evenly_spaced_indices(9, 3).tolist(), evenly_spaced_indices(2, 3).tolist()
    ([0, 4, 8], [0, 1])
    """
    return np.linspace(0, count - 1, min(count, max_count)).round().astype(int)
