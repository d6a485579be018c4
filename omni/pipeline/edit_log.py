"""The corrections of a run, in RUN/edits.json, with undo and redo.

They may change while another process fits the run: the folder RUN/edits has a lock of its own.
"""

import hashlib
import json
import re
from collections.abc import Sequence
from dataclasses import asdict, dataclass, fields, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Literal

import numpy as np

from omni.core.tracks import check_queries
from omni.errors import OmniError
from omni.io.images.encoding import write_png
from omni.io.masks import write_labels
from omni.io.video.source import check_size
from omni.runtime.files import make_folder, read_json, write_atomic
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.store import Store
from omni.tracking.corrections import EDIT_KINDS, Edit

__all__ = ["Change", "EditLog", "check_edits", "parse_edit"]

VERSION = 2

PICTURES = "paint", "mask"
"""Kinds of edits that belong to a frame and not to a track."""

PICTURE = re.compile(r"[0-9a-f]{20}\.png")
COLOR = re.compile(r"#[0-9a-f]{6}|")
LONGEST = 100
"""Characters of a text."""

MOST = 10_000
"""Edits of a run, with those that were undone."""


@dataclass(frozen=True)
class Change:
    """Edits that were made together, and are undone together.

    Attributes:
        edits: one or more.
        made: when, as ISO 8601 in UTC; empty where an earlier version did not write it.
        undone: whether they were taken back.
    """

    edits: tuple[Edit, ...]
    made: str = ""
    undone: bool = False

    def __str__(self) -> str:
        """One line, as `omni edit --history` prints it.

        >>> print(Change((Edit("pin", (0, 35, 55), 6, x=80, y=60),), "2026-12-23T07:00:00+00:00"))
        2026-12-23T07:00:00+00:00 pin 0,35,55 at 6,60,80
        """
        texts = [self.made, "(undone)" if self.undone else "", ", ".join(map(str, self.edits))]
        return " ".join(filter(None, texts))


class EditLog:
    """The corrections of one run, read from its folder whenever they are asked for.

    Args:
        run: its folder.

    >>> edits = Edits(Path("runs/clip"))  # doctest: +SKIP
    >>> edits.add(Edit("pin", (0, 240, 200), 35, x=310, y=260))  # doctest: +SKIP
    >>> edits.undo()  # doctest: +SKIP
    """

    def __init__(self, run: Path):
        self._run, self._path = run, RunPaths(run).edit_log

    @property
    def history(self) -> list[Change]:
        """All changes in the order in which they were made, with those that can be redone.

        Raises:
            OmniError: the file is not as `omni` writes it.
        """
        if not self._path.exists():
            return []
        found = read_json(self._path)
        try:
            if found["version"] == 1:
                return [Change((_of_version_1(edit),)) for edit in found["edits"]]
            if found["version"] != VERSION:
                raise ValueError
            changes = [_parse_change(change) for change in found["changes"]]
            if sum(len(change.edits) for change in changes) > MOST:
                raise ValueError
        except (KeyError, TypeError, ValueError):
            raise OmniError(f"{self._path} is damaged or of another version: delete it") from None
        return changes

    @property
    def active(self) -> list[Edit]:
        """Those that hold, in the order in which they were made."""
        return [edit for change in self.history if not change.undone for edit in change.edits]

    @property
    def track_edits(self) -> tuple[Edit, ...]:
        """Those of them that correct tracks: what is painted changes none."""
        return tuple(edit for edit in self.active if edit.kind not in PICTURES)

    def add(self, *edits: Edit) -> None:
        """Add corrections as one change, discarding the changes that could have been redone.

        Raises:
            OmniError: An edit is invalid or outside the video, there are too many, another process
                is changing them, or the file cannot be written.
        """
        if not edits:
            return
        try:  # An edit that cannot be read back would make the whole file unreadable.
            stored = json.dumps([asdict(edit) for edit in edits], default=float)
            edits = tuple(map(parse_edit, json.loads(stored)))
        except (TypeError, ValueError) as error:
            raise OmniError(f"invalid edit: {error}") from None
        check_edits(edits, Store.open(self._run))
        for edit in edits:
            if (
                edit.kind in PICTURES
                and not (RunPaths(self._run).edit_images / edit.text).is_file()
            ):
                raise OmniError(f"there is no picture {edit.text} in {self._run / 'edits'}")
        with lock_run(RunPaths(self._run).edit_images):
            made = datetime.now(UTC).isoformat(timespec="seconds")
            applied = [change for change in self.history if not change.undone]
            self._save([*applied, Change(edits, made)])

    def undo(self) -> bool:
        """Take back the last change that holds; returns whether there was one.

        Raises:
            OmniError: as `add`.
        """
        return self._turn(undone=True)

    def redo(self) -> bool:
        """Make the change again that was undone last, unless another one was made since; returns
        whether there was one.

        Raises:
            OmniError: as `add`.
        """
        return self._turn(undone=False)

    def add_image(self, kind: Literal["paint", "mask"], frame: int, picture: np.ndarray) -> None:
        """Lay a picture over a frame, as one change.

        Args:
            kind: `paint`: (H, W, 4) uint8, colours not premultiplied; `mask`: (H, W) uint8 labels,
                0 the background.
            frame: counted from 0.
            picture: of the video's size.

        Raises:
            OmniError: another size; or as `add`.
        """
        size = Store.open(self._run).video_size
        check_size(f"the {kind} of frame {frame}", picture.shape[:2], size)
        name = f"{hashlib.sha256(picture.tobytes()).hexdigest()[:20]}.png"
        folder = RunPaths(self._run).edit_images
        make_folder(folder)
        if kind == "mask":
            write_labels(folder / name, picture)
        else:
            write_png(folder / name, picture)
        self.add(Edit(kind, first=frame, text=name))

    def image_paths(self, kind: Literal["paint", "mask"]) -> dict[int, Path]:
        """The files that hold what was painted, or masked, by frame."""
        files = {edit.first: edit.text for edit in self.active if edit.kind == kind}
        return {
            frame: RunPaths(self._run).edit_images / name for frame, name in sorted(files.items())
        }

    def overwrite(self, edits: Sequence[Edit]) -> None:
        """Note which edits something was made with, in place of what stands there."""
        self._save([Change(tuple(edits))])

    def _turn(self, undone: bool) -> bool:
        if not self._path.exists():
            return False
        with lock_run(RunPaths(self._run).edit_images):
            changes = self.history
            holding = [k for k, change in enumerate(changes) if not change.undone]
            last = holding[-1] if holding else -1
            index = last if undone else last + 1
            if not 0 <= index < len(changes):
                return False
            changes[index] = replace(changes[index], undone=undone)
            self._save(changes)
            return True

    def _save(self, changes: Sequence[Change]) -> None:
        if sum(len(change.edits) for change in changes) > MOST:
            raise OmniError(
                f"a run holds at most {MOST} edits, undone ones too: delete {self._path}"
            )
        data = {"version": VERSION, "changes": [asdict(change) for change in changes]}
        write_atomic(self._path, json.dumps(data, indent=1).encode())


def check_edits(edits: Sequence[Edit], store: Store) -> None:
    """Check that edits belong to a video: they may have been copied from another run.

    Raises:
        OmniError: one lies outside of it.
    """
    last = store.num_frames - 1
    if not all(0 <= edit.first <= last and edit.last >= 0 for edit in edits):
        raise OmniError(f"a correction lies outside of the video, which has frames 0 to {last}")
    points = [edit.query for edit in edits if edit.kind not in PICTURES]
    points += [edit.target for edit in edits if edit.kind in ("pin", "split")]
    check_queries(np.array(points).reshape(-1, 3), store.num_frames, store.region)


def parse_edit(values: Any) -> Edit:
    """An edit from untrusted JSON.

    Raises:
        ValueError: it is none.
    """
    allowed = {field.name for field in fields(Edit)}
    if not isinstance(values, dict) or not {"kind"} <= values.keys() <= allowed:
        raise ValueError("an edit has the fields " + ", ".join(sorted(allowed)))
    kind, query, text = values["kind"], values.get("query"), values.get("text", "")
    if kind in PICTURES:
        query = (0, 0, 0)
    if kind not in EDIT_KINDS:
        raise ValueError("an edit is one of " + ", ".join(EDIT_KINDS))
    if not isinstance(query, list | tuple) or len(query) != 3:
        raise ValueError("a query is t, y, x")
    numbers = [*query, *(values.get(name, 0) for name in ("first", "last", "x", "y"))]
    if not all(type(n) in (int, float) and abs(n) < 1 << 31 for n in numbers):
        raise ValueError("an edit holds finite numbers")
    if type(text) is not str or len(text) > LONGEST or not text.isprintable():
        raise ValueError(f"text must be one line of at most {LONGEST} characters")
    form = PICTURE if kind in PICTURES else COLOR if kind == "color" else None
    if form and not form.fullmatch(text):
        raise ValueError("no such picture or colour")
    t, y, x, first, last, px, py = map(float, numbers)
    return Edit(kind, (t, y, x), int(first), int(last), px, py, text)


def _parse_change(values: Any) -> Change:
    edits, made, undone = values["edits"], values["made"], values["undone"]
    if type(made) is not str or type(undone) is not bool or not edits:
        raise ValueError("no change")
    return Change(tuple(parse_edit(edit) for edit in edits), made[:40], undone)


def _of_version_1(values: Any) -> Edit:
    """An edit as written before 2026-12-23, when a split did not say where the other point is."""
    edit = parse_edit(values)
    return replace(edit, kind="hide", last=(1 << 31) - 1) if edit.kind == "split" else edit
