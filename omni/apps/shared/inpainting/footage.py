"""The masked video on the grid of cells on which frames are aligned and compared.

A cell is a square of whole pixels, and the short side of a frame has about 256 cells. Only the
final colors are fetched at full resolution.

Shapes: H x W pixels and h x w cells of a frame, R x C cells around one hole.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache, cached_property, lru_cache

import cv2
import numpy as np

from omni.apps.shared.regions import DETAIL_SIDE_PX
from omni.correspondences import FlowGraph
from omni.geometry.coords import pixel_centers, remap_image, tolerance_scale
from omni.geometry.labels import dilate
from omni.geometry.region import Region

__all__ = ["CACHED_FRAMES", "HoleAlignment", "Footage", "Hole", "Images"]

Images = Sequence[np.ndarray] | Mapping[int, np.ndarray] | np.ndarray

MASK_MARGIN_PX = 4
"""Mask dilation that covers the soft edge of the object, at a frame height of `DETAIL_SIDE_PX`."""

CACHED_FRAMES = 100
"""Number of frames whose cells are kept in memory. It covers the regular sources of a frame."""


@dataclass(frozen=True)
class HoleAlignment:
    """A proposal of where the cells in and around a hole are in another frame.

    Attributes:
        source: Index of the other frame.
        xy: (R, C, 2) float32 positions in it, in cells.
        visible: (R, C) mask of the cells that no unmasked object is known to hide there.
        by_flow: Whether the motion comes from optical flow instead of the field.
    """

    source: int
    xy: np.ndarray
    visible: np.ndarray
    by_flow: bool


class Footage:
    """Frames (H, W, 3) and binary masks (H, W) of a video, and the flow `graph` of its `region`.

    Attributes:
        cell_px: Side length of a cell.
        margin_px: Radius by which the masks are dilated.
        size: Number of cells (h, w).
        grid: (h, w, 2) centers of the cells.
        get_colors: Function that returns the mean colors (h, w, 3) of a frame's cells.
    """

    def __init__(self, frames: Images, masks: Images, region: Region, graph: FlowGraph):
        self.frames = frames
        self.masks = masks
        self.region = region
        self.graph = graph
        height, width = region.video
        self.cell_px = round(tolerance_scale(region.video))
        self.margin_px = max(1, round(MASK_MARGIN_PX * height / DETAIL_SIDE_PX))
        self.size = -(-height // self.cell_px), -(-width // self.cell_px)
        self.grid = pixel_centers(self.size)
        self.get_colors = lru_cache(CACHED_FRAMES)(lambda t: self.to_cells(frames[t]))
        self._get_masked_bits = cache(
            lambda t: np.packbits(self.to_cells(dilate(masks[t], self.margin_px)) > 0, axis=1)
        )

    def get_masked(self, t: int) -> np.ndarray:
        """Mark the cells (h, w) that the dilated mask of frame `t` touches."""
        return np.unpackbits(self._get_masked_bits(t), axis=1, count=self.size[1]).view(bool)

    def to_cells(self, image: np.ndarray) -> np.ndarray:
        """Average an image (H, W, ...) to finite float32 cells (h, w, ...)."""
        below, right = (-side % self.cell_px for side in image.shape[:2])
        image = cv2.copyMakeBorder(
            image.astype(np.float32), 0, below, 0, right, cv2.BORDER_REPLICATE
        )
        cells = cv2.resize(image, self.size[::-1], interpolation=cv2.INTER_AREA)
        cells[~np.isfinite(cells)] = 0
        return cells

    def compose(self, t: int, s: int, xy: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Do `FlowGraph.compose` from frame `t` to frame `s` for positions (..., 2) in cells."""
        start = self.region.to_processing(xy * self.cell_px)
        end, confidence = self.graph.compose(t, s, start.reshape(-1, 2))
        end = self.region.to_original(end) / self.cell_px
        return end.reshape(xy.shape), confidence.reshape(xy.shape[:-1])

    def is_unmasked(self, t: int, xy: np.ndarray) -> np.ndarray:
        """Test whether positions (R, C, 2) are inside frame `t` and outside its dilated mask."""
        return remap_image(self.get_masked(t).view(np.uint8), xy, 1, cv2.INTER_NEAREST) == 0


@dataclass(frozen=True, eq=False)
class Hole:
    """A masked part of frame `t` with its surroundings.

    Attributes:
        box: Row and column slices of the R x C cells.
        cells: (R, C) mask of the cells to fill. Other holes may reach into the box.
    """

    footage: Footage
    t: int
    box: tuple[slice, slice]
    cells: np.ndarray

    @cached_property
    def grid(self) -> np.ndarray:
        """Centers (R, C, 2) of the cells."""
        return self.footage.grid[self.box].copy()

    @cached_property
    def pixel_box(self) -> tuple[slice, ...]:
        """Row and column slices of the pixels."""
        cell = self.footage.cell_px
        return tuple(slice(cell * span.start, cell * span.stop) for span in self.box)

    @cached_property
    def pixel_grid(self) -> np.ndarray:
        """Centers of the pixels in `pixel_box`, in pixels of the frame."""
        corner = self.footage.cell_px * (self.grid[0, 0] - 0.5)
        return corner + pixel_centers(self.footage.frames[self.t][self.pixel_box].shape[:2])

    def to_pixels(self, values: np.ndarray, interpolation: int = cv2.INTER_LINEAR) -> np.ndarray:
        """Enlarge a mask or float32 values (R, C, ...) to the pixels in `pixel_box`."""
        if values.dtype == bool:
            return self.to_pixels(values.astype(np.uint8), cv2.INTER_NEAREST) > 0
        cell = self.footage.cell_px
        height, width, _ = self.pixel_grid.shape
        return cv2.resize(values, None, None, cell, cell, interpolation)[:height, :width]
