"""Choose the key frames, on which the expensive stages run, by how much happens between them.

A grid of points is chained along plain DIS from the last key frame; smoothing that flow would hide
the turn of a small object. The next key frame is the last frame before any of these holds:

- An object has traveled, turned or deformed too much relative to the camera.
- The whole view has moved too far.
- Too many points have changed their color, as unreliable flow or a flash makes them.
- The flow of one step fails on a whole area: something has appeared, or moves too fast for it.

Only what changes the colors counts, so the arbitrary flow of plain surfaces calls for nothing.

Source: the selection by flow of Teed and Deng, "DROID-SLAM", NeurIPS 2021.

Shapes: T frames, r x c points. Distances are in pixels of frames with a short side of at most 256.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import cv2
import numpy as np

from omni.geometry.coords import (
    REFERENCE_SIDE_PX,
    inside,
    length,
    pixel_centers,
    processing_size,
    resize_frame,
)
from omni.runtime.threads import map_in_order

__all__ = ["MAX_GAP_FRAMES", "MAX_KEY_FRACTION", "MIN_FRAMES", "choose_key_frames"]

MIN_FRAMES = 24
"""Length below which a video keeps every frame, because fixed costs outweigh the rest."""

MAX_KEY_FRACTION = 0.6
"""Fraction of key frames above which it does so too, because filling in the others saves little."""

MAX_GAP_FRAMES = 10
"""Largest distance between two key frames, which bounds the drift of the flow between them."""

GRID_SPACING_PX = 4
"""Spacing of the points."""

MIN_OBJECT_POINTS = 4
"""Number of points among 5 x 5 from which something counts as an object."""

CAMERA_FACTOR = 3.0
"""Motion that is allowed to the whole view, relative to that of an object."""

TURN_PER_PX = 0.009
"""Rotation, in radians, that is allowed per pixel of the allowed motion."""

STRAIN_PER_PX = 0.01875
"""Relative stretch that is allowed per pixel of the allowed motion."""

CHANGED_FRACTION_PER_PX = 0.01125
"""The same for the fraction of the points that have changed their color."""

COLOR_TOLERANCE = 12.0
"""Difference in gray levels beyond which two colors are not the same."""

MAX_CYCLE_ERROR_PX = 1.0
"""Forward-backward error beyond which a point no longer tells how an object moves."""

EVENT_WIDTH_PER_PX = 0.6
"""Width from which an area without flow is more than the seam that a slow object uncovers, per
pixel of the allowed motion."""

_MIN_SIDE_PX = 32
"""Smallest side of the images that DIS is given."""


class _Step(NamedTuple):
    """Two adjacent frames (h, w, 3), and both flows (h, w, 2) between them unless these fail."""

    source: np.ndarray
    target: np.ndarray
    flows: tuple[np.ndarray, np.ndarray] | None


def choose_key_frames(frames: np.ndarray, span: Sequence[int], motion: float) -> Iterator[int]:
    """Yield the key frames among consecutive frames without a cut, including both ends.

    Starting from any of them gives the same later ones.

    Args:
        frames: (T, h, w, 3) uint8 RGB frames.
        span: Indices of the frames to choose from.
        motion: Distance that an object may travel between two key frames.
    """
    key = span[0]
    yield key

    chain: _Chain | None = None
    steps = map_in_order(lambda t: _measure_step(frames[t], frames[t + 1], motion), span[:-1])
    for t, step in enumerate(steps, span[0]):
        is_close = t > key and chain is not None and chain.advance(step)
        if not is_close:
            if t > key:
                key = t
                yield key
            chain = _Chain(step.source, motion)
            is_close = chain.advance(step)
        if not is_close or t + 1 in (key + MAX_GAP_FRAMES, span[-1]):
            key = t + 1
            yield key


class _Chain:
    """A grid of points that follows the flow from a key frame (h, w, 3)."""

    def __init__(self, image: np.ndarray, motion: float):
        self._size = (image.shape[0], image.shape[1])
        self._motion = motion
        self._start = pixel_centers(self._size, GRID_SPACING_PX)
        self._xy = self._start
        self._colors = _sample(image, self._start)
        self._is_reliable = np.ones(self._xy.shape[:2], bool)

    def advance(self, step: _Step) -> bool:
        """Move on by one frame, and return whether that is still close to the key frame."""
        if step.flows is None:
            return False
        forward, backward = step.flows
        motion = _sample(forward, self._xy)
        xy = self._xy + motion
        self._xy = xy
        self._is_reliable &= length(motion + _sample(backward, xy)) < MAX_CYCLE_ERROR_PX
        travel = self._motion
        seen = inside(xy, self._size)
        change = _compare(_sample(step.target, xy), self._colors)
        kept = seen & (change < COLOR_TOLERANCE)
        if (seen & ~kept).mean() > CHANGED_FRACTION_PER_PX * self._motion:
            return False
        if np.median(length(xy - self._start)) > CAMERA_FACTOR * travel:
            return False
        kept &= self._is_reliable
        camera = self._follow_camera(kept)
        gain = _compare(_sample(step.target, camera), self._colors) - change
        turn, strain = _measure_distortion((xy - camera) / GRID_SPACING_PX)
        is_far = (turn > TURN_PER_PX * self._motion) | (strain > STRAIN_PER_PX * self._motion)
        is_far |= length(xy - camera) > travel
        moved = (is_far & kept & (gain > COLOR_TOLERANCE)).view(np.uint8)
        together = cv2.boxFilter(moved, -1, (5, 5), normalize=False, borderType=cv2.BORDER_CONSTANT)
        return bool(together.max() < MIN_OBJECT_POINTS)

    def _follow_camera(self, usable: np.ndarray) -> np.ndarray:
        """Return where (r, c, 2) the dominant homography of some points (r, c) moves them all."""
        sampled = usable[::3, ::3]
        start = self._start[::3, ::3][sampled]
        end = self._xy[::3, ::3][sampled]
        if len(end) <= 8:
            return self._start
        matrix = cv2.findHomography(start, end, cv2.RANSAC, 1, maxIters=100)[0]
        return self._start if matrix is None else cv2.perspectiveTransform(self._start, matrix)


def _measure_step(source: np.ndarray, target: np.ndarray, motion: float) -> _Step:
    height, width = source.shape[:2]
    size = processing_size((height, width), min(height, width, REFERENCE_SIDE_PX))
    size = max(size[0], _MIN_SIDE_PX), max(size[1], _MIN_SIDE_PX)
    images = [resize_frame(np.asarray(image), size) for image in (source, target)]
    search = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_FAST)
    search.setFinestScale(0)
    search.setVariationalRefinementIterations(1)
    gray = [cv2.cvtColor(image, cv2.COLOR_RGB2GRAY) for image in images]
    flows = (np.nan_to_num(search.calc(*pair, None)) for pair in (gray, gray[::-1]))  # type: ignore[call-overload]
    source, target = (cv2.GaussianBlur(image, (3, 3), 0) for image in images)
    forward = next(flows)
    xy = pixel_centers(size) + forward
    side = max(3, round(EVENT_WIDTH_PER_PX * motion))
    fails = (_compare(_sample(target, xy), source) > 2 * COLOR_TOLERANCE) & inside(xy, size)
    density = cv2.blur(fails.astype(np.float32), (side, side), borderType=cv2.BORDER_CONSTANT)
    return _Step(source, target, None if density.max() > 0.9 else (forward, next(flows)))


def _measure_distortion(motion: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the rotation and the strain (r, c) of displacements (r, c, 2) in cells of the grid.

    Both need two derivatives. The Jacobian has rank one at a motion boundary, which gives neither.
    """
    along_y, along_x = np.gradient(motion, axis=(0, 1))
    du_dx, dv_dx = np.moveaxis(along_x, -1, 0)
    du_dy, dv_dy = np.moveaxis(along_y, -1, 0)

    curl = np.abs(dv_dx - du_dy) / 2
    divergence = np.abs(du_dx + dv_dy) / 2
    shear = np.hypot(du_dx - dv_dy, du_dy + dv_dx) / 2
    strain = np.abs(np.hypot(curl, divergence) - shear)  # the smaller singular value
    turn = curl - np.hypot(shear, divergence)
    # Noise does not agree with its neighbors.
    return cv2.medianBlur(turn, 3), cv2.medianBlur(strain, 3)


def _sample(image: np.ndarray, xy: np.ndarray) -> np.ndarray:
    return cv2.remap(image, xy - 0.5, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)  # type: ignore[call-overload]


def _compare(first: np.ndarray, second: np.ndarray) -> np.ndarray:
    """Return the mean absolute difference (r, c) of uint8 colors (r, c, 3)."""
    return cv2.transform(cv2.absdiff(first, second), np.full((1, 3), 1 / 3)).astype(np.float32)
