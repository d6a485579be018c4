"""Keep the layers of all frames on disk. They are computed together, but encoded one by one."""

from os import SEEK_END
from typing import IO

import numpy as np

from omni.geometry.labels import find_bounding_box

__all__ = ["LayerSpool"]


class LayerSpool:
    """Images (H, W, C) by label and frame index, cropped to their last channel, which is alpha.

    They have the `size` (H, W) and C `channels`. Spools of one thread can share a temporary `file`.
    """

    def __init__(self, file: IO[bytes], size: tuple[int, int], channels: int = 4):
        self._file = file
        self._shape = (*size, channels)
        self._index: dict[tuple[int, int], tuple[int, tuple[slice, slice]]] = {}

    def __contains__(self, key: tuple[int, int]) -> bool:
        """Test whether the image of a label and a frame index was stored."""
        return key in self._index

    def add(self, label: int, t: int, image: np.ndarray) -> None:
        """Store an image."""
        box = find_bounding_box(image[..., -1] > 0)
        self._index[label, t] = self._file.seek(0, SEEK_END), box
        self._file.write(image[box].astype(np.float32).tobytes())

    def read(self, label: int, t: int) -> np.ndarray:
        """Return a float32 image, which is transparent if it was never stored."""
        image = np.zeros(self._shape, np.float32)
        if (label, t) in self._index:
            offset, box = self._index[label, t]
            self._file.seek(offset)
            crop = image[box]
            crop[:] = np.frombuffer(self._file.read(crop.nbytes), np.float32).reshape(crop.shape)
        return image
