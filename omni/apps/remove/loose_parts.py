"""Add to automatic masks the parts that they miss, such as hair, which would be left floating.

A loose part is not what other frames show in its place. Unlike a hand that holds the object, it
has the object's colors, ends near the mask, and touches no other known object.

Shapes: h x w processing pixels. The size of an object is the square root of its area.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

import cv2
import numpy as np

from omni.apps.shared.inpainting.hidden_outline import drop_slivers
from omni.apps.shared.inpainting.known_objects import find_other_objects
from omni.apps.shared.inpainting.transients import View, find_transients, list_neighbors, make_view
from omni.apps.shared.regions import measure_distance
from omni.correspondences import FlowGraph
from omni.geometry.coords import pixel_centers, remap_image, tolerance_scale
from omni.geometry.labels import (
    PackedLabels,
    dilate,
    find_bounding_box,
    label_components,
    resize_nearest,
)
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
        margin_px: Width of the gaps within a part, and of its faint edge, at a 256 px short side.
        parallax_px: Misalignment per frame that the comparison tolerates, at a 256 px short side.
        num_points: Approximate number of points around an object by which other frames are aligned.
        min_points: Number of those that must have reliable flow.
        min_color_fraction: Fraction of an object's pixels that a bin needs to be one of its colors.
        min_own_fraction: Fraction of a part that must have colors of the object.
    """

    view_gaps: tuple[int, ...] = (2, 4, 7, 11, 17, 27)
    reach: float = 0.5
    margin_px: int = 2
    parallax_px: float = 0.1
    num_points: int = 400
    min_points: int = 12
    min_color_fraction: float = 1e-4
    min_own_fraction: float = 0.5


def add_loose_parts(
    store: Store, flow_graph: FlowGraph, masks: Mapping[int, np.ndarray]
) -> PackedLabels:
    """Return (H, W) masks by frame index together with their loose parts, which get label 1."""
    small = PackedLabels(
        (t, resize_nearest(store.region.crop(mask), store.size)) for t, mask in masks.items()
    )
    finder = _PartFinder(store, flow_graph, small, _Rules())

    def complete(t: int) -> tuple[int, np.ndarray]:
        others = (find_other_objects(store, t, masks[t]) > 0) & (small[t] == 0)
        parts = finder.find(t, drop_slivers(others))
        return t, np.maximum(masks[t], store.labels_to_video_size(parts.view(np.uint8)))

    return PackedLabels(map_in_order(complete, masks))


class _PartFinder:
    """Finds the loose parts of the objects that have masks (h, w) by frame index."""

    def __init__(
        self, store: Store, flow_graph: FlowGraph, masks: Mapping[int, np.ndarray], rules: _Rules
    ):
        self._store = store
        self._rules = rules
        self._flow_graph = flow_graph
        self._masks = masks
        self._scale = tolerance_scale(store.size)
        counts = np.zeros((256 // COLOR_STEP_GRAY_LEVELS) ** 3)
        for t, mask in masks.items():
            colors = store.frames[t][~dilate(mask == 0, self._scale)]
            counts += np.bincount(_find_bins(colors), minlength=len(counts))
        self._is_own_color = counts > rules.min_color_fraction * counts.sum()

    def find(self, t: int, others: np.ndarray) -> np.ndarray:
        """Mark the loose parts (h, w) of a frame, given the mask of the objects that stay."""
        rules = self._rules
        found = np.zeros_like(others)
        if not (mask := self._masks[t] > 0).any():
            return found
        margin = rules.margin_px * self._scale
        reach = rules.reach * np.sqrt(mask.sum()) + margin
        box = find_bounding_box(mask, round(2 * reach))
        image = np.ascontiguousarray(self._store.frames[t][box])
        distance = measure_distance(mask[box], exact=False)
        views = self._align_views(t, box, (distance > 2 * margin) & ~others[box])
        transients = find_transients(image, views)
        # The object's soft edge would join all parts.
        transients = (transients | others[box]) & (distance > margin / 2)
        count, parts = label_components(dilate(transients, margin / 2))

        def count_pixels(selected: np.ndarray) -> np.ndarray:
            return np.bincount(parts[transients & selected], minlength=count)

        is_loose = count_pixels(distance <= 2 * margin) > 0
        is_loose &= count_pixels((distance > reach) | others[box]) == 0
        own = count_pixels(self._is_own_color[_find_bins(image)])
        is_loose &= own >= rules.min_own_fraction * count_pixels(transients)
        found[box] = dilate(is_loose[parts], margin / 2)
        return found

    def _align_views(self, t: int, box: tuple[slice, slice], free: np.ndarray) -> Iterator[View]:
        """Yield other frames, aligned with a box of frame `t` by the flow of its `free` pixels."""
        rules = self._rules
        store = self._store
        pixels = np.ascontiguousarray(pixel_centers(store.size)[box])
        points = pixels[free][:: 1 + free.sum() // rules.num_points]
        for s in list_neighbors(t, rules.view_gaps, store.shots):
            if s not in self._masks or len(points) < rules.min_points:
                continue
            end, confidence = self._flow_graph.compose(t, s, points)
            if (reliable := confidence > 0.5).sum() < rules.min_points:
                continue
            plane, _ = cv2.findHomography(
                points[reliable], end[reliable], cv2.RANSAC, 1.5 * self._scale, maxIters=200
            )
            if plane is not None:
                xy = cv2.perspectiveTransform(pixels, plane)
                masked = dilate(self._masks[s] > 0, rules.margin_px * self._scale).view(np.uint8)
                view = make_view(store.frames[s], xy, rules.parallax_px * abs(s - t))
                yield view._replace(valid=view.valid & (remap_image(masked, xy) == 0))


def _find_bins(colors: np.ndarray) -> np.ndarray:
    """Return the histogram bins (...) of uint8 colors (..., 3)."""
    return colors // COLOR_STEP_GRAY_LEVELS @ (256 // COLOR_STEP_GRAY_LEVELS) ** np.arange(3)
