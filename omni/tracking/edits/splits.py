"""Give each half of a split track its own edits, in terms of the source video."""

from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

from omni.tracking.edits.edit import POINT_KINDS, RANGE_KINDS
from omni.tracking.edits.stored import SourcePoint, StoredEdit

__all__ = ["Entry", "divide_at_splits"]


class Entry(NamedTuple):
    """An edit, and the index of its change in the history."""

    change: int
    edit: StoredEdit


def divide_at_splits(entries: Iterable[Entry]) -> list[Entry]:
    """Return chronological edits in which each belongs to the half that has its frames.

    A range that crosses a split goes to both halves, and so do the group and the color.
    """
    divided: list[Entry] = []
    splits: list[_Split] = []
    for change, edit in entries:
        if edit.kind == "pin":  # omni 0.2 gave the later frames to the new track in any case
            for split in splits:
                edit = split.assign(edit) if edit.track in (split.old, split.new) else edit
        if edit.kind == "split" and edit.track and edit.track != edit.target:
            splits.append(_Split(edit.track, edit.target, edit.name))
            divided = splits[-1].divide(divided)
        divided.append(Entry(change, edit))
    return divided


class _Split(NamedTuple):
    """The points at which the two halves start, and the name that the old one keeps."""

    old: SourcePoint
    new: SourcePoint
    name: str

    @property
    def is_backward(self) -> bool:
        return self.new.frame.number < self.old.frame.number

    def find_owner(self, number: int) -> SourcePoint:
        """Return the half that has the source frame of a number."""
        offset = number - self.new.frame.number
        return self.new if (offset <= 0 if self.is_backward else offset >= 0) else self.old

    def assign(self, edit: StoredEdit, half: SourcePoint | None = None) -> StoredEdit:
        """Give an edit to a half, by default to the one that has its frame."""
        half = half or self.find_owner(edit.source_frame.number)
        name = self.name if half == self.old else ""
        return edit if half == edit.track else replace(edit, track=half, name=name)

    def divide(self, earlier: list[Entry]) -> list[Entry]:
        """Divide the edits that were made before the split."""
        later_half = self.old if self.is_backward else self.new
        ended = self._find_ended_occlusions(earlier, later_half)
        divided = []
        for index, (change, edit) in enumerate(earlier):
            if edit.track != self.old:
                divided.append(Entry(change, edit))
                continue
            halves = [self.old]
            if edit.kind in POINT_KINDS:
                halves = [self.find_owner(edit.source_frame.number)]
            elif edit.kind in RANGE_KINDS:
                ends = map(self.find_owner, (edit.source_frame.number, edit.last))
                halves = [h for h in dict.fromkeys(ends) if h != later_half or index not in ended]
            elif edit.kind in ("group", "color"):
                halves.append(self.new)
            divided += [Entry(change, self.assign(edit, half)) for half in halves]
        return divided

    def _find_ended_occlusions(self, earlier: list[Entry], later_half: SourcePoint) -> set[int]:
        """Return the indices of the `hide` edits that a pin in the earlier half has ended."""
        ended: set[int] = set()
        hidden: list[tuple[int, int, int]] = []
        for index, (_, edit) in enumerate(earlier):
            if edit.track != self.old:
                continue
            number = edit.source_frame.number
            if edit.kind == "hide":
                hidden.append((number, edit.last, index))
            elif edit.kind == "pin" and self.find_owner(number) != later_half:
                frontier = number  # an occlusion may consist of several ranges
                for first, last, hide in sorted(hidden):
                    if first <= frontier and last >= number and hide not in ended:
                        ended.add(hide)
                        frontier = max(frontier, last + 1)
        return ended
