"""Choose the sources of each frame, and fill its holes from them."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from itertools import product

import cv2
import numpy as np

from omni.apps.shared.inpainting.band_alignment import BandViews, HoleBands
from omni.apps.shared.inpainting.blur import match_blur
from omni.apps.shared.inpainting.carrier import find_carrier
from omni.apps.shared.inpainting.flow_alignment import FlowAligner
from omni.apps.shared.inpainting.footage import CACHED_FRAMES, Footage, Hole, Images
from omni.apps.shared.inpainting.known_objects import KnownObjects
from omni.apps.shared.inpainting.mosaic import Mosaic
from omni.apps.shared.inpainting.seam import blend_seam, soften_outlines
from omni.apps.shared.inpainting.spatial import synthesize_texture
from omni.apps.shared.regions import list_labels
from omni.correspondences import FlowGraph
from omni.field import MotionField
from omni.geometry.coords import remap_image
from omni.geometry.labels import dilate, find_bounding_box, label_components
from omni.geometry.region import Region
from omni.io.images.levels import saturate_cast
from omni.runtime.threads import locked_cache

__all__ = ["InpaintedFrame", "Inpainter", "find_extra_sources", "find_parents"]

CONTEXT_CELLS = 10
"""Width of the surroundings by which the sources of a hole are aligned and judged."""

SOURCE_GAPS = (1, 2, 4, 7, 11, 17, 27, 44)
"""Frame offsets of the regular sources, in both directions."""

NUM_EXTRA_SOURCES = 8
"""Number of evenly spaced frames tried when the regular sources leave a hole."""

MAX_OBJECT_GAP_FRAMES = 8
"""Distance in time up to which synthesized texture follows an object, which turns and bends."""

NUM_PROBE_PIXELS = 800
"""Approximate number of missing pixels that are looked up in the masks of all frames."""


@dataclass(frozen=True)
class InpaintedFrame:
    """A frame with the masked objects removed.

    Attributes:
        image: (H, W, 3) result in the dtype of the input, unchanged outside the dilated mask.
        unseen: (H, W) bool mask of the pixels that no frame reveals. Their texture is synthesized.
        by_flow: (H, W) bool mask of the pixels that were found by optical flow, because the field
            explains their surroundings worse or does not cover them.
    """

    image: np.ndarray
    unseen: np.ndarray
    by_flow: np.ndarray


class Inpainter:
    """Video inpainter that fills masked regions from other frames of the same shot.

    Args:
        frames: T video frames (H, W, 3).
        masks: T binary masks (H, W) of the objects to remove.
        region: Processed region of the video.
        flow_graph: The stored flows.
        field: The fitted field, or None.
        shots: (T,) shot of each frame.
        objects: Sources of labels of the objects that stay. Each returns the uint8 labels (H, W) of
            a frame, which are 0 elsewhere.
    """

    def __init__(
        self,
        frames: Images,
        masks: Images,
        region: Region,
        flow_graph: FlowGraph,
        field: MotionField | None,
        shots: np.ndarray,
        objects: Sequence[Callable[[int], np.ndarray]] = (),
    ):
        self._footage = Footage(frames, masks, region, flow_graph)
        self._shots = shots
        self._flow = FlowAligner(self._footage)
        labeled = [lru_cache(CACHED_FRAMES)(partial(self._sample_labels, read)) for read in objects]
        carrier = lru_cache(CACHED_FRAMES)(partial(find_carrier, self._flow, labeled))
        self._objects = [KnownObjects(self._footage, read) for read in (*labeled, carrier)]
        self._views = None if field is None else BandViews(self._footage, field)
        # Adjacent frames share their parents, which one thread renders while the others wait.
        self._get_frame = locked_cache(self._render_frame, 4 * len(frames).bit_length())

    def inpaint(self, t: int) -> InpaintedFrame:
        """Inpaint the frame with index `t`. The result does not depend on earlier calls."""
        result, _ = self._get_frame(int(t))
        return InpaintedFrame(result.image.copy(), result.unseen, result.by_flow)

    def _sample_labels(self, read: Callable[[int], np.ndarray], t: int) -> np.ndarray:
        """Return the labels (h, w) at the centers of the cells of frame `t`."""
        centers = self._footage.cell_px * self._footage.grid
        return remap_image(read(t), centers, None, cv2.INTER_NEAREST)

    def _render_frame(self, t: int) -> tuple[InpaintedFrame, np.ndarray]:
        """Return the result, and the depth bands (h, w) with which the masked cells were filled."""
        footage = self._footage
        frame = self._footage.frames[t]
        mask = self._footage.masks[t] > 0
        result = InpaintedFrame(np.array(frame), *np.zeros((2, *frame.shape[:2]), bool))
        dilated = dilate(mask, footage.margin_px)
        labels = np.zeros(footage.size, np.uint8)
        for hole in self._find_holes(t):
            mosaic, unseen = self._collect_candidates(hole, labels[hole.box])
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
            fill = match_blur(fill, original, ~dilate(~context, 2))
            fill = blend_seam(fill, original, mask[box], context, footage.margin_px)
            result.image[box][region] = saturate_cast(fill[region], frame.dtype)
            result.unseen[box] |= region & hole.to_pixels(unseen)
            result.by_flow[box] |= region & by_flow & ~result.unseen[box]
        return result, labels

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
            yield Hole(self._footage, t, box, cells[box])

    def _collect_candidates(self, hole: Hole, labels: np.ndarray) -> tuple[Mosaic, np.ndarray]:
        """Return the candidates for a hole, and the mask of its cells that no frame reveals.

        The frontmost depth band of each cell is written to `labels` (R, C).
        """
        t = hole.t
        mosaic = Mosaic(hole, self._objects)
        shot = np.flatnonzero(self._shots == self._shots[t]).tolist()
        position = shot.index(t)
        sides = [
            list(dict.fromkeys(side[:gap][-1] for gap in SOURCE_GAPS))
            for side in (shot[:position][::-1], shot[position + 1 :])
            if side
        ]
        regular = [s for side in sides for s in side]
        bands = None
        by_bands = []
        if sides and self._views and (volume := self._views.find_volume(t)) is not None:
            bands = HoleBands(self._views, volume, hole, regular)
            by_bands = [partial(bands.align, labels=proposal) for proposal in bands.proposals]
            labels[hole.cells] = bands.proposals[0][hole.cells]
        for align in (*by_bands, partial(self._flow.align_by_chain, hole)):
            for side in sides:
                mosaic.add_sources(align(side), hole.cells)
        for objects, side in product(self._objects, sides):
            if mosaic.missing.any():
                mosaic.add_sources(objects.align(hole, side), mosaic.missing)
        mosaic.add_skipped()
        background = np.ones_like(hole.cells)
        for objects in self._objects:
            background &= objects.find_surfaces(hole)[0] == 0
        if (wanted := mosaic.missing & background).any():
            masks = (self._footage.get_masked(s)[hole.box] for s in shot)
            extra = find_extra_sources(masks, wanted, {position})
            sources = sorted((shot[k] for k in extra), key=lambda s: abs(s - t))
            mosaic.add_sources(self._flow.align_by_plane(hole, sources), wanted)
            mosaic.add_skipped()
        unseen = mosaic.missing
        for s in (shot[k] for k in find_parents(position, len(shot))):
            if (unseen & background).any():
                self._inherit_background(mosaic, s, unseen & background, bands)
            if (unseen & ~background).any() and abs(s - t) <= MAX_OBJECT_GAP_FRAMES:
                for objects in self._objects:
                    for alignment in objects.align(hole, [s]):
                        mosaic.add_completed(alignment, self._get_frame(s)[0].image, unseen)
        return mosaic, unseen

    def _inherit_background(
        self, mosaic: Mosaic, s: int, wanted: np.ndarray, bands: HoleBands | None
    ) -> None:
        """Offer the inpainted frame `s` for the cells `wanted` (R, C)."""
        parent, filled = self._get_frame(s)
        # The bands keep an object that passes in the parent out of the background.
        if bands and bands.views.find_volume(s) == bands.volume:
            alignments = bands.align([s], bands.proposals[0], filled)
        else:
            alignments = self._flow.align_by_plane(mosaic.hole, [s])
        for alignment in alignments:
            mosaic.add_completed(alignment, parent.image, wanted)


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

    Args:
        masks: T masks (H, W) bool.
        missing: (H, W) bool, the pixels to fill.
        tried: Indices of the frames to exclude.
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
