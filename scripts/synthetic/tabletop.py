"""A robot arm that swaps two identical plain cups on a plain table, under moving shadows.

The cups rest while the arm reaches for them. Its two fingers then slide them around each other,
without turning them, and it withdraws. Every further cycle swaps them again. The origin is the
center of the table's top.
"""

from dataclasses import replace
from functools import cache, partial

import numpy as np

from scripts.synthetic import textures
from scripts.synthetic.lamps import Lamp
from scripts.synthetic.scene import CLAY, HORIZONTAL, NAVY, RED, SKY, WOOD, Scene
from scripts.synthetic.surfaces import (
    Box,
    Camera,
    Cone,
    Ellipsoid,
    Motion,
    Sheet,
    Surface,
    Trajectory,
)

__all__ = [
    "ARM",
    "CUPS",
    "GRIP_FRAME",
    "RELEASE_FRAME",
    "TABLE",
    "make_moving_tabletop_scene",
    "make_tabletop_scene",
]

TABLE = 1
"""Segmentation label of the table's top. Its legs belong to the background."""
CUPS = 2, 3
"""Segmentation labels of the cups that start on the left and on the right."""
ARM = 4
"""Segmentation label of all parts of the arm."""

GRIP_FRAME = 5
"""Last frame before the cups move."""
RELEASE_FRAME = 23
"""First frame in which the cups have changed places."""
CYCLE_FRAMES = 32
"""Duration of one swap, including the arm's approach and withdrawal."""

TABLE_HALF_SIZE = 2.15, 0.06, 1.75
"""Half of the width, thickness and depth of the table's top."""
TABLE_HEIGHT = 1.6
"""Distance from the table's top to the floor."""
CUP_HEIGHT = 0.8
"""Height of a cup, which stands upside down."""
ORBIT_RADII = 0.75, 0.35
"""Semi-axes in x and z of the cups' path, which is narrow so that one cup hides the other."""
FINGER_RADIUS = 0.07
"""Radius of a finger and of its round tip."""
UP = np.array([0.0, -1.0, 0.0])
"""Unit vector away from the floor."""

LAMPS = (
    Lamp(direction=(0.45, -1, 0.5), brightness=0.28, penumbra=0.03),
    Lamp(direction=(-0.2, -1, 0.85), brightness=0.36, penumbra=0.5),
    Lamp(direction=(0.7, -0.6, -0.7), brightness=0.35, penumbra=0.6),
)
"""One lamp with hard shadows, and two with soft shadows."""


def make_tabletop_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create the scene with a fixed camera, which looks down at about 30 degrees."""
    camera = Camera(
        size, position=Motion((0.4, -3.1, -4.4)), rotation=Motion((-0.55, -0.09, -0.025))
    )
    room = _make_room(rng)

    _, half_thickness, _ = TABLE_HALF_SIZE
    laminate = textures.plain(rng, (0.78, 0.75, 0.69), contrast=0.002)
    table = Box(laminate, Motion((0, half_thickness, 0)), repeats=0.2, half_size=TABLE_HALF_SIZE)

    plastic = textures.plain(rng, RED, contrast=0.002)
    cup_paths = [partial(_locate_cup, side) for side in (-1, 1)]
    cups = [
        Cone(plastic, path, half_length=CUP_HEIGHT / 2, end_radii=(0.22, 0.32))
        for path in cup_paths
    ]

    arm = _make_arm(cup_paths, rng)
    labels = (TABLE, *CUPS) + (ARM,) * len(arm)
    return Scene(camera, room, (table, *cups, *arm), labels=labels, lamps=LAMPS, noise=1.0)


def make_moving_tabletop_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create the scene with a hand-held camera, which moves sideways and keeps facing the table."""
    scene = make_tabletop_scene(size, rng)
    period = 3 * CYCLE_FRAMES
    phase = -np.pi / 3  # the first swap is centered on the fixed camera's pose
    dolly = (-0.7, 0.1, 0.1), period, phase
    pan = (0, 0.12, 0.035), period, phase
    tremors = ((0.003, 0, 0.002), 9, 0), ((0, 0.003, 0), 6.3, 1)

    position = replace(scene.camera.position, waves=(dolly,))
    rotation = replace(scene.camera.rotation, waves=(pan, *tremors))
    return replace(scene, camera=Camera(size, position, rotation))


def _make_room(rng: np.random.Generator) -> tuple[Surface, ...]:
    """Create a brick wall, a wooden floor and the table's legs."""
    bricks = textures.bricks(rng, CLAY, mortar=(0.74, 0.7, 0.64))
    wood = textures.planks(rng, WOOD)
    wall = Sheet(bricks, Motion((0, 0, 3.6)), repeats=0.3)
    floor = Sheet(wood, Motion((0, TABLE_HEIGHT, 0)), HORIZONTAL, repeats=0.3)

    half_width, half_thickness, half_depth = TABLE_HALF_SIZE
    y = half_thickness + TABLE_HEIGHT / 2
    legs = [
        Box(
            wood,
            Motion((x * half_width, y, z * half_depth)),
            half_size=(0.08, TABLE_HEIGHT / 2, 0.08),
        )
        for x in (-0.9, 0.9)
        for z in (-0.9, 0.9)
    ]
    return wall, floor, *legs


def _make_arm(cup_paths: list[Trajectory], rng: np.random.Generator) -> list[Surface]:
    """Create an arm that reaches in from the right, with one finger for each cup."""
    paint = textures.noise(rng, [NAVY, (0.2, 0.4, 0.65), SKY])
    shoulder = Motion((3.6, -1.1, 0.6))

    @cache
    def locate_wrist(t: float) -> np.ndarray:
        sway = np.sin(np.pi * _count_swaps(t)) ** 2 * np.array([-0.3, -0.15, 0])
        return 1.45 * UP + sway + _measure_withdrawal(t)

    @cache
    def locate_fingertip(cup_path: Trajectory, t: float) -> np.ndarray:
        return cup_path(t) + (CUP_HEIGHT / 2 + FINGER_RADIUS) * UP + _measure_withdrawal(t)

    parts = _make_limb(paint, shoulder, locate_wrist, bone_length=2.0, radius=0.19, bend=(0, 0, 1))
    for cup_path in cup_paths:
        tip = partial(locate_fingertip, cup_path)
        parts += _make_limb(
            paint, locate_wrist, tip, bone_length=0.55, radius=FINGER_RADIUS, bend=tuple(UP)
        )
    return parts


def _make_limb(
    texture: textures.Texture,
    root: Trajectory,
    tip: Trajectory,
    bone_length: float,
    radius: float,
    bend: tuple,
) -> list[Surface]:
    """Create two rigid bones with round ends, whose joint gives way in the direction `bend`."""

    @cache
    def joint(t: float) -> np.ndarray:
        half_span = (tip(t) - root(t)) / 2
        outward = np.cross(half_span, np.cross(bend, half_span))
        deflection = np.sqrt(bone_length**2 - half_span @ half_span)
        return root(t) + half_span + deflection * outward / np.linalg.norm(outward)

    parts: list[Surface] = []
    for start, end in ((root, joint), (joint, tip)):
        bone = Cone.between(texture, start, end, end_radii=(radius, radius))
        parts += [bone, Ellipsoid(texture, end, bone.rotation, radii=Motion((radius,) * 3))]
    return parts


def _locate_cup(side: int, t: float) -> np.ndarray:
    """Return the center (3,) of the cup that starts on the left (-1) or on the right (1)."""
    angle = np.pi * _count_swaps(t)
    x, z = side * np.multiply(ORBIT_RADII, (np.cos(angle), np.sin(angle)))
    return np.array([x, -CUP_HEIGHT / 2, z])


def _count_swaps(t: float) -> float:
    """Return the number of swaps so far, including the finished share of the current one."""
    cycles, frame = divmod(t, CYCLE_FRAMES)
    return cycles + _ease(frame, GRIP_FRAME, RELEASE_FRAME)


def _measure_withdrawal(t: float) -> np.ndarray:
    """Return the offset (3,) of the hand from where it holds the cups."""
    frame = t % CYCLE_FRAMES
    share = 1 - _ease(frame, 0, GRIP_FRAME) + _ease(frame, RELEASE_FRAME, CYCLE_FRAMES)
    return share * np.array([0.45, -0.25, 0.1])


def _ease(t: float, start: float, stop: float) -> float:
    """Rise smoothly from 0 at the time `start` to 1 at `stop`."""
    share = min(max((t - start) / (stop - start), 0), 1)
    return share**2 * (3 - 2 * share)
