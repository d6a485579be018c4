"""Scenes that are mostly plain, so that the images cannot tell the true motion from rest."""

import numpy as np

from scripts.synthetic import textures
from scripts.synthetic.scene import (
    CREAM,
    HORIZONTAL,
    NAVY,
    RED,
    ROCK,
    SKY,
    UPRIGHT,
    Scene,
    rectangle_outline,
)
from scripts.synthetic.surfaces import Camera, Motion, Sheet

__all__ = ["make_corridor_scene", "make_drone_scene", "make_horizon_scene", "make_mouse_scene"]

FAINT = 0.002
"""Contrast of a plain surface, which is half of the sensor's noise."""

SIDEWAYS = Motion((0, np.pi / 2, 0))
"""Rotation of a sheet that runs along the line of sight, as the wall of a corridor does."""


def make_drone_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a plain field with a few bushes, over which the camera flies and slowly turns."""
    field = Sheet(textures.plain(rng, (0.55, 0.6, 0.35), FAINT), Motion((0, 0, 8)), repeats=0.2)
    leaves = textures.noise(rng, [(0.05, 0.15, 0.05), (0.3, 0.45, 0.2)], roughness=1.0)
    bushes = [
        _make_ellipse(leaves, Motion((x, y, 7.95)), radii=(0.25, 0.25))
        for x, y in rng.uniform((-4, -4), (5, 3), (7, 2))
    ]
    camera = Camera(size, Motion(rate=(0.04, -0.06, 0)), Motion(rate=(0, 0, 0.004)))
    return Scene(camera, (field, *bushes), (), shading=0, noise=1.0)


def make_horizon_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a calm sea under a clear sky, with one island, in a pan along the level horizon."""
    sky = Sheet(textures.plain(rng, (0.6, 0.75, 0.95), FAINT), Motion((0, 0, 200)), repeats=0.01)
    sea = Sheet(textures.plain(rng, (0.15, 0.3, 0.45), FAINT), Motion((0, 2, 0)), HORIZONTAL, 0.1)
    cliffs = textures.stones(rng, ROCK)
    island = _make_ellipse(cliffs, Motion((10, 2, 40)), radii=(6, 4), repeats=0.06)
    camera = Camera(size, rotation=Motion(rate=(0, 0.008, 0)))
    return Scene(camera, (sky, sea, island), (), shading=0, noise=1.0)


def make_corridor_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a plain corridor with posters and a brick end, down which the camera reverses."""
    floor = Sheet(textures.plain(rng, (0.5, 0.5, 0.55), FAINT), Motion((0, 1, 0)), HORIZONTAL)
    ceiling = Sheet(textures.plain(rng, (0.95, 0.95, 0.9), FAINT), Motion((0, -1.2, 0)), HORIZONTAL)
    paint = textures.plain(rng, (0.8, 0.75, 0.65), FAINT)
    walls = [Sheet(paint, Motion((x, 0, 0)), SIDEWAYS) for x in (-1.1, 1.1)]
    ink = textures.blobs(rng, CREAM, [RED, NAVY, SKY], count=200)
    posters = [
        Sheet(ink, Motion((x, -0.2, z)), SIDEWAYS, 0.6, **rectangle_outline(0.9, 0.7))
        for x, z in ((-1.09, 2.2), (1.09, 2.8), (-1.09, 4.5), (1.09, 5))
    ]
    end = Sheet(textures.bricks(rng, ROCK, CREAM), Motion((0, 0, 9)), repeats=0.3)
    camera = Camera(size, Motion(rate=(0, 0, -0.07)), focal=0.7)
    return Scene(camera, (floor, ceiling, *walls, *posters, end), (), shading=0, noise=1.0)


def make_mouse_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a light gray mouse that runs over the white floor of an arena, seen from above."""
    bench = Sheet(textures.stones(rng, ROCK), Motion((0, 0, 8.1)), repeats=0.2)
    white = textures.plain(rng, (0.86, 0.86, 0.84), FAINT)
    floor = Sheet(white, Motion((0, 0, 8)), **rectangle_outline(6.8, 5))
    coat = textures.plain(rng, (0.68, 0.68, 0.66), 2 * FAINT)
    path = Motion((-1.5, 0, 7.95), rate=(0.1, 0.01, 0), waves=(((0, 0.3, 0), 30, 0),))
    mouse = _make_ellipse(coat, path, radii=(0.6, 0.3), rotation=Motion((0, 0, 0.6), (0, 0, -0.04)))
    return Scene(Camera(size), (bench, floor), (mouse,), shading=0, noise=1.0)


def _make_ellipse(
    texture: textures.Texture,
    position: Motion,
    radii: tuple[float, float],
    repeats: float = 0.3,
    rotation: Motion = UPRIGHT,
) -> Sheet:
    def covers(xy: np.ndarray) -> np.ndarray:
        return np.hypot(*(xy / radii).T) <= 1

    return Sheet(texture, position, rotation, repeats, covers, extent=max(radii))
