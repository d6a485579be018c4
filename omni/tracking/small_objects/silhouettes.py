"""Recognize small objects in the original frames, by how they differ from their surroundings.

The colors at a point that are rare around it form a palette. The point is on a small object if the
connected region of these colors is compact. Its silhouette is their likelihood. Unlike a patch, it
stays the same while the object moves over any background.

Source: the back projection of Swain and Ballard, "Color Indexing", IJCV 1991.

Positions are in original pixels from the corner of the processed region. Colors are RGB in 8-bit
gray levels, and their distance is Euclidean. A sample is a pixel of the object's pyramid level.
"""

import math
from dataclasses import dataclass
from typing import NamedTuple

import cv2
import numpy as np

from omni.geometry.coords import inside, make_ring
from omni.runtime.kernels import kernel
from omni.runtime.threads import locked_property
from omni.tracking.original_frames import OriginalFrames

__all__ = ["MIN_CONTRAST", "Palette", "Silhouette", "add_margin", "find_silhouettes"]

RIM_SAMPLES = 12
"""Radius of the rim, a circle that shows the background. An object must fit in it on some level."""

MIN_CONTRAST = 60.0
"""Distance of an object's color from three quarters of the rim."""

MIN_DEVIATIONS = 6.0
"""Distance of an object's color from its surroundings, in their median absolute deviations."""

NUM_STRAY_SAMPLES = 1
"""Number of the rim's 16 samples that may resemble a color of an object that has several."""

MIN_ENCLOSING_FRACTION = 0.7
"""Part of a ring around a point that must have such colors."""

TOLERANCE_FRACTIONS = 0.5, 0.25
"""Color tolerances that are tried, relative to an object's contrast. The second is for a mottled
background."""

MIN_AREA_SAMPLES = 9
"""Area below which an object has no shape."""

MAX_WIDTH_SAMPLES = 1.5 * RIM_SAMPLES
"""Width above which an object is not small."""

MAX_LENGTH_SAMPLES = 2.5 * RIM_SAMPLES
"""Length above which a slim one is not small either."""

MIN_SLIM_ELONGATION = MAX_LENGTH_SAMPLES / RIM_SAMPLES
"""Ratio of the axes above which an object is slim."""

MAX_COLORS = 3
"""Size of the largest palette."""

MIN_OBJECT_LIKELIHOOD = 1 / 3
"""Likelihood above which a position in a silhouette belongs to the object."""

MARGIN_SAMPLES = 2
"""Width of the background around a silhouette, which rules out parts of larger objects."""

MAX_CLUTTER = 0.1
"""Energy of the object's color in the margin, relative to the energy of the silhouette."""

WALL_RADII = 1.5
"""Half of the side of a square that cannot fit into an object, in radii of the object."""

MAX_ELONGATION = 6.0
"""Ratio of the axes beyond which a region is a piece of a line."""

MAX_CHANGE = 1.25
"""Factor by which an object's radius may shrink between two views, or its elongation differ."""

MAX_GROWTH = 1.5
"""Factor by which its radius may grow, which no occlusion causes."""

_CIRCLE = make_ring(count=16, radius=1)
"""Directions in which the background is sampled."""

_CORE = np.vstack([make_ring(count=1, radius=0), make_ring(count=8, radius=1.5)])
"""Offsets, in samples, of a point itself and of its close neighbors."""

_RING = make_ring(count=7, radius=4)
"""Offsets, in samples, at which an object that encloses a point shows its colors. Their number is
odd, so that few of them lie between the quadrants of a target."""

_PROBES = np.vstack([_CORE, _RING, RIM_SAMPLES * _CIRCLE])
"""Offsets of the core, the ring and the rim, which are sampled together."""


class Palette(NamedTuple):
    """Colors (C, 3), and the distance (C,) from each at which the likelihood is one half."""

    colors: np.ndarray
    tolerances: np.ndarray

    def rate(self, image: np.ndarray) -> np.ndarray:
        """Return the likelihood (h, w) that the pixels of an image (h, w, 3) show the object."""
        likelihood = _compute_likelihood(np.ascontiguousarray(image), self.colors, self.tolerances)
        if len(self.colors) == 1:
            return likelihood
        # Where two of its colors meet, their mixture may look like the background.
        return cv2.morphologyEx(likelihood, cv2.MORPH_CLOSE, np.ones((3, 3), np.uint8))


@dataclass(frozen=True, eq=False)
class Silhouette:
    """A small object as one frame shows it.

    Attributes:
        video: Loaded frames.
        level: Finest level of their pyramid on which the object is small.
        xy: (2,) its centroid.
        palette: Its colors.
        image: (S, S) likelihood around the centroid, without other objects.
        elongation: Ratio of its principal axes.
    """

    video: OriginalFrames
    level: int
    xy: np.ndarray
    palette: Palette
    image: np.ndarray
    elongation: float

    @property
    def spacing(self) -> int:
        """Pixels per sample."""
        return 1 << self.level

    @property
    def is_slim(self) -> bool:
        """Whether it is much longer than wide, as a fish is."""
        return self.elongation > MIN_SLIM_ELONGATION

    @locked_property
    def radius(self) -> float:
        """Radius of a disk of the same area, in pixels."""
        return self.spacing * math.sqrt(self.image.sum() / math.pi)

    @property
    def reach(self) -> int:
        """Distance from the centroid to the sides of `image`, in pixels."""
        return self.spacing * (len(self.image) // 2)

    def contains(self, xy: np.ndarray) -> np.ndarray:
        """Return a mask (...) of the positions (..., 2) that are on the object."""
        index = np.rint((xy - self.xy + self.reach) / self.spacing)
        index = index.clip(0, len(self.image) - 1).astype(int)
        column, row = index[..., 0], index[..., 1]
        return self.image[row, column] > MIN_OBJECT_LIKELIHOOD

    def read_likelihood(self, frame: int, xy: np.ndarray, margin: int) -> np.ndarray:
        """Return the likelihood around a position (2,), `margin` samples wider than `image`."""
        radius = len(self.image) // 2 + margin
        likelihood = self.palette.rate(self.video.read_patch(frame, self.level, xy, radius))
        # A much wider region of the same colors is not the object, but a wall that it may touch.
        side = 2 * round(WALL_RADII * self.radius / self.spacing) + 1
        return cv2.morphologyEx(likelihood, cv2.MORPH_TOPHAT, np.ones((side, side), np.uint8))

    def read_background(self, frame: int, xy: np.ndarray) -> np.ndarray:
        """Return the colors (16, 3) on a circle that clears the object if it is at `xy` (2,)."""
        offsets = 0.75 * self.reach / self.spacing * _CIRCLE  # on the next level, to forgive drift
        return self.video.sample_colors(frame, self.level + 1, xy[None], offsets)[0]

    def renew(self, frame: int, xy: np.ndarray) -> Silhouette | None:
        """Segment the object again at a position (2,) in another frame.

        Returns None if its color, size or shape differs too much, as under a partial occlusion.
        """
        (new,) = find_silhouettes(self.video, frame, xy[None])
        if new is None or self.palette.rate(new.palette.colors[None]).min() < 0.5:
            return None
        keeps_size = 1 / MAX_CHANGE < new.radius / self.radius < MAX_GROWTH
        keeps_shape = 1 / MAX_CHANGE < new.elongation / self.elongation < MAX_CHANGE
        return new if keeps_size and keeps_shape else None


def find_silhouettes(video: OriginalFrames, frame: int, xy: np.ndarray) -> list[Silhouette | None]:
    """Return the small object on which each point (N, 2) of a frame lies, if any."""
    objects: list[Silhouette | None] = [None] * len(xy)
    for level in range(video.processing_level + 1):
        probes = video.sample_colors(frame, level, xy, _PROBES)
        core, ring, rim = np.split(probes, [len(_CORE), len(_CORE) + len(_RING)], axis=1)

        # The center of a target, of a ring or of a shiny ball need not have any of its colors.
        contrast = _measure_distance(ring, rim, NUM_STRAY_SAMPLES)
        is_enclosed = (contrast > MIN_CONTRAST).mean(1) >= MIN_ENCLOSING_FRACTION
        for n in np.flatnonzero(is_enclosed).tolist():
            if objects[n] is None:
                seed = xy[n] + 2**level * _RING[contrast[n].argmax()]
                palette = _choose_palette(np.vstack([core[n], ring[n]]), rim[n])
                objects[n] = _segment(video, frame, level, seed, [palette])

        colors, contrast = _measure_contrast(core, rim)
        for n in np.flatnonzero(contrast > MIN_CONTRAST).tolist():
            if objects[n] is None:
                row = slice(n, n + 1)
                palettes = [Palette(colors[row], k * contrast[row]) for k in TOLERANCE_FRACTIONS]
                objects[n] = _segment(video, frame, level, xy[n], palettes)
    return objects


def _choose_palette(colors: np.ndarray, rim: np.ndarray) -> Palette:
    """Cover the colors (P, 3) that stand out from a rim (16, 3) by the most distinct ones."""
    contrast = _measure_distance(colors[None], rim[None], NUM_STRAY_SAMPLES)[0]
    chosen: list[int] = []
    for index in np.argsort(-contrast, kind="stable"):
        # A mixture with the background is closer to a chosen color than the background is.
        is_new = (np.linalg.norm(colors[chosen] - colors[index], axis=1) > contrast[chosen]).all()
        if is_new and contrast[index] > MIN_CONTRAST and len(chosen) < MAX_COLORS:
            chosen.append(index)
    return Palette(colors[chosen], TOLERANCE_FRACTIONS[0] * contrast[chosen])


def _measure_distance(colors: np.ndarray, rim: np.ndarray, rank: int) -> np.ndarray:
    """Return the distances (N, P) of colors (N, P, 3) from all but `rank` of a rim (N, 16, 3)."""
    difference = colors[:, :, None] - rim[:, None]
    return np.sqrt(np.sort(np.einsum("nprc,nprc->npr", difference, difference))[..., rank])


def _measure_contrast(near: np.ndarray, rim: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Estimate the colors of the objects at N seed points, and their contrast with the background.

    Args:
        near: (N, P, 3) colors at each seed, followed by colors close to it.
        rim: (N, 16, 3) colors of the background.

    Returns:
        The colors (N, 3), and the contrasts (N,), which are 0 where the seed has another color.
    """
    seed_color = near[:, 0]
    # At an outline, the color is mixed with the background, and a purer one is nearby.
    purity = np.einsum("npc,nc->np", near, seed_color - rim.mean(1))
    color = near[np.arange(len(near)), purity.argmax(1)]

    contrast = _measure_distance(color[:, None], rim, len(_CIRCLE) // 4)[:, 0]
    is_on_object = np.linalg.norm(seed_color - color, axis=-1) < contrast / 2
    return color, contrast * is_on_object


def _segment(
    video: OriginalFrames, frame: int, level: int, xy: np.ndarray, palettes: list[Palette]
) -> Silhouette | None:
    """Return the first object that any of some palettes, of the same colors, gives at a point."""
    colors = video.read_patch(frame, level, xy, 2 * RIM_SAMPLES)
    if not _stands_out(palettes[0].colors, colors):
        return None
    regions = (_find_region(video, level, xy, colors, palette) for palette in palettes)
    return next(filter(None, regions), None)


def _find_region(
    video: OriginalFrames, level: int, xy: np.ndarray, colors: np.ndarray, palette: Palette
) -> Silhouette | None:
    """Return a palette's region in a patch (S, S, 3) at `xy`, if it is compact and stands alone."""
    radius = len(colors) // 2
    likelihood = palette.rate(colors)
    if likelihood[radius, radius] <= 0.5:
        return None

    labels = (likelihood > 0.5).astype(np.uint8)
    object_label = 2
    area, _, _, (x, y, width, height) = cv2.floodFill(labels, None, (radius, radius), object_label)
    is_cut = min(x, y) == 0 or max(x + width, y + height) == len(labels)
    if is_cut or area < MIN_AREA_SAMPLES or max(width, height) > MAX_LENGTH_SAMPLES:
        return None

    # Dilation includes the soft outline, where the likelihood is below one half.
    mask = cv2.dilate((labels == object_label).view(np.uint8), np.ones((3, 3), np.uint8))
    object_likelihood = likelihood * mask
    center, elongation = _measure_shape(object_likelihood)
    is_slim = elongation > MIN_SLIM_ELONGATION
    if elongation > MAX_ELONGATION or (max(width, height) > MAX_WIDTH_SAMPLES and not is_slim):
        return None

    corners = [(x, y), (x + width - 1, y + height - 1)]
    reach = np.abs(np.subtract(corners, center)).max()
    side = 2 * (math.ceil(reach) + MARGIN_SAMPLES) + 1
    image = cv2.getRectSubPix(object_likelihood, (side, side), center)
    with_clutter = cv2.getRectSubPix(likelihood * add_margin(mask), (side, side), center)
    clutter = (cv2.norm(with_clutter, image) / cv2.norm(image)) ** 2
    if clutter > MAX_CLUTTER:
        return None

    centroid = xy + 2**level * (np.array(center) - radius)
    if not inside(centroid, video.region.extent):
        return None
    return Silhouette(video, level, centroid, palette, image, elongation)


def _stands_out(colors: np.ndarray, patch: np.ndarray) -> bool:
    """Return whether any color (C, 3) is an outlier in a patch (S, S, 3), unlike its texture."""
    samples = patch[::3, ::3].reshape(-1, 3)
    middle = len(samples) // 2  # of an odd number; sorting is several times as fast as `np.median`
    background = np.sort(samples, 0)[middle]
    directions = colors - background
    spread = np.sort(np.abs((samples - background) @ directions.T), 0)[middle]
    return bool((np.square(directions).sum(1) > MIN_DEVIATIONS * spread).any())


def add_margin(mask: np.ndarray) -> np.ndarray:
    """Widen the uint8 mask (S, S) of an object by the background that belongs to its silhouette."""
    return cv2.dilate(mask, np.ones((2 * MARGIN_SAMPLES + 1,) * 2, np.uint8))


def _measure_shape(image: np.ndarray) -> tuple[tuple[float, float], float]:
    """Return the centroid (x, y) of an image (S, S), and the ratio of its principal axes."""
    moments = cv2.moments(image)
    centroid = (moments["m10"] / moments["m00"], moments["m01"] / moments["m00"])
    # The sum and the difference of the eigenvalues of the second moments.
    total = moments["mu20"] + moments["mu02"]
    difference = math.hypot(moments["mu20"] - moments["mu02"], 2 * moments["mu11"])
    return centroid, math.sqrt((total + difference) / (total - difference + 1e-6))


@kernel
def _compute_likelihood(
    image: np.ndarray, colors: np.ndarray, tolerances: np.ndarray
) -> np.ndarray:
    """Return the likelihood (h, w) that the pixels of an image (h, w, 3) show any color (C, 3)."""
    likelihood = np.zeros(image.shape[:2], np.float32)
    values = image.reshape(-1)
    flat = likelihood.reshape(-1)
    for k in range(len(tolerances)):
        red, green, blue = colors[k, 0], colors[k, 1], colors[k, 2]
        scale = np.float32(tolerances[k] ** 4)
        for p in range(len(flat)):
            r, g, b = values[3 * p] - red, values[3 * p + 1] - green, values[3 * p + 2] - blue
            squared_distance = r * r + g * g + b * b
            flat[p] = max(flat[p], scale / (scale + squared_distance * squared_distance))
    return likelihood
