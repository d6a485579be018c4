"""Records of arrays that have a row for each of the same items."""

from collections.abc import Sequence
from typing import Any, Self

import numpy as np
import torch

__all__ = ["ArrayRecord"]


class ArrayRecord:
    """Base of dataclasses whose fields, arrays or tensors `(N, ...)`, share their first axis.

    >>> from dataclasses import dataclass
    >>> @dataclass
    ... class Queries(Rows):
    ...     frames: np.ndarray
    >>> Queries.joined([Queries(np.arange(2)), Queries(np.arange(3))]).subset(slice(1, 4))
    Queries(frames=array([1, 0, 1]))
    """

    def subset(self, index: slice | np.ndarray) -> Self:
        """Some of the items; also of fields that are `ArrayRecord` themselves. None stays None."""

        def some(values: Any) -> Any:
            return values.subset(index) if isinstance(values, ArrayRecord) else values[index]

        return type(self)(*(None if each is None else some(each) for each in vars(self).values()))

    @classmethod
    def concatenate(cls, parts: Sequence[Self]) -> Self:
        """The items of all parts, one part after the other; their fields are arrays or tensors."""
        fields = zip(*(vars(part).values() for part in parts), strict=True)
        return cls(*(torch.cat(v) if torch.is_tensor(v[0]) else np.concatenate(v) for v in fields))
