"""Keep the frames of a video in a temporary file, for random access with little memory."""

import shutil
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import chain

import numpy as np

from omni.errors import OmniError
from omni.runtime.files import report_read_errors

__all__ = ["spool_frames"]


@contextmanager
def spool_frames(frames: Iterable[np.ndarray], count: int) -> Iterator[np.ndarray]:
    """Yield `count` frames as a read-only array (T, ...) with the dtype of the first.

    Raises:
        OmniError: The temporary folder has no room for them.
    """
    frames, folder = report_read_errors(frames), tempfile.gettempdir()
    first = next(frames)
    needed, free = count * first.nbytes, shutil.disk_usage(folder).free
    problem = f"the decoded video needs {needed / 1e9:.2f} GB in {folder}"
    advice = "free disk space, or set the environment variable TMPDIR to another folder"
    if free < needed:
        raise OmniError(f"{problem}, but only {free / 1e9:.2f} GB are free: {advice}")
    with tempfile.TemporaryFile(buffering=0) as file:
        # On a full disk, writing to a memory map would kill the process without a message.
        try:
            for frame in chain([first], frames):
                np.ascontiguousarray(frame, first.dtype).tofile(file)
        except OSError:
            raise OmniError(f"{problem}, but cannot be written there: {advice}") from None
        yield np.memmap(file, first.dtype, "r", shape=(count, *first.shape))
