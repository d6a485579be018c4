"""Describe the work that preprocessing has left, and check that it fits in memory and on disk."""

import io
import logging
import math
import shutil
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.preprocess.flow.provider import FlowProvider
from omni.runtime.memory import available_memory

__all__ = [
    "ArraySpecs",
    "Workload",
    "file_bytes",
    "format_bytes",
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
class Workload:
    """The preprocessing that remains to be done. Cuts, which remove pairs, are not known yet.

    Attributes:
        pending: Unfinished fraction of each stage that will run, by name.
        num_frames: Number of frames.
        num_pairs: Number of frame pairs with flow.
        video_size: (H, W) of the source video.
        size: Processing size (h, w).
        flow_size: (h, w) at which flow is computed.
        provider: Name of the flow provider; empty if the flow is finished.
        workers: Number of flow threads.
        device: Device of the networks.
        disk: Size in bytes of the arrays of the pending stages, without cutouts.
    """

    pending: dict[str, float]
    num_frames: int
    num_pairs: int
    video_size: tuple[int, int]
    size: tuple[int, int]
    flow_size: tuple[int, int]
    provider: str
    workers: int
    device: str
    disk: int

    @property
    def segments(self) -> bool:
        """Whether objects remain to be segmented or cut out."""
        return "objects" in self.pending or "cutouts" in self.pending

    @property
    def memory(self) -> int:
        """Approximate peak memory of the flow computation in bytes."""
        flow_bytes = _FLOW_BYTES_PER_PIXEL * math.prod(self.flow_size) * self.workers
        return _BASE_BYTES + flow_bytes + _DECODER_BYTES_PER_PIXEL * math.prod(self.video_size)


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
            f"not enough disk space: {folder} needs {format_bytes(needed)} more, but only "
            f"{format_bytes(free)} are free. Free up space, choose another run folder, or lower "
            "data.resolution or flow.max_gap"
        )


def format_bytes(count: int) -> str:
    """Format a size in MB or GB."""
    return f"{count / 1e9:.1f} GB" if count >= 1e8 else f"{count / 1e6:.1f} MB"
