"""Operations on masks and label images, and compact storage for those of a whole video."""

import zlib
from collections.abc import Iterable, Iterator, Mapping

import cv2
import numpy as np

__all__ = [
    "PackedLabels",
    "dilate",
    "dilate_square",
    "erode_square",
    "find_bounding_box",
    "label_components",
    "measure_components",
    "resize_labels",
    "resize_nearest",
    "touches_border",
]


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
    resized = np.zeros(size, np.uint8)
    best = np.zeros(size, np.float32)
    for label in np.unique(labels):  # interpolating each object gives smooth outlines
        mask = (labels == label).astype(np.float32)
        coverage = cv2.resize(mask, size[::-1], interpolation=interpolation)
        resized[coverage > best] = label
        np.maximum(best, coverage, out=best)
    return resized


def resize_nearest(labels: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Resize labels or a bool mask to uint8 of `size` (H, W), by sampling the pixel centers."""
    return cv2.resize(labels.astype(np.uint8), size[::-1], interpolation=cv2.INTER_NEAREST_EXACT)


def dilate(mask: np.ndarray, radius: float) -> np.ndarray:
    """Dilate a bool mask (H, W) by a disk, whose radius is rounded to whole pixels."""
    kernel = cv2.getStructuringElement(cv2.MORPH_ELLIPSE, (2 * round(radius) + 1,) * 2)
    return cv2.dilate(mask.astype(np.uint8), kernel) > 0


def find_bounding_box(mask: np.ndarray, margin: int = 0) -> tuple[slice, slice]:
    """Return the rows and columns that contain an (H, W) bool mask and a margin around it."""
    left, top, width, height = cv2.boundingRect(mask.astype(np.uint8))
    return np.s_[
        max(0, top - margin) : top + height + margin, max(0, left - margin) : left + width + margin
    ]


def touches_border(mask: np.ndarray) -> bool:
    """Return whether a bool mask (h, w) may continue outside the frame."""
    return bool(mask[[0, -1]].any() or mask[:, [0, -1]].any())


def dilate_square(mask: np.ndarray, radius: int) -> np.ndarray:
    """Grow a bool mask by `radius` pixels along both axes."""
    return cv2.dilate(mask.astype(np.uint8), np.ones((2 * radius + 1,) * 2, np.uint8)) > 0


def erode_square(mask: np.ndarray, radius: int) -> np.ndarray:
    """Shrink a bool mask by `radius` pixels along both axes."""
    return ~dilate_square(~mask, radius)


def label_components(mask: np.ndarray, connectivity: int = 8) -> tuple[int, np.ndarray]:
    """Return the number of labels, with 0 for the background, and the int32 labels of a mask."""
    return cv2.connectedComponents(mask.view(np.uint8), connectivity=connectivity)


def measure_components(
    mask: np.ndarray, connectivity: int = 8
) -> tuple[int, np.ndarray, np.ndarray]:
    """Like `label_components`, with each label's (left, top, width, height, area) in pixels."""
    return cv2.connectedComponentsWithStats(mask.view(np.uint8), connectivity=connectivity)[:3]
