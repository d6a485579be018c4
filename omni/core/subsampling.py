"""Some of many items, from all over their order."""

import numpy as np

__all__ = ["evenly_spaced_indices"]


def evenly_spaced_indices(count: int, most: int) -> np.ndarray:
    """Indices of `most` of `count` items, at equal intervals from the first to the last; of all
    where there are no more.

    >>> evenly(9, 3).tolist(), evenly(2, 3).tolist()
    ([0, 4, 8], [0, 1])
    """
    return np.linspace(0, count - 1, min(count, most)).round().astype(int)
