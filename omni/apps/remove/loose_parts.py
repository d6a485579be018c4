"""Add to automatic masks the parts that they miss, such as hair, which would be left floating.

A loose part is not what other frames show in its place. Unlike a hand that holds the object, it
has the object's colors, ends near the mask, and is thin if it rests on another object.
Where the background has similar colors, the frames before and after tell that it is there.

Shapes: h x w cells of the processed region. The size of an object is the square root of its area.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from itertools import product

import cv2
import numpy as np

from omni.apps.shared.inpainting.object_motion import ObjectMotions
from omni.apps.shared.regions import (
    close_gaps,
    drop_slivers,
    erode,
    keep_connected,
    list_labels,
    measure_distance,
)
from omni.apps.shared.views.aligner import Aligner
from omni.apps.shared.views.footage import CACHED_FRAMES, mask_all_objects
from omni.apps.shared.views.tracks import FlowTracks
from omni.apps.shared.views.transients import find_transients
from omni.apps.shared.views.view import Window
from omni.correspondences import FlowGraph
from omni.geometry.coords import remap_image
from omni.geometry.labels import PackedLabels, dilate, find_bounding_box, resize_nearest
from omni.runtime.threads import map_in_order
from omni.storage.store import Store

__all__ = ["add_loose_parts"]

COLOR_STEP_GRAY_LEVELS = 16
"""Side of the bins of an object's color histogram."""

FOREIGN, POSSIBLE, FOUND = 1, 2, 3
"""Classes of foreground cells: another object, a candidate for a loose part, or such a part."""


@dataclass(frozen=True)
class _Rules:
    """The parameters of the search for loose parts.

    Attributes:
        view_gaps: Frame offsets of the frames to compare with, in both directions.
        carry_gaps: The same for the frames whose parts are looked for again.
        reach: Distance from an object within which a loose part must end, in object sizes.
        margin_cells: Width of the gaps within a part, and of its faint edge.
        limb_cells: Half the width from which a part of something else is no limb of the object.
        drift_cells: Misalignment per frame that the comparison tolerates.
        min_color_fraction: Fraction of an object's pixels that a bin needs to be one of its colors.
        min_color_odds: Factor by which a color that tells the object is rarer elsewhere.
        max_piece_fraction: Largest area of a piece that such colors tell, relative to the object.
    """

    view_gaps: tuple[int, ...] = (2, 5, 11, 22)
    carry_gaps: tuple[int, ...] = (1, 2, 3)
    reach: float = 0.5
    margin_cells: int = 2
    limb_cells: int = 3
    drift_cells: float = 0.1
    min_color_fraction: float = 1e-4
    min_color_odds: float = 5.0
    max_piece_fraction: float = 0.1


def add_loose_parts(
    store: Store, flow_graph: FlowGraph, masks: Mapping[int, np.ndarray]
) -> PackedLabels:
    """Return (H, W) masks by frame index together with their loose parts, which get label 1."""
    labels, footage = mask_all_objects(store, masks)
    finder = _PartFinder(FlowTracks(footage, flow_graph), labels, _Rules())
    evidence = PackedLabels(zip(masks, map_in_order(finder.find, masks), strict=True))

    def complete(t: int) -> tuple[int, np.ndarray]:
        parts = Window(footage, t).to_pixels(finder.complete(evidence, t))
        return t, np.maximum(masks[t], store.labels_to_video_size(parts.view(np.uint8)))

    return PackedLabels(map_in_order(complete, masks))


class _PartFinder:
    """Finds the loose parts of objects with `labels`, in 8-bit footage that masks all objects."""

    def __init__(self, flow: FlowTracks, labels: Mapping[int, np.ndarray], rules: _Rules):
        self._aligner = Aligner(flow)
        self._footage = footage = flow.footage
        self._get_labels = lru_cache(CACHED_FRAMES)(
            lambda t: resize_nearest(labels[t], footage.size)
        )
        self._motions = ObjectMotions(flow, self._get_labels)
        self._rules = rules
        own, other = np.zeros((2, (256 // COLOR_STEP_GRAY_LEVELS) ** 3))
        for t, mask in labels.items():
            bins = _find_bins(footage.frames[t])
            own += np.bincount(bins[erode(mask > 0, footage.cell_px)], minlength=len(own))
            other += np.bincount(bins[mask == 0], minlength=len(own))
        self._is_own_color = own > rules.min_color_fraction * own.sum()
        self._is_rare = own * other.sum() > rules.min_color_odds * other * own.sum()

    def find(self, t: int) -> np.ndarray:
        """Return the uint8 evidence (h, w) that a frame has by itself."""
        rules = self._rules
        footage = self._footage
        found = np.zeros(footage.size, np.uint8)
        if not (mask := self._get_labels(t) > 0).any():
            return found
        margin = rules.margin_cells
        reach = rules.reach * np.sqrt(mask.sum()) + margin
        box = find_bounding_box(mask, round(2 * reach))
        window = Window(footage, t, box)
        others = drop_slivers((footage.to_cells(footage.masks(t) > 0) > 0.5) & ~mask)[box]
        distance = measure_distance(mask[box], exact=False)
        views = self._aligner.by_depth(window, [], also=footage.list_neighbors(t, rules.view_gaps))
        transients, _ = find_transients(window, views, rules.drift_cells)
        differs, is_compared = find_transients(window, views, drift=0, slack=0)
        transients &= distance > margin / 2  # the object's soft edge would join all parts
        bins = _find_bins(window.colors.astype(np.uint8))
        is_own = self._is_own_color[bins]
        is_foreign = (distance > reach) | others
        bodies = drop_slivers((differs | ~is_compared) & ~mask[box], rules.limb_cells)
        bodies = keep_connected(bodies, is_foreign)
        differs &= ~dilate(bodies, margin)
        limbs = transients & differs
        parts = dilate(limbs, margin / 2)
        loose = keep_connected(parts, limbs & (distance <= 2 * margin))
        loose &= ~keep_connected(parts, distance > reach)
        loose &= keep_connected(parts, dilate(limbs & is_own, margin / 2), min_fraction=0.5)
        # A post in front joins a paw to the scene, or parts it from the body, but its color tells.
        rare = (transients | others) & is_own & self._is_rare[bins]
        rare = keep_connected(rare, cv2.erode(rare.view(np.uint8), np.ones((2, 2))) > 0)  # no edges
        parts = dilate(rare, margin)
        is_large = keep_connected(parts, rare, min_area=rules.max_piece_fraction * mask.sum())
        loose |= parts & ~is_large & ~keep_connected(parts, rare & is_foreign)
        loose &= rare | ~bodies
        found[box] = np.select([loose, bodies, differs & is_own], [FOUND, FOREIGN, POSSIBLE])
        return found

    def complete(self, evidence: Mapping[int, np.ndarray], t: int) -> np.ndarray:
        """Mark the parts (h, w) of a frame: those found, and the possible ones that others have."""
        labels, own = self._get_labels(t), evidence[t]
        margin = self._rules.margin_cells
        sources = evidence.keys() & self._footage.list_neighbors(t, self._rules.carry_gaps)
        carried = np.zeros(labels.shape, bool)
        for label, s in product(list_labels(labels), sources):
            if motion := self._motions.get(label, t, s):
                xy = cv2.transform(self._footage.grid, motion.matrix[:2])
                known = (evidence[s] == FOUND) | (self._get_labels(s) == label) & (abs(s - t) == 1)
                carried |= remap_image(known.view(np.uint8), xy, 0, cv2.INTER_NEAREST) > 0
        possible = dilate(carried, margin) & (own == POSSIBLE) & ~dilate(labels, margin / 2)
        seeds = dilate(labels, 2 * margin) | erode(possible, 1)  # far specks are misalignments
        loose = keep_connected(dilate(possible, margin / 2), seeds) | (own == FOUND)
        return close_gaps(loose | (labels > 0), margin) & dilate(loose, margin) & (own != FOREIGN)


def _find_bins(colors: np.ndarray) -> np.ndarray:
    """Return the histogram bins (...) of uint8 colors (..., 3)."""
    return colors // COLOR_STEP_GRAY_LEVELS @ (256 // COLOR_STEP_GRAY_LEVELS) ** np.arange(3)
