"""Keep a bounded number of a video's converted frames in a temporary file, for several threads.

The file has one slot per frame. A short video fits as a whole, so each frame is decoded once. In a
long one, a new frame replaces the one that was used least recently, unless a thread is reading it.
"""

import math
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from itertools import islice

import numpy as np

from omni.io.video.source import VideoSource
from omni.runtime.files import report_read_errors
from omni.runtime.forking import ForkSafeLock
from omni.runtime.memory import release_pages
from omni.runtime.progress import progress_bar, with_progress
from omni.runtime.spooling import FrameSpool
from omni.runtime.threads import map_in_order

__all__ = ["FrameCache"]

MAX_SLOTS = 640
"""Number of frames that are kept: a window, and as many frames of queries and their templates."""

READ_AHEAD_FRAMES = 14
"""Least number of frames by which a decoded range grows, because every seek takes time."""

MAX_SKIPPED_FRAMES = 32
"""Number of frames of a video file that are rather decoded in vain than passed by a seek."""

MAX_RESIDENT_BYTES = 2**26
"""Size of the frames that may be read before their pages are released."""


class FrameCache:
    """The frames of a video as flat arrays, which are decoded when they are needed.

    Forked processes may share a cache only if the video fits, as each frame then has its own slot.

    Args:
        video: The video.
        convert: Turns a native frame into an array (size,).
        size: Length of that array.
        dtype: Its type.

    Attributes:
        slots: (slots, size) read-only content of the file; see `hold`.

    Raises:
        OmniError: The temporary folder has no room.
    """

    def __init__(
        self,
        video: VideoSource,
        convert: Callable[[np.ndarray], np.ndarray],
        size: int,
        dtype: np.dtype,
    ):
        self._video = video
        self._convert = convert
        self._spool = FrameSpool((min(len(video), MAX_SLOTS), size), dtype)
        self.slots = np.asarray(self._spool.frames)
        self._fits = len(self.slots) == len(video)
        self._reader = _Reader(video, stays_open=not self._fits)
        self._resident: set[int] = set()

        # Only the thread that has this lock adds or removes frames.
        self._decoding = ForkSafeLock()
        self._slot_of: dict[int, int] = {}  # in a long video, from the least recently used frame
        self._readers: Counter[int] = Counter()
        self._released = threading.Condition()
        # It guards those two. If no frame is ever replaced, a fork must not find a lock held.
        self._guard: AbstractContextManager = nullcontext() if self._fits else self._released

    @property
    def is_complete(self) -> bool:
        """Whether it has every frame."""
        return len(self._slot_of) == len(self._video)

    def prefetch(self, frames: Sequence[int]) -> None:
        """Decode distinct, ascending frames in one pass if they fit, or put off their replacement.

        Raises:
            OmniError: The video has changed, or the temporary folder is full.
            IndexError: The frames are outside the video.
        """
        self._check_range(frames)
        if len(frames) <= len(self.slots) and self._mark_used(frames):
            with self._decoding:
                self._decode(frames)

    @contextmanager
    def hold(self, frames: Sequence[int]) -> Iterator[list[int]]:
        """Yield the rows of `slots` that have distinct, ascending frames until the block ends.

        They must not outnumber the slots. The block must not ask for other frames, which might wait
        for it to end. The errors are those of `prefetch`.
        """
        if (rows := self._acquire(frames)) is None:
            self._check_range(frames)  # the kernels do not check their indices
            with self._decoding:
                self._decode(frames)
                rows = self._acquire(frames)
        assert rows is not None
        try:
            self._limit_memory(rows)
            yield rows
        finally:
            self._release(frames)

    def _check_range(self, frames: Sequence[int]) -> None:
        count = len(self._video)
        if len(frames) and (frames[0] < 0 or frames[-1] >= count):
            raise IndexError(f"frames {frames[0]} to {frames[-1]} of a video of {count} frames")

    def _mark_used(self, frames: Sequence[int]) -> list[int]:
        """Make frames the last to be replaced, and return those of them that are missing."""
        slot_of = self._slot_of
        if self._fits:
            return [t for t in frames if t not in slot_of]
        with self._guard:
            for t in frames:
                if t in slot_of:
                    slot_of[t] = slot_of.pop(t)
            return [t for t in frames if t not in slot_of]

    def _acquire(self, frames: Sequence[int]) -> list[int] | None:
        """Protect all of some frames and return their slots, or do nothing if one is missing."""
        if self._fits:
            return None if self._mark_used(frames) else list(frames)
        with self._guard:
            if self._mark_used(frames):
                return None
            self._readers.update(frames)
            return [self._slot_of[t] for t in frames]

    def _release(self, frames: Sequence[int]) -> None:
        if not self._fits:
            with self._guard:
                self._readers -= Counter(frames)
                self._released.notify()

    def _limit_memory(self, rows: list[int]) -> None:
        """Release the pages of the file, once many have been read."""
        if not self._resident.issuperset(rows):
            self._resident = self._resident.union(rows)
            if len(self._resident) > max(2, MAX_RESIDENT_BYTES // self.slots[0].nbytes):
                release_pages([self._spool.frames])
                self._resident = set(rows)

    def _decode(self, frames: Sequence[int]) -> None:
        """Add the missing ones among some frames, without replacing the others."""
        if not (missing := self._mark_used(frames)):
            return
        self._video.check_unchanged()
        ahead = self._list_ahead(missing)[: len(self.slots) - len(frames)]
        missing = sorted(missing + ahead)
        wanted = {*frames, *ahead}
        converted = map_in_order(self._convert, report_read_errors(self._reader.read(missing)))
        # A long video is decoded all along, as a part of the work whose progress is shown.
        is_shown = self._fits and len(missing) > READ_AHEAD_FRAMES
        with progress_bar("reading the video", len(missing), 0, "frames", is_shown) as bar:
            for t, frame in zip(missing, with_progress(converted, bar.update), strict=True):
                slot = t if self._fits else self._free_slot(wanted)
                self._spool.write(slot, frame)
                with self._guard:
                    self._slot_of[t] = slot

    def _list_ahead(self, missing: list[int]) -> list[int]:
        """List the frames that will probably be next, if a request goes on from decoded ones."""
        first, last = missing[0], missing[-1]
        with self._guard:
            if first - 1 in self._slot_of:
                ahead = range(last + 1, min(first + READ_AHEAD_FRAMES, len(self._video)))
            elif last + 1 in self._slot_of:
                ahead = range(first - 1, max(last - READ_AHEAD_FRAMES, -1), -1)
            else:
                return []
            return [t for t in ahead if t not in self._slot_of]

    def _free_slot(self, wanted: set[int]) -> int:
        """Return an empty slot. To make one, wait for a frame that is neither wanted nor read."""
        with self._guard:
            if len(self._slot_of) < len(self.slots):
                return min(set(range(len(self.slots))).difference(self._slot_of.values()))
            while True:
                for t in self._slot_of:
                    if t not in wanted and t not in self._readers:
                        return self._slot_of.pop(t)
                self._released.wait()


class _Reader:
    """Decodes any frames of a video with few seeks, for one thread at a time.

    Args:
        video: The video.
        stays_open: Whether a later call may go on where one has ended. Without that, a file in
            which seeks are unreliable would be decoded from its start for every window.
    """

    def __init__(self, video: VideoSource, stays_open: bool):
        self._video = video
        is_file = video.media.info is not None
        self._stays_open = stays_open and is_file
        self._max_skipped = (
            (MAX_SKIPPED_FRAMES if video.is_seekable else math.inf) if is_file else 0
        )
        self._paused: tuple[int, Iterator[np.ndarray]] | None = None

    def read(self, frames: Sequence[int]) -> Iterator[np.ndarray]:
        """Yield the native frames of distinct, ascending indices."""
        video = self._video
        indices = np.array(frames)
        for run in np.split(indices, np.flatnonzero(np.diff(indices) > self._max_skipped + 1) + 1):
            paused, self._paused = self._paused, None  # after a failure, the next call starts anew
            if paused and 0 <= run[0] - paused[0] <= self._max_skipped:
                position, images = paused
            else:
                position = run[0]
                stop = None if self._stays_open else run[-1] + 1
                images = replace(video, frames=video.frames[position:stop]).native_frames()
            for t in run.tolist():
                yield next(islice(images, t - position, None))
                position = t + 1
            if self._stays_open and position < len(video):
                self._paused = position, images
