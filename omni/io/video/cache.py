"""Decode a short video once for the several passes that a command makes through it."""

import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from typing import IO

import numpy as np

from omni.io.video.source import VideoSource
from omni.runtime.forking import ForkSafeLock

__all__ = ["cache_frames"]

MAX_FRAMES = 640
"""Length of the longest video that is cached. Keeping a part of a longer one saves little."""

MAX_BYTES = 2**32
"""Size of the temporary file, which holds that many frames of 8-bit 1080p."""

MAX_DISK_FRACTION = 0.25
"""Part of the free space that it may take. Results need the rest."""


@contextmanager
def cache_frames(video: VideoSource | None) -> Iterator[VideoSource | None]:
    """Yield a video that keeps its decoded frames in a temporary file until the block ends.

    Frames that do not fit are decoded in every pass, and so are all after the block. A video of
    more than `MAX_FRAMES` is yielded as it is.
    """
    if video is None or len(video) > MAX_FRAMES or _is_cached(video):
        yield video
        return
    with closing(_Cache(video.media.read, video.frames)) as cache:
        yield replace(video, media=replace(video.media, read=cache))


def _is_cached(video: VideoSource) -> bool:
    return isinstance(video.media.read, _Cache) and video.media.read.is_open


class _Cache:
    """A thread-safe `Media.read`, which decodes the selected frames in order as far as needed."""

    def __init__(self, read: Callable[[range], Iterator[np.ndarray]], selected: range):
        self._read = read
        self._selected = selected
        self._lock = ForkSafeLock()
        self._pending: Iterator[np.ndarray] | None = read(selected)
        self._entries: list[tuple[int, tuple[int, ...], np.dtype]] = []
        self._file: IO[bytes] | None = None
        self._room = 0.0
        self.is_open = True

    def __reduce__(self) -> tuple[type, tuple]:
        """Let a copy decode for itself."""
        return partial, (self._read,)

    def __call__(self, frames: range) -> Iterator[np.ndarray]:
        for count, position in enumerate(frames):
            if position not in self._selected or (image := self._get(position)) is None:
                yield from self._read(frames[count:])
                return
            yield image

    def close(self) -> None:
        with self._lock:
            self._pending = None
            self._entries = []
            self.is_open = False
            if self._file:
                self._file.close()

    def _get(self, position: int) -> np.ndarray | None:
        index = self._selected.index(position)
        with self._lock:
            while self._pending and index >= len(self._entries):
                # After any failure, the rest is left to the plain reader.
                pending = self._pending
                self._pending = None
                if (image := next(pending, None)) is not None and self._append(image):
                    self._pending = pending if len(self._entries) < len(self._selected) else None
            if self._file is None or index >= len(self._entries):
                return None
            start, shape, dtype = self._entries[index]
            self._file.seek(start)
            return np.fromfile(self._file, dtype, int(np.prod(shape))).reshape(shape)

    def _append(self, image: np.ndarray) -> bool:
        """Store the next frame, and return whether there was room for it."""
        try:
            if self._file is None:
                free = shutil.disk_usage(tempfile.gettempdir()).free
                self._file = tempfile.TemporaryFile(buffering=0)
                self._room = min(MAX_BYTES, MAX_DISK_FRACTION * free)
            start = self._file.seek(0, 2)
            if start + image.nbytes > self._room:
                return False
            np.ascontiguousarray(image).tofile(self._file)
        except OSError:
            return False
        self._entries.append((start, image.shape, image.dtype))
        return True
