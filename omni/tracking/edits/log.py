"""The history of a run's manual corrections, stored in `edits.json`, with undo and redo.

The log has its own lock, so it can be changed while another process fits the run.
"""

import hashlib
import json
import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Literal

import numpy as np

from omni.errors import OmniError
from omni.geometry.queries import check_queries
from omni.io.images.encoding import write_png
from omni.io.images.reading import read_mask
from omni.io.masks import write_labels
from omni.io.video.source import check_size
from omni.runtime.files import make_folder, read_json, write_atomic
from omni.runtime.limits import MAX_EDITS
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.manifest import read_manifest
from omni.storage.store import UNKNOWN_LABEL
from omni.tracking.edits.edit import IMAGE_KINDS, POINT_KINDS, Edit
from omni.tracking.edits.frames import RunFrames
from omni.tracking.edits.identity import check_effect
from omni.tracking.edits.placement import EditEncoder, Placement, complete_changes
from omni.tracking.edits.saved_queries import (
    NamedQueries,
    find_track_file,
    read_saved_queries,
    read_tracked_queries,
)
from omni.tracking.edits.stored import IndexedLog, StoredChange, StoredLog, parse_edit, parse_log

__all__ = ["Change", "EditLog", "parse_edit"]

log = logging.getLogger(__name__)

WAIT_SECONDS = 30.0
"""Time for which a change waits for those of other processes, rather than being refused."""


@dataclass(frozen=True)
class Change:
    """A group of edits that is undone and redone as a unit.

    Attributes:
        edits: The edits that have an effect on the run's present frames while it is not undone.
        made: ISO 8601 timestamp in UTC, or empty if none was recorded.
        undone: Whether the change is currently undone.
        kept: Description of a change that has no such edits.
    """

    edits: tuple[Edit, ...]
    made: str = ""
    undone: bool = False
    kept: str = ""

    def __str__(self) -> str:
        """Format the change as a line of `omni edit --history`.

        >>> print(Change((Edit("pin", (0, 35, 55), 6, x=80, y=60),), "2026-12-23T07:00:00+00:00"))
        2026-12-23T07:00:00+00:00 pin 0,35,55 at 6,60,80
        """
        edits = ", ".join(map(str, self.edits)) or f"(no effect) {self.kept}"
        return " ".join(filter(None, [self.made, "(undone)" if self.undone else "", edits]))


class EditLog:
    """The manual corrections of a run. Every access reads the file again.

    Edits are given and returned in the run's present frames and queries; see `Placement`. All
    methods raise `OmniError` if the file is damaged, or if the run has edits but no frames.

    Args:
        run: Run folder.
        frames: The frames that the indices count. Defaults to those that the run has now.
        queries: Points whose names take precedence over those of the run's saved queries.

    Examples:
        >>> edits = EditLog(Path("runs/clip"))  # doctest: +SKIP
        >>> edits.add(Edit("pin", (0, 240, 200), 35, x=310, y=260))  # doctest: +SKIP
        >>> edits.undo()  # doctest: +SKIP
    """

    def __init__(
        self, run: Path, frames: RunFrames | None = None, queries: NamedQueries | None = None
    ):
        paths = RunPaths(run)
        self._run = run
        self._frames = frames
        self._queries = queries
        self._path = paths.edit_log
        self._image_folder = paths.edit_images

    @property
    def frames(self) -> RunFrames:
        """The frames that the indices count."""
        if frames := self._frames or RunFrames.from_manifest(read_manifest(self._run)):
            return frames
        raise OmniError(
            f"{self._run} holds no finished preprocessing: run `omni preprocess {self._run}` first"
        )

    @property
    def history(self) -> list[Change]:
        """All changes in chronological order, including undone ones and those without effect."""
        changes = self.read_changes()
        edits: list[list[Edit]] = [[] for _ in changes]
        for undone in {bool(change.undone) for change in changes}:
            for index, edit in self._place(changes, with_undone=undone).edits:
                if bool(changes[index].undone) == undone:
                    edits[index].append(edit)
        return [
            Change(tuple(placed), c.made, bool(c.undone), ", ".join(map(str, c.edits)))
            for c, placed in zip(changes, edits, strict=True)
        ]

    @property
    def active(self) -> list[Edit]:
        """Edits that have an effect, in chronological order."""
        changes = self.read_changes()
        return [edit for _, edit in self._place(changes).edits] if changes else []

    @property
    def track_edits(self) -> tuple[Edit, ...]:
        """Active edits that affect tracks, which excludes paint and masks."""
        return tuple(edit for edit in self.active if edit.kind not in IMAGE_KINDS)

    def warn_about_unusual_edits(self) -> None:
        """Name the edits that have no effect, and those whose name has moved far or is gone."""
        if not (changes := self.read_changes()):
            return
        placement = self._place(changes)
        if placement.num_kept:
            log.warning(
                "manual corrections of other frames, another region or another video are kept, "
                "but have no effect until the run has those again (%d of them)",
                placement.num_kept,
            )
        if notes := placement.notes:
            more = f" (and {len(notes) - 1} more tracks like it)" if notes[1:] else ""
            log.warning("%s%s", notes[0], more)

    def add(self, *edits: Edit) -> None:
        """Add corrections as one change, discarding the changes that `redo` could restore now.

        Raises:
            OmniError: An edit is invalid, outside the video or without effect, there are too many,
                another process is changing them, or the file cannot be written.
        """
        if not edits:
            return

        # An edit that cannot be read back would make the whole file unreadable.
        try:
            serialized = json.dumps([asdict(edit) for edit in edits], default=float)
        except (TypeError, ValueError) as error:
            raise OmniError(f"invalid edit: {error}") from None
        edits = tuple(map(parse_edit, json.loads(serialized)))

        frames = self.frames
        _check_edits(edits, frames)
        for edit in edits:
            if edit.kind in IMAGE_KINDS and not (self._image_folder / edit.text).is_file():
                raise OmniError(f"{self._image_folder / edit.text} is missing: draw it again")

        with lock_run(self._image_folder, WAIT_SECONDS):
            timestamp = datetime.now(UTC).isoformat(timespec="seconds")
            changes = self.read_changes()
            if any(change.undone for change in changes):
                pairs = zip(changes, self.history, strict=True)
                changes = [stored for stored, now in pairs if not (now.undone and now.edits)]
            earlier = self._place(changes)
            endings = [edit for _, edit in earlier.edits if edit.kind in ("split", "reject")]
            for edit in edits:
                check_effect(edit, endings)
                endings += [edit] if edit.kind == "split" else []
            encoded = tuple(map(EditEncoder(frames, earlier.queries).encode, edits))
            changes.append(StoredChange(encoded, timestamp))
            self._save(complete_changes(changes, frames, self._read_saved_queries(frames)))

    def undo(self) -> Change | None:
        """Undo the last change that has an effect and return it, or None if there is none.

        Raises:
            OmniError: The log is locked or not writable.
        """
        return self._move_in_history(undone=True)

    def redo(self) -> Change | None:
        """Restore the last undone change that would have an effect, and return it or else None.

        Raises:
            OmniError: The log is locked or not writable.
        """
        return self._move_in_history(undone=False)

    def complete(self) -> None:
        """Store all that is known of the edited frames and tracks, before either changes.

        Raises:
            OmniError: The log is locked or not writable.
        """
        if not self._path.exists():
            return
        frames = self.frames
        saved = self._read_saved_queries(frames)
        stored = self._parse()
        changes = stored.changes if isinstance(stored, StoredLog) else None
        if changes is None or complete_changes(changes, frames, saved) != changes:
            with lock_run(self._image_folder, WAIT_SECONDS):
                self._save(complete_changes(self.read_changes(), frames, saved))

    def read_changes(self) -> list[StoredChange]:
        """Return the history in terms of the source video."""
        if not self._path.exists():
            return []
        stored = self._parse()
        return stored.changes if isinstance(stored, StoredLog) else self._migrate(stored)

    def add_image(self, kind: Literal["paint", "mask"], frame: int, image: np.ndarray) -> None:
        """Attach a paint layer or a mask to a frame, as one change.

        Args:
            kind: Type of the image.
            frame: Frame index, starting at 0.
            image: (H, W, 4) uint8 paint with straight alpha, or (H, W) uint8 labels with 0 as the
                background.

        Raises:
            OmniError: The image does not have the video's size, or the edit cannot be saved.
        """
        size = self.frames.region.video
        check_size(f"the {kind} of frame {frame}", image.shape[:2], size)

        name = f"{hashlib.sha256(image.tobytes()).hexdigest()[:20]}.png"
        folder = self._image_folder
        make_folder(folder)
        if kind == "mask":
            write_labels(folder / name, image)
        else:
            write_png(folder / name, image)
        self.add(Edit(kind, first=frame, text=name))

    def image_paths(self, kind: Literal["paint", "mask"]) -> dict[int, Path]:
        """Return the paths of the current paint layers or masks by frame index."""
        files = {edit.first: edit.text for edit in self.active if edit.kind == kind}
        return {frame: self._image_folder / name for frame, name in sorted(files.items())}

    def read_masks(self) -> dict[int, np.ndarray]:
        """Read the current (H, W) uint8 masks by frame index.

        A mask says nothing about objects that were introduced after it was saved, so its background
        then becomes unknown.

        Raises:
            OmniError: The log is damaged, or a mask is unreadable or in color.
        """
        edit_index = {edit.first: k for k, edit in enumerate(self.active) if edit.kind == "mask"}
        masks = {}
        for t, path in self.image_paths("mask").items():
            mask, _ = read_mask(path)
            if mask.ndim > 2:
                raise OmniError(f"{path} is in color: undo it in `omni view`")
            masks[t] = mask

        later_labels = {label for mask in masks.values() for label in np.unique(mask).tolist()}
        for t in sorted(masks, key=lambda frame: edit_index[frame]):
            later_labels -= {0, UNKNOWN_LABEL, *np.unique(masks[t]).tolist()}
            if later_labels:
                masks[t] = np.where(masks[t] == 0, np.uint8(UNKNOWN_LABEL), masks[t])
        return masks

    def _parse(self) -> StoredLog | IndexedLog:
        try:
            return parse_log(read_json(self._path))
        except ValueError:
            raise OmniError(
                f"{self._path} is damaged or has an unsupported format: restore it, or delete it "
                "to discard the manual corrections"
            ) from None

    def _migrate(self, indexed: IndexedLog) -> list[StoredChange]:
        """Convert edits that count the run's frames. The file stays as it is until a change."""
        if not indexed.changes:
            return []
        frames = self.frames
        encoder = EditEncoder(frames, {})
        changes = []
        for index, change in enumerate(indexed.changes):
            try:
                _check_edits(change.edits, frames)
            except OmniError:
                if not change.undone:
                    raise
                continue  # it was made on other frames, and does not say on which
            undone = change.undone * (len(indexed.changes) - index)
            edits = tuple(map(encoder.encode, change.edits))
            changes.append(StoredChange(edits, change.made, undone))

        saved = self._read_saved_queries(frames)
        changes = complete_changes(changes, frames, saved)
        if saved.by_name and (file := find_track_file(self._run)):
            with suppress(OmniError):  # it knows the names of the queries that have moved since
                changes = complete_changes(changes, frames, saved, read_tracked_queries(file))
        return changes

    def _read_saved_queries(self, frames: RunFrames) -> NamedQueries:
        with suppress(OmniError):  # whatever needs these points reports it
            return read_saved_queries(self._run, frames) or NamedQueries.of()
        return NamedQueries.of()

    def _place(self, changes: Sequence[StoredChange], with_undone: bool = False) -> Placement:
        frames = self.frames
        tables = filter(None, [self._queries, self._read_saved_queries(frames)])
        selected = [item for item in enumerate(changes) if with_undone or not item[1].undone]
        return Placement(selected, frames, list(tables))

    def _move_in_history(self, undone: bool) -> Change | None:
        """Undo one change, or redo one if `undone` is False; return it if there was one."""
        if not self._path.exists():
            return None
        with lock_run(self._image_folder, WAIT_SECONDS):
            changes = self.read_changes()
            history = self.history
            movable = [k for k, c in enumerate(history) if c.edits and c.undone != undone]
            if not movable:
                return None

            index = max(movable, key=lambda k: (changes[k].undone, k))
            rank = 1 + max(change.undone for change in changes)
            changes[index] = replace(changes[index], undone=rank if undone else 0)
            self._save(changes)
            return replace(history[index], undone=undone)

    def _save(self, changes: list[StoredChange]) -> None:
        if sum(len(change.edits) for change in changes) > MAX_EDITS:
            raise OmniError(
                f"a run can have at most {MAX_EDITS} edits: undo some, or delete {self._path} to "
                "discard all of them"
            )
        data = StoredLog(version=3, changes=changes).model_dump(exclude_defaults=True)
        write_atomic(self._path, json.dumps(data, indent=1).encode())


def _check_edits(edits: Sequence[Edit], frames: RunFrames) -> None:
    """Raise `OmniError` if an edit is outside the video, as when copied from another run."""
    last = len(frames) - 1
    if not all(0 <= edit.first <= last and edit.last >= 0 for edit in edits):
        where = "beyond the finished frames" if frames.num_unfinished else "outside the video"
        raise OmniError(f"a correction is {where}: use frame indices 0 to {last}")

    points = [("the track", edit.query) for edit in edits if edit.kind not in IMAGE_KINDS]
    points += [(f"the {e.kind} at", e.target) for e in edits if e.kind in POINT_KINDS]
    queries = np.array([point for _, point in points]).reshape(-1, 3)
    check_queries(queries, len(frames), frames.region, lambda index: points[index][0])
