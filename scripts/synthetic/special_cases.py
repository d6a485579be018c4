"""Scenes that one mechanism of the method exists for, on which `benchmarks.mechanisms` tries it.

The camera looks straight at the ground, as in `subtle_motion`, whose units apply.
"""

from dataclasses import replace

import numpy as np

from scripts.synthetic import textures
from scripts.synthetic.scene import CREAM, NAVY, RED, SKY, Scene, rectangle_outline
from scripts.synthetic.subtle_motion import DEPTH, GAP, place_on_ground
from scripts.synthetic.surfaces import Camera, Motion, Sheet, Trajectory

__all__ = ["make_cartoon_scene", "make_night_scene", "make_post_scene", "make_tap_scene"]

TAP_FRAME = 4
"""The only frame in which the tapped disk is displaced."""


def make_tap_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a textured disk that jumps by 10 pixels in one frame, and returns in the next."""

    def locate(t: float) -> np.ndarray:
        return np.array([0.25 * max(0, 1 - abs(t - TAP_FRAME)), 0, DEPTH])

    return place_on_ground(size, rng, _make_disk(rng, locate, radius=0.7))


def make_post_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a small disk that passes behind a wide post, at 7 pixels per frame."""
    disk = _make_disk(rng, Motion((-1.1, 0, DEPTH), rate=(0.175, 0, 0)), radius=0.3)
    paint = textures.noise(rng, [NAVY, SKY], roughness=1.0)
    post = Sheet(paint, Motion((0.1, 0, DEPTH - GAP)), **rectangle_outline(0.8, 4))
    scene = place_on_ground(size, rng, disk)
    return replace(scene, background=(*scene.background, post))


def make_cartoon_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a gray T that slides and turns over a green one on white, as in a robot simulator."""

    def is_on_tee(xy: np.ndarray) -> np.ndarray:
        x, y = xy.T
        on_bar = (np.abs(x) < 0.75) & (np.abs(y + 0.4) < 0.2)
        on_stem = (np.abs(x) < 0.2) & (y > -0.4) & (y < 0.9)
        return on_bar | on_stem

    def make_tee(color: tuple, position: Motion, rotation: Motion) -> Sheet:
        paint = textures.plain(rng, color, contrast=0)
        return Sheet(paint, position, rotation, covers=is_on_tee, extent=1.0)

    ground = Sheet(textures.plain(rng, (1, 1, 1), contrast=0), Motion((0, 0, DEPTH + 2 * GAP)))
    goal = make_tee((0.56, 0.93, 0.56), Motion((0.2, 0, DEPTH + GAP)), Motion((0, 0, 0.8)))
    slide = Motion((-0.6, -0.2, DEPTH), rate=(0.08, 0.03, 0))
    tee = make_tee((0.47, 0.53, 0.6), slide, Motion(rate=(0, 0, 0.06)))
    return Scene(Camera(size), (ground, goal), (tee,), shading=0)


def make_night_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a dark, soft wall that pans by 2 pixels per frame, and that a sensor pattern hides."""
    paint = textures.noise(rng, [(0.03, 0.03, 0.03), (0.1, 0.1, 0.09)], roughness=2.2)
    wall = Sheet(paint, Motion((0, 0, DEPTH), rate=(-0.05, 0, 0)), repeats=0.25)
    return Scene(Camera(size), (), (wall,), shading=0, noise=1.5, fixed_noise=1.5)


def _make_disk(rng: np.random.Generator, position: Trajectory, radius: float) -> Sheet:
    return Sheet(
        textures.noise(rng, [RED, CREAM], roughness=1.0),
        position,
        repeats=0.3,
        covers=lambda xy: np.hypot(*xy.T) <= radius,
        extent=radius,
    )
