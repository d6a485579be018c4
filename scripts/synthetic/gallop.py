"""An animal whose legs move too fast for optical flow, and too freely for the field."""

import numpy as np

from scripts.synthetic import textures
from scripts.synthetic.random_scenes import make_animal
from scripts.synthetic.scene import CREAM, FLOOR_Y, NAVY, ORANGE, RED, SKY, TEAL, Scene, make_room
from scripts.synthetic.surfaces import Camera, Motion

__all__ = ["make_gallop_scene"]

STRIDE_FRAMES = 9
"""Period of the gait."""

SPEED = 0.1
"""Distance per frame, in the units of the scene."""


def make_gallop_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a scene in which the camera follows a spotted animal that gallops past a wall."""
    velocity = (SPEED, 0, 0)
    bounce = (0, 0.06, 0), STRIDE_FRAMES, 0
    position = Motion((0, FLOOR_Y - 0.9, 2.4), velocity, (bounce,))
    coat = textures.blobs(rng, ORANGE, [CREAM, NAVY, RED])
    parts = make_animal(position, heading=0, period=STRIDE_FRAMES, rng=rng, texture=coat)
    camera = Camera(size, Motion((0, FLOOR_Y - 0.9, 0), velocity), Motion((-0.05, 0, 0)))
    room = make_room(textures.plaster(rng, [SKY, CREAM]), textures.grass(rng, [TEAL, NAVY]))
    return Scene(camera, room, tuple(parts), shutter=0.3, labels=(1,) * len(parts))
