"""A run's `options.json`: the options of earlier commands that are not settings.

`omni.pipeline.remembering` applies them. The file is untrusted, so it never names code to run.
"""

import logging
import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from omni.runtime.files import describe_file, find_recorded, read_json, record_path, write_atomic
from omni.runtime.hashing import digest
from omni.storage.layout import RunPaths

__all__ = ["DensePixels", "InputFile", "SavedOptions"]

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class DensePixels:
    """The pixels and arrays of a run's `dense.npz`; see `omni.export` for the other attributes.

    Attributes:
        frame: Source frame numbers of the pixels; empty for the default frame.
    """

    frame: Sequence[int] = ()
    every: int | None = None
    grid: int | None = None
    label: int | None = None
    all_arrays: bool = False


class InputFile(BaseModel):
    """A file or folder that a run was given.

    Attributes:
        path: Its location; see `record_path`.
        checksum: Hash of its content at that time.
    """

    path: str
    checksum: str

    @classmethod
    def describe(cls, value: object, run: Path) -> Self | None:
        """Record an argument of a command, unless it is no existing path."""
        if not isinstance(value, Path | str) or not Path(value).exists():
            return None
        return cls(path=record_path(Path(value), run), checksum=_hash_content(Path(value)))

    def find(self, run: Path) -> Path | None:
        """Return its path, if it still exists."""
        return path if os.path.exists(path := find_recorded(self.path, run)) else None

    def has_changed(self, run: Path) -> bool:
        """Return whether it exists with another content."""
        return (path := self.find(run)) is not None and _hash_content(path) != self.checksum


class SavedOptions(BaseModel):
    """Arguments of `omni.optimize` as a run remembers them.

    Points and objects start with a position in the whole video instead of a frame index, so that
    they stay in their frames if others are selected. `points` also holds the content of `queries`.
    `mask_position` does the same for a single mask image, whose name need not number its frame.
    `layout` is the size, the order and the frames of `matches`.
    """

    model_config = ConfigDict(allow_inf_nan=False)

    masks: InputFile | None = None
    mask_position: float | None = None
    objects: list[Annotated[list[float], Field(min_length=3, max_length=5)]] = []
    queries: InputFile | None = None
    points: list[Annotated[list[float], Field(min_length=3, max_length=3)]] = []
    matches: InputFile | None = None
    layout: tuple[tuple[int, int] | None, Literal["ntxy", "ntyx", "tnxy", "tnyx"] | None, str] = (
        None,
        None,
        "",
    )
    tracker: str = ""
    previews: bool = True
    dense: DensePixels | None = None

    @classmethod
    def read(cls, run: Path) -> Self:
        """Read a run's file. If it is damaged, log a warning and return no options."""
        if (path := RunPaths(run).options).exists():
            try:
                return cls.model_validate(read_json(path))
            except ValidationError:
                log.warning("%s is damaged: give the options of the run again", path)
        return cls()

    def write(self, run: Path) -> None:
        """Replace a run's file; raise `OmniError` if it cannot be written."""
        write_atomic(RunPaths(run).options, self.model_dump_json(exclude_defaults=True).encode())


def _hash_content(path: Path) -> str:
    if not path.is_dir():
        return digest(describe_file(path))
    return digest({file.name: describe_file(file) for file in path.glob("[!.]*")})
