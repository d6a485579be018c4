"""Recognize small objects of one color in the original frames, and match their silhouettes.

A point is on a small object if the connected region of its color is compact, and if that color is
rare around it. The silhouette is the likelihood of this color. Unlike a patch, it stays the same
while the object moves over any background.

Source: the back projection of Swain and Ballard, "Color Indexing", IJCV 1991.

Positions are in original pixels from the corner of the processed region. Colors are RGB in 8-bit
gray levels, and their distance is Euclidean. A sample is a pixel of the object's pyramid level.
"""

import math
from dataclasses import dataclass
from functools import lru_cache
from itertools import product

import cv2
import numpy as np

from omni.geometry.coords import inside, pixel_centers
from omni.runtime.kernels import kernel
from omni.runtime.threads import locked_property
from omni.tracking.original_frames import OriginalFrames, make_ring

__all__ = ["MIN_CONTRAST", "Silhouette", "find_silhouettes"]

RIM_SAMPLES = 12
"""Radius of the rim, a circle that shows the background. An object must fit in it on some level."""

MIN_CONTRAST = 60.0
"""Distance of an object's color from three quarters of the rim."""

TOLERANCE_FRACTIONS = 0.5, 0.25
"""Color tolerances that are tried, relative to an object's contrast. The second is for a mottled
background."""

MIN_AREA_SAMPLES = 9
"""Area below which an object has no shape."""

MAX_WIDTH_SAMPLES = 1.5 * RIM_SAMPLES
"""Width or height above which an object is not small."""

MIN_OBJECT_LIKELIHOOD = 1 / 3
"""Likelihood above which a position in a silhouette belongs to the object."""

MARGIN_SAMPLES = 2
"""Width of the background around a silhouette, which rules out parts of larger objects."""

MAX_CLUTTER = 0.1
"""Energy of the object's color in the margin, relative to the energy of the silhouette."""

MAX_ELONGATION = 4.5
"""Ratio of the axes beyond which a region is a piece of a line."""

MAX_CHANGE = 1.25
"""Factor by which the radius or the elongation of one object may differ between two views."""

MIN_BLURRED_CORRELATION = 0.5
"""Correlation with its silhouette that a blurred or dimmed object keeps."""

_CIRCLE = make_ring(count=16, radius=1)
"""Directions in which the background is sampled."""

_CORE = np.vstack([make_ring(count=1, radius=0), make_ring(count=8, radius=1.5)])
"""Offsets, in samples, of a point itself and of its close neighbors."""

_RING = make_ring(count=8, radius=4)
"""Offsets, in samples, at which an object may enclose a point of another color."""

_PROBES = np.vstack([_CORE, _RING, RIM_SAMPLES * _CIRCLE])
"""Offsets of the core, the ring and the rim, which are sampled together."""


@dataclass(frozen=True, eq=False)
class Silhouette:
    """A small object as one frame shows it.

    Attributes:
        video: Loaded frames.
        level: Finest level of their pyramid on which the object is small.
        xy: (2,) its centroid.
        color: (3,) its color.
        tolerance: Distance from that color at which the likelihood is one half.
        image: (S, S) likelihood around the centroid, without other objects.
        elongation: Ratio of its principal axes.
    """

    video: OriginalFrames
    level: int
    xy: np.ndarray
    color: np.ndarray
    tolerance: float
    image: np.ndarray
    elongation: float

    @property
    def spacing(self) -> int:
        """Pixels per sample."""
        return 1 << self.level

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

    def score(self, frame: int, xy: np.ndarray) -> float:
        """Rate a centroid (2,): 1 for a perfect match, and 0 if nothing has the object's color."""
        colors = _read_patch(self.video, frame, self.level, xy, len(self.image) // 2)
        seen = _compute_likelihood(colors, self.color, self.tolerance)
        return 1 - cv2.norm(seen, self.image, cv2.NORM_RELATIVE | cv2.NORM_L2) ** 2

    def search(
        self, frame: int, xy: np.ndarray, radius: float, min_score: float
    ) -> tuple[np.ndarray, np.ndarray]:
        """Find the local maxima of `score` in a square, to a fraction of a sample.

        Args:
            frame: Index of the frame.
            xy: (2,) center of the square.
            radius: Half of the square's side, in pixels.
            min_score: Score that a maximum must exceed.

        Returns:
            The centroids (K, 2) at the maxima, and their scores (K,).
        """
        steps = math.ceil(radius / self.spacing) + 1
        colors = _read_patch(self.video, frame, self.level, xy, steps + len(self.image) // 2)
        seen = _compute_likelihood(colors, self.color, self.tolerance)
        error: np.ndarray = cv2.matchTemplate(seen, self.image, cv2.TM_SQDIFF)
        score = 1 - error / cv2.norm(self.image) ** 2

        is_peak = (score > min_score) & (score == cv2.dilate(score, np.ones((5, 5), np.uint8)))
        y, x = np.add(is_peak[1:-1, 1:-1].nonzero(), 1)  # a peak needs neighbors on all sides

        # The vertex of a parabola through each peak and its neighbors, along x and along y.
        before = score[[y, y - 1], [x - 1, x]]
        after = score[[y, y + 1], [x + 1, x]]
        shift = (after - before) / (4 * score[y, x] - 2 * (before + after) + 1e-6)
        peaks = xy + self.spacing * (shift + (x, y) - steps).T
        return peaks, score[y, x]

    def is_blurred_at(self, frame: int, xy: np.ndarray) -> bool:
        """Return whether a position (2,) shows the object with any contrast and sharpness."""
        colors = _read_patch(self.video, frame, self.level, xy, len(self.image) // 2)
        similarity = -np.linalg.norm(colors - self.color, axis=-1)
        correlation = cv2.matchTemplate(similarity, self.image, cv2.TM_CCOEFF_NORMED)
        return bool(correlation[0, 0] > MIN_BLURRED_CORRELATION)

    def read_background(self, frame: int, xy: np.ndarray) -> np.ndarray:
        """Return the colors (16, 3) on a circle that clears the object if it is at `xy` (2,)."""
        offsets = 0.75 * self.reach / self.spacing * _CIRCLE  # on the next level, to forgive drift
        return self.video.sample_colors(frame, self.level + 1, xy[None], offsets)[0]

    def renew(self, frame: int, xy: np.ndarray) -> "Silhouette | None":
        """Segment the object again at a position (2,) in another frame.

        Returns None if its color, size or shape differs too much, as under a partial occlusion.
        """
        (new,) = find_silhouettes(self.video, frame, xy[None])
        if new is None or np.linalg.norm(new.color - self.color) > self.tolerance:
            return None
        change = np.log([new.radius / self.radius, new.elongation / self.elongation])
        return new if np.abs(change).max() < math.log(MAX_CHANGE) else None


def find_silhouettes(video: OriginalFrames, frame: int, xy: np.ndarray) -> list[Silhouette | None]:
    """Return the small object on which each point (N, 2) of a frame lies, if any."""
    objects: list[Silhouette | None] = [None] * len(xy)
    for level in range(video.processing_level + 1):
        probes = video.sample_colors(frame, level, xy, _PROBES)
        core, ring, rim = np.split(probes, [len(_CORE), len(_CORE) + len(_RING)], axis=1)

        colors, contrast = _measure_contrast(core, rim)
        for n, fraction in product(np.flatnonzero(contrast > MIN_CONTRAST), TOLERANCE_FRACTIONS):
            tolerance = fraction * float(contrast[n])
            objects[n] = objects[n] or _segment(video, frame, level, xy[n], colors[n], tolerance)

        # The center of a ring, or of a ball with a highlight, does not have the object's color.
        colors, contrast = _measure_contrast(ring, rim)
        encloses = np.linalg.norm(ring - colors[:, None], axis=-1).max(1) < contrast / 2
        for n in np.flatnonzero(encloses & (contrast > MIN_CONTRAST)):
            seed = xy[n] + 2**level * _RING[0]
            tolerance = float(contrast[n]) / 2
            objects[n] = objects[n] or _segment(video, frame, level, seed, colors[n], tolerance)
    return objects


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

    rim_distances = np.linalg.norm(rim - color[:, None], axis=-1)
    contrast = np.sort(rim_distances)[:, len(_CIRCLE) // 4]  # the lower quartile
    is_on_object = np.linalg.norm(seed_color - color, axis=-1) < contrast / 2
    return color, contrast * is_on_object


def _segment(
    video: OriginalFrames,
    frame: int,
    level: int,
    xy: np.ndarray,
    color: np.ndarray,
    tolerance: float,
) -> Silhouette | None:
    """Return the region of a color around a point (2,), if it is compact and stands alone."""
    radius = 2 * RIM_SAMPLES
    colors = _read_patch(video, frame, level, xy, radius)
    likelihood = _compute_likelihood(colors, color, tolerance)
    if likelihood[radius, radius] <= 0.5:
        return None

    labels = (likelihood > 0.5).astype(np.uint8)
    object_label = 2
    area, _, _, (x, y, width, height) = cv2.floodFill(labels, None, (radius, radius), object_label)
    if area < MIN_AREA_SAMPLES or max(width, height) > MAX_WIDTH_SAMPLES:
        return None

    # Dilation includes the soft outline, where the likelihood is below one half.
    mask = cv2.dilate((labels == object_label).view(np.uint8), np.ones((3, 3), np.uint8))
    object_likelihood = likelihood * mask
    center, elongation = _measure_shape(object_likelihood)
    if elongation > MAX_ELONGATION:
        return None

    corners = [(x, y), (x + width - 1, y + height - 1)]
    reach = np.abs(np.subtract(corners, center)).max()
    side = 2 * (math.ceil(reach) + MARGIN_SAMPLES) + 1
    image = cv2.getRectSubPix(object_likelihood, (side, side), center)
    with_clutter = cv2.getRectSubPix(likelihood, (side, side), center)
    clutter = (cv2.norm(with_clutter, image) / cv2.norm(image)) ** 2
    if clutter > MAX_CLUTTER:
        return None

    centroid = xy + 2**level * (np.array(center) - radius)
    if not inside(centroid, video.region.extent):
        return None
    return Silhouette(video, level, centroid, color, tolerance, image, elongation)


def _measure_shape(image: np.ndarray) -> tuple[tuple[float, float], float]:
    """Return the centroid (x, y) of an image (S, S), and the ratio of its principal axes."""
    moments = cv2.moments(image)
    centroid = (moments["m10"] / moments["m00"], moments["m01"] / moments["m00"])
    # The sum and the difference of the eigenvalues of the second moments.
    total = moments["mu20"] + moments["mu02"]
    difference = math.hypot(moments["mu20"] - moments["mu02"], 2 * moments["mu11"])
    return centroid, math.sqrt((total + difference) / (total - difference + 1e-6))


def _read_patch(
    video: OriginalFrames, frame: int, level: int, xy: np.ndarray, radius: int
) -> np.ndarray:
    """Return the colors (S, S, 3) within `radius` samples of a position (2,)."""
    side = 2 * radius + 1
    return video.sample_colors(frame, level, xy[None], _make_grid(side)).reshape(side, side, 3)


@lru_cache(32)
def _make_grid(side: int) -> np.ndarray:
    """Return the offsets (side * side, 2) of the samples of a square from its center."""
    return pixel_centers((side, side)).reshape(-1, 2) - side / 2


@kernel
def _compute_likelihood(colors: np.ndarray, color: np.ndarray, tolerance: float) -> np.ndarray:
    """Return the likelihood (h, w) that the pixels of an image (h, w, 3) show a color (3,)."""
    likelihood = np.empty(colors.shape[:2], np.float32)
    for y, x in np.ndindex(likelihood.shape):
        squared_distance = 0.0
        for channel in range(3):
            squared_distance += (colors[y, x, channel] - color[channel]) ** 2
        likelihood[y, x] = tolerance**4 / (tolerance**4 + squared_distance**2)
    return likelihood
