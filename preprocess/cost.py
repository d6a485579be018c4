"""Estimate the time, memory and disk space that preprocessing needs before it starts."""

import io
import logging
import math
import shutil
import time
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.preprocess.descriptors import FeatureExtractor
from omni.preprocess.flow.provider import FlowProvider
from omni.preprocess.flow.raft import RaftFlow
from omni.preprocess.parallel import worker_count
from omni.runtime.memory import available_memory
from omni.runtime.threads import single_threaded_opencv

__all__ = [
    "ArraySpecs",
    "CostEstimate",
    "estimate_cost",
    "file_bytes",
    "max_workers_for_memory",
    "limit_workers",
    "require_space",
]

logger = logging.getLogger(__name__)

_BASE_BYTES = 600 << 20  # interpreter with torch, OpenCV and a decoder
_FLOW_BYTES_PER_PIXEL = 460  # working set of one refined DIS flow, measured at 480x854
_DECODER_BYTES_PER_PIXEL = 12  # buffers for decoded frames

ArraySpecs = dict[str, tuple]
"""`(shape, dtype)` by array name, in the form that `Store.stage` accepts."""


@dataclass(frozen=True)
class CostEstimate:
    """Resources that preprocessing needs.

    Attributes:
        disk: Exact disk space in bytes.
        memory: Approximate peak memory in bytes.
        seconds: Approximate wall-clock time.
    """

    disk: int
    memory: int
    seconds: float

    def __str__(self) -> str:
        disk, memory = _format_bytes(self.disk), _format_bytes(self.memory)
        return f"{disk} on disk, {memory} of memory, {self.duration}"

    @property
    def duration(self) -> str:
        """Human-readable duration, such as `about 11 min`."""
        if self.seconds < 90:
            return f"about {max(1, math.ceil(self.seconds))} s"
        if self.seconds < 5400:
            return f"about {self.seconds / 60:.0f} min"
        return f"about {self.seconds / 3600:.1f} h"


@single_threaded_opencv()
def estimate_cost(
    images: tuple[np.ndarray, np.ndarray],
    video_size: tuple[int, int],
    pairs: np.ndarray,
    arrays: ArraySpecs,
    provider: FlowProvider,
    extractor: FeatureExtractor | None = None,
) -> CostEstimate:
    """Estimate the cost of preprocessing by timing a few flows on this machine.

    Args:
        images: Two adjacent `(h, w, 3)` uint8 frames at the flow resolution.
        video_size: (H, W) of the source video.
        pairs: `(K, 2)` frame pairs that need flow.
        arrays: Arrays that remain to be written.
        provider: Flow method to time.
        extractor: Feature extractor to time, if descriptors will be computed.
    """
    num_far_pairs = np.count_nonzero(np.abs(pairs[:, 1] - pairs[:, 0]) > 1)
    # Warm up, because a network's first call also loads its kernels. Flipped images keep the timed
    # calls from hitting the provider's cache.
    provider.estimate(*(np.ascontiguousarray(image[::-1]) for image in images))
    wall_start, cpu_start = time.perf_counter(), time.process_time()
    network_start = _read_network_seconds(provider)
    # Time both directions, because the second can reuse the features of the first.
    flow, _ = provider.estimate(*images), provider.estimate(*images[::-1])
    near_seconds = (time.perf_counter() - wall_start) / 2
    if num_far_pairs:
        # Mirror the images to bypass the provider's cache.
        first, second = (np.ascontiguousarray(image[:, ::-1]) for image in images)
        flow = np.ascontiguousarray(flow[:, ::-1] * np.array([-1, 1], np.float32))
        provider.estimate(first, second, flow)
        provider.estimate(second, first, -flow)
    far_seconds = (time.perf_counter() - wall_start) / 2 - near_seconds
    elapsed = 2 * (near_seconds + far_seconds)
    # A network on a CPU already uses several cores, which leaves fewer for other workers.
    busy_cores = (time.process_time() - cpu_start) / elapsed
    # The workers take turns in the network.
    serial = (_read_network_seconds(provider) - network_start) / elapsed
    threads = min(provider.workers, worker_count(0) / max(1.0, busy_cores), 1 / max(serial, 1e-9))
    seconds = ((len(pairs) - num_far_pairs) * near_seconds + num_far_pairs * far_seconds) / threads
    if extractor:
        extractor.extract(images[0])
        wall_start = time.perf_counter()
        extractor.extract(images[0])
        seconds += arrays["descriptors"][0][0] * (time.perf_counter() - wall_start)
    pixels = math.prod(images[0].shape[:2])
    flow_bytes = _FLOW_BYTES_PER_PIXEL * pixels * provider.workers
    memory = _BASE_BYTES + flow_bytes + _DECODER_BYTES_PER_PIXEL * math.prod(video_size)
    return CostEstimate(file_bytes(arrays), memory, seconds)


def _read_network_seconds(provider: FlowProvider) -> float:
    return provider.network.busy_seconds if isinstance(provider, RaftFlow) else 0.0


def max_workers_for_memory(
    workers: int, size: tuple[int, int], video_size: tuple[int, int], available: int
) -> int:
    """Return how many flow threads fit in memory, between 1 and `workers`.

    Args:
        workers: Requested number of threads.
        size: (h, w) at which flow is computed.
        video_size: (H, W) of the source video.
        available: Available memory in bytes.
    """
    spare_bytes = available - _BASE_BYTES - _DECODER_BYTES_PER_PIXEL * math.prod(video_size)
    return max(1, min(workers, spare_bytes // (_FLOW_BYTES_PER_PIXEL * math.prod(size))))


def limit_workers(
    provider: FlowProvider, size: tuple[int, int], video_size: tuple[int, int]
) -> None:
    """Lower `provider.workers`, with a warning, if its threads would not fit in memory."""
    requested = provider.workers
    allowed = max_workers_for_memory(requested, size, video_size, available_memory())
    if allowed < requested:
        logger.warning("not enough memory for %d flow threads: using %d", requested, allowed)
        provider.workers = allowed


def file_bytes(arrays: ArraySpecs) -> int:
    """Compute the exact size of `arrays` as .npy files, including headers."""
    total = 0
    for shape, dtype in arrays.values():
        header = io.BytesIO()
        metadata = {"shape": shape, "fortran_order": False, "descr": np.dtype(dtype).str}
        np.lib.format.write_array_header_1_0(header, metadata)
        total += len(header.getvalue()) + math.prod(shape) * np.dtype(dtype).itemsize
    return total


def require_space(folder: Path, arrays: ArraySpecs) -> None:
    """Check that `arrays` still fit on the disk of the store `folder` (which need not exist).

    Writing to a memory map on a full disk kills the process without a message, hence this check.

    Raises:
        OmniError: There is not enough free space.
    """
    needed = file_bytes(arrays)
    for name in arrays:
        partial = folder / f"{name}.partial.npy"
        if partial.is_file():
            needed -= partial.stat().st_size  # already allocated by an interrupted stage
    existing = next(p for p in (folder, *folder.absolute().parents) if p.exists())
    free = shutil.disk_usage(existing).free
    if free < needed:
        raise OmniError(
            f"not enough disk space: {folder} needs {_format_bytes(needed)} more, but only "
            f"{_format_bytes(free)} are free. Free up space, choose another run folder, or lower "
            "data.resolution or flow.max_gap"
        )


def _format_bytes(count: int) -> str:
    return f"{count / 1e9:.1f} GB" if count >= 1e8 else f"{count / 1e6:.1f} MB"
