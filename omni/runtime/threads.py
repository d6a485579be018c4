"""Thread-level parallelism for independent chunks of work.

NumPy and OpenCV release the GIL, so chunks run in parallel. The internal thread pools of PyTorch
and OpenCV are limited to one thread meanwhile, to avoid oversubscription.
"""

from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import islice
from typing import Any

from omni.runtime.memory import available_memory

__all__ = [
    "chunk_slices",
    "map_in_order",
    "run_in_slices",
    "single_threaded_opencv",
    "torch_threads",
]

MIN_ITEMS_PER_THREAD = 256
"""With fewer items per thread, contention for the GIL outweighs the gain from parallelism."""


def chunk_slices(count: int, size: int) -> list[slice]:
    """Split `count` items into consecutive slices of at most `size` items."""
    return [slice(start, start + size) for start in range(0, count, size)]


def run_in_slices(
    work: Callable[[slice], Any], count: int, max_slice_size: int, bytes_per_slice: int
) -> list[Any]:
    """Apply `work` in parallel to nearly equal slices of `count` items.

    Uses at most `torch.get_num_threads()` threads.

    Args:
        work: Function of a slice. Its result for an item must not depend on the other items.
        count: Number of items; 0 gives one empty slice.
        max_slice_size: Maximum number of items per slice.
        bytes_per_slice: Memory needed to process one slice, which limits the number of threads.

    Returns:
        The results of `work`, in slice order.
    """
    import torch

    max_threads = torch.get_num_threads()
    slices_in_memory = max(1, available_memory() // bytes_per_slice)
    threads = min(max_threads, slices_in_memory, max(1, count // MIN_ITEMS_PER_THREAD))
    rounds = -(-count // (threads * max(1, max_slice_size))) or 1
    bounds = [count * k // (threads * rounds) for k in range(threads * rounds + 1)]
    slices = map(slice, bounds[:-1], bounds[1:])
    torch.set_num_threads(1)
    pool = ThreadPoolExecutor(threads)
    # Run serial work in the calling thread, because there may be no memory for another stack.
    map_slices = pool.map if threads > 1 else map
    try:
        with single_threaded_opencv():
            return list(map_slices(work, slices))
    finally:
        pool.shutdown(cancel_futures=True)
        torch.set_num_threads(max_threads)


def map_in_order(work: Callable[[Any], Any], items: Iterable[Any]) -> Iterator[Any]:
    """Yield `work(item)` for each item in order, using as many threads as torch may use.

    Items are processed in batches of one per thread, which bounds memory. The process-wide thread
    limits of torch and OpenCV are restored before a batch is yielded.
    """
    import torch

    threads, remaining = torch.get_num_threads(), iter(items)
    while batch := list(islice(remaining, threads)):
        with torch_threads(1), single_threaded_opencv(), ThreadPoolExecutor(threads) as pool:
            results = list(pool.map(work, batch))
        yield from results


@contextmanager
def torch_threads(count: int) -> Iterator[None]:
    """Set PyTorch's CPU thread count within the block."""
    import torch

    previous = torch.get_num_threads()
    torch.set_num_threads(count)
    try:
        yield
    finally:
        torch.set_num_threads(previous)


@contextmanager
def single_threaded_opencv() -> Iterator[None]:
    """Limit OpenCV to one thread within the block, which also makes DIS flow reproducible."""
    import cv2

    threads = cv2.getNumThreads()
    cv2.setNumThreads(1)
    try:
        yield
    finally:
        cv2.setNumThreads(threads)
