"""The history of a run's manual corrections, stored in `edits.json`, with undo and redo.

The log has its own lock, so it can be changed while another process fits the run.
"""

import hashlib
import json
import re
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Literal, Self

import numpy as np
from pydantic import BaseModel, BeforeValidator, Field, StrictBool, ValidationError, model_validator

from omni.errors import OmniError
from omni.geometry.queries import check_queries
from omni.geometry.region import Region
from omni.io.images.encoding import write_png
from omni.io.images.reading import read_mask
from omni.io.masks import write_labels
from omni.io.video.source import check_size
from omni.runtime.files import make_folder, read_json, write_atomic
from omni.runtime.hashing import digest
from omni.runtime.limits import MAX_EDITS, MAX_NAME_CHARACTERS
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.store import UNKNOWN_LABEL, Store
from omni.tracking.edits.edit import Edit, EditKind
from omni.tracking.edits.identity import check_effect

__all__ = ["Change", "EditLog", "check_edits", "hash_edits", "parse_edit"]

FORMAT_VERSION = 2
"""Version of the layout of `edits.json`. Files of any other version are refused."""

IMAGE_KINDS = ("paint", "mask")
"""Kinds of edits that attach an image to a frame instead of changing a track."""

_Number = Annotated[float, Field(strict=True, gt=-(2**31), lt=2**31, allow_inf_nan=False)]
"""A finite JSON number within the range of a 32-bit integer."""


class _EditSchema(BaseModel, extra="forbid"):
    """The JSON form of an `Edit`."""

    kind: EditKind
    query: tuple[_Number, _Number, _Number] | None = None
    first: _Number = 0
    last: _Number = 0
    x: _Number = 0.0
    y: _Number = 0.0
    text: str = Field("", max_length=MAX_NAME_CHARACTERS)

    @model_validator(mode="after")
    def _check_fields(self) -> Self:
        if not self.text.isprintable():
            raise ValueError("text must be one line of printable characters")
        if self.kind == "color" and not re.fullmatch(r"#[0-9a-f]{6}|", self.text):
            raise ValueError(f"color {self.text!r} must have the form #rrggbb")
        if self.kind in IMAGE_KINDS:
            # The name becomes part of a path, so it must not lead out of the folder.
            if not re.fullmatch(r"[0-9a-f]{20}\.png", self.text):
                raise ValueError(f"{self.text!r} is not the name of a stored image")
        elif self.query is None:
            raise ValueError(f"a {self.kind} edit needs a query (t, y, x)")
        return self


def parse_edit(values: object) -> Edit:
    """Validate untrusted JSON data and convert it to an edit.

    Raises:
        OmniError: A field is missing, unknown or invalid.
    """
    try:
        edit = _EditSchema.model_validate(values)
    except ValidationError as error:
        problem = error.errors()[0]
        message = problem["msg"].removeprefix("Value error, ")
        field = f" ({problem['loc'][0]})" if problem["loc"] else ""
        raise OmniError(f"invalid edit{field}: {message}") from None

    query = edit.query or (0.0, 0.0, 0.0)
    return Edit(edit.kind, query, int(edit.first), int(edit.last), edit.x, edit.y, edit.text)


@dataclass(frozen=True)
class Change:
    """A group of edits that is undone and redone as a unit.

    Attributes:
        edits: One or more edits.
        made: ISO 8601 timestamp in UTC, or empty if none was recorded.
        undone: Whether the change is currently undone.
    """

    edits: Annotated[tuple[Annotated[Edit, BeforeValidator(parse_edit)], ...], Field(min_length=1)]
    made: Annotated[str, Field(max_length=40)] = ""
    undone: StrictBool = False

    def __str__(self) -> str:
        """Format the change as a line of `omni edit --history`.

        >>> print(Change((Edit("pin", (0, 35, 55), 6, x=80, y=60),), "2026-12-23T07:00:00+00:00"))
        2026-12-23T07:00:00+00:00 pin 0,35,55 at 6,60,80
        """
        texts = [self.made, "(undone)" if self.undone else "", ", ".join(map(str, self.edits))]
        return " ".join(filter(None, texts))


class _LogSchema(BaseModel):
    """Contents of `edits.json`."""

    version: int = Field(ge=FORMAT_VERSION, le=FORMAT_VERSION)
    changes: list[Change]

    @model_validator(mode="after")
    def _check_length(self) -> Self:
        if sum(len(change.edits) for change in self.changes) > MAX_EDITS:
            raise ValueError("too many edits")
        return self


class EditLog:
    """The manual corrections of a run. Every access reads the file again.

    Args:
        run: Run folder.

    Examples:
        >>> edits = EditLog(Path("runs/clip"))  # doctest: +SKIP
        >>> edits.add(Edit("pin", (0, 240, 200), 35, x=310, y=260))  # doctest: +SKIP
        >>> edits.undo()  # doctest: +SKIP
    """

    def __init__(self, run: Path):
        paths = RunPaths(run)
        self._run = run
        self._path = paths.edit_log
        self._image_folder = paths.edit_images

    @property
    def history(self) -> list[Change]:
        """All changes in chronological order, including undone ones.

        Raises:
            OmniError: The file is damaged or has an unsupported format.
        """
        if not self._path.exists():
            return []
        try:
            return _LogSchema.model_validate(read_json(self._path)).changes
        except ValidationError:
            raise OmniError(
                f"{self._path} is damaged or has an unsupported format: restore it, or delete it "
                "to discard the manual corrections"
            ) from None

    @property
    def active(self) -> list[Edit]:
        """Edits that have not been undone, in chronological order."""
        return [edit for change in self.history if not change.undone for edit in change.edits]

    @property
    def track_edits(self) -> tuple[Edit, ...]:
        """Active edits that affect tracks, which excludes paint and masks."""
        return tuple(edit for edit in self.active if edit.kind not in IMAGE_KINDS)

    def add(self, *edits: Edit) -> None:
        """Add corrections as one change, discarding the changes that could have been redone.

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

        store = Store.open(self._run)
        check_edits(edits, store.num_frames, store.region)
        for edit in edits:
            if edit.kind in IMAGE_KINDS and not (self._image_folder / edit.text).is_file():
                raise OmniError(f"{self._image_folder / edit.text} is missing: draw it again")

        with lock_run(self._image_folder):
            timestamp = datetime.now(UTC).isoformat(timespec="seconds")
            applied = [change for change in self.history if not change.undone]
            earlier = [edit for change in applied for edit in change.edits]
            endings = [edit for edit in earlier if edit.kind in ("split", "reject")]
            for edit in edits:
                check_effect(edit, endings)
                endings += [edit] if edit.kind == "split" else []
            self._save([*applied, Change(edits, timestamp)])

    def undo(self) -> Change | None:
        """Undo the last active change and return it, or None if there is none.

        Raises:
            OmniError: The log is damaged, locked or not writable.
        """
        return self._move_in_history(undone=True)

    def redo(self) -> Change | None:
        """Restore the most recently undone change and return it, or None if there is none.

        Raises:
            OmniError: The log is damaged, locked or not writable.
        """
        return self._move_in_history(undone=False)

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
        size = Store.open(self._run).video_size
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

    def _move_in_history(self, undone: bool) -> Change | None:
        """Undo one change, or redo one if `undone` is False; return it if there was one."""
        if not self._path.exists():
            return None
        with lock_run(self._image_folder):
            changes = self.history
            applied = [k for k, change in enumerate(changes) if not change.undone]
            last_applied = applied[-1] if applied else -1
            index = last_applied if undone else last_applied + 1
            if not 0 <= index < len(changes):
                return None

            changes[index] = replace(changes[index], undone=undone)
            self._save(changes)
            return changes[index]

    def _save(self, changes: Sequence[Change]) -> None:
        if sum(len(change.edits) for change in changes) > MAX_EDITS:
            raise OmniError(
                f"a run can have at most {MAX_EDITS} edits: undo some, or delete {self._path} to "
                "discard all of them"
            )
        data = {"version": FORMAT_VERSION, "changes": [asdict(change) for change in changes]}
        write_atomic(self._path, json.dumps(data, indent=1).encode())


def hash_edits(edits: Sequence[Edit]) -> str:
    """Hash edits, or return "" if there are none."""
    return digest(list(map(vars, edits))) if edits else ""


def check_edits(edits: Sequence[Edit], num_frames: int, region: Region) -> None:
    """Raise `OmniError` if an edit is outside the video, as when copied from another run."""
    last = num_frames - 1
    if not all(0 <= edit.first <= last and edit.last >= 0 for edit in edits):
        raise OmniError(f"a correction is outside the video: use frame indices 0 to {last}")

    points = [("the track", edit.query) for edit in edits if edit.kind not in IMAGE_KINDS]
    points += [(f"the {e.kind} at", e.target) for e in edits if e.kind in ("pin", "split")]
    queries = np.array([point for _, point in points]).reshape(-1, 3)
    check_queries(queries, num_frames, region, lambda index: points[index][0])
