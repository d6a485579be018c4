"""Decide whether a surface moves, by what can measure that: its texture and its own outline.

Most of a table's outline may move, because it belongs to the objects in front. An outline is the
surface's own if it moves against a neighbor that does not.

`_PX` constants apply at a 256 px short side.
"""

from functools import cache
from typing import NamedTuple

import cv2
import numpy as np
from scipy.ndimage import binary_fill_holes

from omni.geometry.coords import length, tolerance_scale
from omni.geometry.labels import dilate_square, erode_square, resize_nearest
from omni.preprocess.flow.texture import WINDOW_SIDE, extract_texture, find_matching_texture
from omni.preprocess.objects.motion import MotionDetector
from omni.preprocess.objects.regions import fraction_inside
from omni.preprocess.rest import RestTest
from omni.preprocess.surfaces.outlines import trace_outline
from omni.storage.codec import decode_flow, upsample_map
from omni.storage.store import Store

__all__ = ["MAX_MOVING_TEXTURE_FRACTION", "SurfaceJudge"]

NEIGHBOR_DISTANCE_PX = 8
"""Distance from the outline at which flow is that of the neighbor."""

MAX_NEIGHBOR_SPEED = 0.5
"""Speed of a static neighbor relative to the outline's. A fast object's flow is too unreliable to
count as motion, but it is not slow."""

MAX_OWN_OUTLINE_FRACTION = 0.1
"""Part of a static surface's outline that may seem to move against a static neighbor."""

MAX_MOVING_OUTLINE_FRACTION = 0.75
"""Part of its outline that may move at all."""

MAX_MOVING_TEXTURE_FRACTION = 0.3
"""Part of its area in which texture may seem to move, as thin shadows do."""


class _PairMotion(NamedTuple):
    """The mask (h, w) of the confirmed motion in one flow, and its speed (h, w)."""

    confirmed: np.ndarray
    speed: np.ndarray


class SurfaceJudge:
    """Judges the surfaces of one frame by its flows in both directions, relative to the camera.

    Args:
        store: Store with finished flow and consistency maps.
        detector: Motion detector of that store.
        rest: Test of its frames.
        t: Index of the frame.
    """

    def __init__(self, store: Store, detector: MotionDetector, rest: RestTest, t: int):
        self._image = np.asarray(store.frames[t])
        self._moving = np.zeros(store.size, bool)
        self._moving_texture = np.zeros(store.size, bool)
        self._pairs: list[_PairMotion] = []

        get_texture = cache(lambda frame: extract_texture(store.frames[frame]))
        for k, target, evidence in detector.measure_longest_pairs(t):
            moving = resize_nearest(evidence.moving, store.size) > 0
            self._moving |= moving
            if evidence.has_static_camera:
                self._moving_texture |= rest.find_motion(t)
            else:  # all grain moves in the image, so it must confirm the flow
                flow = upsample_map(decode_flow(store.flow[k]), store.size)
                first, second = get_texture(t), get_texture(target)
                self._moving_texture |= moving & find_matching_texture(first, second, flow)

            confirmed = resize_nearest(evidence.confirmed, store.size) > 0
            speed = length(evidence.velocity)
            speed = cv2.resize(speed, store.size[::-1], interpolation=cv2.INTER_NEAREST)
            self._pairs.append(_PairMotion(confirmed, speed))

    def is_moving(self, mask: np.ndarray) -> bool:
        """Return whether the frame shows that the surface of a mask (h, w) moves."""
        if not self._pairs:  # without reliable flow, nothing shows that it is static
            return bool(mask.any())
        interior = erode_square(mask, WINDOW_SIDE // 2)
        if fraction_inside(interior, self._moving_texture) > MAX_MOVING_TEXTURE_FRACTION:
            return True

        # Holes are objects in front of the surface, and the frame's border counts as not moving.
        solid = binary_fill_holes(mask)
        outline = trace_outline(self._image, solid)
        perimeter = len(outline) + solid[[0, -1]].sum() + solid[:, [0, -1]].sum()
        moves = np.array([outline.look_up(pair.confirmed, -1) for pair in self._pairs])
        if moves.any(0).sum() > MAX_MOVING_OUTLINE_FRACTION * perimeter:
            return True

        distance = NEIGHBOR_DISTANCE_PX * tolerance_scale(mask.shape)
        # Beyond a thin occluder lies the surface itself.
        has_static_neighbor = outline.look_up(~self._moving & ~dilate_square(solid, 1), distance)
        speed = np.array([outline.look_up(pair.speed, -1) for pair in self._pairs])
        neighbor_speed = np.array([outline.look_up(pair.speed, distance) for pair in self._pairs])
        is_own = moves & has_static_neighbor & (neighbor_speed < MAX_NEIGHBOR_SPEED * speed)
        return bool(is_own.any(0).sum() > MAX_OWN_OUTLINE_FRACTION * len(outline))
