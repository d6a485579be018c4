"""Clips of a flat animal with an exact alpha matte: thin legs, a tail of hairs, and motion blur."""

from collections.abc import Iterator
from dataclasses import dataclass

import cv2
import numpy as np

from scripts.synthetic import textures

__all__ = ["MATTE_SCENES", "MatteClip", "MatteScene", "make_matte_clip"]

SIZE = (480, 640)
"""(H, W) of the frames."""

SUPERSAMPLING = 4
"""Number of samples per pixel and axis with which the outlines are drawn."""

NOISE_LEVELS = 2.0
"""Standard deviation of the sensor noise, in 8-bit levels."""


@dataclass(frozen=True)
class MatteScene:
    """What makes a clip hard.

    Attributes:
        coat: Texture of the animal: fur, blobs or noise.
        ground: Texture of the background: grass, stones, bricks, noise or plaster.
        speed: Motion of the animal over the background, in pixels per frame.
        pan: Motion of the camera, likewise.
        shutter: Exposure time in frames.
        ripple: Amplitude in pixels with which the background deforms, like water.
        has_posts: Whether the animal passes behind posts, which have parallax.
        is_camouflaged: Whether the background has colors like the animal's.
    """

    coat: str
    ground: str
    speed: float
    pan: float
    shutter: float
    ripple: float = 0.0
    has_posts: bool = False
    is_camouflaged: bool = False


MATTE_SCENES = {
    "walk": MatteScene("fur", "grass", speed=2, pan=0, shutter=0),
    "gallop": MatteScene("fur", "stones", speed=16, pan=2, shutter=0.5),
    "followed": MatteScene("blobs", "bricks", speed=12, pan=11, shutter=0.5),
    "camouflage": MatteScene("noise", "noise", speed=8, pan=3, shutter=0.3, is_camouflaged=True),
    "water": MatteScene("fur", "noise", speed=9, pan=1, shutter=0.5, ripple=5),
    "posts": MatteScene("noise", "plaster", speed=14, pan=5, shutter=0.2, has_posts=True),
}
"""The scenes by name."""


@dataclass(frozen=True)
class MatteClip:
    """A rendered scene.

    Attributes:
        frames: (T, H, W, 3) uint8 RGB frames.
        alpha: (T, H, W) float32 share of the animal in each pixel.
        silhouette: (T, H, W) float32 share that it would have without the posts.
    """

    frames: np.ndarray
    alpha: np.ndarray
    silhouette: np.ndarray


def make_matte_clip(scene: MatteScene, num_frames: int, seed: int) -> MatteClip:
    """Render a scene, with colors and textures that depend on the seed."""
    rng = np.random.default_rng(seed)
    colors = rng.uniform(0.08, 0.85, (7, 3))
    if scene.is_camouflaged:
        colors[3:6] = colors[:3] + rng.normal(0, 0.08, (3, 3))
    coat = _make_texture(scene.coat, rng, colors[:3].tolist())
    ground = _make_texture(scene.ground, rng, colors[3:6].tolist())
    paint = textures.plain(rng, tuple(colors[6])).levels[0][0, :1]
    parts = list(_make_parts(coat, rng))
    y, x = np.indices(SIZE, np.float32)
    num_samples = 1 + round(16 * scene.shutter)
    exposure = ((np.arange(num_samples) + 0.5) / num_samples - 0.5) * scene.shutter
    rendered = np.zeros((num_frames, *SIZE, 5), np.float32)
    for t, total in enumerate(rendered):
        for time in (t + exposure - num_frames / 2).tolist():
            waves = scene.ripple * np.sin(np.stack([y / 17 + time, x / 23 - 1.3 * time]))
            position = x + scene.pan * time + waves[0], y + waves[1]
            image = cv2.remap(ground, *position, cv2.INTER_LINEAR, borderMode=cv2.BORDER_WRAP)
            silhouette = np.zeros(SIZE, np.float32)
            center = (
                320 + (scene.speed - scene.pan) * time,
                220 + scene.speed * np.sin(time / 2) / 2,
            )
            for part in parts:
                part.draw(image, silhouette, center, time * scene.speed / 30)
            column = (x[0] + 1.4 * scene.pan * time) % 150
            post = (7 - np.abs(column - 75)).clip(0, 1) * scene.has_posts
            image += post[:, None] * (paint - image)
            total += np.dstack([image, silhouette * (1 - post), silhouette]) / num_samples
    noise = NOISE_LEVELS * rng.standard_normal((num_frames, *SIZE, 3), np.float32)
    frames = np.rint(255 * rendered[..., :3] + noise).clip(0, 255).astype(np.uint8)
    return MatteClip(frames, rendered[..., 3].clip(0, 1), rendered[..., 4].clip(0, 1))


@dataclass(frozen=True)
class _Part:
    """A premultiplied RGBA sprite (S, S, 4) that swings about its center, a joint of the body."""

    sprite: np.ndarray
    joint: tuple[float, float]
    swing_degrees: float
    phase: float

    def draw(
        self, image: np.ndarray, alpha: np.ndarray, center: tuple[float, float], gait: float
    ) -> None:
        side = len(self.sprite)
        corner = np.add(center, self.joint) - side / 2
        left, top = np.floor(corner).astype(int).clip(0)
        box = np.s_[top : top + side, left : left + side]
        angle = self.swing_degrees * np.sin(gait + self.phase)
        matrix = cv2.getRotationMatrix2D((side / 2, side / 2), angle, 1)
        matrix[:, 2] += corner - (left, top)
        moved = cv2.warpAffine(self.sprite, matrix, alpha[box].shape[::-1])
        image[box] = moved[..., :3] + (1 - moved[..., 3:]) * image[box]
        alpha[box] += moved[..., 3] * (1 - alpha[box])


def _make_parts(coat: np.ndarray, rng: np.random.Generator) -> Iterator[_Part]:
    """Yield four legs that are 3 to 9 px wide at their ends, a tail and the body."""
    side = 260

    def make_sprite(strokes: list[tuple[float, float, float, float, float]]) -> np.ndarray:
        """Draw lines (x0, y0, x1, y1, width) relative to the center, filled with the coat."""
        shape = np.zeros((SUPERSAMPLING * side,) * 2, np.float32)
        for *ends, width in strokes:
            x0, y0, x1, y1 = (round(SUPERSAMPLING * (value + side / 2)) for value in ends)
            cv2.line(shape, (x0, y0), (x1, y1), 1, round(SUPERSAMPLING * width))
        alpha = cv2.resize(shape, (side, side), interpolation=cv2.INTER_AREA)[..., None]
        top, left = rng.integers(0, len(coat) - side, 2)
        return np.dstack([coat[top : top + side, left : left + side] * alpha, alpha])

    for x, width in ((-65, 3), (-50, 7), (45, 5), (62, 9)):
        knee = rng.uniform(-12, 12)
        leg = make_sprite([(0, 0, knee, 55, 2 * width), (knee, 55, 0, 120, width)])
        yield _Part(leg, (x, 20), 28, rng.uniform(0, 2 * np.pi))
    hairs = [(0, 0, -rng.uniform(40, 70), rng.uniform(-5, 45), 1.2) for _ in range(14)]
    yield _Part(make_sprite(hairs), (-85, -15), 15, 0)
    body = [(-55, 0, 50, 0, 76), (55, -10, 85, -65, 30), (85, -68, 112, -55, 22)]
    yield _Part(make_sprite([*body, (84, -75, 78, -105, 4)]), (0, 0), 3, 1)


def _make_texture(name: str, rng: np.random.Generator, colors: list) -> np.ndarray:
    """Return the (S, S, 3) float32 image of a texture with up to three colors."""
    first = tuple(colors[0])
    arguments = {
        "fur": (first, 0.2),
        "blobs": (first, colors[1:], 200),
        "bricks": (colors[1:], first, 20),
        "stones": (colors, 400),
    }
    return getattr(textures, name)(rng, *arguments.get(name, (colors,))).levels[0]
