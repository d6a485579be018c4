"""Photo consistency of tracks with their queries: patch correlation and colour distances.

Nothing here is learned. Letters: K candidates, N points, T frames, P samples per patch. Raster
pixels of the processing resolution.
"""

import cv2
import numpy as np

from omni.geometry.coords import inside, rotate_and_scale
from omni.tracking.gaps import NEVER, known_around

__all__ = [
    "alignment",
    "color_contrast",
    "differences",
    "distinctness",
    "frame_contrast",
    "compute_path_color_error",
    "sample_colors",
]

RADIUS = 2
"""Patches of 5 x 5 samples, one pixel apart at a short side of 256."""

LARGEST_DIFFERENCE = 30.0
"""Grey levels at which differences are clamped, so that occluders do not dominate the mean."""

OUTSIDE = 20.0
"""Grey levels by which a place outside of the picture is taken to differ."""

RINGS, DIRECTIONS = (4, 6, 8, 11, 16), 8
"""Distances, at a short side of 256, and directions in which a patch is compared with others."""

BLOCK = 2**18
"""Colour values that are compared at once. More leave the processor's cache; with fewer, as the
few points of a long video have in one frame, threads wait for one another."""

FLAT = 0.6
"""Squared grey levels per pixel that are added to the gradient of every patch."""

_LINE_SAMPLES = 8

_GRAY = np.array([0.299, 0.587, 0.114], np.float32)


def frame_contrast(frames: np.ndarray) -> np.ndarray:
    """Standard deviation (T,) of the pixels of each frame `(T, h, w, 3)` uint8, grey levels."""
    return np.array([frame[::4, ::4].std((0, 1)).max() for frame in frames])


def differences(
    frames: np.ndarray,
    xy: np.ndarray,
    query_frames: np.ndarray,
    reliable: np.ndarray,
    turn: np.ndarray,
) -> np.ndarray:
    """How candidates' positions differ in colour and texture from the point.

    They are compared with the query, and with the reliable frame nearest in time: illumination and
    pose change. Patches turn and grow with what they lie on.

    Args:
        frames: (T, h, w, 3) uint8.
        xy: (N, T, K, 2) positions; the first candidate is at the query in the query frame.
        query_frames: (N,).
        reliable: (N, T) bool, frames in which the first candidate is reliable.
        turn: (N, T) complex64 factors of an offset `x + iy` from the query, since its frame.

    Returns:
        (N, T, K, 4) float32: grey levels from the query, at the centre and in the mean of a small
        patch; the patches' correlation, which a shadow does not change; grey levels from the
        reliable frame, in the mean of the patch.
    """
    count, num_frames, candidates = xy.shape[:3]
    square = _offsets(frames, RADIUS)[::2]  # like the black squares of a chessboard
    colors = np.empty((num_frames, count, candidates, len(square), 3), np.uint8)
    for t, around in enumerate(rotate_and_scale(square, turn.T)):
        colors[t] = sample_colors(frames[t], xy[:, t], around[:, None])
    own, points = colors[:, :, :1], np.arange(count)
    template, nearest = own[query_frames, points], _nearest_other(reliable, query_frames).T
    texture = _texture(template)
    result = np.empty((count, num_frames, candidates, 4), np.float32)
    for some in np.array_split(np.arange(num_frames), min(num_frames, 1 + colors.size // BLOCK)):
        from_query, from_recent = (
            np.minimum(_color_distance(colors[some], patches), LARGEST_DIFFERENCE)
            for patches in (template, own[nearest[some], points])
        )
        alike = np.einsum("tnkp,nkp->tnk", _texture(colors[some]), texture)
        centre = from_query[..., len(square) // 2]
        values = centre, from_query.mean(-1), alike, from_recent.mean(-1)
        result[:, some] = np.stack(values, -1).swapaxes(0, 1)
    return result


def compute_path_color_error(
    frames: np.ndarray,
    paths: np.ndarray,
    times: np.ndarray,
    xy: np.ndarray,
    query_frames: np.ndarray,
) -> np.ndarray:
    """How much each of several paths of a point differs from it in colour, on the whole.

    Args:
        frames: (T, h, w, 3) uint8.
        paths: (N, D, M, 2) positions in frames `times` (M,).
        times: the frames that are looked at.
        xy: (N, 2) queries.
        query_frames: (N,).

    Returns:
        (N, D) float32 grey levels.
    """
    offsets, total = _offsets(frames, 1), np.zeros(paths.shape[:2], np.float32)
    template = _in_query_frames(frames, query_frames, xy, offsets)
    for index, t in enumerate(times):
        places = paths[:, :, index].astype(np.float32)
        distance = _color_distance(sample_colors(frames[t], places, offsets), template[:, None])
        distance = np.minimum(distance, LARGEST_DIFFERENCE).mean(-1)
        total += np.where(inside(places, frames.shape[1:3]), distance, OUTSIDE)
    return total / len(times)


def alignment(frames: np.ndarray, xy: np.ndarray, query_frames: np.ndarray) -> list[np.ndarray]:
    """How patches of 7 x 7 samples along tracks (N, T, 2) fit those in their query frames (N,).

    Returns:
        four arrays (N, T): the shift `x + iy` between both in samples; the axis of their gradient,
        `exp(2ia)` times its coherence; its mean square; their difference in grey levels.

    Source: one step of Lucas and Kanade, 1981, with the complex structure tensor of Bigun and
    Granlund, 1987.
    """
    offsets, sums = _offsets(frames, 3), []
    asked = _in_query_frames(frames, query_frames, xy[np.arange(len(xy)), query_frames], offsets)
    template = asked.T.astype(np.float32, "C").reshape(3, 7, 7, -1)
    for frame, places in zip(frames, xy.swapaxes(0, 1), strict=True):
        patch = sample_colors(frame, places, offsets).T.reshape(template.shape).copy()
        (y, x), change = np.gradient((patch + template) / 2, axis=(1, 2)), patch - template
        even = change - change.mean((1, 2), keepdims=True)  # light may have changed
        products = x * x, y * y, x * y, x * even, y * even, abs(change)
        sums.append([each.mean((0, 1, 2)) for each in products])
    xx, yy, both, right, down, unlike = np.stack(sums, -1)
    texture, pull = xx + yy + FLAT, right + 1j * down
    edge = (xx - yy + 2j * both) / texture
    return [2 * (pull - edge * pull.conj()) / texture / (1 - abs(edge) ** 2), edge, texture, unlike]


def _nearest_other(known: np.ndarray, otherwise: np.ndarray) -> np.ndarray:
    """(N, T) for each frame the nearest other one in which (N, T) `known` is True; (N,) `otherwise`
    where there is none.
    """
    times, (last, first) = np.arange(known.shape[1]), known_around(known)
    before, after = np.full(known.shape, -NEVER), np.full(known.shape, NEVER)
    before[:, 1:], after[:, :-1] = last[:, :-1], first[:, 1:]
    nearest = np.where(times - before <= after - times, before, after)
    return np.where(abs(nearest) < NEVER, nearest, otherwise[:, None])


def _texture(colors: np.ndarray) -> np.ndarray:
    """Zero-mean grey patches `(..., P)` of unit norm from colours `(..., P, 3)` uint8."""
    gray = (colors.reshape(-1, 3).astype(np.float32) @ _GRAY).reshape(colors.shape[:-1])
    gray -= gray.mean(-1, keepdims=True)
    # Two grey levels of texture are noise: they must not be amplified to full contrast.
    least = 2 * np.sqrt(colors.shape[-2])
    return gray / np.maximum(np.linalg.norm(gray, axis=-1, keepdims=True), least)


def _color_distance(colors: np.ndarray, others: np.ndarray) -> np.ndarray:
    """Mean absolute difference `(..., P)` float32 over the channels of uint8 colours `(..., P, 3)`,
    to whose shape the others are broadcast.
    """
    # Memory traffic dominates the time taken, and bytes need a quarter of that of floats.
    both = (each.reshape(1, -1, 3) for each in np.broadcast_arrays(colors, others))
    apart = cv2.transform(cv2.absdiff(*both).astype(np.float32), np.full((1, 3), 1 / 3))
    return apart.reshape(colors.shape[:-1])


def color_contrast(
    frames: np.ndarray, xy: np.ndarray, query_frames: np.ndarray, offset: np.ndarray
) -> np.ndarray:
    """Colour distances in the query frame between queries and other points.

    Args:
        frames: (T, h, w, 3) uint8.
        xy: (N, 2) queries.
        query_frames: (N,).
        offset: (N, C, 2) from the queries to the other points.

    Returns:
        (N, C, 2) float32 grey levels: the maximum along the line to the other point, and the value
        at its end.
    """
    fraction = np.linspace(0, 1, _LINE_SAMPLES, dtype=np.float32)[:, None]
    samples = xy[:, None, None] + fraction * offset[:, :, None]
    colors = _in_query_frames(frames, query_frames, samples, np.zeros((1, 2), np.float32))
    distance = np.abs(colors.astype(np.float32) - colors[:, :, :1]).mean(-1)[..., 0]
    return np.stack([distance.max(-1), distance[..., -1]], -1)


def distinctness(frames: np.ndarray, xy: np.ndarray, query_frames: np.ndarray) -> np.ndarray:
    """Least colour difference between a query's patch and others around it in its own frame.

    Small where there is no texture or where it repeats: there flow may be wrong by any distance,
    and look right.

    Args:
        frames: (T, h, w, 3) uint8.
        xy: (N, 2) queries.
        query_frames: (N,).

    Returns:
        (N,) float32 grey levels.
    """
    offsets = _offsets(frames, RADIUS)
    angle = 2 * np.pi * np.arange(DIRECTIONS) / DIRECTIONS
    ring = np.stack([np.cos(angle), np.sin(angle)], axis=-1)
    around = np.multiply.outer(RINGS, ring).reshape(-1, 2) * min(frames.shape[1:3]) / 256
    own = _in_query_frames(frames, query_frames, xy[:, None], offsets)
    others = _in_query_frames(frames, query_frames, xy[:, None] + around, offsets)
    return _color_distance(others, own).mean(-1).min(1)


def _in_query_frames(
    frames: np.ndarray, query_frames: np.ndarray, xy: np.ndarray, offsets: np.ndarray
) -> np.ndarray:
    """As `sample_colors`, of points `(N, ..., 2)` that lie each in its own one of frames (N,)."""
    colors = np.empty((*xy.shape[:-1], len(offsets), 3), np.uint8)
    for t in np.unique(query_frames):
        colors[query_frames == t] = sample_colors(frames[t], xy[query_frames == t], offsets)
    return colors


def _offsets(frames: np.ndarray, radius: int) -> np.ndarray:
    """Samples `(P, 2)` of a patch relative to its centre, a pixel apart at a short side of 256."""
    ticks = np.arange(-radius, radius + 1, dtype=np.float32) * min(frames.shape[1:3]) / 256
    return np.stack(np.meshgrid(ticks, ticks), -1).reshape(-1, 2)


def sample_colors(image: np.ndarray, xy: np.ndarray, offsets: np.ndarray) -> np.ndarray:
    """Bilinear colours `(..., P, 3)` uint8 of patches around points `(..., 2)`, whose offsets are
    `(P, 2)`, or `(..., P, 2)` where each has its own.
    """
    image = np.ascontiguousarray(image)
    x, y = (
        (xy[..., axis, None] + (offsets[..., axis] - 0.5)).astype(np.float32, copy=False)
        for axis in range(2)
    )
    shape, x, y = x.shape, x.reshape(-1, x.shape[-1]), y.reshape(-1, x.shape[-1])
    colors = np.empty((*x.shape, 3), np.uint8)
    # OpenCV refuses maps of no rows and of more than 2^15.
    for start in range(0, len(x), 16384):
        rows = slice(start, start + 16384)
        colors[rows] = cv2.remap(
            image, x[rows], y[rows], cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE
        )
    return colors.reshape(*shape, 3)
