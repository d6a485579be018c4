"""Find the nearest points in several sets at once, on any device.

Tracks start on pixel centers, so many distances are equal. The lower index wins such a tie, which
makes all devices choose the same points.

Shapes: G sets of L points with D coordinates, N queries.
"""

import numpy as np
import torch
from torch import Tensor

from omni.runtime.kernels import as_input, kernel

__all__ = ["NearestPoints"]

MAX_DISTANCES = 2**22
"""Number of distances that a GPU holds at once."""


class NearestPoints:
    """An index of finite float32 points (G, L, D)."""

    def __init__(self, points: Tensor):
        self._points = points
        if points.device.type == "cpu":
            self._order = np.argsort(points[..., 0].numpy()).astype(np.int32)
            order = torch.from_numpy(self._order).long()[..., None]
            self._points = points.gather(1, order.expand_as(points))

    def find(self, sets: Tensor, queries: Tensor, count: int) -> Tensor:
        """Return the indices (N, count) of the points nearest to queries (N, D), nearest first.

        Each query is answered by one of the `sets` (N,). `count` must not exceed L.
        """
        points = self._points
        if points.device.type == "cpu":
            rows = np.zeros((len(queries), count), np.int64)
            _sweep(
                as_input(points.numpy()),
                as_input(self._order),
                as_input(sets.numpy()),
                as_input(queries.numpy()),
                np.empty(count, np.float32),
                rows,
            )
            return torch.from_numpy(rows)

        size = points.shape[1]
        index = torch.arange(size, device=points.device)
        batch_size = MAX_DISTANCES // size + 1
        batches = zip(sets.split(batch_size), queries[:, None].split(batch_size), strict=True)
        parts = []
        for chosen, xy in batches:
            # Positive floats are ordered like their bits.
            bits = points[chosen].sub_(xy).square_().sum(2).view(torch.int32)
            parts.append(index.add(bits, alpha=size).topk(count, largest=False).indices)
        return torch.cat(parts)


@kernel
def _sweep(
    points: np.ndarray,
    order: np.ndarray,
    sets: np.ndarray,
    queries: np.ndarray,
    squares: np.ndarray,
    rows: np.ndarray,
) -> None:
    """Walk outward through points that are sorted by x, until x alone is too far."""
    size = points.shape[1]
    last = len(squares) - 1
    for n in range(len(queries)):
        g = np.uint64(sets[n])
        x = queries[n, 0]
        middle = 0
        stop = size
        while middle < stop:
            k = (middle + stop) // 2
            if points[g, k, 0] < x:
                middle = k + 1
            else:
                stop = k
        for k in range(len(squares)):
            squares[k] = np.inf
        limit = squares[last]
        misses = 0
        for step in range(2 * size):
            k = middle - 1 - step // 2 if step % 2 else middle + step // 2
            square = np.square(points[g, k, 0] - x) if 0 <= k < size else np.float32(np.nan)
            misses = 0 if square <= limit else misses + 1
            if misses == 2:  # on both sides
                break
            if misses:
                continue
            for axis in range(1, points.shape[2]):
                square += np.square(points[g, k, axis] - queries[n, axis])
            if square <= limit:
                row = order[g, k]
                place = last + 1
                while place and (square, row) < (squares[place - 1], rows[n, place - 1]):
                    if place <= last:
                        squares[place] = squares[place - 1]
                        rows[n, place] = rows[n, place - 1]
                    place -= 1
                if place <= last:
                    squares[place] = square
                    rows[n, place] = row
                limit = squares[last]
