"""Named synthetic scenes, each of which tests a different tracking challenge.

The seed varies the textures and phases. Motion is periodic or slow, so clips can have any length.
"""

from collections.abc import Callable

import numpy as np

from scripts.synthetic import textures
from scripts.synthetic.gallop import make_gallop_scene
from scripts.synthetic.outdoors import make_outdoor_scene, make_pattern_scene
from scripts.synthetic.plain_areas import (
    make_corridor_scene,
    make_drone_scene,
    make_horizon_scene,
    make_mouse_scene,
)
from scripts.synthetic.random_scenes import (
    make_delayed_motion_scene,
    make_desk_scene,
    make_mixed_scene,
    make_tripod_scene,
    make_walk_scene,
    make_wheel_scene,
)
from scripts.synthetic.scene import (
    CLAY,
    CREAM,
    FLOOR_Y,
    GOLD,
    NAVY,
    ORANGE,
    PLUM,
    RED,
    ROCK,
    SKY,
    TEAL,
    UPRIGHT,
    WOOD,
    Scene,
    make_room,
    make_wave,
    rectangle_outline,
    star_outline,
)
from scripts.synthetic.special_cases import (
    make_cartoon_scene,
    make_night_scene,
    make_post_scene,
    make_tap_scene,
)
from scripts.synthetic.subtle_motion import (
    make_belt_scene,
    make_creep_scene,
    make_sheet_scene,
    make_tail_scene,
    make_turntable_scene,
)
from scripts.synthetic.surfaces import Box, Camera, Ellipsoid, Motion, Ripple, Sheet
from scripts.synthetic.tabletop import make_moving_tabletop_scene, make_tabletop_scene

__all__ = [
    "SCENES",
]


def _make_demo_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a scene that combines camera motion, rotation, deformation and occlusion."""
    wall = textures.bricks(rng, CLAY, (0.74, 0.7, 0.64))
    camera = Camera(
        size,
        Motion((-0.35, -0.1, 0), (0.022, 0, 0), (((0, 0.04, 0), 37, 0.0),)),
        Motion((0.06, -0.06, 0), (0, 0.002, 0), (((0, 0, 0.02), 45, 0.5),)),
        focal=0.95,
        zoom=1.004,
    )
    flag = Ripple(
        (((0.05, 0.05), (5.0, 1.0), 0.3, 0.0), ((0.02, 0.04), (2.0, -3.0), 0.21, 1.0)),
    )
    objects = (
        Sheet(
            textures.stripes(rng, [NAVY, CREAM, RED, GOLD], 1, 0.5),
            Motion((1.35, -0.75, 6.0), waves=(((0, 0.04, 0), 40, 0),)),
            Motion((0, 0.25, 0), waves=(((0.1, 0.18, 0.06), 33, 0),)),
            0.45,
            ripple=flag,
            **rectangle_outline(2.1, 1.3),
        ),
        Ellipsoid(
            textures.stripes(rng, [RED, CREAM, SKY, CREAM, GOLD, CREAM], 1),
            Motion((-1.5, FLOOR_Y - 0.56, 4.3), (0.075, 0, 0)),
            Motion((0.3, 0.4, 0), (0, 0, 0.075 / 0.56)),
            1,
            radii=Motion((0.56, 0.56, 0.56)),
        ),
        Box(
            textures.planks(rng, [(0.2, 0.35, 0.33), TEAL, (0.5, 0.75, 0.66)], 4),
            Motion((1.25, 0.35, 5.1), (-0.045, 0, 0), (((0, 0.25, 0.2), 30, 0),)),
            Motion((0.4, 0.3, 0.1), (0.05, 0.07, -0.03)),
            1.3,
            half_size=(0.42, 0.42, 0.42),
        ),
        Ellipsoid(
            textures.blobs(rng, CREAM, [PLUM, ORANGE, TEAL]),
            Motion((-1.35, -0.5, 5.2), (0.01, 0, 0), (((0, 0.3, 0), 22, 1.0),)),
            Motion((0.2, 0, 0.4), (0.01, 0.09, 0.02)),
            1,
            radii=Motion((0.5, 0.62, 0.5), waves=(((0.09, -0.12, 0.09), 11, 1.0),)),
        ),
        Sheet(
            textures.noise(rng, [ORANGE, GOLD, CREAM], 1.5),
            Motion((0.15, -0.85, 4.4), (-0.012, 0.006, 0), (((0.15, 0.1, 0), 41, 2.0),)),
            Motion((0.1, 0.2, 0), (0, 0, 0.085)),
            0.8,
            ripple=Ripple((((0.03, 0.03), (4.0, -4.0), 0.35, 0.0),)),
            **star_outline(0.55, 5, 0.22),
        ),
        Box(
            textures.stones(rng, ROCK),
            Motion((0.42, 0, 2.7)),
            UPRIGHT,
            0.9,
            half_size=(0.1, 3, 0.1),
        ),
    )
    return Scene(camera, make_room(wall, textures.planks(rng, WOOD)), objects)


def _make_cloth_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a scene with a deforming cloth behind a moving ball."""
    camera = Camera(size, Motion((0, 0, 0), waves=(((0.15, 0.05, 0.2), 60, 0),)))
    waves = (
        ((0.06, 0.03), (3.0, 1.5), 0.22, rng.uniform(0, 6)),
        ((0.02, 0.06), (-1.5, 3.5), 0.31, rng.uniform(0, 6)),
        ((0.012, 0.012), (7.0, 5.0), 0.4, rng.uniform(0, 6)),
    )
    cloth = Sheet(
        textures.blobs(rng, NAVY, [CREAM, GOLD, RED, SKY], 90),
        Motion((0, -0.15, 4.2), waves=(((0.1, 0, 0), 50, 0),)),
        Motion((0, 0, 0), waves=(((0.15, 0.25, 0.05), 45, 0),)),
        0.45,
        ripple=Ripple(waves),
        **rectangle_outline(3.2, 2.3),
    )
    ball = Ellipsoid(
        textures.stripes(rng, [ORANGE, CREAM], 2),
        Motion((0, 0.2, 3.1), waves=(((1.5, 0.15, 0), 42, 0.4),)),
        Motion((0, 0, 0), (0.02, 0.03, 0.08)),
        1,
        radii=Motion((0.3, 0.3, 0.3)),
    )
    wall = textures.plaster(rng, [(0.45, 0.5, 0.47), (0.66, 0.7, 0.64)])
    return Scene(camera, make_room(wall, textures.planks(rng, WOOD)), (cloth, ball))


def _make_bars_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a scene with objects that move behind a fence of thin bars."""

    def covers(u: np.ndarray) -> np.ndarray:
        """Test which points lie on a vertical or horizontal bar."""
        return (np.abs(u[:, 0] % 0.32 - 0.16) < 0.028) | (np.abs(u[:, 1] % 0.9 - 0.45) < 0.022)

    camera = Camera(size, Motion((-0.5, 0, 0), (0.028, 0, 0), (((0, 0.04, 0), 30, 0),)))
    rail = textures.noise(rng, [(0.1, 0.12, 0.12), (0.24, 0.26, 0.25)])
    fence = Sheet(rail, Motion((0, 0, 2.3)), Motion((0, 0.1, 0)), covers=covers)
    drum = Ellipsoid(
        textures.blobs(rng, TEAL, [CREAM, GOLD, PLUM]),
        Motion((0, 0.2, 4.5), waves=(((1.3, 0.2, 0), 48, 0),)),
        Motion((0, 0, 0), (0.02, 0.06, 0.03)),
        1,
        radii=Motion((0.65, 0.65, 0.65)),
    )
    crate = Box(
        textures.planks(rng, WOOD, 4),
        Motion((1.2, FLOOR_Y - 0.45, 5.2), (-0.02, 0, 0)),
        Motion((0, 0.5, 0), (0, 0.03, 0)),
        half_size=(0.45, 0.45, 0.45),
    )
    wall = textures.stones(rng, ROCK)
    return Scene(camera, make_room(wall, textures.planks(rng, WOOD)), (fence, drum, crate))


def _make_shake_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a scene with fast motion, camera shake, motion blur and flicker."""
    camera = Camera(
        size,
        Motion((0, 0, 0), waves=(((0.3, 0, 0), 25, 0),)),
        Motion(
            waves=(
                ((0, 0.12, 0), 26, 0.0),
                make_wave((0.02, 0.012, 0.02), 7, rng),
                make_wave((0.012, 0.016, 0.012), 4.3, rng),
            )
        ),
        focal=0.95,
    )
    ball_parameters = ((1.5, 17, 4.4, RED), (1.2, 13, 5.0, SKY), (1.7, 21, 5.6, GOLD))
    objects = [
        Ellipsoid(
            textures.blobs(rng, color, [CREAM, NAVY, TEAL], 40),
            Motion((0, -0.5 + 0.5 * i, z), waves=(make_wave((x, 0.3, 0.1), period, rng),)),
            Motion((0, 0, 0), tuple(rng.uniform(-0.25, 0.25, 3))),
            1,
            radii=Motion((0.42, 0.42, 0.42)),
        )
        for i, (x, period, z, color) in enumerate(ball_parameters)
    ]
    box = Box(
        textures.stones(rng, [PLUM, ORANGE, CREAM], 40),
        Motion((0.3, -0.2, 4.8), waves=(make_wave((0.9, 0.8, 0.2), 19, rng),)),
        Motion((0, 0, 0), (0.16, -0.1, 0.12)),
        half_size=(0.4, 0.3, 0.35),
    )
    light = Motion((1.0, 1.0, 1.0), waves=(((0.12, 0.11, 0.1), 14, 0), ((0.03, 0.04, 0.05), 5, 1)))
    background = make_room(
        textures.noise(rng, [NAVY, TEAL, CREAM], 1.5), textures.stones(rng, ROCK)
    )
    return Scene(camera, background, (*objects, box), shutter=0.6, gain=light)


def _make_blocks_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a scene with tumbling boxes."""
    camera = Camera(
        size,
        Motion((0, -0.3, 0), waves=(((0.7, 0.1, 0.3), 70, 0),)),
        Motion((-0.08, 0, 0), waves=(((0, -0.12, 0), 70, 0),)),
    )
    colors = [[RED, CREAM], [NAVY, SKY, CREAM], [GOLD, ORANGE], [TEAL, CREAM], [PLUM, ORANGE]]
    objects = []
    for i, palette in enumerate(colors):
        x, half = -1.6 + 0.8 * i, tuple(rng.uniform(0.28, 0.46, 3))
        texture = textures.noise(rng, palette, 1.4) if i % 2 else textures.stones(rng, palette, 30)
        path = Motion(
            (x, 0.1 - 0.6 * (i % 2), 4.2 + 0.5 * (i % 3)),
            waves=(make_wave((0.5, 0.3, 0.4), 50, rng),),
        )
        rotation = Motion(tuple(rng.uniform(-1, 1, 3)), tuple(rng.uniform(-0.08, 0.08, 3)))
        objects.append(Box(texture, path, rotation, half_size=half))
    background = make_room(
        textures.plaster(rng, [SKY, (0.6, 0.75, 0.8), CREAM]), textures.planks(rng, WOOD)
    )
    return Scene(camera, background, tuple(objects))


def _make_blank_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a scene with almost textureless boxes and walls."""
    camera = Camera(
        size, Motion((0, -0.2, 0), waves=(((0.12, 0, 0), 60, 0),)), Motion((-0.06, 0, 0))
    )
    objects = [
        Box(
            textures.plain(rng, color),
            Motion((-1.2 + 1.2 * i, 0.6, 4.6), waves=(make_wave((0.3, 0.3, 0.2), 44, rng),)),
            Motion((0, rng.uniform(0, 1), 0), (0, 0.04 * (i - 1), 0.01)),
            half_size=(0.38, 0.38, 0.38),
        )
        for i, color in enumerate((RED, GOLD, NAVY))
    ]
    background = make_room(
        textures.plain(rng, (0.6, 0.6, 0.58)), textures.plain(rng, (0.45, 0.44, 0.42))
    )
    return Scene(camera, background, tuple(objects))


def _make_crowd_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a scene with a swaying camera, and passers-by that hide each point again and again."""
    camera = Camera(size, rotation=Motion(waves=(((0, 0.1, 0), 50, 0), ((0.04, 0, 0), 37, 0))))
    passers = tuple(
        Ellipsoid(
            textures.blobs(rng, color, [CREAM, NAVY, GOLD]),
            Motion((0, 0.1, depth), waves=(((0.9 * depth, 0, 0), period, phase),)),
            UPRIGHT,
            1,
            radii=Motion((0.13 * depth, 0.32 * depth, 0.2)),
        )
        for color, depth, period, phase in ((RED, 3.2, 110, -1.0), (TEAL, 3.8, 140, 1.8))
    )
    wall = textures.stones(rng, ROCK)
    return Scene(camera, make_room(wall, textures.planks(rng, WOOD)), passers)


def _make_slow_scene(size: tuple[int, int], rng: np.random.Generator) -> Scene:
    """Create a scene with a shaky camera, a creeping ball that vibrates, and a brief passer-by."""
    shake = ((0.006, 0, 0), 2.7, 0), ((0, 0.008, 0), 4.4, 1)
    camera = Camera(size, Motion(rate=(0.006, 0, 0)), Motion(waves=shake))
    creep = Motion((-0.6, 0.2, 3.6), (0.02, 0, 0), (((0, 0.012, 0), 3, 0),))
    shapes = (
        (RED, creep, (0.5, 0.5, 0.5)),
        (TEAL, Motion((-22.5, 0, 2), (0.9, 0, 0)), (0.3, 1, 0.2)),
    )
    objects = tuple(
        Ellipsoid(
            textures.blobs(rng, color, [CREAM, NAVY, GOLD]), path, UPRIGHT, 1, radii=Motion(radii)
        )
        for color, path, radii in shapes
    )
    return Scene(camera, make_room(textures.stones(rng, ROCK), textures.planks(rng, WOOD)), objects)


SCENES: dict[str, Callable[[tuple[int, int], np.random.Generator], Scene]] = {
    "demo": _make_demo_scene,
    "cloth": _make_cloth_scene,
    "bars": _make_bars_scene,
    "shake": _make_shake_scene,
    "blocks": _make_blocks_scene,
    "blank": _make_blank_scene,
    "crowd": _make_crowd_scene,
    "slow": _make_slow_scene,
    "mixed": make_mixed_scene,
    "tripod": make_tripod_scene,
    "walk": make_walk_scene,
    "desk": make_desk_scene,
    "outdoors": make_outdoor_scene,
    "patterns": make_pattern_scene,
    "wheels": make_wheel_scene,
    "rests": make_delayed_motion_scene,
    "tabletop": make_tabletop_scene,
    "tabletop_moving": make_moving_tabletop_scene,
    "belt": make_belt_scene,
    "turntable": make_turntable_scene,
    "sheet": make_sheet_scene,
    "creep": make_creep_scene,
    "tail": make_tail_scene,
    "tap": make_tap_scene,
    "post": make_post_scene,
    "cartoon": make_cartoon_scene,
    "night": make_night_scene,
    "drone": make_drone_scene,
    "horizon": make_horizon_scene,
    "corridor": make_corridor_scene,
    "mouse": make_mouse_scene,
    "gallop": make_gallop_scene,
}
"""Maps scene names to functions that build a scene from a frame size and a random generator."""
