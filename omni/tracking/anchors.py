"""Anchors: the nodes of one frame with their selected tracks, from which all its pixels start.

Most pixels between anchors move as one of them does, and an anchor's track was selected among all
candidates. Where the nearest four agree nothing needs selecting.

Letters: A anchors, N pixels, T frames. Raster pixels of the processing resolution.
"""

from dataclasses import dataclass

import numpy as np

from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import REFERENCE_SIDE_PX
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.selection.candidates import ANCHOR, Tracked
from omni.tracking.selection.network import Selection
from omni.tracking.selection.nodes import make_node_grid, nodes_of

__all__ = ["Anchors", "interpolated"]

FOUR = np.stack(np.meshgrid((0, 1), (0, 1)), -1).reshape(-1, 2)
"""Cells, x y, of the anchors at the corners of a pixel, relative to that at its upper left."""

AGREE = 2.0
"""Pixels, at a short side of 256, from their mean within which anchors agree."""

UNLIKELY = 0.1
"""Trust of all anchors around a pixel below which it is not visible, wherever it is."""


@dataclass(frozen=True)
class Anchors:
    """The tracks of all nodes of one frame, row by row (see `make_node_grid`).

    Attributes:
        frame: their query frame.
        selected: their smoothed positions and confidence, A points in T frames.
    """

    frame: int
    selected: Selection

    def tracked(self, index: np.ndarray, size: tuple[int, int]) -> Tracked:
        """The tracks of some anchors, for pixels around them, in frames of `size` (h, w)."""
        some = self.selected.subset(index)
        return Tracked.of_selected(some.xy, some.quality, size)


def interpolated(
    anchors: Anchors, xy: np.ndarray, camera: GlobalAffineMotion, links: FlowGraph
) -> tuple[Selection, np.ndarray]:
    """What the four anchors around each pixel say together, and where that is enough.

    Weights are bilinear, which is exact for affine motion.

    Args:
        anchors: of the whole frame.
        xy: (N, 2) pixels of their frame.
        camera: global motion, with which offsets to anchors turn and scale.
        links: where mask labels are looked up.

    Returns:
        the means of N pixels in all frames, and (N, T) bool: the anchors agree, or none of them is
        likely to be visible.
    """
    position = (xy / make_node_grid(links.size)[1] - 0.5)[:, None]
    cell, frames = np.floor(position).astype(int) + FOUR, np.full(len(xy), anchors.frame)
    index, offset, valid = nodes_of(cell, links, frames, xy)
    weight = valid * np.maximum(1 - np.abs(position - cell), 0).prod(-1).astype(np.float32)
    total = weight.sum(1)
    weight /= np.maximum(total, 1e-6)[:, None]
    selected = anchors.selected.subset(index)
    moved = selected.xy.swapaxes(1, 2) - camera.propagate_offsets(offset, frames)
    mean = np.einsum("nk,ntkd->ntd", weight, moved)
    scale = min(links.size) / REFERENCE_SIDE_PX
    away = np.abs(moved - mean[:, :, None]).max(-1)
    agreed = ((away < AGREE * scale) | (weight == 0)[:, None]).all(-1)
    enough = (agreed | (selected.confidence.max(1) < UNLIKELY)) & (total > 0)[:, None]
    confidence, visibility, sigma = np.einsum("nk,vnkt->vnt", weight, selected.quality)
    source = np.full((*mean.shape[:2], 2), ANCHOR, np.uint8)
    return Selection(mean, confidence, visibility, sigma, source), enough
