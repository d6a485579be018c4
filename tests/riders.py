"""A horse and its rider, as textured boxes with exact flow, for the tests of removal."""

from types import SimpleNamespace

import cv2
import numpy as np

from omni.apps.shared.views.footage import Footage
from omni.apps.shared.views.tracks import FlowTracks
from omni.geometry.coords import locate_pixels
from omni.geometry.region import Region

NUM_FRAMES = 12
SIZE = (96, 128)
REGION = Region(SIZE, (0, 0), SIZE, SIZE)
HORSE = np.s_[50:76, 16:76]
RIDER = np.s_[24:68, 42:54]
"""Boxes in frame 0. The horse moves to the right by 3 px per frame."""


def make_scene(rider_speed=3):
    """Return the frames, the masks of the red horse and the blue rider, and a flow graph."""
    noise = cv2.GaussianBlur(np.random.default_rng(0).normal(size=SIZE), (0, 0), 1.2)
    texture = (80 * noise).clip(-40, 40)[..., None]
    frames = np.tile(130 + texture, (NUM_FRAMES, 1, 1, 3))
    masks, speed = np.zeros((2, NUM_FRAMES, *SIZE), bool), np.zeros((NUM_FRAMES, *SIZE))
    parts = (HORSE, 3, (200, 50, 50)), (RIDER, rider_speed, (50, 50, 200))
    for mask, (box, velocity, color) in zip(masks, parts, strict=True):
        mask[0][box] = True
        for t in range(NUM_FRAMES):
            mask[t] = np.roll(mask[0], velocity * t, 1)
            frames[t][mask[t]] = np.roll(texture[::-1], velocity * t, 1)[mask[t]] + color
            speed[t][mask[t]] = velocity

    def compose(t, s, xy):
        shift = (s - t) * speed[t][locate_pixels(xy, SIZE)]
        return xy + np.outer(shift, (1, 0)).astype(np.float32), np.ones(len(xy), np.float32)

    def has_pair(t, s):
        return 0 <= t < NUM_FRAMES and 0 <= s < NUM_FRAMES

    flow = SimpleNamespace(size=SIZE, compose=compose, has_pair=has_pair)
    return frames.astype(np.uint8), masks[0] & ~masks[1], masks[1], flow


def make_flow(frames, masks, graph, region=None, shots=None):
    """Bundle frames and masks (T, H, W) with a flow graph."""
    shots = np.zeros(len(frames), int) if shots is None else shots
    return FlowTracks(Footage(frames, masks.__getitem__, shots), graph, region)
