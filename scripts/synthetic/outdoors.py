"""Random scenes of animals outdoors and of repetitive patterns."""

import numpy as np

from scripts.synthetic import textures
from scripts.synthetic.random_scenes import (
    make_animal,
    make_wires,
    sample_texture,
    sample_waves,
)
from scripts.synthetic.scene import (
    CREAM,
    FLOOR_Y,
    HORIZONTAL,
    UPRIGHT,
    WALL_Z,
    Scene,
    make_room,
    make_wave,
    rectangle_outline,
)
from scripts.synthetic.surfaces import (
    Box,
    Camera,
    Ellipsoid,
    Motion,
    Ripple,
    Sheet,
    Surface,
)

__all__ = ["make_outdoor_scene", "make_pattern_scene"]

COAT_COLORS = [
    (0.35, 0.2, 0.12),
    (0.6, 0.42, 0.25),
    (0.12, 0.1, 0.1),
    (0.85, 0.82, 0.76),
    (0.5, 0.47, 0.44),
]

GRASS_COLORS = [(0.1, 0.16, 0.06), (0.25, 0.36, 0.12), (0.42, 0.5, 0.2), (0.6, 0.6, 0.35)]
SAND_COLORS = [(0.45, 0.37, 0.28), (0.6, 0.5, 0.38), (0.72, 0.64, 0.5)]


def make_outdoor_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a scene of an animal running over grass or sand, followed by a handheld camera.

    Bushes, rails and posts occlude the animal temporarily.
    """
    speed = float(np.exp(rng.uniform(np.log(0.015), np.log(0.16))))
    heading = rng.choice((0, np.pi)) + rng.uniform(-0.5, 0.5)
    velocity = speed * np.array([np.cos(heading), 0, np.sin(heading)])
    start = np.array([0, FLOOR_Y - rng.uniform(0.75, 1.0), rng.uniform(1.9, 3.5)])
    gait = float(np.clip(1.2 / speed, 9, 45) * rng.uniform(0.8, 1.3))
    bounce = ((0, rng.uniform(0.2, 0.8) * speed, 0), gait, rng.uniform(0, 6))
    position = Motion(tuple(start - 16 * velocity), tuple(velocity), (bounce,))
    coat = textures.fur(rng, COAT_COLORS[rng.integers(len(COAT_COLORS))], rng.uniform(0.03, 0.25))
    objects = make_animal(position, heading, gait, rng, coat)
    if rng.random() < 0.4:
        objects += _make_rider(position, heading, rng)
    objects += _make_scenery(rng)
    # The camera follows the animal with a mix of translation and panning, and lags slightly.
    follow_ratio = rng.uniform(0.8, 1.0)
    dolly_ratio = rng.uniform(0.2, 1.0) * follow_ratio
    pan_rate = (follow_ratio - dolly_ratio) * velocity[0] / start[2]
    shake = sample_waves(rng.uniform(0.01, 0.05), rng), sample_waves(rng.uniform(0.003, 0.02), rng)
    camera = Camera(
        size,
        Motion(tuple(-16 * dolly_ratio * velocity), tuple(dolly_ratio * velocity), shake[0]),
        Motion((-0.05, -16 * pan_rate, 0), (0, pan_rate, 0), shake[1]),
        focal=rng.uniform(0.9, 1.5),
    )
    ground = (
        textures.grass(rng, GRASS_COLORS)
        if rng.random() < 0.6
        else textures.noise(rng, SAND_COLORS, 0.9)
    )
    background = (
        Sheet(
            textures.noise(rng, GRASS_COLORS, rng.uniform(0.7, 1.3)),
            Motion((0, 0, WALL_Z)),
            UPRIGHT,
            repeats=0.3,
        ),
        Sheet(ground, Motion((0, FLOOR_Y, 0)), HORIZONTAL, repeats=rng.uniform(0.4, 1.2)),
    )
    light = make_wave((rng.uniform(0, 0.06),) * 3, rng.uniform(20, 80), rng)
    shutter = rng.uniform(0.2, 0.9) * (rng.random() < 0.7)
    return Scene(
        camera, background, tuple(objects), 1.0, shutter, Motion((1.0, 1.0, 1.0), waves=(light,))
    )


def _make_rider(position: Motion, heading: float, rng: np.random.Generator) -> list[Surface]:
    """Create the torso and head of a rider for an animal at `position`."""
    torso_start = np.array(position.start) - (0, rng.uniform(0.4, 0.5), 0)
    seat = Motion(tuple(torso_start), position.rate, position.waves)
    top = Motion(tuple(torso_start - (0, 0.33, 0)), position.rate, position.waves)
    body, lean = Motion((0.12, 0.24, 0.12)), Motion((0, -heading, rng.uniform(-0.4, 0.4)))
    return [
        Ellipsoid(sample_texture(rng), seat, lean, 1, radii=body),
        Ellipsoid(sample_texture(rng), top, lean, 1, radii=Motion((0.09, 0.11, 0.09))),
    ]


def _make_scenery(rng: np.random.Generator) -> list[Surface]:
    """Create swaying bushes, rails and tree trunks, some of them in front of the animal."""
    objects: list[Surface] = []
    for _ in range(rng.integers(2, 6)):
        width, bush_height = rng.uniform(0.5, 1.8), rng.uniform(0.4, 1.2)
        depth = rng.uniform(5, 6.5) if rng.random() < 0.8 else rng.uniform(1.2, 1.6)
        wave = (
            (0.015, 0.01),
            tuple(rng.uniform(3, 8, 2)),
            rng.uniform(0.1, 0.5),
            rng.uniform(0, 6),
        )
        position = Motion((rng.uniform(-5, 5), FLOOR_Y - bush_height / 2, depth))
        leaves = textures.noise(rng, GRASS_COLORS, rng.uniform(0.6, 1.1))
        objects.append(
            Sheet(
                leaves,
                position,
                UPRIGHT,
                0.7,
                ripple=Ripple((wave,)),
                **_bush_outline(width, bush_height, rng),
            )
        )
    for _ in range(rng.integers(0, 4)):
        half, depth = (
            rng.uniform(0.03, 0.25),
            rng.choice((rng.uniform(1.2, 1.6), rng.uniform(4.8, 6))),
        )
        bark = textures.noise(rng, SAND_COLORS, 1.0)
        objects.append(Box(bark, Motion((rng.uniform(-5, 5), 0, depth)), half_size=(half, 3, half)))
    if rng.random() < 0.4:
        rail = rectangle_outline(40, rng.uniform(0.04, 0.12))
        for height in rng.uniform(0.1, 1.1, rng.integers(1, 4)):
            position = Motion((0, height, rng.choice((1.4, 5.0))))
            objects.append(Sheet(textures.plain(rng, CREAM), position, UPRIGHT, **rail))
    return objects


def _bush_outline(width: float, height: float, rng: np.random.Generator) -> dict:
    """Return the `Sheet` keyword arguments of a ragged elliptical outline."""
    phase = rng.uniform(0, 6, 3)

    def covers(u: np.ndarray) -> np.ndarray:
        """Test which points lie inside an ellipse with a ragged outline."""
        angle = np.arctan2(u[:, 1] / height, u[:, 0] / width)
        ragged = sum(np.sin(k * angle + p) for k, p in zip((5, 11, 23), phase, strict=True))
        return np.hypot(2 * u[:, 0] / width, 2 * u[:, 1] / height) < 0.8 + 0.07 * ragged

    return {"covers": covers, "extent": float(np.hypot(width, height)) / 2}


def make_pattern_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a scene of repetitive and textureless surfaces, whose motion is often ambiguous."""

    def sample_pattern() -> textures.Texture:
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
        position = Motion(
            (rng.uniform(-1.6, 1.6), rng.uniform(-0.9, 0.7), rng.uniform(2.8, 6)),
            waves=sample_waves(rng.uniform(0, 0.6), rng),
        )
        rotation = Motion((0, rng.uniform(-0.5, 0.5), 0), (0, 0, 0.02 * rng.normal()))
        half = tuple(rng.uniform(0.1, 0.6, 3))
        objects.append(
            Box(
                sample_pattern() if rng.random() < 0.7 else sample_texture(rng),
                position,
                rotation,
                half_size=half,
            )
        )
    if rng.random() < 0.2:
        objects.append(make_wires(0.3, rng))
    swing = float(np.exp(rng.uniform(np.log(0.02), np.log(0.5))))
    camera = Camera(
        size,
        Motion(waves=sample_waves(0.1, rng)),
        Motion(waves=(make_wave((0.3 * swing, swing, 0), rng.uniform(15, 60), rng),)),
        focal=rng.uniform(0.8, 1.1),
    )
    shutter = rng.uniform(0.2, 0.8) * (rng.random() < 0.5)
    return Scene(
        camera, make_room(sample_pattern(), sample_pattern()), tuple(objects), 1.0, shutter
    )
