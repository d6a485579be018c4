"""Process work in chunks that shrink when memory runs out."""

import logging
from collections.abc import Callable
from dataclasses import dataclass

import torch

from omni.runtime.device import release_device_memory
from omni.runtime.memory import is_out_of_memory

__all__ = ["AdaptiveChunker"]

log = logging.getLogger(__name__)


@dataclass
class AdaptiveChunker:
    """Splits work into chunks, and halves the chunk size after each out-of-memory error.

    Attributes:
        size: Current number of items per chunk.
        device: Device on which the work runs.
        min_size: Size at or below which an out-of-memory error is raised instead of retried.
    """

    size: int
    device: torch.device
    min_size: int = 16

    def map[Result](self, process: Callable[[slice], Result], total: int) -> list[Result]:
        """Apply `process` to consecutive slices of `range(total)`; it must be safe to retry."""
        start = 0
        results = []
        while start < total:
            stop = min(start + self.size, total)
            try:
                results.append(process(slice(start, stop)))
                start = stop
                continue
            except Exception as error:
                if not is_out_of_memory(error) or self.size <= self.min_size:
                    raise
            # Outside the handler, the traceback no longer keeps the failed chunk's arrays alive.
            self.size //= 2
            release_device_memory(self.device)
            log.warning("out of memory: continuing in chunks of %d", self.size)
        return results
