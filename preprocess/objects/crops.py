"""Choose the input of SAM 2 on a CPU: whole frames, or a crop that follows known objects.

Its time grows with the area of its input, so a small crop at the same resolution is over twice
as fast.

Lengths are in processing pixels.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import cv2
import numpy as np

from omni.geometry.coords import REFERENCE_SIDE_PX, tolerance_scale
from omni.geometry.labels import find_bounding_box, resize_nearest
from omni.preprocess.objects.regions import FrameMask

__all__ = ["CROP_SIDE_PX", "Crop", "choose_input_side", "plan_crop"]

CPU_INPUT_SIDE_PX = 448
"""Input size of SAM 2 on a CPU, for frames with a short side of 256 px or more. Its attention
windows tile this size without padding."""

MIN_INPUT_SIDE_PX = 352
"""Size down to which that input shrinks with smaller frames, which have less detail to resolve."""

MARGIN_PX = 24
"""Surroundings of the objects that a crop shows, at a 256 px short side. They leave room for a limb
that swings out between two segmented frames."""

CROP_SIDE_PX = 288
"""Input size of SAM 2 for a crop. At 224 px, masks lose 0.02 of their IoU."""

MAX_SIDE_FRACTION = 0.65
"""That size, relative to the one for whole frames, above which a crop saves less than it costs to
encode the segmented frames again."""

OUTSIDE_LOGIT = -10.0
"""Logit of the pixels outside a crop."""


def choose_input_side(size: tuple[int, int]) -> int:
    """Return the input size on a CPU for whole frames of `size` (h, w)."""
    scaled = 32 * math.ceil(CPU_INPUT_SIDE_PX * min(size) / REFERENCE_SIDE_PX / 32)
    return min(max(scaled, MIN_INPUT_SIDE_PX), CPU_INPUT_SIDE_PX)


@dataclass(frozen=True, eq=False)
class Crop:
    """A box of one size in each frame.

    Attributes:
        corners: Integer x and y (2,) of its top-left corner, by frame.
        extent: (2,) its width and height.
        size: (h, w) of the frames.
    """

    corners: Mapping[int, np.ndarray]
    extent: np.ndarray
    size: tuple[int, int]

    def locate(self, t: int) -> tuple[int, int, int, int]:
        """Return the left, top, right and bottom of the box."""
        left, top = self.corners[t].tolist()
        width, height = self.extent.tolist()
        return left, top, left + width, top + height

    def cut(self, t: int, image: np.ndarray) -> np.ndarray:
        """Return the box of an array (h, w, ...)."""
        left, top, right, bottom = self.locate(t)
        return image[top:bottom, left:right]

    def cut_mask(self, seen: FrameMask) -> np.ndarray:
        """Return the box of a bool mask of any resolution."""
        return self.cut(seen.t, cv2.resize(seen.mask.astype(np.float32), self.size[::-1])) >= 0.5

    def paste(self, t: int, logits: np.ndarray) -> np.ndarray:
        """Place logits (M, s, s) of the box in maps (M, h, w) of the whole frame."""
        pasted = np.full((len(logits), *self.size), OUTSIDE_LOGIT, np.float32)
        for whole, part in zip(pasted, logits, strict=True):
            self.cut(t, whole)[:] = cv2.resize(part, self.extent.tolist())
        return pasted


def plan_crop(
    objects: Sequence[Mapping[int, np.ndarray]], frames: list[int], size: tuple[int, int]
) -> Crop | None:
    """Return the crop that holds some objects in a window, or None if that saves too little.

    Args:
        objects: Each object's bool masks in the segmented frames, at any resolution.
        frames: All frames of the window.
        size: (h, w) of the frames.
    """
    edges = []
    for masks in objects:
        boxes = {t: find_bounding_box(resize_nearest(m, size)) for t, m in masks.items() if m.any()}
        sides = np.array([(x.start, y.start, x.stop, y.stop) for y, x in boxes.values()])
        edges.append([np.interp(frames, list(boxes), side) for side in sides.T])
    if not edges:
        return None
    limit = np.array(size[::-1])
    margin = MARGIN_PX * tolerance_scale(size)
    low = np.min(edges, 0)[:2].T - margin
    high = np.max(edges, 0)[2:].T + margin
    extent = np.minimum(np.ceil((high - low).max(0)).astype(int), limit)
    fraction = CROP_SIDE_PX / choose_input_side(size)
    if fraction > MAX_SIDE_FRACTION or extent.prod() > fraction**2 * limit.prod():
        return None
    corners = np.rint((low + high - extent) / 2).astype(int).clip(0, limit - extent)
    return Crop(dict(zip(frames, corners, strict=True)), extent, size)
