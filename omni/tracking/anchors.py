"""Interpolate dense tracks from anchors, the fully tracked grid nodes of one frame.

Most pixels move like the anchors around them. Where the four nearest anchors agree, a pixel needs
no candidate selection of its own.

A node is a point of a coarse regular grid in the query frame. A candidate is one hypothesis for a
point's whole track.

Shapes: N pixels, T frames. Positions are in processing pixels.
"""

from dataclasses import dataclass

import numpy as np

from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import REFERENCE_SIDE_PX
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.selection.candidates import ANCHOR, CUTOUT, SourceTracks
from omni.tracking.selection.network import Selection
from omni.tracking.selection.nodes import lookup_nodes, make_node_grid

__all__ = ["Anchors", "interpolate_anchors"]

CORNER_OFFSETS = np.stack(np.meshgrid((0, 1), (0, 1)), -1).reshape(-1, 2)
"""Grid offsets (x, y) of the four anchors around a pixel, relative to the top-left one."""

AGREEMENT_RADIUS_PX = 2.0
"""Anchors agree if all are within this distance of their mean, at a 256 px short side."""

MIN_CONFIDENCE = 0.1
"""If all four anchors are less confident than this, the pixel is invisible and is not refined."""


@dataclass(frozen=True)
class Anchors:
    """Tracks of all grid nodes of one frame, in the row-major order of `make_node_grid`.

    Attributes:
        frame: Query frame of the anchors.
        selected: Smoothed positions and confidence of each anchor in every frame.
    """

    frame: int
    selected: Selection

    def to_source_tracks(self, index: np.ndarray, size: tuple[int, int]) -> SourceTracks:
        """Return the anchors at `index` as sources of candidates, for frames of `size` (h, w)."""
        subset = self.selected.subset(index)
        return SourceTracks.from_selection(subset.xy, subset.quality, size)


def interpolate_anchors(
    anchors: Anchors,
    xy: np.ndarray,
    camera: GlobalAffineMotion,
    flow_graph: FlowGraph,
    labels: np.ndarray | None = None,
) -> tuple[Selection, np.ndarray]:
    """Interpolate the four anchors around each pixel bilinearly, which is exact for affine motion.

    Args:
        anchors: Anchors of the query frame.
        xy: (N, 2) pixel positions in that frame.
        camera: Global motion, which rotates and scales the offsets from pixels to anchors.
        flow_graph: Provides the mask labels; anchors on another object are ignored.
        labels: (h, w) segmented objects of the query frame, if any were tracked in a cutout.

    Returns:
        The interpolated tracks, and an (N, T) mask of the positions that need no refinement because
        the anchors agree or none of them is likely to be visible, or because they come from a
        cutout.
    """
    _, spacing = make_node_grid(flow_graph.size)
    position = (xy / spacing - 0.5)[:, None]
    cell, frames = np.floor(position).astype(int) + CORNER_OFFSETS, np.full(len(xy), anchors.frame)
    index, offset, valid = lookup_nodes(cell, flow_graph, frames, xy)
    weight = valid * np.maximum(1 - np.abs(position - cell), 0).prod(-1).astype(np.float32)
    total = weight.sum(1)
    weight /= np.maximum(total, 1e-6)[:, None]
    selected = anchors.selected.subset(index)
    predicted = selected.xy.swapaxes(1, 2) - camera.propagate_offsets(offset, frames)
    mean = np.einsum("nk,ntkd->ntd", weight, predicted)
    scale = min(flow_graph.size) / REFERENCE_SIDE_PX
    deviation = np.abs(predicted - mean[:, :, None]).max(-1)
    agreed = ((deviation < AGREEMENT_RADIUS_PX * scale) | (weight == 0)[:, None]).all(-1)
    resolved = (agreed | (selected.confidence.max(1) < MIN_CONFIDENCE)) & (total > 0)[:, None]
    confidence, visibility, sigma = np.einsum("nk,vnkt->vnt", weight, selected.quality)
    source = np.full((*mean.shape[:2], 2), ANCHOR, np.uint8)
    interpolated = Selection(mean, confidence, visibility, sigma, source)
    if labels is not None:
        # Refinement uses whole-frame flow, so it would lose the objects that needed a cutout. Their
        # pixels move with the nearest anchor on the same object instead.
        own_label = labels[flow_graph.locate_pixels(xy)][:, None]
        same_object = valid & (labels[flow_graph.locate_pixels(xy[:, None] + offset)] == own_label)
        rows, corner = np.arange(len(xy)), np.where(same_object, weight, -1).argmax(1)
        nearest = anchors.selected.subset(index[rows, corner])
        nearest.xy = predicted[rows, :, corner]
        on_object = (own_label > 0) & same_object.any(1, keepdims=True)
        from_cutout = on_object & (nearest.source[..., 0] == CUTOUT)
        interpolated.update(rows, from_cutout & ~resolved, nearest)
        source[from_cutout, 0] = CUTOUT
        resolved |= from_cutout
    return interpolated, resolved
