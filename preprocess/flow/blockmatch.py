"""Block matching: every displacement within reach is tried. A pure function of two images.

A search from coarse to fine loses whatever moves by more than its own size: at the scale at which
the motion is small, a small object has vanished. Block matching finds it where it is, to within a
pixel of a smaller image, and variational refinement may start from there.
"""

import cv2
import numpy as np

from omni.preprocess.flow.frame import matching_features
from omni.preprocess.flow.photoconsistency import matching_cost

__all__ = ["block_match"]

_SHORT_SIDE = 128  # pixels of the image in which blocks are matched, about
_REACH = 16  # pixels there
_BLOCK = 7  # pixels there

_SHIFTS = np.arange(-_REACH, _REACH + 1)
_AT_ONCE = 11
"""Shifts along x that are compared in one call, a divisor of their number. Threads wait for one
another between calls, so that two with small ones are no faster than one."""

_STEPS = np.stack(np.meshgrid(_SHIFTS, _SHIFTS), -1).reshape(-1, 2)
_ORDER = np.argsort((_STEPS**2).sum(-1), kind="stable")
_DISPLACEMENTS = _STEPS[_ORDER]
"""Shortest first: of equally good ones, as where there is no texture, the shortest is chosen."""

_NUMBERS = 2048  # a power of two above the number of displacements
_RANKS = np.argsort(_ORDER).reshape(len(_SHIFTS), -1)  # by the shift along y, and along x


def block_match(image1: np.ndarray, image2: np.ndarray) -> np.ndarray:
    """Flow `(h, w, 2)` float32 pixels, up to about an eighth of the short side along each axis.

    Args:
        image1: source, `(h, w, 3)` uint8 RGB, 2 pixels wide and high at least.
        image2: target, likewise.
    """
    size = image1.shape[1], image1.shape[0]
    factor = max(1, round(min(size) / _SHORT_SIDE))
    level = -(-size[0] // factor), -(-size[1] // factor)
    small = (cv2.resize(image, level, interpolation=cv2.INTER_AREA) for image in (image1, image2))
    chosen = _best(*map(matching_features, small))
    flow = _DISPLACEMENTS[chosen].astype(np.float32) * (np.array(size) / level).astype(np.float32)
    return cv2.resize(flow, size, interpolation=cv2.INTER_NEAREST)


def _best(source: np.ndarray, target: np.ndarray) -> np.ndarray:
    """Rank `(h, w)` of the displacement under which blocks of two `matching_features` differ least.

    Copies of the images lie side by side, one for each of some shifts along x, with the columns
    that a block reaches beyond the border mirrored. A block's sum is an integer below 2^12, and a
    rank adds less than one in steps of 2^-11, which float32 holds exactly: the least of these sums
    is the first of equals, and its fraction is its rank.
    """
    (height, width), margin, ones = source.shape[:2], _BLOCK // 2, np.ones(_BLOCK, np.float32)
    columns = np.pad(np.arange(width), margin, "reflect")
    target = cv2.copyMakeBorder(target, _REACH, _REACH, _REACH, _REACH, cv2.BORDER_REPLICATE)
    still = cv2.split(source.take(np.tile(columns, _AT_ONCE), axis=1))
    least = np.full(still[0].shape, np.inf, np.float32)
    for shifts in np.arange(len(_SHIFTS)).reshape(-1, _AT_ONCE):
        moving = cv2.split(target.take((shifts[:, None] + columns).ravel(), axis=1))
        fractions = np.repeat(_RANKS[:, shifts] / _NUMBERS, len(columns), 1).astype(np.float32)
        for top, fraction in enumerate(fractions):
            apart = list(map(cv2.absdiff, still, (each[top : top + height] for each in moving)))
            sums = cv2.sepFilter2D(matching_cost(apart), cv2.CV_32F, ones, ones)
            np.minimum(np.add(sums, fraction, out=sums), least, out=least)
    best = least.reshape(height, _AT_ONCE, -1).min(1)[:, margin:-margin]
    return (np.modf(best)[0] * _NUMBERS).astype(np.int32)
