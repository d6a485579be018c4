"""The result of the long tracks stage: one file per window in the folder `RunPaths.long_tracks`.

The files are untrusted. `docs/data_format.md` describes their arrays.
"""

import io
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Self

import numpy as np
import torch

from omni.config import Config
from omni.correspondences.long_tracks import LongTracks
from omni.errors import DamagedError, OmniError
from omni.field.progress import list_input_keys
from omni.field.windows import plan_windows
from omni.runtime.archives import read_arrays
from omni.runtime.files import make_folder, remove_others, write_atomic
from omni.runtime.hashing import digest
from omni.storage.layout import RunPaths
from omni.storage.lock import require_lock
from omni.storage.store import Store

__all__ = ["LongTrackFiles"]

_ARRAYS = {"tracks": "<f4", "sigma": "<f4", "confidence": "<f4", "source": "|u1"}
"""Names and dtypes of the fields of `LongTracks` in a file."""


@dataclass(frozen=True)
class LongTrackFiles:
    """The files of a run's long tracks, which need not exist. Create it with `plan`.

    Attributes:
        folder: Folder of the files.
        windows: Frames of each window.
        key: Hash of the inputs and settings. A file with another key counts as missing.
    """

    folder: Path
    windows: Sequence[range]
    key: str

    @classmethod
    def plan(cls, store: Store, config: Config, imported: str = "") -> Self:
        """Split a preprocessed video into windows; `imported` is the hash of imported tracks."""
        settings = config.sampling.num_tracks, config.sampling.tracker, config.seed
        key = digest(settings, list_input_keys(store, config), imported)
        return cls(RunPaths(store.run.absolute()).long_tracks, plan_windows(store, config), key)

    def read(self, index: int) -> LongTracks:
        """Load the tracks of a window.

        Raises:
            DamagedError: The file is missing, damaged or out of date.
        """
        if (tracks := self._load(index)) is None:
            raise DamagedError(
                f"{self._get_path(index)} is missing, damaged or out of date: run "
                f"`omni fit {self.folder.parent}` to compute it"
            )
        return tracks

    def write(self, index: int, tracks: LongTracks) -> None:
        """Save the tracks of a window atomically.

        Raises:
            OmniError: The file cannot be written, or the lock on the run was lost.
        """
        span, file = self.windows[index], io.BytesIO()
        np.savez(
            file,
            tracks=tracks.xy.numpy(),
            sigma=tracks.sigma.numpy(),
            confidence=tracks.confidence.numpy(),
            source=tracks.source.numpy(),
            times=np.array(span),
            key=np.array(self.key),
        )
        require_lock(self.folder.parent)
        make_folder(self.folder)
        write_atomic(self._get_path(index), file.getbuffer())

    def list_missing(self) -> list[int]:
        """List the indices of the windows that `read` would refuse."""
        return [index for index in range(len(self.windows)) if self._load(index) is None]

    def prepare_folder(self) -> None:
        """Delete the files that an earlier plan with more windows has left.

        Raises:
            OmniError: The folder is a file, or a link to files that may not be the run's.
        """
        if self.folder.is_symlink() or self.folder.is_file():
            raise OmniError(f"{self.folder} is a link or a file instead of a folder: remove it")
        planned = map(self._get_path, range(len(self.windows)))
        remove_others(self.folder, "[0-9]" * 4 + ".npz", planned)

    def _get_path(self, index: int) -> Path:
        return self.folder / f"{index:04d}.npz"

    def _load(self, index: int) -> LongTracks | None:
        span = self.windows[index]
        with suppress(OmniError):
            data = read_arrays(self._get_path(index), (*_ARRAYS, "times", "key"), ("key",))
            arrays = [data[name] for name in _ARRAYS]
            is_current = np.array_equal(data["times"], span) and str(data["key"]) == self.key
            if is_current and all(data[name].dtype == dtype for name, dtype in _ARRAYS.items()):
                tracks = LongTracks(*map(torch.tensor, arrays))
                return tracks if tracks.is_plausible(len(span)) else None
        return None
