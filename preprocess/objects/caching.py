"""Keep SAM 2's work on selected objects in the run folder, for later selections.

Every file is named after the hash of all that determines it, so none is ever out of date. A file
that is damaged or cannot be written only costs time.
"""

import hashlib
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import numpy as np
import torch

from omni.geometry.coords import resize_frame
from omni.preprocess.pretrained.sam2 import Embedding, Sam2
from omni.preprocess.pretrained.weights import Weights
from omni.runtime.memory import pause_garbage_collection
from omni.storage.layout import RunPaths
from omni.storage.recipe import Recipe
from omni.storage.results import ArrayFile

__all__ = ["CachingSam2", "SelectionCache"]

MAX_BYTES = {"frame": 2**29, "masks": 2**27}
"""Size of all files of each kind. An encoded frame takes 2.6 MB."""

_ARRAYS = {"fine": (4, 32), "middle": (8, 64), "coarse": (16, 256), "positions": (16, 256)}
"""Stride and channels of each level of an embedding, and of the last one's positional encoding."""


class SelectionCache:
    """Arrays by key, of which those that were used least recently make room for new ones.

    An instance never deletes what it has used itself. Otherwise, each pass through a video that
    does not fit would delete every frame before the next pass could read it.

    Args:
        run: Run folder. Nothing is cached unless it holds a run.
        kind: A key of `MAX_BYTES`.
    """

    def __init__(self, run: Path, kind: str):
        paths = RunPaths(run)
        self._folder = paths.selections
        self._kind = kind
        # A link may lead to files that are not the run's.
        self._is_usable = paths.is_run and not self._folder.is_symlink()
        self._used: set[Path] = set()

    def load(self, key: str) -> dict[str, np.ndarray]:
        """Return the arrays of a key, which the caller must validate, or else {}."""
        file = self._locate(key)
        arrays = file.load() if self._is_usable else {}
        if arrays:
            self._used.add(file.path)
            with suppress(OSError):
                os.utime(file.path)
        return arrays

    def save(self, key: str, arrays: Mapping[str, np.ndarray]) -> None:
        """Write the arrays of a key atomically, if there is room and the run is writable."""
        if not self._is_usable:
            return
        file = self._locate(key)
        with suppress(OSError):
            self._folder.mkdir(exist_ok=True)
            if self._make_room(sum(array.nbytes for array in arrays.values())):
                file.try_save(arrays)
                self._used.add(file.path)

    def _locate(self, key: str) -> ArrayFile:
        return ArrayFile(self._folder / f"{self._kind}-{key}.npz", key)

    def _make_room(self, num_bytes: int) -> bool:
        """Delete old files, and return whether a new one fits. A single one always does."""
        # The pattern includes the temporary files of killed processes.
        files = {path: path.lstat() for path in self._folder.glob(f"*{self._kind}-*.npz")}
        total = sum(status.st_size for status in files.values())
        room = max(0, MAX_BYTES[self._kind] - num_bytes)
        for path in sorted(files.keys() - self._used, key=lambda path: files[path].st_mtime):
            if total <= room:
                break
            path.unlink(missing_ok=True)
            total -= files[path].st_size
        return total <= room


class CachingSam2(Sam2):
    """SAM 2 that encodes each image once per run on a CPU. A GPU is faster than the disk.

    Args:
        weights: Its weights.
        device: Device to run the network on.
        run: Run folder, which need not exist.
    """

    def __init__(self, weights: Weights, device: torch.device, run: Path):
        with pause_garbage_collection():  # the first call imports transformers
            super().__init__(weights.path, device)
        self._name = weights.name
        self._cache = SelectionCache(run, "frame")

    def embed(self, image: np.ndarray) -> Embedding:
        """Load or encode an (H, W, 3) uint8 RGB image."""
        if self.device.type != "cpu":
            return super().embed(image)
        resized = resize_frame(image, (self.side, self.side))
        pixels = hashlib.sha256(resized.tobytes()).hexdigest()
        key = Recipe("embedding").key({}, None, self._name, pixels)
        arrays = self._cache.load(key)
        if not self._is_embedding(arrays):
            tensors = *super().embed(resized).levels, self._positions.half()
            arrays = {k: v.contiguous().numpy() for k, v in zip(_ARRAYS, tensors, strict=True)}
            self._cache.save(key, arrays)
        *levels, positions = (torch.tensor(arrays[name]) for name in _ARRAYS)
        self._positions = positions.float()  # `track` needs them, even if nothing was encoded
        return Embedding(tuple(levels), image.shape[:2])

    def _is_embedding(self, arrays: Mapping[str, np.ndarray]) -> bool:
        expected = {
            name: (((self.side // stride) ** 2, 1, channels), np.dtype(np.float16))
            for name, (stride, channels) in _ARRAYS.items()
        }
        return expected == {name: (array.shape, array.dtype) for name, array in arrays.items()}
