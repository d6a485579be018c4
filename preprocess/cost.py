"""Cost of preprocessing, estimated before it starts; refusal when the disk is too small."""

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
_PIXEL_BYTES = 460  # working set of one refined DIS flow per pixel, measured at 480x854
_VIDEO_PIXEL_BYTES = 12  # decoded frames on the way

ArraySpecs = dict[str, tuple]
"""Name to (shape, dtype), as `Store.stage` takes it."""


@dataclass(frozen=True)
class CostEstimate:
    """Cost of preprocessing: bytes on disk (exact), bytes of memory and seconds (roughly)."""

    disk: int
    memory: int
    seconds: float

    def __str__(self) -> str:
        return f"{_size(self.disk)} on disk, {_size(self.memory)} of memory, {self.duration}"

    @property
    def duration(self) -> str:
        """The seconds, for people."""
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
    describer: FeatureExtractor | None = None,
) -> CostEstimate:
    """Cost of the flows `pairs` `(K, 2)`, from timing one near and one far flow here and now.

    Args:
        images: two adjacent frames `(h, w, 3)` uint8 at processing size.
        video_size: (H, W) of the original.
        pairs: the schedule.
        arrays: everything that will be written.
        provider: the flow method.
        describer: what describes the frames, if anything does.
    """
    far = np.count_nonzero(np.abs(pairs[:, 1] - pairs[:, 0]) > 1)
    # A network's first call also loads its kernels. Upside down, for some methods remember what
    # they found.
    provider.estimate(*(np.ascontiguousarray(image[::-1]) for image in images))
    began, worked = time.perf_counter(), time.process_time()
    # Both ways, for some methods find both at once.
    flow, _ = provider.estimate(*images), provider.estimate(*images[::-1])
    near_seconds = (time.perf_counter() - began) / 2
    if far:
        # Mirrored, for some methods remember what they found.
        first, second = (np.ascontiguousarray(image[:, ::-1]) for image in images)
        flow = np.ascontiguousarray(flow[:, ::-1] * np.array([-1, 1], np.float32))
        provider.estimate(first, second, flow)
        provider.estimate(second, first, -flow)
    far_seconds = (time.perf_counter() - began) / 2 - near_seconds
    # A network on a CPU keeps several cores busy by itself, which other workers then lack.
    busy = (time.process_time() - worked) / (2 * (near_seconds + far_seconds))
    threads = min(provider.workers, worker_count(0) / max(1.0, busy))
    seconds = ((len(pairs) - far) * near_seconds + far * far_seconds) / threads
    if describer:
        describer.extract(images[0])
        began = time.perf_counter()
        describer.extract(images[0])
        seconds += arrays["descriptors"][0][0] * (time.perf_counter() - began)
    pixels = math.prod(images[0].shape[:2])
    working = _PIXEL_BYTES * pixels * provider.workers
    memory = _BASE_BYTES + working + _VIDEO_PIXEL_BYTES * math.prod(video_size)
    return CostEstimate(file_bytes(arrays), memory, seconds)


def max_workers_for_memory(
    workers: int, size: tuple[int, int], video_size: tuple[int, int], available: int
) -> int:
    """At most `workers` threads of flow at `size` (h, w), as many as `available` bytes hold."""
    room = available - _BASE_BYTES - _VIDEO_PIXEL_BYTES * math.prod(video_size)
    return max(1, min(workers, room // (_PIXEL_BYTES * math.prod(size))))


def limit_workers(
    provider: FlowProvider, size: tuple[int, int], video_size: tuple[int, int]
) -> None:
    """Let as many threads compute flow at `size` (h, w) as memory holds."""
    wanted = provider.workers
    fitting = max_workers_for_memory(wanted, size, video_size, available_memory())
    if fitting < wanted:
        logger.warning("memory holds %d of %d threads of flow", fitting, wanted)
        provider.workers = fitting


def file_bytes(arrays: ArraySpecs) -> int:
    """Exact size on disk of `arrays` as .npy files, headers included."""
    total = 0
    for shape, dtype in arrays.values():
        header = io.BytesIO()
        facts = {"shape": shape, "fortran_order": False, "descr": np.dtype(dtype).str}
        np.lib.format.write_array_header_1_0(header, facts)
        total += len(header.getvalue()) + math.prod(shape) * np.dtype(dtype).itemsize
    return total


def require_space(folder: Path, arrays: ArraySpecs) -> None:
    """Check that `arrays` still fit on the disk of the store `folder` (which need not exist).

    Writing to a memory map on a full disk kills the process without a message, hence this check.

    Raises:
        OmniError: too little space is free.
    """
    needed = file_bytes(arrays)
    for name in arrays:
        partial = folder / f"{name}.partial.npy"
        if partial.is_file():
            needed -= partial.stat().st_size  # a stage takes its space when it starts
    existing = next(p for p in (folder, *folder.absolute().parents) if p.exists())
    free = shutil.disk_usage(existing).free
    if free < needed:
        raise OmniError(
            f"{folder} needs {_size(needed)} more, but only {_size(free)} are free there: free "
            "some, choose another run folder, or lower data.resolution or flow.max_gap"
        )


def _size(count: int) -> str:
    return f"{count / 1e9:.1f} GB" if count >= 1e8 else f"{count / 1e6:.1f} MB"
