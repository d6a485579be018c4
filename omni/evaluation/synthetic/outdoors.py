"""Scenes as films show them: animals that run over grass, and patterns that repeat."""

import numpy as np

from omni.evaluation.synthetic import textures
from omni.evaluation.synthetic.random_scenes import any_cover, creature, wander, wires
from omni.evaluation.synthetic.scene import (
    CREAM,
    FLOOR,
    LYING,
    UPRIGHT,
    WALL,
    Scene,
    rectangle,
    room,
    sway,
)
from omni.evaluation.synthetic.surfaces import (
    Box,
    Camera,
    Ellipsoid,
    Motion,
    Ripple,
    Sheet,
    Surface,
)

__all__ = ["outdoors", "patterns"]

COATS = [
    (0.35, 0.2, 0.12),
    (0.6, 0.42, 0.25),
    (0.12, 0.1, 0.1),
    (0.85, 0.82, 0.76),
    (0.5, 0.47, 0.44),
]
"""Colours of animals."""

GREENS = [(0.1, 0.16, 0.06), (0.25, 0.36, 0.12), (0.42, 0.5, 0.2), (0.6, 0.6, 0.35)]
SANDS = [(0.45, 0.37, 0.28), (0.6, 0.5, 0.38), (0.72, 0.64, 0.5)]


def outdoors(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """An animal that walks or gallops over grass or sand, followed by a camera in a hand.

    Bushes, rails and posts stand behind it and before it, so that it is hidden for some time.
    """
    pace = float(np.exp(rng.uniform(np.log(0.015), np.log(0.16))))
    heading = rng.choice((0, np.pi)) + rng.uniform(-0.5, 0.5)
    ahead = pace * np.array([np.cos(heading), 0, np.sin(heading)])
    start = np.array([0, FLOOR - rng.uniform(0.75, 1.0), rng.uniform(1.9, 3.5)])
    gait = float(np.clip(1.2 / pace, 9, 45) * rng.uniform(0.8, 1.3))
    bounce = ((0, rng.uniform(0.2, 0.8) * pace, 0), gait, rng.uniform(0, 6))
    place = Motion(tuple(start - 16 * ahead), tuple(ahead), (bounce,))
    coat = textures.fur(rng, COATS[rng.integers(len(COATS))], rng.uniform(0.03, 0.25))
    objects = creature(place, heading, gait, rng, coat)
    if rng.random() < 0.4:
        objects += _rider(place, heading, rng)
    objects += _scenery(rng)
    # The camera travels with the animal, or turns after it, never quite.
    followed = rng.uniform(0.8, 1.0)
    travel = rng.uniform(0.2, 1.0) * followed
    turned = (followed - travel) * ahead[0] / start[2]
    hand = wander(rng.uniform(0.01, 0.05), rng), wander(rng.uniform(0.003, 0.02), rng)
    camera = Camera(
        size,
        Motion(tuple(-16 * travel * ahead), tuple(travel * ahead), hand[0]),
        Motion((-0.05, -16 * turned, 0), (0, turned, 0), hand[1]),
        focal=rng.uniform(0.9, 1.5),
    )
    ground = textures.grass(rng, GREENS) if rng.random() < 0.6 else textures.noise(rng, SANDS, 0.9)
    surroundings = (
        Sheet(
            textures.noise(rng, GREENS, rng.uniform(0.7, 1.3)),
            Motion((0, 0, WALL)),
            UPRIGHT,
            repeats=0.3,
        ),
        Sheet(ground, Motion((0, FLOOR, 0)), LYING, repeats=rng.uniform(0.4, 1.2)),
    )
    light = sway((rng.uniform(0, 0.06),) * 3, rng.uniform(20, 80), rng)
    shutter = rng.uniform(0.2, 0.9) * (rng.random() < 0.7)
    return Scene(
        camera, surroundings, tuple(objects), 1.0, shutter, Motion((1.0, 1.0, 1.0), waves=(light,))
    )


def _rider(place: Motion, heading: float, rng: np.random.Generator) -> list[Surface]:
    """Trunk and head of somebody who sits on the animal."""
    up = np.array(place.start) - (0, rng.uniform(0.4, 0.5), 0)
    seat = Motion(tuple(up), place.rate, place.waves)
    top = Motion(tuple(up - (0, 0.33, 0)), place.rate, place.waves)
    body, lean = Motion((0.12, 0.24, 0.12)), Motion((0, -heading, rng.uniform(-0.4, 0.4)))
    return [
        Ellipsoid(any_cover(rng), seat, lean, 1, radii=body),
        Ellipsoid(any_cover(rng), top, lean, 1, radii=Motion((0.09, 0.11, 0.09))),
    ]


def _scenery(rng: np.random.Generator) -> list[Surface]:
    """Bushes that stir in the wind, rails, and trunks, some of them before the animal."""
    objects: list[Surface] = []
    for _ in range(rng.integers(2, 6)):
        wide, high = rng.uniform(0.5, 1.8), rng.uniform(0.4, 1.2)
        deep = rng.uniform(5, 6.5) if rng.random() < 0.8 else rng.uniform(1.2, 1.6)
        stir = (
            (0.015, 0.01),
            tuple(rng.uniform(3, 8, 2)),
            rng.uniform(0.1, 0.5),
            rng.uniform(0, 6),
        )
        spot = Motion((rng.uniform(-5, 5), FLOOR - high / 2, deep))
        leaves = textures.noise(rng, GREENS, rng.uniform(0.6, 1.1))
        objects.append(
            Sheet(leaves, spot, UPRIGHT, 0.7, ripple=Ripple((stir,)), **_bush(wide, high, rng))
        )
    for _ in range(rng.integers(0, 4)):
        half, deep = (
            rng.uniform(0.03, 0.25),
            rng.choice((rng.uniform(1.2, 1.6), rng.uniform(4.8, 6))),
        )
        bark = textures.noise(rng, SANDS, 1.0)
        objects.append(Box(bark, Motion((rng.uniform(-5, 5), 0, deep)), half=(half, 3, half)))
    if rng.random() < 0.4:
        rail = rectangle(40, rng.uniform(0.04, 0.12))
        for height in rng.uniform(0.1, 1.1, rng.integers(1, 4)):
            spot = Motion((0, height, rng.choice((1.4, 5.0))))
            objects.append(Sheet(textures.plain(rng, CREAM), spot, UPRIGHT, **rail))
    return objects


def _bush(width: float, height: float, rng: np.random.Generator) -> dict:
    """A ragged outline: keyword arguments of a `Sheet`."""
    phase = rng.uniform(0, 6, 3)

    def covers(u: np.ndarray) -> np.ndarray:
        angle = np.arctan2(u[:, 1] / height, u[:, 0] / width)
        ragged = sum(np.sin(k * angle + p) for k, p in zip((5, 11, 23), phase, strict=True))
        return np.hypot(2 * u[:, 0] / width, 2 * u[:, 1] / height) < 0.8 + 0.07 * ragged

    return {"covers": covers, "extent": float(np.hypot(width, height)) / 2}


def patterns(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Walls and boxes whose texture repeats or is missing, past which a camera swings.

    Much of the motion cannot be known from the pictures.
    """

    def cover() -> textures.Texture:
        light = rng.uniform(0.4, 0.95, 3)
        colors = [tuple(light), tuple(light * rng.uniform(0.2, 0.8))]
        kind = rng.integers(4)
        if kind == 0:
            return textures.plain(rng, colors[0])
        if kind == 1:
            return textures.stripes(rng, colors, int(rng.integers(4, 16)))
        return textures.checks(rng, colors, 2 * int(rng.integers(3, 12)))

    objects: list[Surface] = []
    for _ in range(rng.integers(2, 6)):
        place = Motion(
            (rng.uniform(-1.6, 1.6), rng.uniform(-0.9, 0.7), rng.uniform(2.8, 6)),
            waves=wander(rng.uniform(0, 0.6), rng),
        )
        turn = Motion((0, rng.uniform(-0.5, 0.5), 0), (0, 0, 0.02 * rng.normal()))
        half = tuple(rng.uniform(0.1, 0.6, 3))
        objects.append(
            Box(cover() if rng.random() < 0.7 else any_cover(rng), place, turn, half=half)
        )
    if rng.random() < 0.2:
        objects.append(wires(0.3, rng))
    swing = float(np.exp(rng.uniform(np.log(0.02), np.log(0.5))))
    camera = Camera(
        size,
        Motion(waves=wander(0.1, rng)),
        Motion(waves=(sway((0.3 * swing, swing, 0), rng.uniform(15, 60), rng),)),
        focal=rng.uniform(0.8, 1.1),
    )
    shutter = rng.uniform(0.2, 0.8) * (rng.random() < 0.5)
    return Scene(camera, room(cover(), cover()), tuple(objects), 1.0, shutter)
