"""Find the boxes in which coarse flow is worth sharpening, and sharpen it only there.

Sharpening moves motion boundaries to the edges of the image, and repairs flow that varies at
random. Where the coarse flow is smooth, as on most of a static scene, it changes next to nothing.

Lengths are in pixels of the flow.
"""

from collections.abc import Callable

import cv2
import numpy as np
from scipy.ndimage import find_objects

from omni.geometry.coords import length
from omni.geometry.labels import dilate_square, label_components
from omni.preprocess.flow.frame import Frame

__all__ = ["find_rough_boxes", "sharpen_rough_areas"]

CELL_SIDE_PX = 8
"""Side of the cells that boxes consist of."""

SMOOTH_SIDE_PX = 9
"""Side of the window whose mean a smooth flow equals."""

MAX_ROUGHNESS_PX = 0.3
"""Mean distance from that mean up to which a cell is smooth."""

MARGIN_CELLS = 2
"""Width of the smooth flow that a box includes. Coarse flow bleeds that far across a boundary."""

MAX_BOX_FRACTION = 0.6
"""Area of the boxes, relative to the frame, above which they save nothing."""

_Box = tuple[slice, slice]
_Sharpen = Callable[[tuple[Frame, Frame], np.ndarray], np.ndarray]


def sharpen_rough_areas(
    sharpen: _Sharpen, frames: tuple[Frame, Frame], flow: np.ndarray
) -> np.ndarray:
    """Return a flow (h, w, 2) with `sharpen(frames, flow)` applied to its rough boxes."""
    boxes = find_rough_boxes(flow)
    if sum(flow[box].size for box in boxes) > MAX_BOX_FRACTION * flow.size:
        return sharpen(frames, flow)
    source, target = frames
    size = np.array(source.size)
    sharpened = flow.copy()
    for box in boxes:
        # The target's crop follows the box, and both have room for what moves differently in it.
        low, high = np.quantile(flow[box][::2, ::2], (0.01, 0.99), axis=(0, 1))
        shift = np.rint((low + high) / 2).astype(int)
        reach = np.ceil((high - low) / 2).astype(int) + CELL_SIDE_PX
        start = np.maximum(np.array([box[1].start, box[0].start]) - reach, 0)
        stop = np.minimum(np.array([box[1].stop, box[0].stop]) + reach, size)
        shift = shift.clip(-start, size - stop)
        crops = source.crop(start, stop), target.crop(start + shift, stop + shift)
        outer = np.s_[start[1] : stop[1], start[0] : stop[0]]
        offset = shift.astype(np.float32)
        result = sharpen(crops, flow[outer] - offset) + offset
        rows, columns = sharpened[box].shape[:2]
        sharpened[box] = result[box[0].start - start[1] :, box[1].start - start[0] :][
            :rows, :columns
        ]
    return sharpened


def find_rough_boxes(flow: np.ndarray) -> list[_Box]:
    """Return disjoint boxes around the cells in which a flow (h, w, 2) is not smooth."""
    roughness = length(flow - cv2.blur(flow, (SMOOTH_SIDE_PX, SMOOTH_SIDE_PX)))
    # A box filter, unlike resizing, keeps the cells aligned with the pixels.
    by_cell = cv2.blur(roughness, (CELL_SIDE_PX, CELL_SIDE_PX), anchor=(0, 0))
    covered = dilate_square(
        by_cell[::CELL_SIDE_PX, ::CELL_SIDE_PX] > MAX_ROUGHNESS_PX, MARGIN_CELLS
    )
    while True:
        boxes = list(filter(None, find_objects(label_components(covered)[1])))
        if all(covered[box].all() for box in boxes):
            break
        for box in boxes:
            covered[box] = True
    return [
        np.s_[
            CELL_SIDE_PX * rows.start : CELL_SIDE_PX * rows.stop,
            CELL_SIDE_PX * columns.start : CELL_SIDE_PX * columns.stop,
        ]
        for rows, columns in boxes
    ]
