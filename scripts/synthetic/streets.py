"""Streets through which a subject passes with its shadow, for measuring its removal.

The subject has the label 1, so `SyntheticClip.without(1)` renders the exact background.
"""

from collections.abc import Callable
from functools import partial

import numpy as np

from scripts.synthetic import textures
from scripts.synthetic.lamps import Lamp
from scripts.synthetic.scene import (
    CLAY,
    CREAM,
    FLOOR_Y,
    GOLD,
    HORIZONTAL,
    NAVY,
    PLUM,
    RED,
    ROCK,
    TEAL,
    UPRIGHT,
    WOOD,
    Scene,
    make_wave,
)
from scripts.synthetic.surfaces import Box, Camera, Cone, Joint, Motion, Sheet, Surface

__all__ = ["NUM_FRAMES", "STREETS"]

NUM_FRAMES = 24
"""Length of a clip. The subject is in front of the camera in the middle."""

ASPHALT = [(0.42, 0.42, 0.44), (0.52, 0.52, 0.52), (0.6, 0.59, 0.57)]
GRASS = [(0.15, 0.25, 0.08), (0.3, 0.42, 0.14), (0.5, 0.56, 0.26)]
IRON = (0.1, 0.11, 0.13)

Size = tuple[int, int]


def _make_railings(size: Size, rng: np.random.Generator) -> Scene:
    """Drive along with a car, past a curb and railings that slide over a wall."""
    street = [
        _make_ground(textures.noise(rng, ASPHALT, 0.9)),
        *_make_curb(rng, 5.6),
        _make_bars(textures.plain(rng, IRON), 6.2, 0.23, 0.04, 1.1),
    ]
    wall = _make_wall(textures.bricks(rng, CLAY, CREAM), 8.5)
    camera = _make_camera(size, rng, dolly=0.05, pan=0.008)
    return _assemble(
        camera, wall, street, _make_car(rng, 0.11, 4.6), Lamp((0.5, -1, 0.35), 1.5, 0.02)
    )


def _make_park(size: Size, rng: np.random.Generator) -> Scene:
    """Follow a walker among trunks by hand, while the exposure changes."""
    bark = textures.noise(rng, WOOD, 1.0)
    places = (-1.6, 5.6), (-0.3, 6.8), (0.9, 5.2), (2.1, 7.4), (0.35, 3.0)
    trunks = [Box(bark, Motion((x, 0, z)), half_size=(0.09, 3, 0.09)) for x, z in places]
    street = [_make_ground(textures.grass(rng, GRASS)), *trunks]
    wall = _make_wall(textures.noise(rng, GRASS, 1.1), 9.0)
    camera = _make_camera(size, rng, dolly=0.03, pan=0.004, shake=2.0)
    lamp = Lamp((-0.9, -1, -0.1), 1.2, 0.05)
    return _assemble(camera, wall, street, _make_walker(rng, 0.06, 4.2), lamp, drift=0.1)


def _make_alley(size: Size, rng: np.random.Generator) -> Scene:
    """Move toward a walker, who crosses in front of crates."""
    street = [_make_ground(textures.stones(rng, ROCK)), *_make_crates(rng, 5)]
    wall = _make_wall(textures.plaster(rng, [CREAM, GOLD]), 9.0)
    camera = _make_camera(size, rng, advance=0.045)
    lamp = Lamp((0.8, -1, -0.3), 1.0, 0.12)
    return _assemble(camera, wall, street, _make_walker(rng, -0.07, 4.4), lamp)


def _make_fence(size: Size, rng: np.random.Generator) -> Scene:
    """Drive the other way along a white fence, with a wall of planks far behind it."""
    street = [
        _make_ground(textures.noise(rng, ASPHALT, 1.1)),
        *_make_curb(rng, 5.3),
        _make_bars(textures.plain(rng, CREAM), 5.8, 0.31, 0.07, 0.95),
    ]
    wall = _make_wall(textures.planks(rng, WOOD), 9.5)
    camera = _make_camera(size, rng, dolly=-0.07, pan=-0.002, shake=1.5)
    lamp = Lamp((-0.4, -1, 0.5), 1.7, 0.02)
    return _assemble(camera, wall, street, _make_car(rng, -0.13, 4.3), lamp, drift=0.04)


def _make_square(size: Size, rng: np.random.Generator) -> Scene:
    """Pan after a car from a tripod, without parallax, while the exposure changes."""
    street = [_make_ground(textures.stones(rng, ROCK, 200)), *_make_crates(rng, 3)]
    wall = _make_wall(textures.blobs(rng, CREAM, [RED, NAVY, TEAL, GOLD]), 8.0)
    camera = _make_camera(size, rng, pan=0.02, shake=0.3)
    lamp = Lamp((0.7, -1, 0.2), 1.1, 0.06)
    return _assemble(camera, wall, street, _make_car(rng, 0.12, 5.0), lamp, drift=0.12)


def _make_yard(size: Size, rng: np.random.Generator) -> Scene:
    """Circle against the direction of a walker, past crates and a gate."""
    street = [
        _make_ground(textures.planks(rng, WOOD, 8)),
        *_make_crates(rng, 4),
        _make_bars(textures.noise(rng, CLAY), 5.2, 0.55, 0.1, 1.5),
    ]
    wall = _make_wall(textures.stones(rng, ROCK), 8.5)
    camera = _make_camera(size, rng, dolly=-0.04, pan=0.012, advance=-0.01)
    lamp = Lamp((-0.7, -1, 0.25), 1.3, 0.03)
    return _assemble(camera, wall, street, _make_walker(rng, 0.05, 4.0), lamp)


STREETS: dict[str, Callable[[Size, np.random.Generator], Scene]] = {
    "railings": _make_railings,
    "park": _make_park,
    "alley": _make_alley,
    "fence": _make_fence,
    "square": _make_square,
    "yard": _make_yard,
}
"""The scenes by name. Removal was tuned on the first three, and adjusted on `fence` and `yard`."""


def _assemble(
    camera: Camera,
    wall: Surface,
    street: list[Surface],
    subject: list[Surface],
    sun: Lamp,
    drift: float = 0.0,
) -> Scene:
    """Light a scene. The exposure changes by the fraction `drift` either way."""
    level = 1 / (0.45 + 0.75 * sun.brightness)
    gain = Motion((level,) * 3, waves=((level * drift * np.array([1, 0.9, 0.7]), 40, -1.9),))
    # Shadows fall only on `objects`.
    labels = (0,) * len(street) + (1,) * len(subject)
    sky = Lamp((0.1, -0.2, -1), 0.5 * sun.brightness, 50.0)
    return Scene(camera, (wall,), (*street, *subject), gain=gain, labels=labels, lamps=(sun, sky))


def _make_camera(
    size: Size,
    rng: np.random.Generator,
    dolly: float = 0.0,
    pan: float = 0.0,
    advance: float = 0.0,
    shake: float = 1.0,
) -> Camera:
    """Create a camera that moves to the right and forward, and turns right, by these rates."""
    middle = NUM_FRAMES / 2
    sway = [make_wave(tuple(0.01 * shake * rng.normal(size=3)), p, rng) for p in (11, 19)]
    tremor = [make_wave(tuple(0.002 * shake * rng.normal(size=3)), p, rng) for p in (5, 13)]
    return Camera(
        size,
        Motion((-middle * dolly, 0, -middle * advance), (dolly, 0, advance), tuple(sway)),
        Motion((-0.14, -middle * pan, 0), (0, pan, 0), tuple(tremor)),
    )


def _make_ground(texture: textures.Texture) -> Surface:
    return Sheet(texture, Motion((0, FLOOR_Y, 0)), HORIZONTAL, repeats=0.35)


def _make_wall(texture: textures.Texture, depth: float) -> Surface:
    return Sheet(texture, Motion((0, 0, depth)), UPRIGHT, repeats=0.3)


def _make_curb(rng: np.random.Generator, depth: float) -> list[Surface]:
    """Create a pavement that begins at a depth."""
    slabs = textures.bricks(rng, ROCK, IRON, 4)
    return [Box(slabs, Motion((0, FLOOR_Y, depth + 2)), repeats=0.4, half_size=(20, 0.1, 2))]


def _make_bars(
    texture: textures.Texture, depth: float, spacing: float, width: float, height: float
) -> Surface:
    """Create railings: vertical bars, and a rail along their top."""

    def covers(u: np.ndarray) -> np.ndarray:
        x, y = u.T
        return (y > -height) & ((x % spacing < width) | (y < 1.3 * width - height))

    return Sheet(texture, Motion((0, FLOOR_Y, depth)), UPRIGHT, covers=covers)


def _make_crates(rng: np.random.Generator, count: int) -> list[Surface]:
    """Create boxes in a row between the subject and the wall."""
    crates: list[Surface] = []
    for x in np.linspace(-2.2, 2.2, count):
        half = rng.uniform(0.25, 0.5)
        position = Motion((x + rng.uniform(-0.3, 0.3), FLOOR_Y - half, rng.uniform(6, 7.5)))
        paint = textures.blobs(rng, WOOD[1], [RED, TEAL, CREAM], 25)
        turn = Motion((0, rng.uniform(-0.6, 0.6), 0))
        crates.append(Box(paint, position, turn, 0.6, half_size=(half,) * 3))
    return crates


def _make_car(rng: np.random.Generator, speed: float, depth: float) -> list[Surface]:
    """Create a body, a cabin and wheels that drive to the right by `speed` per frame."""

    def locate(x: float, height: float, z: float = 0.0) -> Motion:
        return Motion((x - speed * NUM_FRAMES / 2, FLOOR_Y - height, depth + z), (speed, 0, 0))

    paint, rubber = textures.noise(rng, [NAVY, TEAL, CREAM], 2.0), textures.plain(rng, IRON)
    parts: list[Surface] = [
        Cone.between(paint, locate(-0.75, 0.4), locate(0.75, 0.4), (0.27, 0.22)),
        Cone.between(paint, locate(-0.5, 0.7), locate(0.25, 0.7), (0.22, 0.2)),
    ]
    for x in (-0.45, 0.45):
        parts.append(
            Cone.between(rubber, locate(x, 0.17, -0.3), locate(x, 0.17, 0.3), (0.17, 0.17))
        )
    return parts


def _make_walker(rng: np.random.Generator, speed: float, depth: float) -> list[Surface]:
    """Create a figure with swinging limbs that walks to the right by `speed` per frame."""

    def locate(height: float) -> Motion:
        return Motion((-speed * NUM_FRAMES / 2, FLOOR_Y - height, depth), (speed, 0, 0))

    limb = partial(Cone.between, textures.noise(rng, [PLUM, RED, GOLD], 1.6))
    parts: list[Surface] = [
        limb(locate(0.7), locate(1.3), (0.19, 0.22)),
        limb(locate(1.3), locate(1.55), (0.1, 0.12)),
    ]
    for height, length, radius in (0.72, 0.72, 0.09), (1.25, 0.55, 0.055):
        for phase in (0, np.pi):
            swing = Motion(waves=(((0, 0, 0.4), 22, phase),))
            end = Joint(locate(height), swing, (0, length, 0.12 * np.cos(phase)))
            parts.append(limb(locate(height), end, (radius, 0.7 * radius)))
    return parts
