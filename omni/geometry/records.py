"""Base class for records of parallel arrays."""

from collections.abc import Sequence
from typing import Any, Self

import numpy as np
import torch

__all__ = ["ArrayRecord"]


class ArrayRecord:
    """Mixin for dataclasses whose fields are arrays or tensors (N, ...) with one row per item.

    >>> from dataclasses import dataclass
    >>> @dataclass
    ... class Queries(ArrayRecord):
    ...     frames: np.ndarray
    >>> Queries.concatenate([Queries(np.arange(2)), Queries(np.arange(3))]).subset(slice(1, 4))
    Queries(frames=array([1, 0, 1]))
    """

    def subset(self, index: slice | np.ndarray) -> Self:
        """Select rows of every field, recursing into nested records and preserving None."""

        def select(values: Any) -> Any:
            return values.subset(index) if isinstance(values, ArrayRecord) else values[index]

        return type(self)(
            *(None if field is None else select(field) for field in vars(self).values())
        )

    @classmethod
    def concatenate(cls, parts: Sequence[Self]) -> Self:
        """Concatenate records along the first axis. All fields must be arrays or tensors."""
        fields = zip(*(vars(part).values() for part in parts), strict=True)
        return cls(*(torch.cat(v) if torch.is_tensor(v[0]) else np.concatenate(v) for v in fields))
