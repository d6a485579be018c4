"""Scenes whose layout and motion are randomized by the seed."""

from dataclasses import replace

import numpy as np

from scripts.synthetic import textures
from scripts.synthetic.scene import (
    CREAM,
    FLOOR_Y,
    GOLD,
    NAVY,
    ORANGE,
    PLUM,
    RED,
    SKY,
    TEAL,
    UPRIGHT,
    WALL_Z,
    Scene,
    make_room,
    make_wave,
    rectangle_outline,
    star_outline,
)
from scripts.synthetic.surfaces import (
    Box,
    Camera,
    Ellipsoid,
    Joint,
    Motion,
    Ripple,
    Sheet,
    Surface,
)

__all__ = [
    "make_animal",
    "make_delayed_motion_scene",
    "make_desk_scene",
    "make_mixed_scene",
    "make_tripod_scene",
    "make_walk_scene",
    "make_wheel_scene",
    "make_wires",
    "sample_texture",
    "sample_waves",
]


def sample_texture(rng: np.random.Generator) -> textures.Texture:
    """Sample a texture of a random type with a random palette."""
    if rng.random() < 0.5:
        colors = [CREAM, RED, NAVY, TEAL, GOLD, ORANGE, PLUM, SKY]
        palette = [colors[i] for i in rng.permutation(len(colors))[: rng.integers(2, 5)]]
    else:
        base = rng.uniform(0.1, 0.9, 3)
        palette = [
            tuple(np.clip(base + rng.normal(size=3) * rng.uniform(0.05, 0.3), 0.02, 0.98))
            for _ in range(rng.integers(2, 5))
        ]
    kinds = (
        lambda: textures.noise(rng, palette, rng.uniform(1.0, 1.8)),
        lambda: textures.blobs(rng, palette[0], palette[1:], int(rng.integers(20, 100))),
        lambda: textures.stones(rng, palette, int(rng.integers(20, 60))),
        lambda: textures.stripes(rng, palette, int(rng.integers(1, 4))),
        lambda: textures.planks(rng, palette, int(rng.integers(3, 7))),
        lambda: textures.plaster(rng, palette),
        lambda: textures.plain(rng, palette[0]),
    )
    return kinds[rng.choice(len(kinds), p=(0.25, 0.18, 0.18, 0.1, 0.1, 0.12, 0.07))]()


def sample_waves(amplitude: float, rng: np.random.Generator) -> tuple:
    """Sample a slow and a fast `Motion` wave in random, mostly horizontal directions."""
    return tuple(
        make_wave(tuple(amplitude * rng.normal(size=3) * scale * (1, 0.7, 0.3)), period, rng)
        for scale, period in ((1.0, rng.uniform(18, 60)), (0.3, rng.uniform(5, 18)))
    )


def _sample_rotation(rate: float, rng: np.random.Generator) -> Motion:
    return Motion(tuple(rng.uniform(-1, 1, 3)), tuple(rate * rng.normal(size=3)))


def _sample_object(speed: float, rng: np.random.Generator) -> Surface:
    """Sample a moving box, ellipsoid or rippling sheet."""
    texture, radius = sample_texture(rng), float(np.exp(rng.uniform(np.log(0.1), np.log(0.7))))
    position = Motion(
        (rng.uniform(-1.6, 1.6), rng.uniform(-0.9, 0.7), rng.uniform(2.8, 6)),
        waves=sample_waves(speed * rng.uniform(0.3, 1.6), rng),
    )
    spin, kind = _sample_rotation(0.08 * speed, rng), rng.integers(3)
    if kind == 0:
        return Box(texture, position, spin, half_size=tuple(radius * rng.uniform(0.4, 1.2, 3)))
    if kind == 1:
        radii = Motion(tuple(radius * rng.uniform(0.7, 1.2, 3)))
        return Ellipsoid(texture, position, spin, 1, radii=radii)
    wave_vector = rng.uniform(-2, 2, 2) / radius
    amplitude = 0.5 / np.linalg.norm(wave_vector) / np.sqrt(2) * rng.uniform(0.1, 1)
    facing = Motion((*rng.uniform(-0.4, 0.4, 2), rng.uniform(-1, 1)), (0, 0, 0.03 * speed))
    wave = ((amplitude, amplitude), tuple(wave_vector), rng.uniform(0.1, 0.4), rng.uniform(0, 6))
    outline = rectangle_outline(*(radius * rng.uniform(1, 3, 2)))
    return Sheet(texture, position, facing, ripple=Ripple((wave,)), **outline)


def make_wires(speed: float, rng: np.random.Generator) -> Surface:
    """Create thin bars or a mesh close to the camera."""
    spacing, width = rng.uniform(0.15, 0.5, 2), rng.uniform(0.006, 0.035, 2)
    crossed = rng.random() < 0.5

    def covers(u: np.ndarray) -> np.ndarray:
        on_wire = np.abs(u % spacing - spacing / 2) < width
        return on_wire[:, 0] | (crossed & on_wire[:, 1])

    texture = sample_texture(rng)
    position = Motion((0, 0, rng.uniform(1.8, 3.2)), waves=sample_waves(0.1 * speed, rng))
    facing = (
        _sample_rotation(0, rng) if rng.random() < 0.5 else Motion((0, 0.1, rng.uniform(0, 1.5)))
    )
    return Sheet(texture, position, facing, covers=covers)


def make_mixed_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a scene with random objects, thin occluders, camera motion, blur and flicker."""
    speed = float(np.exp(rng.uniform(np.log(0.15), np.log(1.6))))
    objects = [_sample_object(speed, rng) for _ in range(rng.integers(3, 9))]
    if rng.random() < 0.45:
        objects.append(make_wires(speed, rng))
    camera = Camera(
        size,
        Motion((0, 0, 0), waves=sample_waves(0.3 * speed, rng)),
        Motion((0, 0, 0), waves=sample_waves(0.03 * speed, rng)),
        focal=rng.uniform(0.8, 1.1),
    )
    shutter = rng.uniform(0.2, 0.8) * (rng.random() < 0.5)
    flicker = 0.08 * rng.random() * (rng.random() < 0.5)
    background = make_room(sample_texture(rng), sample_texture(rng))
    gain = Motion((1.0, 1.0, 1.0), waves=(make_wave((flicker,) * 3, rng.uniform(5, 20), rng),))
    return Scene(camera, background, tuple(objects), 1.0, shutter, gain)


def make_tripod_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a mixed scene with a static camera."""
    return replace(make_mixed_scene(size, rng), camera=Camera(size, focal=rng.uniform(0.8, 1.1)))


def make_wheel_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a scene with disks, blades and plates that rotate by up to 30 degrees per frame."""
    scene, spinners = make_mixed_scene(size, rng), []
    for _ in range(rng.integers(2, 5)):
        radius = float(np.exp(rng.uniform(np.log(0.25), np.log(1.0))))
        shapes = (
            {"covers": lambda u, r=radius: (u**2).sum(-1) < r**2, "extent": radius},
            star_outline(radius, int(rng.integers(2, 7)), rng.uniform(0.1, 0.4)),
            rectangle_outline(2 * radius * rng.uniform(0.2, 0.6), 2 * radius),
        )
        position = Motion(
            (rng.uniform(-1.6, 1.6), rng.uniform(-0.9, 0.7), rng.uniform(3, 6)),
            waves=sample_waves(0.3 * rng.random(), rng),
        )
        rate = rng.choice((-1, 1)) * np.exp(rng.uniform(np.log(0.03), np.log(0.5)))
        rotation = Motion((*rng.uniform(-0.2, 0.2, 2), 0), (0, 0, rate))
        if rng.random() < 0.25:
            rotation = Motion(
                waves=(make_wave((0, 0, rng.uniform(0.3, 1)), rng.uniform(12, 40), rng),)
            )
        spinners.append(
            Sheet(sample_texture(rng), position, rotation, 1.2, **shapes[rng.integers(3)])
        )
    return replace(scene, objects=(*scene.objects[:3], *spinners))


def make_delayed_motion_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a scene with a static camera, in which most objects start moving after a delay."""
    scene, objects = make_tripod_scene(size, rng), list[Surface]()
    for surface in scene.objects[:4]:
        drift = tuple(rng.normal(size=3) * (0.02, 0.01, 0.01))
        delay = rng.uniform(5, 100)
        if isinstance(surface.position, Motion):
            surface = replace(surface, position=replace(surface.position, rate=drift, delay=delay))
        objects.append(replace(surface, rotation=replace(surface.rotation, delay=delay)))
    for number in range(rng.integers(1, 4)):
        heading, speed = rng.uniform(0, 2 * np.pi), rng.uniform(0.005, 0.05)
        start = (rng.uniform(-1.2, 1.2), rng.uniform(-0.6, 0.6), rng.uniform(3, 6))
        velocity = (speed * np.cos(heading), 0.3 * speed * rng.normal(), speed * np.sin(heading))
        position = Motion(start, velocity, delay=rng.uniform(5, 100) * bool(number))
        objects += make_animal(position, heading, rng.uniform(6, 30), rng)
    return replace(scene, objects=tuple(objects))


def make_animal(
    position: Motion,
    heading: float,
    period: float,
    rng: np.random.Generator,
    texture: textures.Texture | None = None,
) -> list[Surface]:
    """Create the body parts of a walking four-legged animal.

    Args:
        position: Trajectory of the trunk. Its delay also applies to the limbs.
        heading: Direction about the vertical axis in radians; 0 faces right.
        period: Gait period in frames.
        rng: Random generator for the proportions.
        texture: Coat texture, or None for a random one.
    """
    texture = texture or sample_texture(rng)
    length, height = rng.uniform(0.35, 0.6), rng.uniform(0.14, 0.24)
    thickness, thigh, shank = rng.uniform(0.03, 0.07), rng.uniform(0.25, 0.4), rng.uniform(0.2, 0.4)
    across = np.array([-np.sin(heading), 0, np.cos(heading)])
    body, swing = Motion((0, -heading, 0)), rng.uniform(0.25, 0.7)

    def make_limb(base: Motion | Joint, rotation: Motion, length: float, width: float) -> tuple:
        """Create an ellipsoid that extends from `base` along y, and the joint at its end."""
        radii = Motion((width, 0.5 * length + 0.5 * width, width))
        middle = Joint(base, rotation, (0, 0.5 * length, 0))
        return Ellipsoid(texture, middle, rotation, 1, radii=radii), Joint(
            base, rotation, (0, length, 0)
        )

    def make_hinge(mean_angle: float, amplitude: float, phase: float) -> Motion:
        waves = ((tuple(amplitude * across), period, phase),)
        return Motion(tuple(mean_angle * across), waves=waves, delay=position.delay)

    trunk = Ellipsoid(texture, position, body, 1, radii=Motion((length, height, 0.7 * height)))
    neck = Joint(position, body, (0.9 * length, -0.3 * height, 0))
    nod = make_hinge(rng.uniform(-2.6, -1.8), 0.2 * rng.random(), rng.uniform(0, 6))
    nape, head = make_limb(neck, nod, rng.uniform(0.15, 0.4), 0.5 * height)
    face = make_hinge(rng.uniform(-1.4, -0.6), 0.1, 0)
    wag = make_hinge(rng.uniform(0.5, 1.3), rng.uniform(0.1, 0.6), rng.uniform(0, 6))
    tail = Joint(position, body, (-0.95 * length, -0.2 * height, 0))
    parts = [trunk, nape, make_limb(head, face, 0.25, 0.4 * height)[0]]
    parts.append(make_limb(tail, wag, rng.uniform(0.2, 0.5), 0.4 * thickness)[0])
    gait = rng.uniform(0, 6)
    for leg, (along, side) in enumerate([(0.75, 1), (0.75, -1), (-0.75, 1), (-0.75, -1)]):
        hip = Joint(position, body, (along * length, 0.5 * height, 0.5 * side * height))
        phase = gait + np.pi * (leg in (1, 2)) + rng.uniform(-0.5, 0.5)
        upper, knee = make_limb(hip, make_hinge(0, swing, phase), thigh, 1.3 * thickness)
        lower, _ = make_limb(knee, make_hinge(0.2, swing, phase - 1), shank, thickness)
        parts += [upper, lower]
    return parts


def make_walk_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a scene in which the camera follows walking animals."""
    speed = float(np.exp(rng.uniform(np.log(0.01), np.log(0.12))))
    objects = []
    for _ in range(rng.integers(1, 3)):
        heading = rng.choice((0, np.pi)) + rng.uniform(-0.7, 0.7)
        start = (rng.uniform(-0.5, 0.5), FLOOR_Y - rng.uniform(0.7, 1.1), rng.uniform(2.4, 4.5))
        velocity = speed * np.array([np.cos(heading), 0, np.sin(heading)])
        bob = ((0, 0.3 * speed, 0), rng.uniform(5, 15), rng.uniform(0, 6))
        position = Motion(tuple(start - 15 * velocity), tuple(velocity), (bob,))
        objects += make_animal(position, heading, rng.uniform(9, 40), rng)
    camera_velocity = 0.9 * rng.random() * velocity
    objects += [_sample_object(0.3, rng) for _ in range(rng.integers(0, 3))]
    if rng.random() < 0.3:
        objects.append(make_wires(0.3, rng))
    camera = Camera(
        size,
        Motion(tuple(-15 * camera_velocity), tuple(camera_velocity), sample_waves(0.1, rng)),
        Motion((-0.05, 0, 0), waves=sample_waves(0.02, rng)),
        focal=rng.uniform(0.8, 1.3),
    )
    shutter = rng.uniform(0.2, 0.6) * (rng.random() < 0.5)
    background = make_room(sample_texture(rng), sample_texture(rng))
    return Scene(camera, background, tuple(objects), 1.0, shutter)


def make_desk_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a static scene of a cluttered desk with a handheld camera."""
    top, near, far = rng.uniform(0.4, 0.9), rng.uniform(1.5, 2.2), rng.uniform(4, 6)
    half = (rng.uniform(1.2, 2.2), 0.05, 0.5 * (far - near))
    tabletop = Box(
        sample_texture(rng), Motion((0, top + 0.05, 0.5 * (near + far))), UPRIGHT, half_size=half
    )
    objects: list[Surface] = [tabletop]
    for _ in range(rng.integers(8, 18)):
        texture, radius = sample_texture(rng), float(np.exp(rng.uniform(np.log(0.1), np.log(0.6))))
        radii = radius * rng.uniform(0.3, 1, 3)
        x, z = rng.uniform(-0.9, 0.9) * half[0], rng.uniform(near + radii[2], far - radii[2])
        position, rotation = Motion((x, top - radii[1], z)), Motion((0, rng.uniform(0, 3), 0))
        if rng.random() < 0.6:
            objects.append(Box(texture, position, rotation, 1.5, half_size=tuple(radii)))
        else:
            objects.append(Ellipsoid(texture, position, rotation, 1, radii=Motion(tuple(radii))))
    for _ in range(rng.integers(1, 5)):
        position = Motion((rng.uniform(-3, 3), rng.uniform(-2, 0), WALL_Z - 0.2))
        objects.append(
            Box(sample_texture(rng), position, UPRIGHT, half_size=(*rng.uniform(0.2, 0.9, 2), 0.2))
        )
    shift_amplitude, pan_amplitude = rng.uniform(0.1, 0.45), rng.uniform(0.05, 0.25)
    shift_period, pan_period = rng.uniform(50, 160), rng.uniform(40, 140)
    tremble = make_wave(
        tuple(rng.uniform(0.001, 0.006) * rng.normal(size=3)), rng.uniform(4, 12), rng
    )
    camera = Camera(
        size,
        Motion(
            (0, -0.3, 0),
            waves=(make_wave(tuple(shift_amplitude * rng.normal(size=3)), shift_period, rng),),
        ),
        Motion(
            (-0.25, 0, 0),
            waves=(make_wave(tuple(pan_amplitude * rng.normal(size=3)), pan_period, rng), tremble),
        ),
        focal=rng.uniform(0.8, 1.1),
    )
    shutter = rng.uniform(0.1, 0.5) * (rng.random() < 0.5)
    drift = make_wave(tuple(0.04 * rng.normal(size=3)), rng.uniform(30, 120), rng)
    gain = Motion((1.0, 1.0, 1.0), waves=(drift,))
    background = make_room(sample_texture(rng), sample_texture(rng))
    return Scene(camera, background, tuple(objects), 1.0, shutter, gain)
