"""Add to automatic masks the parts that they miss, such as hair, which would be left floating.

A loose part is not what other frames show in its place. Unlike a hand that holds the object, it
has the object's colors, ends near the mask, and touches no other known object.

Shapes: h x w cells of the processed region. The size of an object is the square root of its area.
"""

from collections.abc import Mapping
from dataclasses import dataclass

import cv2
import numpy as np

from omni.apps.shared.inpainting.known_objects import find_other_objects
from omni.apps.shared.regions import (
    close_gaps,
    drop_slivers,
    erode,
    keep_connected,
    measure_distance,
)
from omni.apps.shared.views.aligner import Aligner
from omni.apps.shared.views.footage import Footage
from omni.apps.shared.views.tracks import FlowTracks
from omni.apps.shared.views.transients import find_transients
from omni.apps.shared.views.view import Window
from omni.correspondences import FlowGraph
from omni.geometry.labels import PackedLabels, dilate, find_bounding_box, resize_nearest
from omni.runtime.threads import map_in_order
from omni.storage.store import Store

__all__ = ["add_loose_parts"]

COLOR_STEP_GRAY_LEVELS = 16
"""Side of the bins of an object's color histogram."""


@dataclass(frozen=True)
class _Rules:
    """The parameters of the search for loose parts.

    Attributes:
        view_gaps: Frame offsets of the frames to compare with, in both directions.
        reach: Distance from an object within which a loose part must end, in object sizes.
        margin_cells: Width of the gaps within a part, and of its faint edge.
        drift_cells: Misalignment per frame that the comparison tolerates.
        min_color_fraction: Fraction of an object's pixels that a bin needs to be one of its colors.
        min_color_odds: Factor by which a color that tells the object is rarer elsewhere.
        max_piece_fraction: Largest area of a piece that such colors tell, relative to the object.
    """

    view_gaps: tuple[int, ...] = (2, 5, 11, 22)
    reach: float = 0.5
    margin_cells: int = 2
    drift_cells: float = 0.1
    min_color_fraction: float = 1e-4
    min_color_odds: float = 5.0
    max_piece_fraction: float = 0.1


def add_loose_parts(
    store: Store, flow_graph: FlowGraph, masks: Mapping[int, np.ndarray]
) -> PackedLabels:
    """Return (H, W) masks by frame index together with their loose parts, which get label 1."""
    empty = np.zeros(store.size, np.uint8)
    small = PackedLabels(
        (t, resize_nearest(store.region.crop(masks[t]), store.size) if t in masks else empty)
        for t in range(len(store.shots))
    )
    footage = Footage(store.frames, small.__getitem__, store.shots)
    finder = _PartFinder(Aligner(FlowTracks(footage, flow_graph)), _Rules())

    def complete(t: int) -> tuple[int, np.ndarray]:
        others = (find_other_objects(store, t, masks[t]) > 0) & (small[t] == 0)
        parts = finder.find(t, drop_slivers(footage.to_cells(others) > 0.5))
        parts = Window(footage, t).to_pixels(parts)
        return t, np.maximum(masks[t], store.labels_to_video_size(parts.view(np.uint8)))

    return PackedLabels(map_in_order(complete, masks))


class _PartFinder:
    """Finds the loose parts of the objects that are masked in an aligner's 8-bit footage."""

    def __init__(self, aligner: Aligner, rules: _Rules):
        self._aligner = aligner
        self._footage = footage = aligner.footage
        self._rules = rules
        own, other = np.zeros((2, (256 // COLOR_STEP_GRAY_LEVELS) ** 3))
        for t in range(len(footage.shots)):
            bins = _find_bins(footage.frames[t])
            mask = footage.masks(t) > 0
            own += np.bincount(bins[erode(mask, footage.cell_px)], minlength=len(own))
            other += np.bincount(bins[~mask], minlength=len(own))
        self._is_own_color = own > rules.min_color_fraction * own.sum()
        self._is_rare = own * other.sum() > rules.min_color_odds * other * own.sum()

    def find(self, t: int, others: np.ndarray) -> np.ndarray:
        """Mark the loose parts (h, w) of a frame, given the mask of the objects that stay."""
        rules = self._rules
        footage = self._footage
        found = np.zeros_like(others)
        if not (mask := footage.to_cells(footage.masks(t) > 0) > 0.5).any():
            return found
        margin = rules.margin_cells
        reach = rules.reach * np.sqrt(mask.sum()) + margin
        box = find_bounding_box(mask, round(2 * reach))
        window = Window(footage, t, box)
        distance = measure_distance(mask[box], exact=False)
        views = self._aligner.by_depth(window, footage.list_neighbors(t, rules.view_gaps))
        transients, _ = find_transients(window, views, rules.drift_cells)
        # The object's soft edge would join all parts.
        transients = (transients | others[box]) & (distance > margin / 2)
        bins = _find_bins(window.colors.astype(np.uint8))
        is_own = self._is_own_color[bins]
        is_foreign = (distance > reach) | others[box]
        parts = dilate(transients, margin / 2)
        loose = keep_connected(parts, transients & (distance <= 2 * margin))
        loose &= ~keep_connected(parts, transients & is_foreign)
        loose &= keep_connected(parts, dilate(transients & is_own, margin / 2), min_fraction=0.5)
        # A post in front joins a paw to the scene, or parts it from the body, but its color tells.
        rare = transients & is_own & self._is_rare[bins]
        rare = keep_connected(rare, cv2.erode(rare.view(np.uint8), np.ones((2, 2))) > 0)  # no edges
        parts = dilate(rare, margin)
        is_large = keep_connected(parts, rare, min_area=rules.max_piece_fraction * mask.sum())
        loose |= parts & ~is_large & ~keep_connected(parts, rare & is_foreign)
        found[box] = close_gaps(loose | mask[box], margin) & dilate(loose, margin)
        return found


def _find_bins(colors: np.ndarray) -> np.ndarray:
    """Return the histogram bins (...) of uint8 colors (..., 3)."""
    return colors // COLOR_STEP_GRAY_LEVELS @ (256 // COLOR_STEP_GRAY_LEVELS) ** np.arange(3)
