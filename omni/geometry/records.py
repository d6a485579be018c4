"""Base class for records of parallel arrays."""

from collections.abc import Callable, Sequence
from typing import Any, Self

import numpy as np
import torch

__all__ = ["ArrayRecord"]

_Index = slice | np.ndarray | torch.Tensor | tuple[Any, ...]


class ArrayRecord:
    """Mixin for dataclasses whose fields are arrays or tensors (N, ...) with one row per item.

    >>> from dataclasses import dataclass
    >>> @dataclass
    ... class Queries(ArrayRecord):
    ...     frames: np.ndarray
    >>> Queries.concatenate([Queries(np.arange(2)), Queries(np.arange(3))]).subset(slice(1, 4))
    Queries(frames=array([1, 0, 1]))
    """

    def __len__(self) -> int:
        """Return the number of rows."""
        return len(next(iter(vars(self).values())))

    def subset(self, index: _Index) -> Self:
        """Select rows of every field, recursing into nested records and preserving None."""

        def select(values: Any) -> Any:
            return values.subset(index) if isinstance(values, ArrayRecord) else values[index]

        return type(self)(
            *(None if field is None else select(field) for field in vars(self).values())
        )

    def select_times(self, columns: slice | torch.Tensor) -> Self:
        """Select columns of a record whose fields are all (N, M, ...)."""
        return self.subset((slice(None), columns))

    def assign(self, index: _Index, other: Self) -> None:
        """Overwrite in place the rows that `subset` would select."""
        for values, new in zip(vars(self).values(), vars(other).values(), strict=True):
            if isinstance(values, ArrayRecord):
                values.assign(index, new)
            else:
                values[index] = new

    @classmethod
    def concatenate(cls, parts: Sequence[Self]) -> Self:
        """Concatenate records along the first axis; see `subset` for nested records and None."""

        def join(values: Sequence[Any]) -> Any:
            if values[0] is None:
                return None
            if isinstance(values[0], ArrayRecord):
                return values[0].concatenate(values)
            return torch.cat(list(values)) if torch.is_tensor(values[0]) else np.concatenate(values)

        return cls(*map(join, zip(*(vars(part).values() for part in parts), strict=True)))

    def map_batches[Record: ArrayRecord](
        self, process: Callable[[Self], Record], size: int
    ) -> Record:
        """Apply a function to batches of at most `size` rows, and concatenate its results."""
        size = max(1, size)
        if len(self) <= size:
            return process(self)
        parts = [process(self.subset(slice(k, k + size))) for k in range(0, len(self), size)]
        return parts[0].concatenate(parts)
