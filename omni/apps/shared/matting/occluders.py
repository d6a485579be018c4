"""Find what stands in front of an object, but lies within its mask.

Each evenly colored patch in the mask is followed through the video by its color and shape. A part
of the object stays in the masks. A post or a flag leaves them, and the object around it goes away.
"""

from collections.abc import Iterator
from typing import NamedTuple

import cv2
import numpy as np

from omni.apps.shared.regions import extend_values, measure_distance
from omni.geometry.labels import dilate, dilate_square, measure_components
from omni.runtime.kernels import as_input, inline_kernel, kernel

__all__ = ["find_occluders"]

COLOR_TOLERANCES = (0.09, 0.14)
"""Differences in a channel, relative to white, up to which two colors are alike. Each is tried."""

MIN_AREA_PX = 40
"""Smallest area of a patch, without its edges. All lengths are at 480 rows."""

MAX_GAP_PX = 20
"""Widest gap in a mask that may be the middle of an occluder."""

RING_PX = 3
"""Distance from a patch at which its surroundings are sampled."""

NUM_SAMPLES = 48
"""Number of pixels that are sampled from a patch, and from its ring."""

MIN_RING_FRACTION = 0.3
"""Fraction of the ring that must be on the object, of another color, and be replaced later."""

MIN_MATCH = 0.7
"""Fraction of a patch that must keep its color, times that of its ring that must keep another."""

MAX_SPEED_PX = 32
"""Largest motion of an occluder per frame."""

MAX_ACCELERATION_PX = 4
"""Largest change of that motion from one frame to the next."""

MAX_FRAMES = 30
"""Number of frames for which a patch is followed in each direction."""

MIN_FREE_FRAMES = 3
"""Number of consecutive frames that must show an occluder outside the masks."""

MIN_FOLLOWED_FRAMES = 2
"""Number of frames for which it must be found in the other direction."""


def find_occluders(
    frames: np.ndarray,
    covered: np.ndarray,
    t: int,
    span: range,
    mask: np.ndarray,
    box: tuple[slice, slice],
    white: float,
    scale: float,
) -> np.ndarray:
    """Return the (h, w) bool mask of the occluders in a box of frame `t`.

    `frames` (T, H, W, 3) have their brightest colors at `white`, and floats are linear light.
    `covered` (T, H, W) marks the objects with a margin, and can be trusted in the `span` around
    `t`. `mask` (h, w) marks them in the box. `scale` is the size of the frames relative to 480
    rows.
    """
    image = np.nan_to_num(frames[t][box].astype(np.float32), posinf=white, neginf=0)
    unit = np.full(mask.shape, white, np.float32)
    if frames.dtype.kind == "f":  # the slope of a gamma curve
        unit *= 2 * np.sqrt(image.max(-1).clip(0.01 * white) / white)
    gap = MAX_GAP_PX * scale / 2
    depth = measure_distance(measure_distance(mask) > gap) - gap
    square = np.ones((2 * max(1, round(scale)) + 1,) * 2, np.uint8)
    contrast = np.maximum.reduce(cv2.split(cv2.morphologyEx(image, cv2.MORPH_GRADIENT, square)))
    occluders = np.zeros_like(mask)
    for fraction in COLOR_TOLERANCES:
        tolerance = fraction * unit
        is_even = (contrast < tolerance) & (depth > 0)
        for near, area, patch in _list_patches(image, is_even, depth, tolerance, box, scale):
            if patch.passes(frames, covered, t, span):
                occluders[near] |= area
    return occluders


def _list_patches(
    image: np.ndarray,
    is_even: np.ndarray,
    depth: np.ndarray,
    tolerance: np.ndarray,
    box: tuple[slice, slice],
    scale: float,
) -> Iterator[tuple[tuple[slice, slice], np.ndarray, _Patch]]:
    """Yield each patch that the object surrounds: a box in the crop, its area there, and itself.

    The arrays are the crop `box` of a frame. `depth` is the distance from outside the mask.
    """
    _, patches, stats = measure_components(is_even, connectivity=4)
    reach = max(RING_PX, round(RING_PX * scale))
    for label in 1 + np.flatnonzero(stats[1:, cv2.CC_STAT_AREA] >= MIN_AREA_PX * scale**2):
        left, top, width, height = stats[label, :4] + reach * np.array([-1, -1, 2, 2])
        near = np.s_[max(0, top) : top + height, max(0, left) : left + width]
        patch = patches[near] == label
        colors = extend_values(image[near], patch)
        ring = dilate_square(patch, reach) & ~dilate_square(patch, reach - 1)
        is_other = np.abs(image[near] - colors).max(-1) > 1.5 * tolerance[near]
        on_object = ring & is_other & (depth[near] > reach)
        if on_object.sum() < max(1, MIN_RING_FRACTION * ring.sum()):
            continue
        origin = box[0].start + near[0].start, box[1].start + near[1].start
        inside = _sample(patch, colors, tolerance[near], origin)
        around = _sample(ring & is_other, colors, tolerance[near], origin)
        neighbors = _sample(on_object, image[near], tolerance[near], origin)
        area = dilate(patch, max(1, scale)) | (dilate_square(patch, reach) & ~is_other)
        yield near, area, _Patch(inside, around, neighbors, max(1, scale))


class _Samples(NamedTuple):
    """Rows and columns (N, 2) in a frame, with expected colors (N, 3) and their tolerances (N,)."""

    points: np.ndarray
    colors: np.ndarray
    tolerance: np.ndarray


def _sample(
    mask: np.ndarray, colors: np.ndarray, tolerance: np.ndarray, origin: tuple[int, int]
) -> _Samples:
    """Pick scattered pixels of a crop, whose first has the row and column `origin`."""
    pixels = cv2.findNonZero(mask.view(np.uint8)).reshape(-1, 2)
    fractions = np.arange(1, NUM_SAMPLES + 1) * 0.618034 % 1  # the golden ratio spreads any prefix
    points = pixels[(fractions * len(pixels)).astype(int), ::-1].astype(int)
    return _Samples(points + origin, colors[*points.T], tolerance[*points.T])


class _Patch(NamedTuple):
    """An evenly colored area.

    Attributes:
        inside: Its pixels.
        ring: Pixels around it, with the colors of the patch, which they do not have.
        neighbors: Pixels of the ring on the object, with their own colors.
        scale: Factor of the limits on its motion.
    """

    inside: _Samples
    ring: _Samples
    neighbors: _Samples
    scale: float

    def passes(self, frames: np.ndarray, covered: np.ndarray, t: int, span: range) -> bool:
        """Test whether the patch moves steadily out of the masks, without being lost at once."""
        later = range(t + 1, span.stop)[:MAX_FRAMES]
        earlier = range(t - 1, span.start - 1, -1)[:MAX_FRAMES]
        velocities = []
        leaves = False
        for path in filter(None, (later, earlier)):
            shifts, is_free = self._follow(frames, covered, path)
            if not is_free and len(shifts) < min(MIN_FOLLOWED_FRAMES, len(path)):
                return False
            leaves |= is_free
            velocities.append(path.step * shifts[0])
        return leaves and np.ptp(velocities, axis=0).max() <= MAX_ACCELERATION_PX * self.scale

    def _follow(
        self, frames: np.ndarray, covered: np.ndarray, path: range
    ) -> tuple[list[np.ndarray], bool]:
        """Return the shift (2,) in each frame until the patch is lost, and whether it got free."""
        shifts: list[np.ndarray] = []
        shift = velocity = np.zeros(2, int)
        num_free = 0
        for s in path:
            frame = as_input(frames[s])
            radius = round(self.scale * (MAX_ACCELERATION_PX if shifts else MAX_SPEED_PX))
            y, x = shift + velocity
            is_found, *change = _search(frame, self.inside, self.ring, y, x, radius)
            velocity = velocity + change
            shift = shift + velocity
            points = self.inside.points + shift
            if not is_found or (points < 0).any() or (points >= frame.shape[:2]).any():
                break
            shifts.append(shift)
            y, x = shift
            remaining = _remains(frame, self.neighbors, y, x)
            num_free = 0 if remaining or covered[s][*points.T].mean() > 0.25 else num_free + 1
            if num_free == MIN_FREE_FRAMES:
                return shifts, True
        return shifts, False


@inline_kernel
def _count_matches(
    frame: np.ndarray, samples: _Samples, dy: int, dx: int, alike: bool, max_misses: int
) -> int:
    """Count the shifted samples whose color is `alike` or not, or give up and return 0."""
    points, colors, tolerance = samples
    misses = 0
    for n in range(len(points)):
        i = min(max(points[n, 0] + dy, 0), frame.shape[0] - 1)
        j = min(max(points[n, 1] + dx, 0), frame.shape[1] - 1)
        is_alike = True
        for c in range(3):
            is_alike &= abs(frame[i, j, c] - colors[n, c]) < tolerance[n]
        misses += is_alike != alike
        # The samples are scattered, so many misses among the first are enough.
        if misses > min(max_misses, 3 + 1.3 * n * max_misses / len(points)):
            return 0
    return len(points) - misses


@kernel
def _remains(frame: np.ndarray, samples: _Samples, y: int, x: int) -> bool:
    return _count_matches(frame, samples, y, x, True, NUM_SAMPLES // 2) > 0


@kernel
def _search(
    frame: np.ndarray, inside: _Samples, ring: _Samples, y: int, x: int, radius: int
) -> tuple[bool, int, int]:
    """Return whether a patch is found near the shift (y, x), and the rows and columns to add."""
    size = len(inside.points)
    best = 0.0
    best_y = best_x = 0
    step = max(1, radius // 16)  # the margin of a patch allows for it
    for dy in range(-radius, radius + 1, step):
        for dx in range(-radius, radius + 1, step):
            kept = _count_matches(frame, inside, y + dy, x + dx, True, size // 4)
            if kept == 0:
                continue
            match = kept * _count_matches(frame, ring, y + dy, x + dx, False, size // 3) / size**2
            # All positions along a post match, and then it keeps its speed.
            score = match - 0.05 * (abs(dy) + abs(dx)) / radius
            if match >= MIN_MATCH and score > best:
                best, best_y, best_x = score, dy, dx
    return best > 0, best_y, best_x
