"""Results of stages that are stored as `.npz` files together with their key.

The files are untrusted. One that is damaged or has another key counts as missing.
"""

import io
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from omni.errors import DamagedError, OmniError
from omni.runtime.archives import read_arrays
from omni.runtime.files import make_folder, remove_others, write_atomic
from omni.storage.lock import require_lock

__all__ = ["ArrayFile", "Arrays", "WindowResults", "read_first_key"]

Arrays = Mapping[str, np.ndarray]
"""Numeric or boolean arrays by name. The names `key` and `times` are reserved."""

_WINDOW_FILES = "[0-9]" * 4 + ".npz"


@dataclass(frozen=True)
class ArrayFile:
    """A file of arrays, which need not exist, and the key that it must have."""

    path: Path
    key: str

    def load(self) -> dict[str, np.ndarray]:
        """Return the arrays, which the caller must validate, or {} unless they are up to date."""
        with suppress(OmniError):
            arrays = read_arrays(self.path, ("key",), text=("key",))
            if str(arrays.pop("key")) == self.key:
                return arrays
        return {}

    def save(self, arrays: Arrays) -> None:
        """Write the file atomically; raise `OmniError` if that fails."""
        file = io.BytesIO()
        np.savez(file, key=np.array(self.key), **arrays)  # type: ignore[arg-type]
        write_atomic(self.path, file.getbuffer())

    def try_save(self, arrays: Arrays) -> None:
        """Write the file if possible. It is only a cache, and the run may be read-only."""
        with suppress(OmniError):
            self.save(arrays)

    def load_or_compute(
        self, shapes: Mapping[str, tuple[int, ...]], compute: Callable[[], Sequence[np.ndarray]]
    ) -> Sequence[np.ndarray]:
        """Load finite float arrays or, if the file has none, compute them and try to save them.

        Args:
            shapes: Expected shape of each array by name; -1 allows any length.
            compute: Function that returns the arrays in the order of `shapes`.
        """
        with suppress(KeyError, ValueError):
            cached = self.load()
            arrays = [cached[name].reshape(shape) for name, shape in shapes.items()]
            if all(array.dtype.kind == "f" and np.isfinite(array).all() for array in arrays):
                return arrays
        computed = compute()
        self.try_save(dict(zip(shapes, computed, strict=True)))
        return computed


def read_first_key(folder: Path) -> str | None:
    """Return the key of the first file of `WindowResults`, "" if it is damaged, or else None."""
    if (path := min(folder.glob(_WINDOW_FILES), default=None)) is None:
        return None
    try:
        return str(read_arrays(path, ("key",), text=("key",), only=("key",))["key"])
    except OmniError:
        return ""


@dataclass(frozen=True)
class WindowResults[Result]:
    """The files `0000.npz`, `0001.npz`, ... of a stage that has one result for each window.

    Attributes:
        folder: Folder of the files, inside the run folder. It need not exist.
        windows: Frames of each window.
        keys: Key that each file must have.
        decode: Function that makes the result from the arrays of a file, among which `times` lists
            its frames. It raises `KeyError` or `ValueError` if they are invalid.
    """

    folder: Path
    windows: Sequence[Sequence[int]]
    keys: Sequence[str]
    decode: Callable[[Arrays], Result]

    @property
    def key(self) -> str:
        """Key of the stage, which the last file has."""
        return self.keys[-1]

    @classmethod
    def find(
        cls, folder: Path, keys: Collection[str], decode: Callable[[Arrays], Result]
    ) -> WindowResults[Result] | None:
        """Return the files that exist, whatever their frames, if all are valid and share a key.

        Args:
            folder: Folder of the files.
            keys: Keys that are accepted.
            decode: See the attribute.
        """
        windows = []
        try:
            for path in sorted(folder.glob(_WINDOW_FILES)):
                arrays = read_arrays(path, ("key", "times"), text=("key",))
                key = str(arrays["key"])
                times = arrays["times"]
                if key not in keys or times.dtype.kind != "i" or times.ndim != 1 or not len(times):
                    return None
                windows.append(times.tolist())
        except OmniError:
            return None
        if not windows:
            return None
        results = cls(folder, windows, [key] * len(windows), decode)
        return None if results.list_missing() else results

    def read(self, index: int) -> Result:
        """Load the result of a window.

        Raises:
            DamagedError: The file is missing, damaged or out of date.
        """
        if (result := self._load(index)) is None:
            raise DamagedError(
                f"{self.locate(index).path} is missing, damaged or out of date: run "
                f"`omni fit {self.folder.parent}` to compute it"
            )
        return result

    def write(self, index: int, arrays: Arrays) -> None:
        """Save the arrays of a window atomically.

        Raises:
            OmniError: The file cannot be written, or the lock on the run was lost.
        """
        require_lock(self.folder.parent)
        make_folder(self.folder)
        self.locate(index).save({**arrays, "times": np.array(self.windows[index])})

    def list_missing(self, indices: Iterable[int] | None = None) -> list[int]:
        """List the windows, among all or some, that `read` would refuse."""
        indices = range(len(self.windows)) if indices is None else indices
        return [index for index in indices if self._load(index) is None]

    def remove_other_windows(self, outdated: Collection[int] = ()) -> None:
        """Delete the files that an earlier plan with more windows has left, and the `outdated`.

        Raises:
            OmniError: The folder is a file, or a link to files that may not be the run's.
        """
        if self.folder.is_symlink() or self.folder.is_file():
            raise OmniError(f"{self.folder} is a link or a file instead of a folder: remove it")
        planned = [self.locate(k).path for k in range(len(self.windows)) if k not in outdated]
        remove_others(self.folder, _WINDOW_FILES, planned)

    def locate(self, index: int) -> ArrayFile:
        """Return the file of a window, which need not exist."""
        return ArrayFile(self.folder / f"{index:04d}.npz", self.keys[index])

    def _load(self, index: int) -> Result | None:
        arrays = self.locate(index).load()
        with suppress(KeyError, ValueError):
            if np.array_equal(arrays["times"], self.windows[index]):
                return self.decode(arrays)
        return None
