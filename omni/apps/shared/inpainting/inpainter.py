"""Choose the sources of each frame, and fill its holes from them."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from itertools import product

import cv2
import numpy as np

from omni.apps.shared.inpainting.blur import match_blur
from omni.apps.shared.inpainting.carrier import find_carrier
from omni.apps.shared.inpainting.known_objects import Hole, KnownObjects
from omni.apps.shared.inpainting.mosaic import Mosaic
from omni.apps.shared.inpainting.seam import blend_seam, soften_outlines
from omni.apps.shared.inpainting.spatial import synthesize_texture
from omni.apps.shared.regions import erode, list_labels
from omni.apps.shared.views.aligner import Aligner
from omni.apps.shared.views.footage import CACHED_FRAMES
from omni.apps.shared.views.tracks import FlowTracks
from omni.apps.shared.views.view import View
from omni.geometry.coords import remap_image
from omni.geometry.labels import dilate, find_bounding_box, label_components
from omni.io.images.levels import saturate_cast
from omni.runtime.threads import locked_cache

__all__ = ["InpaintedFrame", "Inpainter", "find_extra_sources", "find_parents"]

CONTEXT_CELLS = 10
"""Width of the surroundings by which the sources of a hole are aligned and judged."""

SOURCE_GAPS = (1, 2, 3, 5, 7, 10, 14, 19, 26, 35, 48)
"""Frame offsets of the regular sources, in both directions."""

LIGHT_CELLS = 8
"""Distance over which the sources are matched to the light around a hole."""

MAX_STATIC_ERROR = 0.1
"""Squared error, relative to the contrast, above which the scene may move in itself."""

MIN_MOVING_FRACTION = 0.1
"""Fraction of a hole that must have such errors for the flow to be followed too."""

NUM_EXTRA_SOURCES = 8
"""Number of evenly spaced frames tried when the regular sources leave a hole."""

MAX_OBJECT_GAP_FRAMES = 8
"""Distance in time up to which a guess follows an object, which turns and bends."""

MAX_PLATES = 4
"""Number of the nearest clean plates that a frame uses."""

NUM_PROBE_PIXELS = 800
"""Approximate number of missing pixels that are looked up in the masks of all frames."""


@dataclass(frozen=True)
class InpaintedFrame:
    """A frame with the masked objects removed.

    Attributes:
        image: (H, W, 3) result in the dtype of the input, unchanged outside the dilated mask.
        unseen: (H, W) bool mask of the pixels that no frame reveals. Their texture is synthesized.
        by_flow: (H, W) bool mask of the pixels that were found by optical flow, because they do
            not move like a static scene.
    """

    image: np.ndarray
    unseen: np.ndarray
    by_flow: np.ndarray


class Inpainter:
    """Video inpainter that fills masked regions from other frames of the same shot.

    Args:
        flow: The video with the masks of the objects to remove, and its motion.
        objects: Sources of labels of the objects that stay. Each returns the uint8 labels (H, W) of
            a frame, which are 0 elsewhere.
        plates: Clean plates by frame index: (H, W, 4) float32 in the frames' range, with an alpha.
    """

    def __init__(
        self,
        flow: FlowTracks,
        objects: Sequence[Callable[[int], np.ndarray]] = (),
        plates: Mapping[int, np.ndarray] | None = None,
    ):
        self._footage = flow.footage
        self._aligner = Aligner(flow)
        self._plates = plates or {}
        labeled = [lru_cache(CACHED_FRAMES)(partial(self._sample_labels, read)) for read in objects]
        carrier = lru_cache(CACHED_FRAMES)(partial(find_carrier, flow, self._aligner, labeled))
        self._objects = [KnownObjects(flow, read) for read in (*labeled, carrier)]
        # Adjacent frames share their parents, which one thread renders while the others wait.
        self._get_frame = locked_cache(self._render_frame, 4 * len(flow.footage.shots).bit_length())

    def inpaint(self, t: int) -> InpaintedFrame:
        """Inpaint the frame with index `t`. The result does not depend on earlier calls."""
        result = self._get_frame(int(t))
        return replace(result, image=result.image.copy())

    def _sample_labels(self, read: Callable[[int], np.ndarray], t: int) -> np.ndarray:
        """Return the labels (h, w) at the centers of the cells of frame `t`."""
        centers = self._footage.cell_px * self._footage.grid
        return remap_image(read(t), centers, None, cv2.INTER_NEAREST)

    def _render_frame(self, t: int) -> InpaintedFrame:
        footage = self._footage
        frame = footage.frames[t]
        mask = footage.masks(t) > 0
        result = InpaintedFrame(np.array(frame), *np.zeros((2, *mask.shape), bool))
        dilated = dilate(mask, footage.margin_px)
        for hole in self._find_holes(t):
            mosaic, unseen = self._collect_candidates(hole)
            box = hole.pixel_box
            fill, rendered, by_flow = mosaic.render()
            original = np.nan_to_num(frame[box].astype(np.float32), posinf=0, neginf=0)
            region = dilated[box] & hole.to_pixels(hole.cells)
            fill = np.where(rendered[..., None], fill, original)
            missing = region & ~rendered
            if missing.any():
                image = np.where(region[..., None], fill, original)
                image = self._synthesize(hole, image, missing, dilated[box] & ~region)
                fill[missing] = image[missing]
            for objects in self._objects:
                surfaces = hole.to_pixels(objects.find_surfaces(hole)[0], cv2.INTER_NEAREST)
                fill = soften_outlines(fill, surfaces, hole.to_pixels(unseen), footage.cell_px)
            context = rendered & ~dilated[box]
            fill = match_blur(fill, original, erode(context, 2))
            fill = blend_seam(fill, original, mask[box], context, footage.margin_px)
            result.image[box][region] = saturate_cast(fill[region], frame.dtype)
            result.unseen[box] |= region & hole.to_pixels(unseen)
            result.by_flow[box] |= region & by_flow & ~result.unseen[box]
        return result

    def _synthesize(
        self, hole: Hole, image: np.ndarray, missing: np.ndarray, excluded: np.ndarray
    ) -> np.ndarray:
        """Fill the `missing` pixels of a hole's image, each from the surface it is on."""
        near_objects = np.zeros_like(missing)
        for objects in self._objects:
            labels, grown = objects.find_surfaces(hole)
            near_objects |= hole.to_pixels(grown)
            for label in list_labels(labels[hole.cells]):
                surface = hole.to_pixels(labels == label)
                if (part := missing & surface).any():
                    # The edge of a label often shows the background.
                    outside = dilate(~surface, self._footage.margin_px)
                    image = synthesize_texture(image, part, excluded | outside)
                    missing = missing & ~part
        if missing.any():
            image = synthesize_texture(image, missing, excluded | near_objects)
        return image

    def _find_holes(self, t: int) -> Iterator[Hole]:
        """Split the mask of a frame into parts that are far enough apart to be filled alone."""
        masked = self._footage.get_masked(t)
        count, groups = label_components(dilate(masked, CONTEXT_CELLS // 2))
        for group in range(1, count):
            cells = masked & (groups == group)
            box = find_bounding_box(cells, CONTEXT_CELLS)
            yield Hole(self._footage, t, box, light_cells=LIGHT_CELLS, cells=cells[box])

    def _collect_candidates(self, hole: Hole) -> tuple[Mosaic, np.ndarray]:
        """Return the candidates for a hole, and the mask of its cells that no frame reveals."""
        t = hole.t
        aligner = self._aligner
        mosaic = Mosaic(hole, self._objects)
        shot = self._footage.list_shot(t)
        position = shot.index(t)
        sources = self._footage.list_neighbors(t, SOURCE_GAPS)
        parents = [shot[k] for k in find_parents(position, len(shot))]
        plates = sorted(self._plates.keys() & shot, key=lambda s: abs(s - t))[:MAX_PLATES]
        others = {*parents, *plates} - {t}
        static = aligner.by_depth(hole, sources, hole.cells, sorted(others), is_fine=True)
        views = {view.source: view for view in static}
        for s in filter(views.__contains__, sources):
            mosaic.add(views[s])
        sides = shot[:position][::-1], shot[position + 1 :]
        for side in sides:
            is_moving = hole.cells & (mosaic.error > MAX_STATIC_ERROR)
            if is_moving.sum() > MIN_MOVING_FRACTION * hole.cells.sum():
                reach = SOURCE_GAPS[-1] if mosaic.missing.any() else MAX_OBJECT_GAP_FRAMES
                chain = aligner.by_flow(hole, side[:reach])
                mosaic.add_sources((view for view in chain if view.source in sources), is_moving)
        for objects, side in product(self._objects, sides):
            nearby = [s for s in sources if s in side]
            mosaic.add_sources(objects.align(hole, nearby), mosaic.missing)
        for s in plates:
            self._add_plate(mosaic, s, views.get(s))
        background = ~np.any([objects.find_surfaces(hole)[0] for objects in self._objects], 0)
        if (wanted := mosaic.missing & background).any():
            masks = (self._footage.get_masked(s)[hole.box] for s in shot)
            extra = {shot[k] for k in find_extra_sources(masks, wanted, {position})} - {*views}
            far = aligner.by_plane(hole, sorted(extra, key=lambda s: abs(s - t)))
            mosaic.add_sources(map(aligner.hide_movers, far), wanted)
        unseen = mosaic.missing
        for s in parents:
            if (unseen & background).any() and s in views:
                mosaic.add(replace(views[s], clean=self._get_frame(s).image), unseen & background)
            if (unseen & ~background).any() and abs(s - t) <= MAX_OBJECT_GAP_FRAMES:
                for view in self._align_objects(hole, s):
                    mosaic.add(replace(view, clean=self._get_frame(s).image), unseen)
        return mosaic, unseen

    def _align_objects(self, hole: Hole, s: int) -> list[View]:
        return [view for objects in self._objects for view in objects.align(hole, [s])]

    def _add_plate(self, mosaic: Mosaic, s: int, static: View | None) -> None:
        """Offer what is painted in the masks of frame `s`, given its `static` view, if any."""
        hole = mosaic.hole
        plate = self._plates[s]
        is_opaque = self._footage.to_cells(plate[..., 3]) > 0.99
        if s == hole.t:
            views = [View(hole, s, hole.grid)]
        else:
            between = [k for k in self._footage.list_shot(s) if (k - hole.t) * (s - k) > 0]
            path = [*sorted(between, reverse=s < hole.t), s]
            chain = (view for view in self._aligner.by_flow(hole, path) if view.source == s)
            views = [*([static] if static else chain), *self._align_objects(hole, s)]
        for view in views:
            opaque = remap_image(is_opaque.view(np.uint8), view.xy, 0, cv2.INTER_NEAREST) > 0
            is_hidden = ~self._footage.is_unmasked(s, view.xy)
            view = replace(view, visible=view.visible & opaque, clean=plate[..., :3])
            mosaic.add(view, is_hidden | mosaic.missing | hole.known, is_painted=True)


def find_parents(t: int, count: int) -> list[int]:
    """Return the frames from which frame `t` of `count` inherits synthesized texture.

    The frames are ordered by bisection. A point that stays hidden during an interval is thus
    synthesized once, in the frame of the interval that comes first in this order, and every frame
    depends on only O(log count) others.

    >>> [find_parents(t, 5) for t in range(5)]
    [[], [0, 2], [0, 4], [2, 4], [0]]
    """
    first = 0
    last = count - 1
    if t in (first, last):
        return [first] if t else []
    while (middle := (first + last) // 2) != t:
        if t < middle:
            last = middle
        else:
            first = middle
    return [first, last]


def find_extra_sources(
    masks: Iterable[np.ndarray], missing: np.ndarray, tried: set[int]
) -> set[int]:
    """Choose frames from the whole video that may show pixels that the usual sources do not.

    Aligning every pair of frames would take quadratic time. Evenly spaced frames serve a moving
    camera; the frames whose masks have moved off the pixels serve a static one.

    Of the T bool `masks` (H, W), none that is `tried` is chosen to show the `missing` pixels.
    """
    rows, columns = np.argwhere(missing)[:: 1 + int(missing.sum()) // NUM_PROBE_PIXELS].T
    free = np.array([~mask[rows, columns] for mask in masks])
    chosen = set(np.linspace(0, len(free) - 1, NUM_EXTRA_SOURCES).astype(int).tolist())
    free[list(tried)] = False
    weight = np.ones(len(rows))
    for _ in range(NUM_EXTRA_SOURCES // 2):
        best = int((free @ weight).argmax())
        if free[best].any():
            chosen.add(best)
            # Discount the pixels that this frame reveals, so that the next one reveals others.
            weight[free[best]] *= 0.1
            free[best] = False
    return chosen - tried
