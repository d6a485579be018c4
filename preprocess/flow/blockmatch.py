"""Exhaustive block matching for small, fast objects.

Coarse-to-fine search misses objects that move farther than their own size, because they vanish at
the pyramid level where their motion is small. Block matching locates them to within one pixel of a
downscaled image, which is close enough to initialize variational refinement.
"""

import cv2
import numpy as np

from omni.preprocess.flow.frame import matching_features
from omni.preprocess.flow.photoconsistency import matching_cost

__all__ = ["block_match"]

_SHORT_SIDE_PX = 128  # approximate short side of the downscaled images
_SEARCH_RADIUS_PX = 16  # in the downscaled images
_BLOCK_SIDE_PX = 7  # in the downscaled images

_SHIFTS = np.arange(-_SEARCH_RADIUS_PX, _SEARCH_RADIUS_PX + 1)
_SHIFTS_PER_CALL = 11
"""Horizontal shifts evaluated per OpenCV call; must divide the number of shifts. Threads contend
for the GIL between calls, so small calls do not run in parallel.
"""

_OFFSETS = np.stack(np.meshgrid(_SHIFTS, _SHIFTS), -1).reshape(-1, 2)
_ORDER = np.argsort((_OFFSETS**2).sum(-1), kind="stable")
_DISPLACEMENTS = _OFFSETS[_ORDER]
"""Candidate (dx, dy), sorted by length so that ties in textureless areas favor small motion."""

_RANK_SCALE = 2048  # a power of two above the number of displacements
_RANKS = np.argsort(_ORDER).reshape(len(_SHIFTS), -1)  # indexed by [y shift, x shift]


def block_match(image1: np.ndarray, image2: np.ndarray) -> np.ndarray:
    """Estimate coarse flow by testing all displacements up to about 1/8 of the short side.

    Args:
        image1: `(h, w, 3)` uint8 RGB source frame, at least 2 x 2 pixels.
        image2: Target frame of the same shape.

    Returns:
        `(h, w, 2)` float32 flow in pixels.
    """
    size = image1.shape[1], image1.shape[0]
    factor = max(1, round(min(size) / _SHORT_SIDE_PX))
    small_size = -(-size[0] // factor), -(-size[1] // factor)
    small = (
        cv2.resize(image, small_size, interpolation=cv2.INTER_AREA) for image in (image1, image2)
    )
    indices = _find_best_displacements(*map(matching_features, small))
    flow = _DISPLACEMENTS[indices].astype(np.float32) * (np.array(size) / small_size).astype(
        np.float32
    )
    return cv2.resize(flow, size, interpolation=cv2.INTER_NEAREST)


def _find_best_displacements(source: np.ndarray, target: np.ndarray) -> np.ndarray:
    """Return the `(h, w)` index into `_DISPLACEMENTS` that minimizes each block's matching cost.

    The inputs come from `matching_features`. Copies with mirrored margins are tiled horizontally to
    evaluate several shifts per call. Block costs are integers below 2^12, so float32 can hold the
    index exactly in the fractional part, in steps of 2^-11. A running minimum then also gives the
    argmin, and ties go to the lowest index.
    """
    (height, width), margin, ones = (
        source.shape[:2],
        _BLOCK_SIDE_PX // 2,
        np.ones(_BLOCK_SIDE_PX, np.float32),
    )
    columns = np.pad(np.arange(width), margin, "reflect")
    target = cv2.copyMakeBorder(
        target,
        _SEARCH_RADIUS_PX,
        _SEARCH_RADIUS_PX,
        _SEARCH_RADIUS_PX,
        _SEARCH_RADIUS_PX,
        cv2.BORDER_REPLICATE,
    )
    source_channels = cv2.split(source.take(np.tile(columns, _SHIFTS_PER_CALL), axis=1))
    min_cost = np.full(source_channels[0].shape, np.inf, np.float32)
    for shifts in np.arange(len(_SHIFTS)).reshape(-1, _SHIFTS_PER_CALL):
        target_channels = cv2.split(target.take((shifts[:, None] + columns).ravel(), axis=1))
        fractions = np.repeat(_RANKS[:, shifts] / _RANK_SCALE, len(columns), 1).astype(np.float32)
        for top, fraction in enumerate(fractions):
            differences = list(
                map(
                    cv2.absdiff,
                    source_channels,
                    (channel[top : top + height] for channel in target_channels),
                )
            )
            sums = cv2.sepFilter2D(matching_cost(differences), cv2.CV_32F, ones, ones)
            np.minimum(np.add(sums, fraction, out=sums), min_cost, out=min_cost)
    best = min_cost.reshape(height, _SHIFTS_PER_CALL, -1).min(1)[:, margin:-margin]
    return (np.modf(best)[0] * _RANK_SCALE).astype(np.int32)
