"""Estimate the global affine motion that initializes a fit.

Everything is fitted to adjacent flows. Letters: T frames, h x w processing size.
"""

import numpy as np

from omni.geometry.coords import REFERENCE_SIDE_PX, normalize, pixel_centers
from omni.storage.codec import decode_flow, unpack_consistency
from omni.storage.store import Store

__all__ = ["estimate_global_motion"]

VERSION = 1
"""Raised when another global motion is found than before, for that which runs keep."""

LARGEST_ZOOM = 16.0
"""Factor by which global motion enlarges or shrinks a frame at most. A camera that goes forward
zooms without end, and after a minute a frame would be smaller than the rounding of its place."""


def estimate_global_motion(store: Store, threshold: float) -> np.ndarray:
    """Affine maps `(T, 2, 3)`, normalised coordinates, from each frame to the middle frame.

    Adjacent flows are fitted by iteratively reweighted least squares, so that the dominant
    motion (the background's) is found, and composed outwards from the middle frame. The store keeps
    the maps: the fit and every read-out need them, and those of a minute take seconds.

    Args:
        store: finished preprocessing.
        threshold: forward-backward error in pixels up to which a flow counts.
    """
    shapes = {"maps": (store.num_frames, 2, 3)}
    settings = VERSION, threshold
    return store.load_or_compute("motion", settings, shapes, lambda: [_composed(store, threshold)])[
        0
    ]


def _composed(store: Store, threshold: float) -> np.ndarray:
    middle = store.num_frames // 2
    links = {tuple(pair): k for k, pair in enumerate(store.pairs.tolist())}
    maps = np.tile(np.eye(3), (store.num_frames, 1, 1))
    for frame in [*range(middle - 1, -1, -1), *range(middle + 1, store.num_frames)]:
        inner = frame + 1 if frame < middle else frame - 1
        k = links.get((frame, inner))
        step = np.eye(3) if k is None else _affine(store, k, threshold)
        maps[frame] = maps[inner] @ step
        left, scales, right = np.linalg.svd(maps[frame, :2, :2])
        maps[frame, :2, :2] = left * scales.clip(1 / LARGEST_ZOOM, LARGEST_ZOOM) @ right
    return maps[:, :2].astype(np.float32)


def _affine(store: Store, k: int, threshold: float) -> np.ndarray:
    """Robust `(3, 3)` affine map explaining most of flow `k`; identity where none is found."""
    size = store.size
    stride = max(1, int(np.sqrt(size[0] * size[1] / 2000)))
    evidence = unpack_consistency(store.consistency[k][::stride, ::stride])
    good = evidence.valid & (evidence.error <= threshold)
    if good.sum() < 20:
        return np.eye(3)
    flow = decode_flow(store.flow[k][::stride, ::stride])
    points = pixel_centers(size)[::stride, ::stride]
    source, target = (normalize(each, size)[good].T for each in (points, points + flow))
    values = np.ascontiguousarray([*source, np.ones(good.sum()), *target])
    design, products = values[:3], values[:3, None] * values
    pixels = np.array([size[1], size[0]]) / 2 * (REFERENCE_SIDE_PX / min(size))
    weight = np.ones(good.sum())
    for _ in range(10):
        # Not by BLAS, whose long sums depend on the number of its threads.
        normal, right = np.hsplit(np.einsum("ijn,n->ij", products, weight), [3])
        solution = np.linalg.lstsq(normal, right, rcond=None)[0]
        residual = (((solution.T @ design - values[3:]) * pixels[:, None]) ** 2).sum(0)
        weight = 1 / (1 + residual / 0.25)
    matrix = np.eye(3)
    matrix[:2] = solution.T
    plausible = 0.5 < np.linalg.det(matrix) < 2
    return matrix if plausible and np.isfinite(matrix).all() else np.eye(3)
