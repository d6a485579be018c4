"""Decide whether a surface moves, by what can measure that: its texture and its own outline.

Most of a table's outline may move, because it belongs to the objects in front. An outline is the
surface's own if it moves against a neighbor that does not.

`_PX` constants apply at a 256 px short side.
"""

import numpy as np
from scipy.ndimage import binary_fill_holes

from omni.geometry.coords import tolerance_scale
from omni.geometry.labels import resize_nearest
from omni.preprocess.flow.texture import WINDOW_SIDE, extract_texture, find_matching_texture
from omni.preprocess.objects.motion import MotionDetector
from omni.preprocess.objects.regions import dilate_square, erode_square, fraction_inside
from omni.preprocess.surfaces.outlines import trace_outline
from omni.storage.codec import decode_flow, upsample_map
from omni.storage.store import Store

__all__ = ["SurfaceJudge"]

NEIGHBOR_DISTANCE_PX = 8
"""Distance from the outline at which flow is that of the neighbor."""

MAX_OWN_OUTLINE_FRACTION = 0.1
"""Part of a static surface's outline that may seem to move against a static neighbor."""

MAX_MOVING_OUTLINE_FRACTION = 0.75
"""Part of its outline that may move at all."""

MAX_MOVING_TEXTURE_FRACTION = 0.3
"""Part of its area in which texture may seem to move, as thin shadows do."""


class SurfaceJudge:
    """Judges the surfaces of one frame by its flows in both directions, relative to the camera.

    Args:
        store: Store with finished flow and consistency maps.
        detector: Motion detector of that store.
        t: Index of the frame.
    """

    def __init__(self, store: Store, detector: MotionDetector, t: int):
        self._image = np.asarray(store.frames[t])
        self._confirmed = np.zeros(store.size, bool)
        self._moving_texture = np.zeros(store.size, bool)
        self._moving: list[np.ndarray] = []

        texture = extract_texture(self._image)
        for k, target, evidence in detector.measure_longest_pairs(t):
            moving = resize_nearest(evidence.moving, store.size) > 0
            flow = upsample_map(decode_flow(store.flow[k]), store.size)
            matches = find_matching_texture(texture, extract_texture(store.frames[target]), flow)
            self._moving.append(moving)
            self._moving_texture |= moving & matches
            self._confirmed |= resize_nearest(evidence.confirmed, store.size) > 0

    def is_moving(self, mask: np.ndarray) -> bool:
        """Return whether the frame shows that the surface of a mask (h, w) moves."""
        if not self._moving:  # without reliable flow, nothing shows that it is static
            return bool(mask.any())
        interior = erode_square(mask, WINDOW_SIDE // 2)
        if fraction_inside(interior, self._moving_texture) > MAX_MOVING_TEXTURE_FRACTION:
            return True

        # Holes are objects in front of the surface, and the frame's border counts as not moving.
        solid = binary_fill_holes(mask)
        outline = trace_outline(self._image, solid)
        perimeter = len(outline) + solid[[0, -1]].sum() + solid[:, [0, -1]].sum()
        moves = outline.look_up(self._confirmed, -1)
        if moves.sum() > MAX_MOVING_OUTLINE_FRACTION * perimeter:
            return True

        distance = NEIGHBOR_DISTANCE_PX * tolerance_scale(mask.shape)
        is_static = ~np.any(self._moving, 0)
        # Beyond a thin occluder lies the surface itself.
        has_static_neighbor = outline.look_up(is_static & ~dilate_square(solid, 1), distance)
        return bool((moves & has_static_neighbor).sum() > MAX_OWN_OUTLINE_FRACTION * len(outline))
