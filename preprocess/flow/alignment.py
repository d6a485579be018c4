"""Find the camera motion between two frames of one scene, whatever has happened to the light.

An exhaustive search over shifts and small rotations reaches farther than optical flow. It compares
only the directions of edges, which a shadow or a lamp leaves as they are. The best motion counts if
nearly all textured regions confirm it. Zoom is not searched for, because a sudden one is an edit.

Source: the normalized gradient fields of Haber and Modersitzki, "Intensity Gradient Based
Registration and Fusion of Multi-modal Images", MICCAI 2006.

Shapes: H x W pixels of a frame, h x w pixels of a thumbnail. A motion is a (2, 3) affine matrix
from the array indices (column, row) of one thumbnail to those of another.
"""

import cv2
import numpy as np

from omni.geometry.coords import inside, length
from omni.preprocess.flow.frame import compute_gradients
from omni.preprocess.flow.warp import estimate_rough_flow, pixel_grid, resize_flow, sample

__all__ = ["find_alignment", "is_jump", "make_thumbnail", "motion_to_flow"]

_THUMBNAIL_SIZE = (64, 96)
"""Size (h, w) at which frames are compared, regardless of aspect ratio."""

_NOISE_GRADIENT = 0.5
"""Gradient, in gray levels per pixel of a thumbnail, below which an edge loses its weight."""

_RELIEF_SIGMA_PX = 1.5
"""Blur whose difference from a thumbnail is the fine detail that the flow follows."""

_ROLL_DEGREES = (0, -3, 3, -6, 6, -9, 9)
"""Rotations that are tried. A step moves the corners of a thumbnail by 3 pixels."""

_MIN_OVERLAP_FRACTION = 0.5
"""Part of a frame that must stay in view."""

_PEAK_RADIUS_PX = 5
"""Distance within which two shifts of a thumbnail count as the same."""

_MAX_RIVAL_RATIO = 0.9
"""Score of another shift, relative to the best one, from which a jump is ambiguous."""

_WINDOW_PX = 11
"""Side of the regions of a thumbnail that confirm a motion."""

_MIN_CORRELATION = 0.3
"""Correlation of the edges at which a region does so. Unrelated images reach about 0.1."""

_MIN_CONFIRMED_FRACTION = 0.75
"""Part of the texture that must do so. The rest may be moving objects, or the edge of a shadow."""

_MIN_KEPT_CONTRAST_FRACTION = 0.6
"""Part of the contrast of one of the frames that must lie in these regions. Light adds or removes
strong edges, whereas a second take before the same backdrop leaves some unmatched in both."""

_FLOW_REACH_FRACTION = 1 / 8
"""Motion, relative to the short side of a frame, that the block matching of the flow finds."""


def make_thumbnail(frame: np.ndarray) -> np.ndarray:
    """Reduce an `(H, W, 3)` frame to `(h, w, 3)`."""
    return cv2.resize(frame, _THUMBNAIL_SIZE[::-1], interpolation=cv2.INTER_AREA)


def find_alignment(source: np.ndarray, target: np.ndarray) -> np.ndarray | None:
    """Return the motion between two `(H, W, 3)` uint8 RGB frames, or None if none aligns them."""
    size = source.shape[:2]
    first = make_thumbnail(source)
    second = make_thumbnail(target)
    motion, is_ambiguous = _search_motion(_to_gray(first), _to_gray(second), size)
    # On tiles or along a bare horizon, unrelated views can be shifted onto each other.
    if is_ambiguous and is_jump(motion, size):
        return None

    flow = _refine_flow(first, second, motion_to_flow(motion, _THUMBNAIL_SIZE))
    start = pixel_grid(_THUMBNAIL_SIZE)
    end = start + flow
    aligned = sample(second, flow)
    in_view = inside(end + 0.5, _THUMBNAIL_SIZE)
    is_confirmed, texture = _compare_edges(first, aligned, in_view)
    if texture[is_confirmed].sum() <= _MIN_CONFIRMED_FRACTION * texture.sum():
        return None
    contrasts = ((compute_gradients(image) ** 2).mean(-1) * in_view for image in (first, aligned))
    if all(c[is_confirmed].sum() < _MIN_KEPT_CONTRAST_FRACTION * c.sum() for c in contrasts):
        return None
    refined, _ = cv2.estimateAffine2D(start[is_confirmed], end[is_confirmed], method=cv2.LMEDS)
    return refined


def motion_to_flow(motion: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Return the float32 flow `(H, W, 2)` of a motion, in pixels of frames of `size` (H, W)."""
    return resize_flow(cv2.transform(pixel_grid(_THUMBNAIL_SIZE), motion - np.eye(2, 3)), size)


def is_jump(motion: np.ndarray, size: tuple[int, int]) -> bool:
    """Return whether a motion between frames of `size` (H, W) is too far for optical flow alone."""
    return bool(length(motion_to_flow(motion, size)).mean() > _FLOW_REACH_FRACTION * min(size))


def _search_motion(
    first: np.ndarray, second: np.ndarray, size: tuple[int, int]
) -> tuple[np.ndarray, bool]:
    """Return the best rigid motion between gray thumbnails, and whether another shift rivals it.

    Args:
        first: (h, w) uint8 source.
        second: (h, w) uint8 target.
        size: (H, W) of their frames, in whose proportions the rotation is rigid.
    """
    height, width = _THUMBNAIL_SIZE
    rows = height // 2
    columns = width // 2
    dy, dx = np.mgrid[-rows : rows + 1, -columns : columns + 1]
    overlap = (1 - np.abs(dx) / width) * (1 - np.abs(dy) / height)
    # A sum of chance matches grows with the square root of the area.
    weight = (overlap >= _MIN_OVERLAP_FRACTION) / np.sqrt(overlap)
    padded = np.pad(_normalize_gradients(second), ((rows, rows), (columns, columns), (0, 0)))

    def score_shifts(rotation: np.ndarray) -> np.ndarray:
        turned = cv2.warpAffine(first, rotation, (width, height), borderMode=cv2.BORDER_REPLICATE)
        return weight * cv2.matchTemplate(padded, _normalize_gradients(turned), cv2.TM_CCORR)

    rotations = [_make_rotation(degrees, size) for degrees in _ROLL_DEGREES]
    scores = np.stack(list(map(score_shifts, rotations)))
    roll, row, column = np.unravel_index(scores.argmax(), scores.shape)
    motion = rotations[roll]
    motion[:, 2] += dx[row, column], dy[row, column]
    elsewhere = np.hypot(dx - dx[row, column], dy - dy[row, column]) > _PEAK_RADIUS_PX
    return motion, bool(scores[roll, elsewhere].max() > _MAX_RIVAL_RATIO * scores.max())


def _make_rotation(degrees: float, size: tuple[int, int]) -> np.ndarray:
    """Return the motion that rotates frames of `size` (H, W) about their center."""
    scale = np.divide(_THUMBNAIL_SIZE, size)[::-1]
    linear = cv2.getRotationMatrix2D((0, 0), degrees, 1)[:, :2] * scale[:, None] / scale
    center = np.subtract(_THUMBNAIL_SIZE, 1)[::-1] / 2
    return np.c_[linear, center - linear @ center]


def _refine_flow(first: np.ndarray, second: np.ndarray, flow: np.ndarray) -> np.ndarray:
    """Add parallax and the motion of objects to the flow `(h, w, 2)` between two thumbnails."""
    residual = estimate_rough_flow(_make_relief(first), _make_relief(sample(second, flow)))
    return residual + sample(flow, residual)


def _make_relief(thumbnail: np.ndarray) -> np.ndarray:
    """Return fine detail `(h, w)` as uint8, with the same contrast in the light and the shade."""
    gray = _to_gray(thumbnail).astype(np.float32)
    detail = gray - cv2.GaussianBlur(gray, (0, 0), _RELIEF_SIGMA_PX)
    return (128 + 127 * detail / np.hypot(detail, 2 * _NOISE_GRADIENT)).astype(np.uint8)


def _compare_edges(
    first: np.ndarray, second: np.ndarray, in_view: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return where `(h, w)` the edges of two aligned thumbnails agree, and the amount of texture.

    Only the pixels in the mask `in_view` (h, w) count.
    """
    a = _normalize_gradients(first) * in_view[..., None]
    b = _normalize_gradients(second) * in_view[..., None]
    product, energy1, energy2 = (
        cv2.blur(values.mean(-1), (_WINDOW_PX, _WINDOW_PX)) for values in (a * b, a * a, b * b)
    )
    is_confirmed = product > _MIN_CORRELATION * np.sqrt(np.abs(energy1 * energy2) + 1e-6)
    return is_confirmed & in_view, (energy1 + energy2) * in_view


def _normalize_gradients(image: np.ndarray) -> np.ndarray:
    """Return the gradients `(h, w, 2 C)` of C channels, scaled to an RMS of 1 above the noise."""
    gradients = compute_gradients(image)
    return gradients / np.sqrt((gradients**2).mean(-1, keepdims=True) + _NOISE_GRADIENT**2)


def _to_gray(image: np.ndarray) -> np.ndarray:
    return cv2.cvtColor(image, cv2.COLOR_RGB2GRAY)
