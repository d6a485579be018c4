"""The description of a synthetic scene, and building blocks that scenes share."""

from dataclasses import dataclass

import numpy as np

from scripts.synthetic import textures
from scripts.synthetic.lamps import Lamp
from scripts.synthetic.surfaces import Camera, Motion, Sheet, Surface

WALL_Z = 7.0
"""Distance from the origin to the back wall, in scene units."""
FLOOR_Y = 1.3
"""Distance from the origin down to the floor, in scene units."""
UPRIGHT = Motion()
HORIZONTAL = Motion((np.pi / 2, 0, 0))

CREAM = (0.95, 0.91, 0.82)
RED = (0.82, 0.2, 0.16)
NAVY = (0.1, 0.22, 0.42)
TEAL = (0.16, 0.55, 0.5)
GOLD = (0.95, 0.73, 0.24)
ORANGE = (0.9, 0.45, 0.15)
PLUM = (0.42, 0.16, 0.38)
SKY = (0.4, 0.68, 0.86)
WOOD = [(0.33, 0.2, 0.11), (0.62, 0.41, 0.25), (0.8, 0.6, 0.41)]
CLAY = [(0.45, 0.2, 0.14), (0.66, 0.36, 0.25), (0.77, 0.52, 0.4)]
ROCK = [(0.28, 0.33, 0.31), (0.56, 0.54, 0.47), (0.76, 0.72, 0.64)]


@dataclass(frozen=True)
class Scene:
    """Camera, surfaces and lighting of a synthetic clip.

    Attributes:
        camera: Pinhole camera.
        background: Surfaces with segmentation label 0.
        objects: Surfaces with segmentation labels 1, 2, and so on, unless `labels` is given.
        shading: Strength of the lighting, from 0 (flat colors) to 1 (diffuse with soft shadows).
        shutter: Exposure time in frames, which determines the motion blur.
        gain: RGB gain over time.
        labels: Segmentation label of each of `objects`, so that the parts of a body can share one.
        lamps: Lights that replace the default light. Their shadows fall only on `objects`.
        noise: Standard deviation of the sensor noise, in gray levels.
        fixed_noise: The same for the offsets of its pixels, which all frames share.
        gloss: Brightness of the highlights of the default light, which slide over curved surfaces.
        speed: Time that passes in the scene from one frame of a clip to the next.
    """

    camera: Camera
    background: tuple[Surface, ...]
    objects: tuple[Surface, ...]
    shading: float = 1.0
    shutter: float = 0.0
    gain: Motion = Motion((1.0, 1.0, 1.0))
    labels: tuple[int, ...] = ()
    lamps: tuple[Lamp, ...] = ()
    noise: float = 0.0
    fixed_noise: float = 0.0
    gloss: float = 0.0
    speed: float = 1.0

    @property
    def object_labels(self) -> tuple[int, ...]:
        """Segmentation label of each of `objects`."""
        return self.labels or tuple(range(1, len(self.objects) + 1))

    @property
    def surfaces(self) -> tuple[Surface, ...]:
        """All surfaces, background first."""
        return self.background + self.objects


def make_room(wall: textures.Texture, floor: textures.Texture) -> tuple[Surface, ...]:
    """Create a back wall and a floor with the given textures."""
    return (
        Sheet(wall, Motion((0, 0, WALL_Z)), UPRIGHT, repeats=0.3),
        Sheet(floor, Motion((0, FLOOR_Y, 0)), HORIZONTAL, repeats=0.4),
    )


def rectangle_outline(width: float, height: float) -> dict:
    """Return the `Sheet` keyword arguments of a rectangular outline."""
    return {
        "covers": lambda u: (np.abs(u) <= (width / 2, height / 2)).all(-1),
        "extent": float(np.hypot(width, height)) / 2,
    }


def star_outline(radius: float, points: int, depth: float) -> dict:
    """Return the `Sheet` keyword arguments of a star outline with `points` tips.

    `depth` is the amplitude of the indentations, as a fraction of the radius.
    """

    def covers(u: np.ndarray) -> np.ndarray:
        """Test which points lie inside the star-shaped outline."""
        angle = np.arctan2(u[:, 1], u[:, 0])
        return np.hypot(*u.T) <= radius * (1 - depth + depth * np.cos(points * angle))

    return {"covers": covers, "extent": radius}


def make_wave(amplitude: tuple, period: float, rng: np.random.Generator) -> tuple:
    """Return a `Motion` wave with a random phase and a period in frames."""
    return (amplitude, period, float(rng.uniform(0, 2 * np.pi)))
