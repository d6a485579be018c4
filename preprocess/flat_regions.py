"""Find regions of one color that a sharp outline encloses, as in simulators and cartoons.

Nothing changes inside such a region when it moves, so only its outline shows the motion. Walls and
sky are not included: they are bounded by the frame, and their edges belong to what is in front.

Positions are array indices (column, row) in processing pixels.
"""

from dataclasses import dataclass

import cv2
import numpy as np
from scipy.ndimage import gaussian_filter1d

from omni.geometry.coords import length
from omni.geometry.labels import label_components, measure_components

__all__ = ["FlatRegion", "find_flat_regions", "square_gradient"]

MAX_GRADIENT = 1.5
"""Largest color gradient of a flat pixel after denoising, in gray levels per pixel."""

COLOR_TOLERANCE_GRAY_LEVELS = 8
"""Largest difference from the color of a region, in any channel."""

MIN_FLAT_PIXELS = 40
"""Smallest flat area. Flow spans smaller ones by itself."""

MAX_TEXTURE_GRAY_LEVELS = 0.25
"""Largest mean deviation from linear shading, after denoising. Flow can follow more than this, and
is then more accurate than the outline."""

NOISE_FRACTION = 0.8
"""Fraction of the noise that may remain after denoising."""

MIN_OUTLINE_DOMINANCE = 4000
"""Smallest ratio of the outline's contrast to the texture, times the root of the sampled area. Most
plain patches of natural footage are far below it, and flow handles them well."""

MAX_SAMPLES = 2000
"""Limit on the number of pixels from which color and texture are measured."""

MIN_FLAT_FRACTION = 0.8
"""Fraction of a region, apart from its rim, that must be flat."""

RIM_PX = 4
"""Width of the band inside the outline that blur and ringing affect."""

MIN_EDGE_GRAY_LEVELS = 15
"""Smallest color difference across the outline."""

MIN_EDGE_FRACTION = 0.7
"""Fraction of the outer boundary that must be an edge. The border of the frame is none."""

MAX_REGIONS = 48
"""Number of flat areas that are examined per frame, largest first, which bounds the time."""

MAX_OUTLINE_POINTS = 256
"""Approximate limit on the number of samples of an outline."""

_PROFILE_PX = np.arange(-1, 4.5, 0.5, dtype=np.float32)
"""Distances along the normal at which the edge is searched."""

_Box = tuple[slice, slice]


@dataclass(frozen=True, eq=False)
class FlatRegion:
    """A connected region of one color.

    Attributes:
        color: (3,) YCrCb color in gray levels.
        pixels: (P, 2) int16 positions of its pixels, including the blurred edge.
        outline: (M, 2) subpixel positions on its outer edge.
        normals: (M, 2) outward unit normals there.
    """

    color: np.ndarray
    pixels: np.ndarray
    outline: np.ndarray
    normals: np.ndarray


def square_gradient(image: np.ndarray) -> np.ndarray:
    """Return the squared length `(h, w, C)` of the gradient, per pixel, of a float32 image."""
    dx = cv2.Sobel(image, -1, 1, 0, scale=1 / 8)
    dy = cv2.Sobel(image, -1, 0, 1, scale=1 / 8)
    return dx * dx + dy * dy


def find_flat_regions(frame: np.ndarray) -> list[FlatRegion]:
    """Find the enclosed regions of one color in an `(h, w, 3)` uint8 RGB frame."""
    # Noise and compression disturb the saturation most, which has little weight in YCrCb.
    image = cv2.medianBlur(cv2.cvtColor(np.asarray(frame), cv2.COLOR_RGB2YCrCb), 3)
    smooth = cv2.GaussianBlur(image.astype(np.float32), (0, 0), 1.2)
    flat = cv2.inRange(square_gradient(smooth), np.zeros(3), np.full(3, MAX_GRADIENT**2))
    _, labels, stats = measure_components(flat, connectivity=4)
    coarse = cv2.blur(smooth[..., 0], (5, 5))
    areas = stats[:, cv2.CC_STAT_AREA]
    seen = np.zeros(flat.shape, bool)
    regions = []
    for label in 1 + np.argsort(-areas[1:], kind="stable")[:MAX_REGIONS]:
        if areas[label] < MIN_FLAT_PIXELS:
            break
        x, y, width, height, _ = stats[label]
        box = np.s_[y : y + height, x : x + width]
        inner = cv2.erode(
            (labels[box] == label).astype(np.uint8), np.ones((5, 5), np.uint8), borderValue=(0,)
        )
        rows, columns = np.nonzero(inner)
        step = 1 + len(rows) // MAX_SAMPLES
        core = rows[::step] + y, columns[::step] + x
        if len(rows) < MIN_FLAT_PIXELS or seen[core].mean() > 0.5:
            continue
        noise = np.abs(image[core][:, 0] - coarse[core]).mean()
        texture = _measure_texture(core, coarse[core])
        min_contrast = MIN_OUTLINE_DOMINANCE * texture / np.sqrt(len(core[0]))
        if texture > MAX_TEXTURE_GRAY_LEVELS + NOISE_FRACTION * noise or min_contrast > 255:
            continue
        color = np.median(image[core], axis=0)
        mask, around = _grow(image, core, color, box)
        seen[around] |= mask > 0
        interior = cv2.erode(mask, np.ones((2 * RIM_PX + 1,) * 2, np.uint8)) > 0
        num_flat = np.count_nonzero(flat[around][interior])
        if not mask.any() or num_flat < MIN_FLAT_FRACTION * np.count_nonzero(interior):
            continue
        corner = around[1].start, around[0].start
        contours, _ = cv2.findContours(
            mask, cv2.RETR_EXTERNAL, cv2.CHAIN_APPROX_NONE, offset=corner
        )
        if outline := _trace_outline(image, contours[0][:, 0], color, min_contrast):
            pixels = cv2.findNonZero(cv2.dilate(mask, np.ones((3, 3), np.uint8))) + corner
            regions.append(FlatRegion(color, pixels.reshape(-1, 2).astype(np.int16), *outline))
    return regions


def _measure_texture(core: tuple[np.ndarray, np.ndarray], luma: np.ndarray) -> float:
    """Return the mean deviation of (N,) luma values from linear shading, in gray levels."""
    design = np.c_[np.transpose(core), np.ones(len(luma))]
    return float(np.abs(luma - design @ np.linalg.lstsq(design, luma, rcond=None)[0]).mean())


def _grow(
    image: np.ndarray, core: tuple[np.ndarray, np.ndarray], color: np.ndarray, box: _Box
) -> tuple[np.ndarray, _Box]:
    """Return the uint8 mask of the connected pixels of `color` that cover most of `core`.

    It is cropped to the returned box, which is larger than the `box` of the core.
    """
    for margin in (4 * RIM_PX, max(image.shape)):
        rows, columns = (slice(max(0, side.start - margin), side.stop + margin) for side in box)
        darkest = color - COLOR_TOLERANCE_GRAY_LEVELS
        brightest = color + COLOR_TOLERANCE_GRAY_LEVELS
        similar = cv2.inRange(image[rows, columns], darkest, brightest)
        # Opening cuts the thin bridges to similar colors in the background.
        similar = cv2.morphologyEx(similar, cv2.MORPH_OPEN, np.ones((3, 3), np.uint8))
        _, labels = label_components(similar, connectivity=4)
        label = int(np.bincount(labels[core[0] - rows.start, core[1] - columns.start]).argmax())
        mask = (labels == (label or -1)).view(np.uint8)
        if np.count_nonzero(mask[2:-2, 2:-2]) == np.count_nonzero(mask):
            break
    return mask, (rows, columns)


def _trace_outline(
    image: np.ndarray, contour: np.ndarray, color: np.ndarray, min_contrast: float
) -> tuple[np.ndarray, np.ndarray] | None:
    """Return the outline and normals along a contour (n, 2), or None if too little is an edge.

    The median contrast across the outline must reach `min_contrast` gray levels.
    """
    contour = contour.astype(np.float32)
    step = max(1, len(contour) // MAX_OUTLINE_POINTS)
    tangents = gaussian_filter1d(contour, 2, axis=0, order=1, mode="wrap")[::step]
    points = contour[::step]
    normals = tangents[:, ::-1] * np.array([-1, 1], np.float32) / (length(tangents)[:, None] + 1e-6)
    across = points[:, None] + _PROFILE_PX[:, None] * normals[:, None]
    colors = cv2.remap(
        image, across[..., 0], across[..., 1], cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE
    )
    contrast = np.abs(colors - color).max(-1)
    # The edge is at the center of the steepest rise, whatever the color behind it.
    rise = np.diff(contrast).clip(0) ** 2
    distance = (rise * (_PROFILE_PX[1:] + _PROFILE_PX[:-1]) / 2).sum(1) / (rise.sum(1) + 1e-6)
    is_edge = contrast[:, _PROFILE_PX <= 3].max(1) >= MIN_EDGE_GRAY_LEVELS
    is_edge &= ((points > 0) & (points < np.subtract(image.shape[1::-1], 1))).all(1)
    if is_edge.mean() < MIN_EDGE_FRACTION or np.median(contrast.max(1)) < min_contrast:
        return None
    return (points + distance[:, None] * normals)[is_edge], normals[is_edge]
