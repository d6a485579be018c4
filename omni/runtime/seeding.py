"""Build and run networks without torch's global generator, which belongs to the calling program."""

from collections.abc import Callable
from typing import Any

import torch
from torch.overrides import TorchFunctionMode

__all__ = ["PrivateGenerator"]

_RANDOM_FUNCTIONS = {"kaiming_uniform_", "normal_", "rand", "randn", "randperm", "uniform_"}


class PrivateGenerator(TorchFunctionMode):
    """Context in which this thread draws weights and permutations on the CPU from its own seed.

    Layers take no generator. Saving and restoring the global one instead would repeat the random
    numbers of other threads.

    >>> before = torch.get_rng_state()
    >>> with PrivateGenerator(7):
    ...     layer = torch.nn.Linear(3, 2)
    >>> torch.equal(before, torch.get_rng_state())
    True
    """

    def __init__(self, seed: int = 0):
        self._generator = torch.Generator().manual_seed(seed)

    def __torch_function__(
        self, func: Callable[..., Any], types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        """Call a function of torch, with the generator if it needs one."""
        kwargs = kwargs or {}
        if getattr(func, "__name__", "") in _RANDOM_FUNCTIONS and not kwargs.get("generator"):
            kwargs = kwargs | {"generator": self._generator}
        return func(*args, **kwargs)
