"""Rasterize a deformed grid, which turns the motion of its nodes into a backward map."""

import cv2
import numpy as np

from omni.geometry.coords import length

__all__ = ["rasterize_mesh"]

SUBPIXEL_BITS = 4
"""Fractional bits of the vertices that are passed to OpenCV."""


def rasterize_mesh(
    xy: np.ndarray,
    values: np.ndarray,
    priority: np.ndarray,
    size: tuple[int, int],
    max_edge: np.ndarray | float = 2**12,
) -> tuple[np.ndarray, np.ndarray]:
    """Interpolate values across the triangles of a mesh that face the camera.

    Args:
        xy: (R, C, 2) positions of the nodes in the image.
        values: (R, C, D) values at the nodes.
        priority: (R, C) decides which triangle is in front where the mesh overlaps itself. Nodes
            whose priority is NaN are not part of the mesh.
        size: (h, w) of the image.
        max_edge: Length in pixels, for all nodes or for each (R, C), at which the mesh tears.

    Returns:
        The float32 values (h, w, D), and a mask (h, w) of the pixels that the mesh covers.
    """
    index = np.arange(priority.size).reshape(priority.shape)
    a = index[:-1, :-1]
    b = index[:-1, 1:]
    c = index[1:, :-1]
    d = index[1:, 1:]
    triangles = np.stack([a, b, c, d, c, b], -1).reshape(-1, 3)
    rank = priority.ravel()[triangles].sum(1)
    corners = xy.reshape(-1, 2)[triangles] - 0.5
    edges = corners[:, 1:] - corners[:, :1]
    limit = np.broadcast_to(max_edge, priority.shape).ravel()[triangles].min(1)
    drawn = np.isfinite(rank) & (np.linalg.det(edges) > 1e-2) & (length(edges).max(1) < limit)
    drawn &= ((corners.max(1) > -1) & (corners.min(1) < size[::-1])).all(1)
    order = np.flatnonzero(drawn)[np.argsort(rank[drawn])]
    corners = corners[order]
    samples = values.reshape(priority.size, -1)[triangles[order]]
    owner = np.full(size, -1, np.int32)
    for k, polygon in enumerate(np.rint(corners * 2**SUBPIXEL_BITS).astype(np.int32)):
        cv2.fillConvexPoly(owner, polygon, (k,), cv2.LINE_8, SUBPIXEL_BITS)
    covered = owner >= 0
    nearest = owner[covered]
    offset = np.argwhere(covered)[:, ::-1].astype(np.float32) - corners[nearest, 0]
    # OpenCV also fills pixels just outside a triangle, where a thin one would extrapolate wildly.
    barycentric = (offset[:, None] @ np.linalg.inv(edges[order])[nearest]).clip(-0.5, 1.5)
    image = np.zeros((*size, values.shape[-1]), np.float32)
    change = samples[:, 1:] - samples[:, :1]
    image[covered] = samples[nearest, 0] + (barycentric @ change[nearest])[:, 0]
    return image, covered
