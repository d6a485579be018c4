"""Convert masks that show each object in a color of its own to labels."""

import logging
import textwrap
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path

import cv2
import numpy as np

from omni.errors import OmniError
from omni.storage.store import UNKNOWN_LABEL

__all__ = ["PALETTE", "convert_colors"]

log = logging.getLogger(__name__)

_BITS = np.arange(256)[:, None, None] >> np.arange(9).reshape(3, 3) & 1
"""(256, 3, 3) bits of each label, which are dealt in turn to red, green and blue."""
PALETTE = (np.array([128, 64, 32]) @ _BITS).astype(np.uint8)
"""(256, 3) color of each label in PASCAL VOC and DAVIS."""

MIN_UNIFORM_FRACTION = 0.6
"""Fraction of the pixels that have the color of their neighbors. A photo has fewer."""

MAX_EXACT_COLORS = 8
"""Number of colors up to which all are objects, however small. Soft edges would add more."""


def convert_colors(
    path: Path, masks: Mapping[int, np.ndarray], tolerance: float
) -> dict[int, np.ndarray]:
    """Give each color the same label in all masks, and log which.

    The background is black, or else the most frequent color. Colors of `PALETTE` keep their labels.
    Others are numbered by falling red, green and blue.

    Args:
        path: Source of the masks, for messages.
        masks: (H, W, 3) uint8 RGB images by frame index.
        tolerance: Difference in gray levels up to which two colors are the same.

    Returns:
        (H, W) uint8 labels by frame index.

    Raises:
        OmniError: The images do not consist of uniform areas of at most 255 colors.
    """
    colors = _find_colors(path, masks.values(), tolerance)
    background = next((color for color in colors if max(color) <= tolerance), colors[0])
    colors = [background, *sorted(set(colors) - {background}, reverse=True)]
    from scipy.spatial import cKDTree  # slow to import, and few masks are in color

    distance, labels = cKDTree(PALETTE).query(np.array(colors))
    labels = (
        np.arange(len(colors)) if np.any(distance) or any(background) else np.array(labels)
    ).astype(np.uint8)
    legend = (f"#{bytes(color).hex()} is {k}" for color, k in zip(colors, labels, strict=True))
    log.info("labels of the colors in %s: %s", path, textwrap.shorten(", ".join(legend), 200))
    tree = cKDTree(colors)
    converted = {}
    for index, mask in masks.items():
        codes = _pack(mask)
        found = np.unique(codes)
        converted[index] = labels[tree.query(_unpack(found))[1]][found.searchsorted(codes)]
    return converted


def _find_colors(
    path: Path, masks: Iterable[np.ndarray], tolerance: float
) -> list[tuple[int, ...]]:
    """List the colors of the areas, most frequent first, without those of soft edges."""
    anywhere: Counter[int] = Counter()
    uniform: Counter[int] = Counter()
    kernel = np.ones((5, 5) if tolerance else (3, 3), np.uint8)
    for mask in masks:
        codes = _pack(mask)
        change = cv2.morphologyEx(mask, cv2.MORPH_GRADIENT, kernel)
        flat = cv2.inRange(change, np.zeros(3), np.full(3, tolerance / 4)) > 0
        for counter, values in ((anywhere, codes), (uniform, codes[flat])):
            counter.update(dict(zip(*np.unique(values, return_counts=True), strict=True)))
    counts = anywhere if len(anywhere) <= MAX_EXACT_COLORS else uniform
    remaining = _unpack(np.array([code for code, _ in counts.most_common()], int))
    colors: list[tuple[int, ...]] = []
    while len(remaining) and len(colors) < UNKNOWN_LABEL:
        colors.append(tuple(remaining[0].tolist()))
        remaining = remaining[np.abs(remaining - remaining[0]).max(1) > tolerance]
    if len(remaining) or counts.total() < MIN_UNIFORM_FRACTION * anywhere.total():
        raise OmniError(
            f"mask {path} is a color image without uniform areas: give each object one color on "
            "black, or save the mask as indexed, gray or with alpha"
        )
    return colors


def _pack(colors: np.ndarray) -> np.ndarray:
    return cv2.cvtColor(colors, cv2.COLOR_RGB2RGBA).view("<u4")[..., 0]


def _unpack(codes: np.ndarray) -> np.ndarray:
    return codes[:, None] >> np.array([0, 8, 16]) & 255
