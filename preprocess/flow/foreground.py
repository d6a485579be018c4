"""Run an expensive flow method only in the box around the foreground of two images.

In a cutout, the foreground is the object on its uniform background. With a static camera, it is
whatever differs between the images. There is one box, because separate ones could cut a fast object
off from its destination, or the edges of a plain object from its interior.

`_PX` constants apply at a 256 px short side.
"""

import cv2
import numpy as np

from omni.geometry.coords import length, locate_pixels, pixel_centers, tolerance_scale
from omni.geometry.labels import find_bounding_box, measure_components
from omni.preprocess.flat_regions import square_gradient
from omni.preprocess.flow.dis import estimate_small_motion
from omni.preprocess.flow.provider import FlowProvider, ImagePair
from omni.preprocess.flow.texture import extract_texture, find_matching_texture, find_plain_pixels

__all__ = ["ForegroundFlow", "estimate_around_changes"]

OBJECT_MARGIN = 8
"""Width of the background that is kept around the object of a cutout, in its pixels."""

CHANGE_MARGIN_PX = 16
"""Width of the unchanged image that is kept around the changes, and at least as many pixels."""

MAX_PLAIN_FRACTION = 0.5
"""Plain part of the box above which nothing in it keeps the background from following an object."""

PLAIN_MARGIN_FACTOR = 3
"""Factor by which the margin then grows."""

NOISE_GRAY_LEVELS = 5.0
"""Difference between two denoised images that is no change."""

SMALL_MOTION = 1.0
"""Motion, in pixels, that is left to the cheap estimate."""

MAX_MEDIAN_MOTION = 0.25
"""Median motion, in pixels, above which there is no static background, as when faint tissue slides
under fixed highlights."""

MIN_CHANGED_PIXELS = 4
"""Area of the smallest change that counts."""

MAX_SPECK_FRACTION = 0.001
"""Area, relative to the image, up to which a change between distant frames is a speck of light,
unless the frames between them have shown motion there."""

MAX_BOX_FRACTION = 0.8
"""Area of the box, relative to the image, above which it saves less than the cheap flow costs."""

_Box = tuple[slice, slice]


class ForegroundFlow(FlowProvider):
    """Flow provider for cutouts. Outside the box around the object, it repeats the box's border.

    Args:
        provider: Flow method that accepts images of any size, one pair at a time.
    """

    def __init__(self, provider: FlowProvider):
        self._provider = provider
        self.name = provider.name
        self.workers = provider.workers
        self.batch = provider.batch

    def estimate(
        self, image1: np.ndarray, image2: np.ndarray, flow_init: np.ndarray | None = None
    ) -> np.ndarray:
        """Estimate `(h, w, 2)` float32 flow in pixels; see `FlowProvider.estimate`."""
        height, width = image1.shape[:2]
        covered = _find_object(image1) | _find_object(image2)
        rows, columns = find_bounding_box(covered, OBJECT_MARGIN)
        flow = _estimate_in_box(self._provider, (image1, image2, flow_init), (rows, columns))
        below = max(0, height - rows.stop)
        beside = max(0, width - columns.stop)
        return cv2.copyMakeBorder(
            flow, rows.start, below, columns.start, beside, cv2.BORDER_REPLICATE
        )


def estimate_around_changes(provider: FlowProvider, pair: ImagePair) -> np.ndarray:
    """Estimate the flow of a static camera: by a provider where the images differ, else cheaply.

    Args:
        provider: Flow method that accepts images of any size.
        pair: Two images of the same exposure, and the initial flow.

    Returns:
        `(h, w, 2)` float32 flow in pixels. It keeps creep and vibration outside the changes too.
    """
    image1, _, _ = pair
    side = round(CHANGE_MARGIN_PX * tolerance_scale(image1.shape[:2]))
    changed = _find_changes(*pair)
    surroundings = image1[find_bounding_box(changed, side)]
    is_plain = find_plain_pixels(extract_texture(surroundings)).mean() > MAX_PLAIN_FRACTION
    margin = PLAIN_MARGIN_FACTOR * side if is_plain else side
    if changed[find_bounding_box(changed, margin)].size > MAX_BOX_FRACTION * changed.size:
        return provider.estimate(*pair)

    flow = estimate_small_motion(*pair)
    if np.median(length(flow[::4, ::4])) > MAX_MEDIAN_MOTION:
        return provider.estimate(*pair)

    changed |= _find_faint_motion(pair, flow, find_bounding_box(changed, margin), side)
    if changed.any():
        box = find_bounding_box(changed, margin)
        flow[box] = _estimate_in_box(provider, pair, box)
    return flow


def _estimate_in_box(provider: FlowProvider, pair: ImagePair, box: _Box) -> np.ndarray:
    image1, image2, flow_init = pair
    start = None if flow_init is None else flow_init[box].copy()
    return provider.estimate(image1[box].copy(), image2[box].copy(), start)


def _find_object(image: np.ndarray) -> np.ndarray:
    """Return a uint8 mask (h, w) of the pixels that differ from the usual color of the border."""
    border = np.concatenate([image[0], image[-1], image[:, 0], image[:, -1]])
    background = np.median(border, 0)
    return cv2.bitwise_not(cv2.inRange(image, background - 1, background + 1))


def _find_changes(
    image1: np.ndarray, image2: np.ndarray, flow_init: np.ndarray | None
) -> np.ndarray:
    """Return a uint8 mask (h, w) of the differences that noise and small motion do not explain."""
    first = cv2.GaussianBlur(image1.astype(np.float32), (0, 0), 1)
    second = cv2.GaussianBlur(image2.astype(np.float32), (0, 0), 1)
    red, green, blue = cv2.split(cv2.absdiff(first, second))
    difference = np.maximum(np.maximum(red, green), blue)
    gradient = np.sqrt(square_gradient(cv2.cvtColor(first, cv2.COLOR_RGB2GRAY)))
    changed = difference > NOISE_GRAY_LEVELS + SMALL_MOTION * gradient

    _, regions, statistics = measure_components(changed)
    area = statistics[:, cv2.CC_STAT_AREA]
    counts = area >= MIN_CHANGED_PIXELS
    if flow_init is not None:
        has_motion = np.bincount(regions[_find_both_ends(flow_init)], minlength=len(area)) > 0
        counts &= has_motion | (area > MAX_SPECK_FRACTION * changed.size)
    return (changed & counts[regions]).view(np.uint8)


def _find_both_ends(flow: np.ndarray) -> np.ndarray:
    """Return a mask (h, w) of the pixels that a flow moves, and of those at which they arrive."""
    mask = length(flow) > SMALL_MOTION
    ends = pixel_centers(mask.shape)[mask] + flow[mask]
    mask[locate_pixels(ends, mask.shape)] = True
    return mask


def _find_faint_motion(pair: ImagePair, flow: np.ndarray, box: _Box, side: int) -> np.ndarray:
    """Return a uint8 mask (h, w) of the squares outside a box whose texture moves with a flow.

    A faint texture, as on a conveyor belt, can move far without much change of color.
    """
    square = np.ones((side, side), np.uint8)
    moves = (length(flow) > SMALL_MOTION).view(np.uint8)
    moves[box] = 0
    if cv2.erode(moves, square).any():
        image1, image2, _ = pair
        moves &= find_matching_texture(extract_texture(image1), extract_texture(image2), flow)
    return cv2.morphologyEx(moves, cv2.MORPH_OPEN, square)
