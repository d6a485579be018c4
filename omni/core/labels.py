"""Label images: resizing them, and holding those of a whole video in little memory."""

import zlib
from collections.abc import Iterable, Iterator, Mapping

import cv2
import numpy as np

__all__ = ["PackedLabels", "resize_labels"]


class PackedLabels(Mapping[int, np.ndarray]):
    """Compressed (H, W) uint8 labels by frame index. Every lookup returns a new array.

    Uncompressed, the labels of one minute of 1080p video would take 3.7 GB.

    Args:
        items: Pairs of a frame index and labels or a bool mask, which are consumed one at a time.
    """

    def __init__(self, items: Iterable[tuple[int, np.ndarray]]):
        self._packed = {
            t: (labels.shape, zlib.compress(np.ascontiguousarray(labels, np.uint8).data, 1))
            for t, labels in items
        }

    def __getitem__(self, t: int) -> np.ndarray:
        """Decompress the labels of a frame."""
        shape, data = self._packed[t]
        return np.frombuffer(bytearray(zlib.decompress(data)), np.uint8).reshape(shape)

    def __contains__(self, t: object) -> bool:
        """Test whether a frame has labels, without decompressing them."""
        return t in self._packed

    def __iter__(self) -> Iterator[int]:
        """Iterate over the frame indices."""
        return iter(self._packed)

    def __len__(self) -> int:
        """Count the frames that have labels."""
        return len(self._packed)


def resize_labels(labels: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Resize uint8 labels to `size` (H, W), giving each pixel the label that covers most of it."""
    if labels.shape == size:
        return labels
    interpolation = cv2.INTER_AREA if size[0] < len(labels) else cv2.INTER_LINEAR
    resized, best = np.zeros(size, np.uint8), np.zeros(size, np.float32)
    for label in np.unique(labels):  # interpolating each object gives smooth outlines
        mask = (labels == label).astype(np.float32)
        coverage = cv2.resize(mask, size[::-1], interpolation=interpolation)
        resized[coverage > best] = label
        np.maximum(best, coverage, out=best)
    return resized
