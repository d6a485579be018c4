"""Hand-crafted photometric features that compare a track with the patch around its query.

A candidate is one hypothesis for a point's whole track.

Shapes: N points, T frames, K candidates, P samples per patch. Positions are in processing pixels,
and color errors in 8-bit gray levels.
"""

import cv2
import numpy as np

from omni.geometry.bilinear import sample_colors
from omni.geometry.coords import REFERENCE_SIDE_PX, inside, rotate_and_scale
from omni.geometry.gaps import NO_FRAME, find_known_neighbors
from omni.runtime.kernels import as_input, kernel

__all__ = [
    "measure_alignment",
    "compute_color_contrast",
    "compute_appearance_features",
    "compute_distinctness",
    "COLOR_ERROR_CHANNELS",
    "compute_path_color_error",
]

PATCH_RADIUS_SAMPLES = 2
"""Radius of the 5 x 5 patches, whose samples are one pixel apart at a 256 px short side."""

MAX_COLOR_ERROR = 30.0
"""Gray levels at which color errors are clamped, so that occluders do not dominate the mean."""

OUT_OF_FRAME_COLOR_ERROR = 20.0
"""Color error, in gray levels, assigned to positions outside the frame."""

RING_RADII_PX = (4, 6, 8, 11, 16)
"""Distances at which a patch is compared with its surroundings, at a 256 px short side."""

NUM_RING_DIRECTIONS = 8
"""Number of patches compared on each ring."""

GRADIENT_ENERGY_FLOOR = 0.6
"""Added to the mean squared gradient to regularize textureless patches, in squared gray levels."""

_LINE_SAMPLES = 8

_LUMA_WEIGHTS = (0.299, 0.587, 0.114)

COLOR_ERROR_CHANNELS = [0, 1, 3]
"""Channels of `compute_appearance_features` that hold color errors: all but the correlation."""


def compute_appearance_features(
    frames: np.ndarray,
    xy: np.ndarray,
    query_frames: np.ndarray,
    reliable: np.ndarray,
    similarity: np.ndarray,
) -> np.ndarray:
    """Compare the patch at each candidate position with the appearance of the point.

    Illumination and pose change over time, so each patch is compared both with the query and with
    the nearest other frame in which the track is reliable.

    Args:
        frames: (T, h, w, 3) uint8 video.
        xy: (N, T, K, 2) candidate positions. The first candidate passes through the query.
        query_frames: (N,) query frames.
        reliable: (N, T) mask of the frames in which the first candidate is reliable.
        similarity: (N, T) rotation and scale of the patch since the query, as a complex factor.

    Returns:
        (N, T, K, 4) float32 features: the center's and the patch's color error against the query,
        the zero-normalized cross-correlation with the query, and the patch's color error against
        the nearest reliable frame.
    """
    count, num_frames, num_candidates = xy.shape[:3]
    offsets = _make_patch_offsets(frames, PATCH_RADIUS_SAMPLES)[::2]  # checkerboard subsampling
    colors = np.empty((num_frames, count, num_candidates, len(offsets), 3), np.uint8)
    for t, warped_offsets in enumerate(rotate_and_scale(offsets, similarity.T)):
        colors[t] = sample_colors(frames[t], xy[:, t], warped_offsets)
    own, points = colors[:, :, 0], np.arange(count)
    recent = own[_find_nearest_other_frame(reliable, query_frames).T, points]
    result = np.empty((count, num_frames, num_candidates, 4), np.float32)
    _compare_patches(colors, as_input(own[query_frames, points]), as_input(recent), result)
    return result


@kernel
def _compare_patches(
    colors: np.ndarray, query: np.ndarray, recent: np.ndarray, result: np.ndarray
) -> None:
    """Fill the result of `compute_appearance_features` from uint8 patches.

    Args:
        colors: (T, N, K, P, 3) patches of the candidates.
        query: (N, P, 3) patches of the queries.
        recent: (T, N, P, 3) patches in the nearest reliable frames.
        result: (N, T, K, 4) output.
    """
    num_frames, count, num_candidates, size, _ = colors.shape
    # Variations of up to two gray levels are noise and must not be amplified to full contrast.
    min_energy, limit = 2.0**2 * size, int(3 * MAX_COLOR_ERROR)
    for t in range(num_frames):
        for n in range(count):
            for k in range(num_candidates):
                center = query_error = recent_error = 0
                sum_a = sum_b = sum_aa = sum_bb = sum_ab = 0.0
                for p in range(size):
                    from_query, from_recent, a, b = 0, 0, 0.0, 0.0
                    for c in range(3):
                        value = np.int64(colors[t, n, k, p, c])
                        from_query += abs(value - query[n, p, c])
                        from_recent += abs(value - recent[t, n, p, c])
                        a, b = a + _LUMA_WEIGHTS[c] * value, b + _LUMA_WEIGHTS[c] * query[n, p, c]
                    if p == size // 2:
                        center = min(from_query, limit)
                    query_error += min(from_query, limit)
                    recent_error += min(from_recent, limit)
                    sum_a, sum_b = sum_a + a, sum_b + b
                    sum_aa, sum_bb, sum_ab = sum_aa + a * a, sum_bb + b * b, sum_ab + a * b
                energy = max(sum_aa - sum_a * sum_a / size, min_energy)
                energy *= max(sum_bb - sum_b * sum_b / size, min_energy)
                result[n, t, k, 0], result[n, t, k, 1] = center / 3, query_error / (3 * size)
                result[n, t, k, 2] = (sum_ab - sum_a * sum_b / size) / np.sqrt(energy)
                result[n, t, k, 3] = recent_error / (3 * size)


def compute_path_color_error(
    frames: np.ndarray,
    paths: np.ndarray,
    times: np.ndarray,
    xy: np.ndarray,
    query_frames: np.ndarray,
) -> np.ndarray:
    """Compute the mean color error along several hypothetical paths of each query.

    Args:
        frames: (T, h, w, 3) uint8 video.
        paths: (N, D, M, 2) positions of D paths per query, in the frames given by `times`.
        times: (M,) indices of the frames to compare.
        xy: (N, 2) query positions.
        query_frames: (N,) query frames.

    Returns:
        (N, D) float32 errors of 3 x 3 patches, in gray levels.
    """
    offsets, total = _make_patch_offsets(frames, 1), np.zeros(paths.shape[:2], np.float32)
    template = _sample_query_frames(frames, query_frames, xy, offsets)
    for index, t in enumerate(times):
        positions = paths[:, :, index].astype(np.float32)
        distance = _compute_color_distance(
            sample_colors(frames[t], positions, offsets), template[:, None]
        )
        distance = np.minimum(distance, MAX_COLOR_ERROR).mean(-1)
        total += np.where(inside(positions, frames.shape[1:3]), distance, OUT_OF_FRAME_COLOR_ERROR)
    return total / len(times)


def measure_alignment(
    frames: np.ndarray, xy: np.ndarray, query_frames: np.ndarray
) -> list[np.ndarray]:
    """Measure how well 7 x 7 patches along each track align with the query's patch.

    Takes one Lucas-Kanade step (Lucas and Kanade, 1981) with the complex structure tensor (Bigun
    and Granlund, 1987).

    Args:
        frames: (T, h, w, 3) uint8 video.
        xy: (N, T, 2) tracked positions.
        query_frames: (N,) query frames.

    Returns:
        Four (N, T) arrays: the residual shift `x + iy` in samples, the gradient orientation
        `exp(2ia)` times its coherence, the mean squared gradient, and the color error.
    """
    offsets, moments = _make_patch_offsets(frames, 3), []
    query_patches = _sample_query_frames(
        frames, query_frames, xy[np.arange(len(xy)), query_frames], offsets
    )
    template = query_patches.T.astype(np.float32, "C").reshape(3, 7, 7, -1)
    for frame, positions in zip(frames, xy.swapaxes(0, 1), strict=True):
        patch = sample_colors(frame, positions, offsets).T.reshape(template.shape).copy()
        (dy, dx), change = np.gradient((patch + template) / 2, axis=(1, 2)), patch - template
        centered = change - change.mean((1, 2), keepdims=True)  # ignore brightness changes
        products = dx * dx, dy * dy, dx * dy, dx * centered, dy * centered, abs(change)
        moments.append([product.mean((0, 1, 2)) for product in products])
    xx, yy, cross, xt, yt, color_error = np.stack(moments, -1)
    texture, mismatch = xx + yy + GRADIENT_ENERGY_FLOOR, xt + 1j * yt
    edge = (xx - yy + 2j * cross) / texture
    return [
        2 * (mismatch - edge * mismatch.conj()) / texture / (1 - abs(edge) ** 2),
        edge,
        texture,
        color_error,
    ]


def _find_nearest_other_frame(known: np.ndarray, default: np.ndarray) -> np.ndarray:
    """Find, for each frame, the nearest other frame in which `known` (N, T) is True.

    Returns (N, T) frame indices, taken from `default` (N,) where there is no such frame.
    """
    times, (last, first) = np.arange(known.shape[1]), find_known_neighbors(known)
    before, after = np.full(known.shape, -NO_FRAME), np.full(known.shape, NO_FRAME)
    before[:, 1:], after[:, :-1] = last[:, :-1], first[:, 1:]
    nearest = np.where(times - before <= after - times, before, after)
    return np.where(abs(nearest) < NO_FRAME, nearest, default[:, None])


def _compute_color_distance(colors: np.ndarray, others: np.ndarray) -> np.ndarray:
    """Compute the mean absolute difference (..., P) between uint8 colors (..., P, 3)."""
    # This is memory-bound, so subtract in uint8 instead of float32.
    pair = (array.reshape(1, -1, 3) for array in np.broadcast_arrays(colors, others))
    distance = cv2.transform(cv2.absdiff(*pair).astype(np.float32), np.full((1, 3), 1 / 3))
    return distance.reshape(colors.shape[:-1])


def compute_color_contrast(
    frames: np.ndarray, xy: np.ndarray, query_frames: np.ndarray, offset: np.ndarray
) -> np.ndarray:
    """Measure the color contrast between each query and C nearby points in the query frame.

    Args:
        frames: (T, h, w, 3) uint8 video.
        xy: (N, 2) query positions.
        query_frames: (N,) query frames.
        offset: (N, C, 2) offsets from each query to the nearby points.

    Returns:
        (N, C, 2) float32 color differences from the query: the maximum along the line to the nearby
        point, and the value at that point.
    """
    fraction = np.linspace(0, 1, _LINE_SAMPLES, dtype=np.float32)[:, None]
    samples = xy[:, None, None] + fraction * offset[:, :, None]
    colors = _sample_query_frames(frames, query_frames, samples, np.zeros((1, 2), np.float32))
    distance = np.abs(colors.astype(np.float32) - colors[:, :, :1]).mean(-1)[..., 0]
    return np.stack([distance.max(-1), distance[..., -1]], -1)


def compute_distinctness(
    frames: np.ndarray, xy: np.ndarray, query_frames: np.ndarray
) -> np.ndarray:
    """Compute the smallest color difference between each query's patch and the patches around it.

    It is small on textureless or repetitive surfaces, where wrong flow can look consistent.

    Args:
        frames: (T, h, w, 3) uint8 video.
        xy: (N, 2) query positions.
        query_frames: (N,) query frames.

    Returns:
        (N,) float32 differences in gray levels.
    """
    offsets = _make_patch_offsets(frames, PATCH_RADIUS_SAMPLES)
    angle = 2 * np.pi * np.arange(NUM_RING_DIRECTIONS) / NUM_RING_DIRECTIONS
    ring = np.stack([np.cos(angle), np.sin(angle)], axis=-1)
    ring_offsets = (
        np.multiply.outer(RING_RADII_PX, ring).reshape(-1, 2)
        * min(frames.shape[1:3])
        / REFERENCE_SIDE_PX
    )
    own = _sample_query_frames(frames, query_frames, xy[:, None], offsets)
    others = _sample_query_frames(frames, query_frames, xy[:, None] + ring_offsets, offsets)
    return _compute_color_distance(others, own).mean(-1).min(1)


def _sample_query_frames(
    frames: np.ndarray, query_frames: np.ndarray, xy: np.ndarray, offsets: np.ndarray
) -> np.ndarray:
    """Sample patches (N, ..., P, 3) around positions (N, ..., 2), each in its own query frame."""
    colors = np.empty((*xy.shape[:-1], len(offsets), 3), np.uint8)
    for t in np.unique(query_frames):
        colors[query_frames == t] = sample_colors(frames[t], xy[query_frames == t], offsets)
    return colors


def _make_patch_offsets(frames: np.ndarray, radius: int) -> np.ndarray:
    """Return the (P, 2) offsets of a square patch, one pixel apart at a 256 px short side."""
    ticks = (
        np.arange(-radius, radius + 1, dtype=np.float32)
        * min(frames.shape[1:3])
        / REFERENCE_SIDE_PX
    )
    return np.stack(np.meshgrid(ticks, ticks), -1).reshape(-1, 2)
