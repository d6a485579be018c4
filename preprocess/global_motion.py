"""Estimate the global affine motion of a video from the flow between adjacent frames."""

import numpy as np

from omni.geometry.coords import REFERENCE_SIDE_PX, normalize, pixel_centers
from omni.storage.codec import decode_flow, unpack_consistency
from omni.storage.stage import GLOBAL_MOTION
from omni.storage.store import Store

__all__ = ["compose_global_motion", "estimate_global_motion"]

MAX_ZOOM_FACTOR = 16.0
"""Limit on the accumulated scale change. A camera that moves forward zooms without bound, and would
shrink a frame below floating-point precision within a minute.
"""


def estimate_global_motion(store: Store, threshold: float) -> np.ndarray:
    """Estimate the affine transform from each frame to the middle frame.

    Iteratively reweighted least squares finds the dominant motion, usually the background's, in
    each adjacent flow. These transforms are composed outward from the middle frame. The result is
    cached in the store. That of a long video continues the result of its first span.

    Args:
        store: Store with finished preprocessing.
        threshold: Maximum forward-backward error of a usable flow vector, in pixels.

    Returns:
        `(T, 2, 3)` float32 matrices in normalized coordinates, one per frame.
    """
    if store.spans:
        return _join_spans([estimate_global_motion(s, threshold) for s in store.spans.values()])
    shapes = {"maps": (store.num_frames, 2, 3)}
    settings = GLOBAL_MOTION.version, threshold
    return store.load_or_compute(
        GLOBAL_MOTION.name, settings, shapes, lambda: [compose_global_motion(store, threshold)]
    )[0]


def compose_global_motion(store: Store, threshold: float) -> np.ndarray:
    """Do `estimate_global_motion` without its cache, which needs all stages to be finished."""
    middle = store.num_frames // 2
    pair_index = {tuple(pair): k for k, pair in enumerate(store.pairs.tolist())}
    transforms = np.tile(np.eye(3), (store.num_frames, 1, 1))
    for frame in [*range(middle - 1, -1, -1), *range(middle + 1, store.num_frames)]:
        neighbor = frame + 1 if frame < middle else frame - 1
        k = pair_index.get((frame, neighbor))
        step = np.eye(3) if k is None else _fit_affine(store, k, threshold)
        transforms[frame] = _limit_zoom(transforms[neighbor] @ step)
    return transforms[:, :2].astype(np.float32)


def _limit_zoom(transforms: np.ndarray) -> np.ndarray:
    """Limit the scale of transforms (..., 2 or 3, 3) in place, and return them."""
    left, scales, right = np.linalg.svd(transforms[..., :2, :2])
    scales = scales.clip(1 / MAX_ZOOM_FACTOR, MAX_ZOOM_FACTOR)[..., None, :]
    transforms[..., :2, :2] = left * scales @ right
    return transforms


def _join_spans(parts: list[np.ndarray]) -> np.ndarray:
    """Chain the transforms (T, 2, 3) of spans through the frames that they share."""
    joined = parts[:1]
    for part in parts[1:]:
        square = np.concatenate([part, np.tile([[[0.0, 0.0, 1.0]]], (len(part), 1, 1))], axis=1)
        joined.append(_limit_zoom(joined[-1][-1] @ np.linalg.inv(square[0]) @ square[1:]))
    return np.concatenate(joined).astype(np.float32)


def _fit_affine(store: Store, k: int, threshold: float) -> np.ndarray:
    """Robustly fit a `(3, 3)` affine transform to flow `k`; return the identity on failure."""
    size = store.size
    stride = max(1, int(np.sqrt(size[0] * size[1] / 2000)))
    consistency = unpack_consistency(store.consistency[k][::stride, ::stride])
    reliable = consistency.valid & (consistency.error <= threshold)
    if reliable.sum() < 20:
        return np.eye(3)
    flow = decode_flow(store.flow[k][::stride, ::stride])
    points = pixel_centers(size)[::stride, ::stride]
    source = normalize(points, size)[reliable].T
    target = normalize(points + flow, size)[reliable].T
    values = np.ascontiguousarray([*source, np.ones(reliable.sum()), *target])
    design = values[:3]
    products = values[:3, None] * values
    pixel_scale = np.array([size[1], size[0]]) / 2 * (REFERENCE_SIDE_PX / min(size))
    weight = np.ones(reliable.sum())
    for _ in range(10):
        # Avoid BLAS, whose rounding depends on the number of threads.
        normal, rhs = np.hsplit(np.einsum("ijn,n->ij", products, weight), [3])
        solution = np.linalg.lstsq(normal, rhs, rcond=None)[0]
        residual = (((solution.T @ design - values[3:]) * pixel_scale[:, None]) ** 2).sum(0)
        # Cauchy weights: `residual` is squared, so the weight halves at an error of 0.5 px.
        weight = 1 / (1 + residual / 0.25)
    matrix = np.eye(3)
    matrix[:2] = solution.T
    # Reject a fit that halves or doubles the image area.
    plausible = 0.5 < np.linalg.det(matrix) < 2
    return matrix if plausible and np.isfinite(matrix).all() else np.eye(3)
