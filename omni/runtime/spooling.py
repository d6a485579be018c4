"""Keep the frames of a video in a temporary file, for random access with little memory."""

import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import chain
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.runtime.files import report_read_errors, require_disk_space

__all__ = ["spool_frames"]


@contextmanager
def spool_frames(frames: Iterable[np.ndarray], count: int) -> Iterator[np.ndarray]:
    """Yield `count` frames as a read-only array (T, ...) with the dtype of the first.

    Raises:
        OmniError: The temporary folder has no room for them.
    """
    frames, folder = report_read_errors(frames), Path(tempfile.gettempdir())
    first = next(frames)
    advice = "or set the environment variable TMPDIR to another folder"
    require_disk_space(folder, count * first.nbytes, "the decoded video", advice)
    with tempfile.TemporaryFile(buffering=0) as file:
        # On a full disk, writing to a memory map would kill the process without a message.
        try:
            for frame in chain([first], frames):
                np.ascontiguousarray(frame, first.dtype).tofile(file)
        except OSError:
            problem = f"the decoded video cannot be written to {folder}"
            raise OmniError(f"{problem}: free up space, {advice}") from None
        yield np.memmap(file, first.dtype, "r", shape=(count, *first.shape))
