"""The geometry of an object cutout: a square crop that follows one object through a shot.

Shapes: S frames of the cutout. Positions are (x, y).
"""

from dataclasses import dataclass

import numpy as np

__all__ = ["Cutout"]


@dataclass(frozen=True)
class Cutout:
    """A per-frame scaling and translation between processing pixels and cutout pixels.

    Frames in which the object is absent or fully occluded are omitted, so that the cutout's
    adjacent flow spans the occlusion.

    Attributes:
        label: Label of the object in `Store.objects`.
        frames: (S,) ascending indices of the video frames that the cutout contains.
        corners: (S, 2) top-left corner of each crop in processing pixels.
        zoom: (S,) cutout pixels per processing pixel.
    """

    label: int
    frames: np.ndarray
    corners: np.ndarray
    zoom: np.ndarray

    def to_cutout(self, xy: np.ndarray, index: int | np.ndarray) -> np.ndarray:
        """Convert processing pixels (..., 2) to pixels of the cutout's frames `index` (...)."""
        return ((xy - self.corners[index]) * self.zoom[index, None]).astype(np.float32)

    def to_processing(self, xy: np.ndarray, index: int | np.ndarray) -> np.ndarray:
        """Convert pixels (..., 2) of the cutout's frames `index` (...) to processing pixels."""
        return (xy / self.zoom[index, None] + self.corners[index]).astype(np.float32)

    def to_json(self) -> dict[str, object]:
        """Return the attributes as numbers and lists."""
        return {name: np.asarray(value).tolist() for name, value in vars(self).items()}
