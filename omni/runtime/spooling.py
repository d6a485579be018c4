"""Keep the frames of a video in a temporary file, for random access with little memory."""

import math
import os
import tempfile
import weakref
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import chain
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.runtime.files import report_read_errors, require_disk_space

__all__ = ["FrameSpool", "spool_frames"]

_ADVICE = "or set the environment variable TMPDIR to another folder"


class FrameSpool:
    """A temporary file of frames (T, ...), which one thread at a time writes in any order.

    Forked processes share the file. They need no lock between them as long as each reads only the
    frames that it knows to be complete, and all write the same bytes for a frame.

    Attributes:
        frames: Read-only memory map of the file, which remains valid after `close`.
        close: Ends the writing.

    Raises:
        OmniError: The temporary folder has no room for all frames.
    """

    def __init__(self, shape: tuple[int, ...], dtype: np.dtype):
        size = math.prod(shape) * dtype.itemsize
        require_disk_space(Path(tempfile.gettempdir()), size, "the decoded video", _ADVICE)
        with _report_write_errors():
            self._file = tempfile.TemporaryFile(buffering=0)
            self.close = weakref.finalize(self, self._file.close)
            self._file.truncate(size)
            self.frames = np.memmap(self._file, dtype, "r", shape=shape)

    def write(self, index: int, frame: np.ndarray) -> None:
        """Store a frame, or raise `OmniError` if the disk is full."""
        # On a full disk, writing to a memory map would kill the process without a message.
        rest = np.ascontiguousarray(frame, self.frames.dtype).data.cast("B")
        end = (index + 1) * len(rest)
        with _report_write_errors():
            while len(rest):
                if hasattr(os, "pwrite"):  # forked processes share the position in the file
                    rest = rest[os.pwrite(self._file.fileno(), rest, end - len(rest)) :]
                else:
                    self._file.seek(end - len(rest))
                    rest = rest[self._file.write(rest) :]


@contextmanager
def spool_frames(frames: Iterable[np.ndarray], count: int) -> Iterator[np.ndarray]:
    """Yield `count` frames as a read-only array (T, ...) with the dtype of the first.

    Raises:
        OmniError: The temporary folder has no room for them.
    """
    frames = report_read_errors(frames)
    first = next(frames)
    with closing(FrameSpool((count, *first.shape), first.dtype)) as spool:
        for index, frame in enumerate(chain([first], frames)):
            spool.write(index, frame)
        yield spool.frames


@contextmanager
def _report_write_errors() -> Iterator[None]:
    try:
        yield
    except OSError:
        problem = f"the decoded video cannot be written to {tempfile.gettempdir()}"
        raise OmniError(f"{problem}: free up space, {_ADVICE}") from None
