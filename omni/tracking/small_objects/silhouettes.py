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
from functools import cached_property, lru_cache
from itertools import product

import cv2
import numpy as np

from omni.geometry.coords import inside, pixel_centers
from omni.runtime.kernels import kernel
from omni.tracking.original_frames import OriginalFrames, make_ring

__all__ = ["MIN_CONTRAST", "Silhouette", "find_silhouettes"]

RIM_SAMPLES = 12
"""Radius of the circle that shows the background. An object must lie within it on some level."""

MIN_CONTRAST = 60.0
"""Distance of an object's color from three quarters of that circle."""

TOLERANCE_FRACTIONS = 0.5, 0.25
"""Tolerances that are tried, relative to that contrast. The second is for a mottled background."""

MIN_AREA_SAMPLES = 9
"""Area below which an object has no shape."""

MARGIN_SAMPLES = 2
"""Width of the background around a silhouette, which tells it from a part of something larger."""

MAX_CLUTTER = 0.1
"""Energy of the object's color in that background, relative to that of the silhouette."""

MAX_ELONGATION = 4.5
"""Ratio of the axes beyond which a region is a piece of a line."""

MAX_CHANGE = 1.25
"""Factor by which the radius or the elongation of one object may differ between two views."""

MIN_BLURRED_CORRELATION = 0.5
"""Correlation with its silhouette that a blurred or dimmed object keeps."""

_CIRCLE = make_ring(16, 1)
_PROBES = np.vstack([make_ring(1, 0), make_ring(8, 1.5), make_ring(8, 4), RIM_SAMPLES * _CIRCLE])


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

    @cached_property
    def radius(self) -> float:
        """Radius of a disk of the same area, in pixels."""
        return self.spacing * math.sqrt(self.image.sum() / math.pi)

    @property
    def reach(self) -> int:
        """Distance from the centroid to the sides of `image`, in pixels."""
        return self.spacing * (len(self.image) // 2)

    def contains(self, xy: np.ndarray) -> np.ndarray:
        """Return a mask (...) of the positions (..., 2) that are on the object."""
        index = np.rint((xy - self.xy + self.reach) / self.spacing).clip(0, len(self.image) - 1)
        return self.image[index[..., 1].astype(int), index[..., 0].astype(int)] > 1 / 3

    def score(self, frame: int, xy: np.ndarray) -> float:
        """Rate a centroid (2,): 1 for a perfect match, and 0 if nothing has the object's color."""
        colors = _read_patch(self.video, frame, self.level, xy, len(self.image) // 2)
        seen = _compute_likelihood(colors, self.color, self.tolerance)
        return 1 - cv2.norm(seen, self.image, cv2.NORM_RELATIVE | cv2.NORM_L2) ** 2

    def search(
        self, frame: int, xy: np.ndarray, radius: float, min_score: float
    ) -> tuple[np.ndarray, np.ndarray]:
        """Return the peaks (K, 2) of `score` within some pixels of `xy` (2,), and their scores."""
        steps = math.ceil(radius / self.spacing) + 1
        colors = _read_patch(self.video, frame, self.level, xy, steps + len(self.image) // 2)
        seen = _compute_likelihood(colors, self.color, self.tolerance)
        error: np.ndarray = cv2.matchTemplate(seen, self.image, cv2.TM_SQDIFF)
        score = 1 - error / cv2.norm(self.image) ** 2
        is_peak = (score > min_score) & (score == cv2.dilate(score, np.ones((5, 5), np.uint8)))
        y, x = np.add(is_peak[1:-1, 1:-1].nonzero(), 1)
        before, after = (score[[y, y + k], [x + k, x]] for k in (-1, 1))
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
        """Return the object's silhouette at another place, unless it is partly hidden there."""
        (new,) = find_silhouettes(self.video, frame, xy[None])
        if new is None or np.linalg.norm(new.color - self.color) > self.tolerance:
            return None
        change = np.log([new.radius / self.radius, new.elongation / self.elongation])
        return new if np.abs(change).max() < math.log(MAX_CHANGE) else None


def find_silhouettes(video: OriginalFrames, frame: int, xy: np.ndarray) -> list[Silhouette | None]:
    """Return the small object on which each point (N, 2) of a frame lies, if any."""
    found: list[Silhouette | None] = [None] * len(xy)
    for level in range(video.processing_level + 1):
        near, ring, rim = np.split(video.sample_colors(frame, level, xy, _PROBES), [9, 17], 1)
        colors, contrast = _measure_contrast(near, rim)
        for n, fraction in product(np.flatnonzero(contrast > MIN_CONTRAST), TOLERANCE_FRACTIONS):
            tolerance = fraction * float(contrast[n])
            found[n] = found[n] or _segment(video, frame, level, xy[n], colors[n], tolerance)
        # The center of a ring, or of a ball with a highlight, does not have the object's color.
        colors, contrast = _measure_contrast(ring, rim)
        encloses = np.linalg.norm(ring - colors[:, None], axis=-1).max(1) < contrast / 2
        for n in np.flatnonzero(encloses & (contrast > MIN_CONTRAST)):
            seed = xy[n] + 2**level * _PROBES[9]
            tolerance = float(contrast[n]) / 2
            found[n] = found[n] or _segment(video, frame, level, seed, colors[n], tolerance)
    return found


def _measure_contrast(near: np.ndarray, rim: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the color (N, 3) of any object at the first of samples (N, P, 3), and its contrast."""
    # At an outline, the color is mixed with the background, and a purer one is nearby.
    purest = np.einsum("npc,nc->np", near, near[:, 0] - rim.mean(1)).argmax(1)
    color = near[np.arange(len(near)), purest]
    contrast = np.sort(np.linalg.norm(rim - color[:, None], axis=-1))[:, len(_CIRCLE) // 4]
    return color, contrast * (np.linalg.norm(near[:, 0] - color, axis=-1) < contrast / 2)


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
    likelihood = _compute_likelihood(_read_patch(video, frame, level, xy, radius), color, tolerance)
    if likelihood[radius, radius] <= 0.5:
        return None
    regions = (likelihood > 0.5).astype(np.uint8)
    area, _, _, (x, y, width, height) = cv2.floodFill(regions, None, (radius, radius), 2)
    if area < MIN_AREA_SAMPLES or max(width, height) > 1.5 * RIM_SAMPLES:
        return None
    own = likelihood * cv2.dilate((regions == 2).view(np.uint8), np.ones((3, 3), np.uint8))
    m = cv2.moments(own)
    center = m["m10"] / m["m00"], m["m01"] / m["m00"]
    mean = m["mu20"] + m["mu02"]
    spread = math.hypot(m["mu20"] - m["mu02"], 2 * m["mu11"])
    elongation = math.sqrt((mean + spread) / (mean - spread + 1e-6))
    reach = np.abs(np.subtract([(x, y), (x + width - 1, y + height - 1)], center)).max()
    size = (2 * (math.ceil(reach) + MARGIN_SAMPLES) + 1,) * 2
    image, seen = (cv2.getRectSubPix(values, size, center) for values in (own, likelihood))
    if elongation > MAX_ELONGATION or (cv2.norm(seen, image) / cv2.norm(image)) ** 2 > MAX_CLUTTER:
        return None
    centroid = xy + 2**level * (np.array(center) - radius)
    if not inside(centroid, video.region.extent):
        return None
    return Silhouette(video, level, centroid, color, tolerance, image, elongation)


def _read_patch(
    video: OriginalFrames, frame: int, level: int, xy: np.ndarray, radius: int
) -> np.ndarray:
    """Return the colors (S, S, 3) within some samples of a position (2,)."""
    side = 2 * radius + 1
    return video.sample_colors(frame, level, xy[None], _make_grid(side)).reshape(side, side, 3)


@lru_cache(32)
def _make_grid(side: int) -> np.ndarray:
    return pixel_centers((side, side)).reshape(-1, 2) - side / 2


@kernel
def _compute_likelihood(colors: np.ndarray, color: np.ndarray, tolerance: float) -> np.ndarray:
    """Compare an image (h, w, 3) with a color."""
    likelihood = np.empty(colors.shape[:2], np.float32)
    for y, x in np.ndindex(likelihood.shape):
        distance = 0.0
        for channel in range(3):
            distance += (colors[y, x, channel] - color[channel]) ** 2
        likelihood[y, x] = tolerance**4 / (tolerance**4 + distance**2)
    return likelihood
