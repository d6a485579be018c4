"""How footage counts its frames, beside our count from 0: the one clock of a clip."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from omni.errors import OmniError

__all__ = ["Timeline"]

_PLAYED = 24.0
"""Frames per second at which footage is shown that does not say its own rate."""


@dataclass(frozen=True)
class Timeline:
    """T moments of a clip: in our frames, and as the footage itself counts them.

    Attributes:
        times: (T,) float64 frames from the first one read, the `t` of queries; may be fractional.
        numbers: (T,) float64 the footage's own frame numbers: `shot.1001.exr` is frame 1001, the
            first frame of a video file is 0.
        positions: (T,) float64 of them among all frames of the footage, read or not, from 0: what
            programs count that decode one frame after the other.
        seconds: (T,) float64 from the footage's first frame; NaN where its rate is unknown.
        names: (T,) str file names; empty where a moment is no file.
        fps: frames per second of those that are read; NaN where it is unknown.
        first: number of the footage's first frame, read or not.
    """

    times: np.ndarray
    numbers: np.ndarray
    positions: np.ndarray
    seconds: np.ndarray
    names: np.ndarray
    fps: float = np.nan
    first: float = 0

    @classmethod
    def uniform(cls, count: int, fps: float = np.nan) -> "Timeline":
        """Of footage whose frames are counted from 0 at a constant rate.

        >>> Timeline.counting(3, fps=50).seconds
        array([0.  , 0.02, 0.04])
        """
        times = np.arange(count, dtype=np.float64)
        return cls(times, times, times, times / fps, np.full(count, ""), fps)

    @classmethod
    def from_files(cls, numbers: Sequence[int], names: Sequence[str]) -> "Timeline":
        """Of a sequence of pictures with these numbers and names, whose rate is unknown."""
        times, unknown = np.arange(len(names), dtype=np.float64), np.full(len(names), np.nan)
        counted = np.asarray(numbers, np.float64)
        return cls(times, counted, times, unknown, np.asarray(names), first=float(counted[0]))

    @property
    def playback_fps(self) -> float:
        """Frames per second at which those that are read are shown."""
        return _PLAYED if np.isnan(self.fps) else self.fps

    @property
    def rate(self) -> float:
        """Frame numbers per second: `fps`, times the stride at which frames are read."""
        return self.fps * self._stride

    @property
    def time_based_numbers(self) -> np.ndarray:
        """Numbers (T,) of programs that look for a frame by its time: fractions between frames.

        They differ from `numbers` where frames are unevenly spaced, or were lost in a recording.
        """
        found = self.first + self.seconds * self.rate
        return self.numbers if np.isnan(found).any() else found.round(4)

    def index(self, number: float) -> int:
        """Where among these moments a frame is, by the footage's own number.

        Raises:
            OmniError: there is no such frame.

        >>> Timeline.counting(3).index(2)
        2
        """
        found = np.flatnonzero(self.numbers == number)
        if not len(found):
            known = f"{self.numbers[0]:g} to {self.numbers[-1]:g}"
            raise OmniError(f"there is no frame {number:g}: the video has {known}")
        return int(found[0])

    def select_range(self, frames: range) -> "Timeline":
        """Of all frames of the footage those that are read, which our own count begins with."""
        times = np.arange(len(frames), dtype=np.float64)
        return replace(self.subset(np.asarray(frames)), times=times, fps=self.fps / frames.step)

    def subset(self, index: np.ndarray) -> "Timeline":
        """Some of the moments, given by index."""
        arrays = ("times", "numbers", "positions", "seconds", "names")
        return replace(self, **{name: getattr(self, name)[index] for name in arrays})

    def at(self, times: np.ndarray) -> "Timeline":
        """Other moments of the same footage.

        Args:
            times: (M,) frames; beyond the clip all counts go on as at its ends.
        """
        times = np.asarray(times, np.float64)
        nearest = np.clip(np.rint(times).astype(np.int64), 0, len(self.times) - 1)
        exact = times == self.times[nearest]
        return replace(
            self,
            times=times,
            numbers=self._extended(self.numbers, times),
            positions=self._extended(self.positions, times),
            seconds=self._extended(self.seconds, times),
            names=np.where(exact, self.names[nearest], ""),
        )

    def renumber(self, first: float) -> "Timeline":
        """The same moments of footage whose first frame has another number."""
        return replace(self, numbers=self.numbers - self.first + first, first=first)

    def with_rate(self, rate: float) -> "Timeline":
        """The same frames where another number of them passes in a second."""
        seconds = (self.time_based_numbers - self.first) / rate
        return replace(self, seconds=seconds, fps=rate / self._stride)

    @property
    def _stride(self) -> float:
        near = np.diff(self.times) == 1
        if not near.any():
            return 1.0
        steps, taken = np.diff(self.numbers)[near], np.diff(self.positions)[near]
        # Frames that were lost make steps longer, in a short part all of them.
        return float(np.median(taken) * max(1, np.floor((steps / taken).min())))

    def _extended(self, values: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Values of all frames, interpolated, and extrapolated from the outermost ones."""
        start = np.clip(np.floor(times).astype(np.int64), 0, max(0, len(values) - 2))
        end = np.minimum(start + 1, len(values) - 1)
        return values[start] + (times - start) * (values[end] - values[start])
