"""Seamless procedural textures for synthetic scenes.

Every generator returns a `Texture` whose image is (S, S, 3) float32 RGB in [0, 1] and tiles.
"""

from dataclasses import dataclass

import cv2
import numpy as np
from scipy.spatial import cKDTree

from omni.geometry.splines import piecewise_linear

__all__ = [
    "Texture",
    "blobs",
    "bricks",
    "checks",
    "fur",
    "grass",
    "noise",
    "plain",
    "planks",
    "plaster",
    "stones",
    "stripes",
]

TEXTURE_SIZE_PX = 512
"""Side length S of a texture image."""


@dataclass(frozen=True)
class Texture:
    """A seamless image pyramid; texture coordinate 1 is one repeat of the image."""

    levels: tuple[np.ndarray, ...]

    @classmethod
    def from_image(cls, image: np.ndarray) -> Texture:
        """Build the pyramid of a seamless (S, S, 3) float image."""
        levels = [np.clip(image, 0, 1).astype(np.float32)]
        while len(levels[-1]) > 16:
            half = (len(levels[-1]) // 2,) * 2
            levels.append(cv2.resize(levels[-1], half, interpolation=cv2.INTER_AREA))
        return cls(tuple(levels))

    def sample(self, uv: np.ndarray, footprint: np.ndarray) -> np.ndarray:
        """Sample colors from the nearest mipmap level.

        Args:
            uv: (N, 2) texture coordinates, which wrap around.
            footprint: (N,) width of a pixel in texture coordinates, which selects the level.

        Returns:
            Float32 colors (N, 3).
        """
        level = np.log2(np.maximum(footprint * TEXTURE_SIZE_PX, 1e-9)).round().astype(int)
        level = level.clip(0, len(self.levels) - 1)
        colors = np.empty((len(uv), 3), np.float32)
        for index in np.unique(level):
            rows = np.flatnonzero(level == index)
            colors[rows] = _sample_wrapped(self.levels[index], uv[rows])
        return colors


def _sample_wrapped(image: np.ndarray, uv: np.ndarray) -> np.ndarray:
    """Sample a tiled image bilinearly at texture coordinates (N, 2)."""
    side, row_length = len(image), 1024  # cv2.remap takes images of less than 32768 rows
    xy = ((uv % 1) * side - 0.5).astype(np.float32)
    shape = (-(-len(uv) // row_length), row_length)
    x, y = np.resize(xy[:, 0], shape), np.resize(xy[:, 1], shape)
    out = cv2.remap(image, x, y, cv2.INTER_LINEAR, borderMode=cv2.BORDER_WRAP)
    return out.reshape(-1, 3)[: len(uv)]


def plain(rng: np.random.Generator, color: tuple, contrast: float = 0.02) -> Texture:
    """Generate an almost uniform texture, on which motion is ambiguous."""
    return Texture.from_image(np.array(color) + contrast * _fractal_noise(rng, 1.5)[..., None])


def noise(rng: np.random.Generator, colors: list, roughness: float = 1.3) -> Texture:
    """Generate 1/f^roughness noise, mapped through a palette of RGB `colors`."""
    return Texture.from_image(_apply_palette(_fractal_noise(rng, roughness), colors))


def plaster(rng: np.random.Generator, colors: list) -> Texture:
    """Generate a painted wall with smooth color variation, fine grain and specks."""
    image = (
        _apply_palette(_fractal_noise(rng, 2.2), colors)
        + 0.05 * _fractal_noise(rng, 0.7)[..., None]
    )
    specks = _fractal_noise(rng, 0.9) > 2.3
    return Texture.from_image(np.where(specks[..., None], 0.6 * image, image))


def planks(rng: np.random.Generator, colors: list, count: int = 6) -> Texture:
    """Generate `count` horizontal wooden boards with dark gaps."""
    grain = cv2.resize(
        _fractal_noise(rng, 1.2)[:, : TEXTURE_SIZE_PX // 8], (TEXTURE_SIZE_PX, TEXTURE_SIZE_PX)
    )
    grain = (grain + grain[:, ::-1]) / 2
    y = np.arange(TEXTURE_SIZE_PX) * count / TEXTURE_SIZE_PX
    shift = rng.integers(0, TEXTURE_SIZE_PX, count)[y.astype(int)]
    columns = (np.arange(TEXTURE_SIZE_PX) + shift[:, None]) % TEXTURE_SIZE_PX
    grain = grain[np.arange(TEXTURE_SIZE_PX)[:, None], columns]
    tint = rng.uniform(0.8, 1.15, count)[y.astype(int)][:, None, None]
    gap = np.clip((0.5 - np.abs(y % 1 - 0.5)) * 30, 0.35, 1)[:, None, None]
    joint = np.clip(np.minimum(columns, TEXTURE_SIZE_PX - columns) / 3, 0.35, 1)[..., None]
    return Texture.from_image(_apply_palette(grain, colors) * tint * gap * joint)


def stones(rng: np.random.Generator, colors: list, count: int = 90) -> Texture:
    """Generate `count` randomly colored Voronoi cells with dark joints."""
    sites = rng.random((count, 2))
    tiled = np.concatenate([sites + (dx, dy) for dx in (-1, 0, 1) for dy in (-1, 0, 1)])
    distance, index = (np.asarray(array) for array in cKDTree(tiled).query(_uv_grid(), k=2))
    tone = _apply_palette(rng.normal(size=count), colors)[index[..., 0] % count]
    joint = np.clip((distance[..., 1] - distance[..., 0]) * np.sqrt(count) * 6, 0, 1)
    grain = 1 + 0.12 * _fractal_noise(rng, 0.9)[..., None]
    return Texture.from_image(tone * grain * (0.3 + 0.7 * joint[..., None]))


def bricks(rng: np.random.Generator, colors: list, mortar: tuple, rows: int = 10) -> Texture:
    """Generate a wall of staggered bricks. The number of rows must be even."""
    x, y = np.moveaxis(_uv_grid(), -1, 0)
    row = (y * rows).astype(int)
    x = x * rows / 2 + 0.5 * (row % 2)
    column = np.floor(x).astype(int) % (rows // 2)
    tone = _apply_palette(rng.normal(size=(rows, rows)), colors)[row, column]
    edge = np.minimum(0.5 - np.abs(x % 1 - 0.5), (0.5 - np.abs(y * rows % 1 - 0.5)) / 2)
    inside = np.clip((edge - 0.03) * 40, 0, 1)[..., None]
    grain = 1 + 0.1 * _fractal_noise(rng, 0.8)[..., None]
    return Texture.from_image((tone * inside + np.array(mortar) * (1 - inside)) * grain)


def stripes(rng: np.random.Generator, colors: list, count: int = 4, warp: float = 0.0) -> Texture:
    """Generate vertical stripes that cycle through `colors`, distorted by noise of scale `warp`."""
    x = _uv_grid()[..., 0] * count * len(colors) + warp * _fractal_noise(rng, 2.0)
    index, fraction = np.floor(x).astype(int), x % 1
    soft = np.clip((fraction - 0.5) * 16 + 0.5, 0, 1)[..., None]
    bands = np.array(colors)
    image = bands[index % len(bands)] * (1 - soft) + bands[(index + 1) % len(bands)] * soft
    return Texture.from_image(image * (1 + 0.08 * _fractal_noise(rng, 0.9)[..., None]))


def blobs(rng: np.random.Generator, background: tuple, colors: list, count: int = 60) -> Texture:
    """Generate `count` overlapping disks of random sizes on a background color."""
    image = np.full((TEXTURE_SIZE_PX, TEXTURE_SIZE_PX, 3), background, np.float64)
    axis = (np.arange(TEXTURE_SIZE_PX) + 0.5) / TEXTURE_SIZE_PX
    for _ in range(count):
        center, radius = rng.random(2), 0.02 + 0.07 * rng.random() ** 2
        x, y = ((axis - value + 0.5) % 1 - 0.5 for value in center)
        rows, columns = box = np.ix_(*(abs(d) < radius + 2 / TEXTURE_SIZE_PX for d in (y, x)))
        distance = np.sqrt(x[columns] ** 2 + y[rows] ** 2)
        weight = np.clip((radius - distance) * TEXTURE_SIZE_PX / 2 + 0.5, 0, 1)[..., None]
        color = np.array(colors[rng.integers(len(colors))])
        image[box] = image[box] * (1 - weight) + color * weight
    return Texture.from_image(image * (1 + 0.07 * _fractal_noise(rng, 0.9)[..., None]))


def checks(rng: np.random.Generator, colors: list, count: int = 8) -> Texture:
    """Generate a checkerboard of two `colors`, with an even `count` of squares per side."""
    x, y = np.moveaxis(np.floor(_uv_grid() * count).astype(int), -1, 0)
    image = np.array(colors[:2])[(x + y) % 2]
    return Texture.from_image(image * (1 + 0.01 * _fractal_noise(rng, 0.9)[..., None]))


def fur(rng: np.random.Generator, color: tuple, patches: float = 0.1) -> Texture:
    """Generate short vertical hair, with brightness patches of amplitude `patches`."""
    strokes = _stretched_noise(rng, 12)
    light = 1 + patches * _fractal_noise(rng, 2.0) + rng.uniform(0.03, 0.12) * strokes
    return Texture.from_image(np.array(color) * light[..., None])


def grass(rng: np.random.Generator, colors: list) -> Texture:
    """Generate vertical blades of grass from a palette of RGB `colors`."""
    return Texture.from_image(
        _apply_palette(0.9 * _stretched_noise(rng, 6) + 0.4 * _fractal_noise(rng, 1.6), colors)
    )


def _stretched_noise(rng: np.random.Generator, length: int) -> np.ndarray:
    """Generate seamless unit-variance noise (S, S), stretched vertically according to `length`."""
    short = _fractal_noise(rng, 0.4)[: TEXTURE_SIZE_PX // length]
    # Mirrored, so that it still tiles.
    stretched = cv2.resize(np.concatenate([short, short[::-1]]), (TEXTURE_SIZE_PX, TEXTURE_SIZE_PX))
    return stretched / stretched.std()


def _uv_grid() -> np.ndarray:
    """Return the texture coordinates (S, S, 2) of the pixel centers."""
    axis = (np.arange(TEXTURE_SIZE_PX) + 0.5) / TEXTURE_SIZE_PX
    return np.stack(np.meshgrid(axis, axis, indexing="xy"), axis=-1)


def _fractal_noise(rng: np.random.Generator, roughness: float) -> np.ndarray:
    """Generate seamless noise (S, S) with zero mean, unit variance and a 1/f^roughness spectrum."""
    fy, fx = (
        np.fft.fftfreq(TEXTURE_SIZE_PX)[:, None] * TEXTURE_SIZE_PX,
        np.fft.rfftfreq(TEXTURE_SIZE_PX)[None] * TEXTURE_SIZE_PX,
    )
    frequency = np.hypot(fy, fx)
    frequency[0, 0] = np.inf
    spectrum = (
        np.fft.rfft2(rng.normal(size=(TEXTURE_SIZE_PX, TEXTURE_SIZE_PX))) / frequency**roughness
    )
    field = np.fft.irfft2(spectrum, s=(TEXTURE_SIZE_PX, TEXTURE_SIZE_PX))
    return field / field.std()


def _apply_palette(value: np.ndarray, colors: list) -> np.ndarray:
    """Map values of roughly unit variance to RGB, evenly through `colors`."""
    palette = np.asarray(colors, np.float64)
    stops = np.linspace(-1.8, 1.8, len(palette))
    return piecewise_linear(value, stops, palette)
