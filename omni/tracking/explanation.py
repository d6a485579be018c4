"""Why a track is where it is: what it followed in each frame, and why it was called hidden.

Letters: T frames.
"""

from collections import Counter
from dataclasses import dataclass
from itertools import groupby

import numpy as np

from omni.geometry.coords import length
from omni.io.tracks.api import Tracks
from omni.tracking.selection.candidates import SOURCES

__all__ = ["FOLLOWED", "LED", "Explanation"]

FOLLOWED = (*SOURCES, "re-detected")
"""What a track can follow: the sources of candidates (see `omni.tracking.selection`), and the place
where it was found again by its looks."""

LED = "pinned neighbour"
"""What a track follows where the pin of another one has moved it."""

JUMP = 0.04
"""Change of velocity that is a jump, short sides of the picture a frame."""

HEAD = "frames", "followed", "second", "visible", "placed", "sigma", ""


@dataclass(frozen=True)
class Explanation:
    """One track and how it came about.

    Attributes:
        track: of one point, in every frame.
        followed: (T,) what it went along with: one of FOLLOWED, LED, or what `Pinned.led` says.
        second: (T,) of FOLLOWED, what would have been next.
        hidden: (T,) why it is called hidden; empty where it is visible.
        pins: (T,) bool, frames in which it was placed by hand.
    """

    track: Tracks
    source: np.ndarray
    runner_up: np.ndarray
    invisible_reason: np.ndarray
    pins: np.ndarray

    @property
    def jumps(self) -> np.ndarray:
        """(T,) bool, whether the point jumps on its way to a frame."""
        velocity = np.diff(self.track.tracks[0], axis=0, prepend=self.track.tracks[0, :1])
        change = length(np.diff(velocity, axis=0, prepend=velocity[:1]))
        return change > JUMP * min(self.track.size)

    def select_key_frames(self, most: int) -> list[int]:
        """At most so many frames that matter, in order: the query's, pins, jumps and the frame
        before each, and then where confidence changes most together with what is followed.
        """
        query = round(float(self.track.query_points[0, 0]))
        ranked = [query, *np.flatnonzero(self.pins)]
        for t in np.flatnonzero(self.jumps):
            ranked += [t - 1, t]
        changed = (self.source[1:] != self.source[:-1]) | (
            self.invisible_reason[1:] != self.invisible_reason[:-1]
        )
        change = np.where(changed, np.abs(np.diff(self.track.confidence[0])), 0)
        ranked += [t + 1 for t in np.argsort(-change) if change[t] > 0]
        return sorted(list(dict.fromkeys(map(int, ranked)))[:most])

    def __str__(self) -> str:
        """A table with a line for all frames in a row that have the same story."""
        track, numbers = self.track, self.track.timeline.numbers
        rows, notes = [HEAD], map(self._note, range(len(numbers)))
        stories = zip(self.source, notes, strict=True)
        for (followed, note), part in groupby(enumerate(stories), lambda each: each[1]):
            frames = [t for t, _ in part]
            first, last = (f"{numbers[t]:g}" for t in (frames[0], frames[-1]))
            second = Counter(self.runner_up[frames].tolist()).most_common(1)[0][0]
            shares = (
                f"{100 * v[0, frames].mean():.0f} %" for v in (track.visibility, track.confidence)
            )
            sigma = f"{track.sigma[0, frames].mean():.2f} px"
            span = first if first == last else f"{first}-{last}"
            rows.append((span, followed, second, *shares, sigma, note))
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        lines = [zip(row, widths, strict=True) for row in rows]
        return "\n".join("  ".join(f"{text:{n}}" for text, n in line).rstrip() for line in lines)

    def _note(self, t: int) -> str:
        """What is to be said of a frame besides what the track follows there."""
        notes = "pin" * bool(self.pins[t]), "jump" * bool(self.jumps[t])
        hidden = f"hidden: {self.invisible_reason[t]}" if self.invisible_reason[t] else ""
        return ", ".join(filter(None, (*notes, hidden)))
