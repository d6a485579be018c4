"""Mapping between omni's frame indices and the source's frame numbers and timestamps."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from omni.errors import OmniError

__all__ = ["Timeline"]

_DEFAULT_FPS = 24.0
"""Rate of a movie whose source has none, or one that no screen can show."""
_MIN_PLAYBACK_FPS = 5.0
"""Slowest playback that is still seen as motion."""
_MAX_PLAYBACK_FPS = 61.0
"""Fastest playback of which an ordinary screen shows every frame, with a margin for clocks."""


@dataclass(frozen=True)
class Timeline:
    """T time samples of a clip, as frame indices and in the numbering of the source video.

    Attributes:
        times: (T,) float64 indices into the frames that were read; the `t` of queries. They may be
            fractional.
        numbers: (T,) float64 source frame numbers. `shot.1001.exr` is frame 1001; a video file
            starts at 0.
        positions: (T,) float64 indices into all source frames, including skipped ones, as a
            sequential decoder counts them.
        seconds: (T,) float64 time since the first source frame; NaN if the rate is unknown.
        names: (T,) file names; empty for samples without an image file.
        fps: Rate of the frames that were read, per second; NaN if unknown.
        first: Number of the first source frame, even if it was skipped.
        numbered: Whether `numbers` are known. They are defaults for a file that states none.
    """

    times: np.ndarray
    numbers: np.ndarray
    positions: np.ndarray
    seconds: np.ndarray
    names: np.ndarray
    fps: float = np.nan
    first: float = 0
    numbered: bool = True

    @classmethod
    def uniform(cls, count: int, fps: float = np.nan) -> Timeline:
        """Create a timeline of `count` frames numbered from 0 at a constant rate.

        >>> Timeline.uniform(3, fps=50).seconds
        array([0.  , 0.02, 0.04])
        """
        times = np.arange(count, dtype=np.float64)
        return cls(times, times, times, times / fps, np.full(count, ""), fps)

    @classmethod
    def from_files(cls, numbers: Sequence[int], names: Sequence[str]) -> Timeline:
        """Create the timeline of an image sequence with an unknown frame rate."""
        times = np.arange(len(names), dtype=np.float64)
        unknown = np.full(len(names), np.nan)
        frame_numbers = np.asarray(numbers, np.float64)
        return cls(
            times, frame_numbers, times, unknown, np.asarray(names), first=float(frame_numbers[0])
        )

    @property
    def nominal_fps(self) -> float:
        """Frame rate for a file that must state one: `fps`, or 24 if it is unknown."""
        return _DEFAULT_FPS if np.isnan(self.fps) else self.fps

    @property
    def playback_fps(self) -> float:
        """Frame rate for watching: `fps`, unless that is unknown, a time-lapse or high-speed.

        >>> [Timeline.uniform(2, fps).playback_fps for fps in (1 / 3600, 30.0, 4000.0, np.nan)]
        [5.0, 30.0, 24.0, 24.0]
        """
        return max(self.fps, _MIN_PLAYBACK_FPS) if self.fps <= _MAX_PLAYBACK_FPS else _DEFAULT_FPS

    @property
    def rate(self) -> float:
        """Frame numbers per second: `fps`, times the stride at which frames are read."""
        return self.fps * self._stride

    @property
    def time_based_numbers(self) -> np.ndarray:
        """Fractional frame numbers (T,) for applications that address frames by timestamp.

        They differ from `numbers` if the frame rate varies or frames were dropped.
        """
        numbers = self.first + self.seconds * self.rate
        return self.numbers if np.isnan(numbers).any() else numbers.round(4)

    def index(self, number: float) -> int:
        """Return the index of the sample with the source frame number `number`.

        Raises:
            OmniError: No sample has this number.

        >>> Timeline.uniform(3).index(2)
        2
        """
        matches = np.flatnonzero(self.numbers == number)
        if not len(matches):
            raise OmniError(f"there is no frame {number:g}: the video has frames {self.describe()}")
        return int(matches[0])

    def describe(self) -> str:
        """Describe the range of source frame numbers of one or more samples.

        >>> Timeline.uniform(9).select_range(range(2, 7, 2)).describe()
        '2 to 6 in steps of 2'
        """
        text = f"{self.numbers[0]:g} to {self.numbers[-1]:g}"
        steps = np.diff(self.numbers)
        if (steps == 1).all():
            return text
        regular = np.allclose(steps, steps[0])
        return f"{text} in steps of {steps[0]:g}" if regular else f"{text} with gaps"

    def numbered_like(self, other: Timeline) -> Timeline:
        """Return this timeline in the numbering of another copy of its footage.

        Videos and ground truth count from 0, and image sequences often from 1 or 1001. In that
        case, their first frames are taken to be the same. Otherwise, the numbers are kept.
        """
        low, high = (self, other) if self.first == 0 else (other, self)
        names = set(high.names) - {""}
        if low.first == 0 and high.first > 0 and names and names.isdisjoint(low.names):
            return self.renumber(other.first)
        return self

    def contradicts(self, other: Timeline) -> bool:
        """Return whether two timelines of the same length are known to hold different frames."""
        offsets = self.numbered_like(other).numbers - other.numbers
        return self.numbered and other.numbered and not np.allclose(offsets, 0, atol=1e-3)

    def format_frames(self, indices: Sequence[int]) -> str:
        """List the source frame numbers of one or more samples, joining consecutive ones.

        >>> Timeline.uniform(9).format_frames([1, 2, 3, 7])
        '1-3, 7'
        """
        ordered = np.unique(indices)
        runs = np.split(self.numbers[ordered], np.flatnonzero(np.diff(ordered) > 1) + 1)
        return ", ".join("-".join(f"{n:.0f}" for n in sorted({run[0], run[-1]})) for run in runs)

    def select_range(self, frames: range) -> Timeline:
        """Select a range of source frames, restarting `times` at 0 and adjusting `fps`."""
        times = np.arange(len(frames), dtype=np.float64)
        return replace(self.subset(np.asarray(frames)), times=times, fps=self.fps / frames.step)

    def subset(self, index: np.ndarray) -> Timeline:
        """Select samples by index, preserving their `times`."""
        arrays = ("times", "numbers", "positions", "seconds", "names")
        return replace(self, **{name: getattr(self, name)[index] for name in arrays})

    def at(self, times: np.ndarray) -> Timeline:
        """Resample the timeline.

        Args:
            times: (M,) fractional frame indices. Values outside the clip extrapolate linearly.
        """
        times = np.asarray(times, np.float64)
        nearest = np.clip(np.rint(times).astype(np.int64), 0, len(self.times) - 1)
        exact = times == self.times[nearest]
        return replace(
            self,
            times=times,
            numbers=self._interpolate(self.numbers, times),
            positions=self._interpolate(self.positions, times),
            seconds=self._interpolate(self.seconds, times),
            names=np.where(exact, self.names[nearest], ""),
        )

    def renumber(self, first: float) -> Timeline:
        """Return a copy in which the source frame numbers start at `first`."""
        return replace(self, numbers=self.numbers - self.first + first, first=first)

    def count_movie_from_one(self) -> Timeline:
        """Return Nuke's numbering: a movie starts at 1, and image files keep their numbers.

        So does a timeline that has been renumbered.

        >>> Timeline.uniform(9).select_range(range(2, 7, 2)).count_movie_from_one().describe()
        '3 to 7 in steps of 2'
        """
        return self.renumber(1) if self.first == 0 and not any(self.names) else self

    def with_rate(self, rate: float) -> Timeline:
        """Return a copy retimed to `rate` source frame numbers per second."""
        seconds = (self.time_based_numbers - self.first) / rate
        return replace(self, seconds=seconds, fps=rate / self._stride)

    @property
    def _stride(self) -> float:
        """Nominal difference between the source numbers of consecutive frames."""
        consecutive = np.diff(self.times) == 1
        if not consecutive.any():
            return 1.0
        number_steps = np.diff(self.numbers)[consecutive]
        position_steps = np.diff(self.positions)[consecutive]
        # Dropped frames lengthen the steps (in a short excerpt, all of them), so round down.
        return float(
            np.median(position_steps) * max(1, np.floor((number_steps / position_steps).min()))
        )

    def _interpolate(self, values: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Interpolate per-frame values linearly at `times`, extrapolating beyond the ends."""
        start = np.clip(np.floor(times).astype(np.int64), 0, max(0, len(values) - 2))
        end = np.minimum(start + 1, len(values) - 1)
        return values[start] + (times - start) * (values[end] - values[start])
