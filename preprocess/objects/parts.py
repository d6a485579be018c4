"""Label the parts of a shot in its segmented frames, one window at a time.

A forward pass continues the known parts and discovers new ones. A backward pass then follows these
into the earlier windows, in which they had not moved yet. All that passes from one window to the
next is derived from the labels that were written, so a resumed run gives the same result.

Labels are (r, c) uint16 maps on the grid of the motion evidence, with 0 for the background.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import reduce
from itertools import count
from pathlib import Path

import numpy as np

from omni.geometry.labels import dilate_square, erode_square
from omni.preprocess.objects.discovery import discover_parts
from omni.preprocess.objects.following import Part, PartHistory, follow_parts
from omni.preprocess.objects.inheritance import Heir
from omni.preprocess.objects.motion import MotionEvidence
from omni.preprocess.objects.regions import FrameMask
from omni.preprocess.objects.segmenter import Segmenter
from omni.runtime.progress import progress_bar
from omni.runtime.threads import map_in_order
from omni.storage.partial import PartialStage

__all__ = ["PartLabels", "is_distinct", "label_parts", "list_parts"]

FIRST_PROMPTED_LABEL = 2**15
"""First label of the parts that are not distinct."""

MAX_HIDDEN_WINDOWS = 4
"""Number of consecutive windows in which a hidden part is sought."""

_Maps = dict[int, np.ndarray]
"""Labels by segmented frame, in the order in which the frames are visited."""


def is_distinct(label: int) -> bool:
    """Return whether a label is that of a distinct part; see `following`."""
    return label < FIRST_PROMPTED_LABEL


def list_parts(*maps: np.ndarray) -> list[int]:
    """List the labels that occur in some maps (r, c), in ascending order."""
    return [label for label in np.unique(maps).tolist() if label]


class PartLabels:
    """The labels of one pass, in a temporary file that survives an interruption.

    Args:
        path: Folder and stem of the file.
        key: Key of the stage. Labels that were written with another key are discarded.
        frames: All segmented frames of the video.
        size: (r, c) of the grid.
    """

    def __init__(self, path: Path, key: str, frames: list[int], size: tuple[int, int]):
        self._name = path.name
        self._rows = {t: row for row, t in enumerate(frames)}
        arrays = {path.name: ((len(frames), *size), np.uint16)}
        self._stage = PartialStage(path.parent, key, arrays, len(frames))

    def has(self, frames: list[int]) -> bool:
        """Return whether some frames have all been written."""
        return all(self._stage.done[self._rows[t]] for t in frames)

    def read(self, frames: list[int]) -> _Maps:
        """Return copies of the labels of some frames."""
        maps = {t: np.array(self._stage.arrays[self._name][self._rows[t]]) for t in frames}
        self._stage.flush()
        return maps

    def write(self, maps: _Maps) -> None:
        """Store the labels of some frames."""
        for t, labels in maps.items():
            self._stage.arrays[self._name][self._rows[t]] = labels
            self._stage.mark_done(self._rows[t])
        self._stage.flush()

    def close(self) -> None:
        """Unmap the file."""
        self._stage.release()

    def remove(self) -> None:
        """Delete the closed file."""
        self._stage.discard()


def label_parts(
    segmenter: Segmenter,
    measure: Callable[[int], MotionEvidence],
    windows: list[list[int]],
    limit: int,
    forward: PartLabels,
    backward: PartLabels,
    heirs: dict[int, Heir],
) -> Iterator[None]:
    """Write or resume both passes through a shot, and yield after each window.

    Args:
        segmenter: SAM 2 on the video.
        measure: Returns the motion evidence of a frame.
        windows: Segmented frames of each window.
        limit: Largest number of parts of each kind that a pass follows at once.
        forward: Receives the labels of the forward pass.
        backward: Receives the final labels.
        heirs: The parts that enter the shot from the previous span. They are replaced by those that
            leave it, with the label 0.
    """
    first_window = dict.fromkeys(heirs, -1)
    active = _ActiveParts(segmenter, limit, heirs)
    for index, frames in enumerate(windows):
        if not forward.has(frames):
            evidence = dict(zip(frames, map_in_order(measure, frames), strict=True))
            parts = active.follow(frames, {})
            for part in discover_parts(segmenter, evidence, list(parts.values()), limit):
                parts[_choose_label(part, used={*first_window, *parts})] = part
            forward.write({t: _draw(parts, t, evidence[t].moving.shape) for t in frames})
        maps = forward.read(frames)
        for label in list_parts(*maps.values()):
            first_window.setdefault(label, index)
        active.update(maps, first_window)
        yield
    heirs.clear()
    heirs.update(active.list_heirs())

    active = _ActiveParts(segmenter, limit, {})
    with progress_bar("following back", len(windows), unit="windows") as bar:
        for index in reversed(range(len(windows))):
            frames = windows[index][::-1]
            if not backward.has(frames):
                maps = forward.read(frames)
                parts = _extract_parts(maps)
                parts |= active.follow(frames, parts)
                backward.write({t: _draw(parts, t, maps[t].shape) for t in frames})
            found_later = {label for label, first in first_window.items() if first >= index}
            active.update(backward.read(frames), found_later)
            bar.update()
            yield


class _ActiveParts:
    """The parts that continue into the next window of a pass, up to `limit` of each kind."""

    def __init__(self, segmenter: Segmenter, limit: int, heirs: Mapping[int, Heir]):
        self._segmenter = segmenter
        self._limit = limit
        self._histories = {
            label: PartHistory(is_distinct(label), heir.anchor, heir.latest)
            for label, heir in heirs.items()
        }
        self._hidden_windows = {label: heir.hidden_windows for label, heir in heirs.items()}

    def list_heirs(self) -> dict[int, Heir]:
        """Return their state by their labels."""
        return {
            label: Heir(0, history.anchor, history.latest, self._hidden_windows[label])
            for label, history in self._histories.items()
        }

    def follow(self, frames: list[int], known: Mapping[int, Part]) -> dict[int, Part]:
        """Follow them through a window, around `known` parts; return the visible ones by label."""
        waiting = sorted(self._histories, key=self._hidden_windows.__getitem__)
        labels = [label for label in waiting if is_distinct(label)][: self._limit]
        labels += [label for label in waiting if not is_distinct(label)][: self._limit]
        histories = [self._histories[label] for label in labels]
        parts = follow_parts(self._segmenter, histories, frames, list(known.values()))
        return {
            label: part
            for label, part in zip(labels, parts, strict=True)
            if np.any(list(part.masks.values()))
        }

    def update(self, maps: _Maps, labels: Collection[int]) -> None:
        """Note where a finished window shows the parts with some labels."""
        for label in self._histories:
            self._hidden_windows[label] += 1
        for label, part in _extract_parts(maps).items():
            if label in labels:
                seen = [FrameMask(t, mask) for t, mask in part.masks.items() if mask.any()]
                # The largest masks may include something else, and the smallest are occluded.
                areas = [item.mask.sum() for item in seen]
                whole = np.argsort(areas, kind="stable")[2 * len(seen) // 3]
                history = PartHistory.start(part.is_distinct, seen[whole])
                self._histories[label] = reduce(PartHistory.extend, seen[whole + 1 :], history)
                self._hidden_windows[label] = 0
        for label in list(self._histories):
            if self._hidden_windows[label] >= MAX_HIDDEN_WINDOWS:
                del self._histories[label]


def _choose_label(part: Part, used: Collection[int]) -> int:
    first = 1 if part.is_distinct else FIRST_PROMPTED_LABEL
    return next(label for label in count(first) if label not in used)


def _draw(parts: Mapping[int, Part], t: int, size: tuple[int, ...]) -> np.ndarray:
    """Return the labels (r, c) of a frame, with distinct parts on top, and then the older ones."""
    labels = np.zeros(size, np.uint16)
    for label in sorted(parts, reverse=True):
        labels[parts[label].masks[t]] = label

    # A part that includes a distinct one would leave a thin rim around it.
    is_prompted = labels >= FIRST_PROMPTED_LABEL
    is_thin = is_prompted & ~dilate_square(erode_square(is_prompted, 1), 2)
    labels[is_thin & dilate_square((labels > 0) & ~is_prompted, 2)] = 0
    return labels


def _extract_parts(maps: _Maps) -> dict[int, Part]:
    return {
        label: Part(is_distinct(label), {t: labels == label for t, labels in maps.items()})
        for label in list_parts(*maps.values())
    }
