"""Sample random points at which tracks start, more of them where the motion is harder to infer.

Shapes: N points. Positions are in processing pixels.
"""

import math
from collections.abc import Callable

import cv2
import numpy as np

from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.coords import length, pixel_centers, transform_points

__all__ = [
    "count_points",
    "get_adjacent_frame",
    "list_start_frames",
    "sample_points",
]

QUERY_INTERVAL_FRAMES = 3
"""Interval between the frames in which tracks start."""

MIN_PIXELS_PER_QUERY = 16
"""Area of a frame per query, which limits the number of tracks in small videos."""

OBJECT_SAMPLING_WEIGHT = 0.5
"""Number of additional tracks on segmented objects, relative to the uniform ones."""

CORNER_FRACTION = 0.4
"""Fraction of the sampling that follows the corner response, since users pick distinct spots."""

MAX_PARALLAX_PX = 2.0
"""Deviation from the dominant motion beyond which a pixel is not sampled more often."""

MAX_HOMOGRAPHY_POINTS = 1000
"""Number of pixels to which the dominant motion is fitted."""


def sample_points(
    scene: SceneAnalysis,
    t: int,
    count: int,
    rng: np.random.Generator,
    weigh_extra: Callable[[SceneAnalysis, int, np.ndarray], np.ndarray] | None = None,
) -> np.ndarray:
    """Sample pixels (count, 2): uniformly, where flow departs from a homography, and on objects.

    Corners are sampled more often.

    Args:
        scene: Properties of the video.
        t: Index of the frame.
        count: Number of points.
        rng: Source of randomness.
        weigh_extra: Maps the scene, the frame and candidates (N, 2) to further weights (N,). The
            uniform weights sum to 1.
    """
    store = scene.store
    graph = scene.flow_graph
    video = store.frames
    xy = pixel_centers(graph.size).reshape(-1, 2)
    num_candidates = min(len(xy), 2 * MIN_PIXELS_PER_QUERY * count)
    xy = xy[rng.choice(len(xy), num_candidates, replace=False)]
    pixels = graph.locate_pixels(xy)

    previous, _ = graph.compose(t, get_adjacent_frame(t), xy)
    probability = 1 / len(xy) + _weigh_parallax(xy, previous)

    gray = cv2.cvtColor(video[t], cv2.COLOR_RGB2GRAY)
    corner = np.sqrt(cv2.cornerMinEigenVal(gray, blockSize=3)[pixels].clip(0))
    probability *= 1 + CORNER_FRACTION * (corner / (corner.mean() + 1e-6) - 1)

    if weigh_extra is not None:
        probability += weigh_extra(scene, t, xy)

    if store.tracked_objects is not None:
        on_object = store.tracked_objects[t][pixels] > 0
        probability += OBJECT_SAMPLING_WEIGHT * on_object / max(1, on_object.sum())

    return xy[rng.choice(len(xy), count, replace=False, p=probability / probability.sum())]


def list_start_frames(frames: range, offset: int) -> range:
    """Return the frames in which tracks start, from the index `offset` on; at least one."""
    return frames[min(offset, len(frames) - 1) :: QUERY_INTERVAL_FRAMES]


def count_points(frames: range, size: tuple[int, int], total: float, limit: int) -> int:
    """Return how many points start in a frame, so that there are at most about `total`."""
    count = math.ceil(total / len(list_start_frames(frames, offset=1)))
    area_limit = math.ceil(math.prod(size) / MIN_PIXELS_PER_QUERY)
    return min(count, limit, area_limit)


def get_adjacent_frame(t: int) -> int:
    """Return the previous frame, or the next one at the start of the video."""
    return t - 1 if t else 1


def _weigh_parallax(xy: np.ndarray, moved: np.ndarray) -> np.ndarray:
    """Return probabilities (N,) that favor the points (N, 2) that depart from the dominant motion.

    The points must be in random order, since a homography is fitted to the first ones.
    """
    fitted = slice(MAX_HOMOGRAPHY_POINTS)
    homography, _ = cv2.findHomography(
        xy[fitted], moved[fitted], cv2.RANSAC, ransacReprojThreshold=1.0
    )
    weight = np.full(len(xy), 1e-9)
    if homography is not None:
        parallax = length(transform_points(homography, xy) - moved)
        weight += np.fmin(parallax, MAX_PARALLAX_PX) ** 2
    return weight / weight.sum()
