"""Scenes whose moving part is easily mistaken for a static surface.

A fixed camera looks straight at textured ground. The moving part has the segmentation label 1.
Speeds in pixels refer to a frame that is 160 pixels wide, in which a scene unit is 40 pixels.
"""

from dataclasses import replace
from itertools import pairwise

import numpy as np

from scripts.synthetic import textures
from scripts.synthetic.scene import CREAM, NAVY, ROCK, TEAL, Scene, rectangle_outline
from scripts.synthetic.surfaces import Camera, Cone, Ellipsoid, Joint, Motion, Sheet, Surface

__all__ = [
    "make_belt_scene",
    "make_creep_scene",
    "make_sheet_scene",
    "make_tail_scene",
    "make_turntable_scene",
    "place_on_ground",
]

DEPTH = 4.0
"""Distance from the camera to the moving part, which is also the width of the view there."""
GAP = 0.05
"""Distance between surfaces that lie on top of each other."""
CREEP_PX = 0.05
"""Motion of the creeping specimen per frame, at every frame size."""
TAIL_RADII = 0.04, 0.036, 0.032, 0.028, 0.024, 0.02
"""Radii at the joints of the tail, whose width thus falls from 3.2 to 1.6 pixels."""


def make_belt_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a faintly textured belt, which runs by 1 pixel per frame in a fixed housing."""

    def is_around_opening(xy: np.ndarray) -> np.ndarray:
        return (np.abs(xy) > (1.55, 0.75)).any(-1)

    def is_on_housing(xy: np.ndarray) -> np.ndarray:
        return (np.abs(xy) > (1.45, 0.65)).any(-1) & (np.abs(xy) < (1.65, 0.85)).all(-1)

    rubber = textures.noise(rng, [(0.22, 0.22, 0.23), (0.28, 0.28, 0.29)], roughness=1.0)
    belt = Sheet(rubber, Motion((0, 0, DEPTH), rate=(0.025, 0, 0)), repeats=0.25)
    paint = textures.plain(rng, TEAL)
    housing = Sheet(paint, Motion((0, 0, DEPTH - 2 * GAP)), covers=is_on_housing)

    # The belt is endless, so it runs beneath the ground.
    scene = place_on_ground(size, rng, belt, housing)
    (ground,) = scene.background
    cover = replace(ground, position=Motion((0, 0, DEPTH - GAP)), covers=is_around_opening)
    return replace(scene, background=(cover,))


def make_turntable_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a mottled disk, whose rim turns by 1.4 pixels per frame within a fixed outline."""
    radius = 1.15
    disk = Sheet(
        textures.noise(rng, [NAVY, (0.25, 0.37, 0.57)], roughness=1.1),
        position=Motion((0, 0, DEPTH)),
        rotation=Motion(rate=(0, 0, 0.03)),
        repeats=0.3,
        covers=lambda xy: np.hypot(*xy.T) <= radius,
        extent=radius,
    )
    return place_on_ground(size, rng, disk)


def make_sheet_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a sheet without texture, which slides along its long edges by 1 pixel per frame."""
    paper = textures.plain(rng, CREAM, contrast=0)
    slide = Motion((-0.2, 0, DEPTH), rate=(0.025, 0, 0))
    return place_on_ground(size, rng, Sheet(paper, slide, **rectangle_outline(2.2, 1.55)))


def make_creep_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a speckled specimen, which creeps obliquely by CREEP_PX per frame."""
    _, width = size
    speed = CREEP_PX * DEPTH / width
    creep = Motion((0, 0, DEPTH), rate=(0.8 * speed, 0.6 * speed, 0))
    speckles = textures.noise(rng, [(0.45, 0.25, 0.15), CREAM], roughness=0.8)
    specimen = Sheet(speckles, creep, repeats=0.2, **rectangle_outline(2.4, 1.5))
    return place_on_ground(size, rng, specimen)


def make_tail_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a mouse that swings its thin tail (1), while its body (2) crosses a plain mat (3)."""
    walk = Motion((0.3, 0, DEPTH), rate=(0.012, -0.004, 0))

    def attach(offset: tuple) -> Joint:
        return Joint(walk, Motion(), offset)

    fur = textures.fur(rng, (0.3, 0.24, 0.2), patches=0.2)
    trunk = Ellipsoid(fur, walk, radii=Motion((0.48, 0.27, 0.2)))
    head = Ellipsoid(fur, attach((0.52, 0, 0)), radii=Motion((0.26, 0.15, 0.15)))
    ears = [
        Ellipsoid(fur, attach((0.47, y, -0.1)), radii=Motion((0.07, 0.09, 0.04)))
        for y in (-0.18, 0.18)
    ]
    body = [trunk, head, *ears]

    skin = textures.plain(rng, (0.6, 0.42, 0.4))
    tail = []
    start = attach((-0.45, 0, 0))
    for index, radii in enumerate(pairwise(TAIL_RADII)):
        traveling_wave = (0, 0, 0.4), 20, -0.6 * index
        end = Joint(start, Motion(waves=(traveling_wave,)), arm=(-0.24, 0, 0))
        tail.append(Cone.between(skin, start, end, radii))
        start = end

    plastic = textures.plain(rng, (0.82, 0.82, 0.8), contrast=0.002)
    mat = Sheet(plastic, Motion((0, 0, DEPTH + GAP)), **rectangle_outline(3.3, 2.4))
    scene = place_on_ground(size, rng, *tail, *body, mat)
    return replace(scene, labels=(1,) * len(tail) + (2,) * len(body) + (3,))


def place_on_ground(size: tuple[int, int], rng: np.random.Generator, *objects: Surface) -> Scene:
    """Create an evenly lit scene of objects on stone paving, with a little sensor noise."""
    ground = Sheet(textures.stones(rng, ROCK), Motion((0, 0, DEPTH + 2 * GAP)), repeats=0.25)
    return Scene(Camera(size), (ground,), objects, shading=0, noise=1.0)
