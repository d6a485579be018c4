"""Sample the scenes of the training clips.

A scene's layout, camera, textures, light and blur are drawn independently. Otherwise, the model
would recognize a kind of clip by an incidental trait, instead of learning what makes a track wrong.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, partial

import cv2
import numpy as np

from scripts.synthetic import textures
from scripts.synthetic.lamps import Lamp
from scripts.synthetic.outdoors import make_outdoor_scene, make_pattern_scene
from scripts.synthetic.random_scenes import (
    make_desk_scene,
    make_mixed_scene,
    make_walk_scene,
    make_wheel_scene,
    sample_texture,
    sample_waves,
)
from scripts.synthetic.scene import FLOOR_Y, HORIZONTAL, Scene, rectangle_outline, star_outline
from scripts.synthetic.surfaces import Box, Camera, Cone, Ellipsoid, Motion, Sheet, Surface

__all__ = ["LAYOUTS", "sample_scene"]


def _sample_log(rng: np.random.Generator, low: float, high: float) -> float:
    return float(np.exp(rng.uniform(np.log(low), np.log(high))))


def _make_limb_scene(
    size: tuple[int, int],
    rng: np.random.Generator,
    limb_radii: tuple[float, float] = (0.014, 0.12),
    heights: tuple[float, float] = (0.15, 1.2),
    pace: float = 0.015,
) -> Scene:
    """Create bodies with swinging limbs, from legs of insects to fingers, over a lit plate.

    Args:
        size: Frame size (H, W).
        rng: Random generator.
        limb_radii: Range of the radius of a body's limbs, in scene units.
        heights: Range of its height above the plate, which separates it from its shadow.
        pace: Standard deviation of its steady velocity, per frame.
    """
    plate = rectangle_outline(*rng.uniform(3.5, 7, 2))
    ground = Sheet(sample_texture(rng), Motion((*rng.normal(0, 0.4, 2), 5)), repeats=0.3, **plate)
    parts: list[Surface] = []
    for _ in range(rng.integers(1, 3)):
        start = (*rng.uniform(-1, 1, 2), 5 - _sample_log(rng, *heights))
        waves = sample_waves(_sample_log(rng, 0.05, 0.5), rng)[:1]
        flat_waves = tuple(((x, y, 0), period, phase) for (x, y, _), period, phase in waves)
        body = Motion(start, (*rng.normal(0, pace, 2), 0), flat_waves)
        radii = Motion((*rng.uniform(0.2, 0.6, 2), 0.12))
        parts.append(
            Ellipsoid(sample_texture(rng), body, Motion((0, 0, rng.uniform(0, 3))), 1, radii)
        )

        skin = _sample_plain(rng) if rng.random() < 0.6 else sample_texture(rng)
        radius = _sample_log(rng, *limb_radii)
        swing, period = rng.uniform(0, 0.5), rng.uniform(8, 40)
        for heading in rng.uniform(0, 2 * np.pi, rng.integers(3, 9)):
            angle = Motion((heading,), (0,), (((swing,), period, rng.uniform(0, 6)),))
            tip = cache(partial(_locate_tip, body, angle, rng.uniform(0.9, 1.6)))
            parts.append(Cone.between(skin, body, tip, (radius, 0.8 * radius)))

    lamps = tuple(
        Lamp((*rng.uniform(-1, 1, 2), -1), rng.uniform(0.3, 0.7), _sample_log(rng, 0.02, 0.3))
        for _ in range(rng.integers(1, 3))
    )
    camera = Camera(size, Motion(waves=sample_waves(0.1, rng)))
    floor = Sheet(sample_texture(rng), Motion((0, 0, 5.3)), repeats=0.25)
    labels = (0, *[1] * len(parts))
    return Scene(camera, (floor,), (ground, *parts), labels=labels, lamps=lamps)


def _locate_tip(body: Motion, angle: Motion, length: float, t: float) -> np.ndarray:
    (heading,) = angle(t)
    return body(t) + length * np.array([np.cos(heading), np.sin(heading), 0])


def _make_travel_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a camera that travels along the ground, between posts and over patches."""
    surface = _sample_plain(rng) if rng.random() < 0.6 else sample_texture(rng)
    ground = Sheet(surface, Motion((0, FLOOR_Y, 0)), HORIZONTAL, 0.3)
    distance = Sheet(sample_texture(rng), Motion((0, 0, 60)), repeats=0.02)
    objects: list[Surface] = []
    for x, z in rng.uniform((-3, 2), (3, 25), (rng.integers(3, 10), 2)):
        outline = rectangle_outline(rng.uniform(0.1, 0.5), rng.uniform(0.3, 2))
        position = Motion((x, FLOOR_Y - 0.01, z))
        objects.append(Sheet(sample_texture(rng), position, HORIZONTAL, **outline))
    for x, z in rng.uniform((2, 5), (7, 30), (rng.integers(2, 7), 2)):
        position = Motion((rng.choice((-x, x)), 0.5, z))
        half_size = tuple(rng.uniform(0.2, 1.2, 3))
        objects.append(Box(sample_texture(rng), position, repeats=0.4, half_size=half_size))
    velocity = (0.02 * rng.normal(), 0, rng.choice((-1, 1, 1)) * _sample_log(rng, 0.04, 0.4))
    camera = Camera(size, Motion(rate=velocity), Motion(waves=sample_waves(0.005, rng)))
    return Scene(camera, (ground, distance), tuple(objects))


def _make_marker_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create balls that are a few pixels wide, and too fast for optical flow."""
    ground = Sheet(sample_texture(rng), Motion((0, 0, 5.3)), repeats=0.25)
    balls: list[Surface] = []
    for start in rng.uniform((-2, -1.4, 3.5), (2, 1.4, 5), (rng.integers(6, 14), 3)):
        paint = textures.plain(rng, tuple(rng.choice((0.05, 0.95), 3)))
        path = Motion(tuple(start), waves=sample_waves(_sample_log(rng, 0.1, 0.8), rng))
        balls.append(Ellipsoid(paint, path, radii=Motion((_sample_log(rng, 0.025, 0.1),) * 3)))
    return Scene(Camera(size, Motion(waves=sample_waves(0.1, rng))), (ground,), tuple(balls))


def _make_throw_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create small balls that cross the frame by one to three diameters per frame."""
    ground = Sheet(sample_texture(rng), Motion((0, 0, 5.3)), repeats=0.25)
    balls: list[Surface] = []
    for middle in rng.uniform((-1.5, -1, 4), (1.5, 1, 5), (rng.integers(6, 12), 3)):
        paint = textures.plain(rng, tuple(rng.permutation([0.05, 0.95, rng.random()])))
        radius, heading = rng.uniform(0.06, 0.11), rng.uniform(0, 2 * np.pi)
        velocity = radius * rng.uniform(2, 6) * np.array([np.cos(heading), np.sin(heading), 0])
        path = Motion(tuple(middle - 3 * velocity), tuple(velocity))
        balls.append(Ellipsoid(paint, path, radii=Motion((radius,) * 3)))
    return Scene(Camera(size, Motion(waves=sample_waves(0.1, rng))), (ground,), tuple(balls))


def _make_backdrop_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a plain wall with a textured band or a passing object, its only cues of motion.

    The camera moves along the band, so its edge stays in place either way.
    """
    angle = rng.choice((0, np.pi / 2), p=(0.7, 0.3))
    along, across = np.array(
        [(np.cos(angle), np.sin(angle), 0), (-np.sin(angle), np.cos(angle), 0)]
    )
    objects: list[Surface] = []
    if has_band := rng.random() < 0.5:
        center = rng.choice((-1, 1)) * rng.uniform(2, 3.3) * across + (0, 0, 5.9)
        pose = Motion(tuple(center)), Motion((0, 0, angle))
        objects.append(Sheet(sample_texture(rng), *pose, 0.3, **rectangle_outline(60, 6)))
    if not has_band or rng.random() < 0.4:
        path = Motion((*rng.uniform(-0.6, 0.6, 2), 5), (*rng.normal(0, (0.06, 0.03)), 0))
        outline = star_outline(rng.uniform(0.7, 1.4), rng.integers(2, 7), rng.uniform(0, 0.35))
        objects.append(Sheet(sample_texture(rng), path, repeats=0.4, **outline))
    velocity = rng.choice((-1, 1)) * rng.uniform(0.03, 0.12) * along
    is_fixed = rng.random() < (0.2 if has_band else 0.75)
    camera = Camera(size, Motion(rate=(0, 0, 0) if is_fixed else tuple(velocity)))
    return Scene(
        camera, (Sheet(_sample_plain(rng), Motion((0, 0, 6)), repeats=0.2),), tuple(objects)
    )


def _make_screen_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a large shape before a blank wall. Either it moves or the camera does, alike."""
    velocity = np.array([rng.choice((-1, 1)) * rng.uniform(0.03, 0.1), 0.02 * rng.normal(), 0])
    is_fixed = rng.random() < 0.7
    path = Motion((*rng.uniform(-0.5, 0.5, 2), 5), tuple(is_fixed * velocity))
    outline = star_outline(rng.uniform(1.1, 2), rng.integers(2, 7), rng.uniform(0.1, 0.35))
    shape = Sheet(sample_texture(rng), path, repeats=0.4, **outline)
    camera = Camera(size, Motion(rate=tuple((is_fixed - 1) * velocity)))
    return Scene(camera, (Sheet(_sample_plain(rng), Motion((0, 0, 5.3))),), (shape,))


LAYOUTS: dict[str, Callable[[tuple[int, int], np.random.Generator], Scene]] = {
    "outdoors": make_outdoor_scene,
    "limbs": _make_limb_scene,
    "insects": partial(_make_limb_scene, limb_radii=(0.012, 0.035), heights=(0.1, 0.3), pace=0.03),
    "shadows": partial(_make_limb_scene, limb_radii=(0.08, 0.25), heights=(0.7, 1.6), pace=0.03),
    "mixed": make_mixed_scene,
    "walk": make_walk_scene,
    "desk": make_desk_scene,
    "travel": _make_travel_scene,
    "wheels": make_wheel_scene,
    "patterns": make_pattern_scene,
    "backdrop": _make_backdrop_scene,
    "blank": _make_backdrop_scene,
    "screen": _make_screen_scene,
    "markers": _make_marker_scene,
    "throws": _make_throw_scene,
}
"""The functions that arrange the surfaces and their motion."""

FIXED_CAMERA_PROBABILITY = {
    "limbs": 0.65,
    "insects": 0.75,
    "shadows": 0.75,
    "mixed": 0.4,
    "walk": 0.6,
    "wheels": 0.4,
    "markers": 0.6,
}
"""How often the camera is fixed, in the layouts in which something still moves in view then."""


def sample_scene(
    layout: str,
    size: tuple[int, int],
    speed: float,
    photographs: Sequence[np.ndarray],
    rng: np.random.Generator,
) -> Scene:
    """Sample a scene.

    Args:
        layout: Key of `LAYOUTS`.
        size: Frame size (H, W).
        speed: See `Scene.speed`.
        photographs: (H', W', 3) uint8 RGB images from which textures are cut.
        rng: Random generator.
    """
    scene = LAYOUTS[layout](size, rng)
    camera = scene.camera
    if rng.random() < FIXED_CAMERA_PROBABILITY.get(layout, 0):
        camera = Camera(size, Motion(tuple(camera.position(15))), focal=camera.focal)

    # The parts of a body share a texture, and keep sharing one.
    chosen: dict[int, textures.Texture] = {}
    if rng.random() < 0.22 or layout in ("backdrop", "blank", "screen"):
        backdrop = (
            _sample_plain(rng, 0.0006) if layout in ("blank", "screen") else _sample_plain(rng)
        )
        chosen = {id(surface.texture): backdrop for surface in scene.background}
    if scene.lamps and rng.random() < {"insects": 0.3, "shadows": 1}.get(layout, 0.5):
        chosen[id(scene.objects[0].texture)] = _sample_plain(rng)

    painted = {id(surface.texture) for surface in scene.objects if layout == "throws"}

    def repaint(surface: Surface) -> Surface:
        key = id(surface.texture)
        if key not in chosen:
            is_photographic = rng.random() < 0.6 and key not in painted
            chosen[key] = _cut_texture(photographs, rng) if is_photographic else surface.texture
        return replace(surface, texture=chosen[key])

    return replace(
        scene,
        camera=camera,
        background=tuple(map(repaint, scene.background)),
        objects=tuple(map(repaint, scene.objects)),
        shading=1.0 if scene.lamps or rng.random() < 0.75 else 0.0,
        shutter=speed * rng.uniform(0.2, 0.9) * (rng.random() < 0.4),
        gloss=rng.uniform(0.2, 0.9) * (rng.random() < 0.3),
        noise=_sample_log(rng, 0.4, 3),
        speed=speed,
    )


def _sample_plain(rng: np.random.Generator, max_contrast: float = 0.015) -> textures.Texture:
    """Sample a texture whose contrast ranges from none to a few gray levels."""
    color = rng.uniform(0.1, 0.9) + rng.normal(0, _sample_log(rng, 0.02, 0.25), 3)
    return textures.plain(rng, tuple(color.clip(0.05, 0.9)), _sample_log(rng, 0.0003, max_contrast))


def _cut_texture(photographs: Sequence[np.ndarray], rng: np.random.Generator) -> textures.Texture:
    """Cut a square from a photograph, and vary its orientation, contrast and colors."""
    image = photographs[rng.integers(len(photographs))]
    side = round(min(image.shape[:2]) * rng.uniform(0.4, 1))
    top, left = (rng.integers(length - side + 1) for length in image.shape[:2])
    square = np.rot90(image[top : top + side, left : left + side], rng.integers(4))
    shape = (textures.TEXTURE_SIZE_PX,) * 2
    colors = cv2.resize(square[..., rng.permutation(3)] / 255, shape, interpolation=cv2.INTER_CUBIC)
    mean = rng.uniform(0.25, 0.7) * np.exp(rng.normal(0, 0.2, 3))
    contrast = _sample_log(rng, 0.3, 1.3)
    return textures.Texture.from_image(mean + contrast * (colors - colors.mean((0, 1))))
