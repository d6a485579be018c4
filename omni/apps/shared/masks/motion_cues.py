"""Separate moving objects from the background by their optical flow.

A homography models the background motion between two frames. Pixels whose flow deviates from it
move independently. This distinguishes objects that have similar colors.
"""

from collections.abc import Iterator

import cv2
import numpy as np
from scipy.ndimage import gaussian_filter1d

from omni.apps.shared.masks.refinement import discount_logits
from omni.apps.shared.views.cameras import fit_plane
from omni.correspondences import FlowGraph
from omni.geometry.coords import inside, length, pixel_centers

__all__ = [
    "FLOW_TOLERANCE_PX",
    "compute_motion_logits",
    "iterate_residuals",
    "suppress_boundary_logits",
]

GRID_STEP_PX = 2
"""Spacing of the grid on which flow is sampled, in processing pixels."""

FLOW_TOLERANCE_PX = 1.5
"""Largest forward-backward error of reliable flow."""

MAX_FIT_POINTS = 800
"""Number of background pixels sampled to fit a homography."""

MIN_FIT_POINTS = 50
"""Minimum number of reliable pixels for a homography or histogram."""

MIN_INLIER_FRACTION = 0.4
"""Homographies with a lower fraction of inliers are discarded."""

NUM_BINS = 24
"""Number of logarithmic histogram bins from `MIN_RESIDUAL_PX` to `MAX_RESIDUAL_PX`."""

MIN_RESIDUAL_PX = 0.25
"""Lower end of the histogram of residuals, to which smaller ones are clipped."""

MAX_RESIDUAL_PX = 64.0
"""Upper end of the histogram of residuals, to which larger ones are clipped."""

MAX_MOTION_LOGIT = 4.0
"""Largest magnitude of the logit that motion contributes."""


def compute_motion_logits(t: int, flow_graph: FlowGraph, logits: np.ndarray) -> np.ndarray:
    """Compute foreground logits from the motion of each pixel relative to the background.

    `logits` are the coarse (H, W) float32 ones of frame `t`. The result is on a grid with spacing
    `GRID_STEP_PX`, and is 0 where flow is unreliable or uninformative.
    """
    grid = pixel_centers(flow_graph.size, GRID_STEP_PX)
    size = grid.shape[:2]
    region = cv2.resize(logits, size[::-1], interpolation=cv2.INTER_AREA).ravel() > 0
    residual = np.full(region.shape, -1, np.float32)
    points = grid.reshape(-1, 2)
    for _, reliable, distance in iterate_residuals(t, flow_graph, points, np.flatnonzero(~region)):
        residual = np.where(reliable, np.maximum(residual, distance), residual)
    octaves = np.log2(np.clip(residual, MIN_RESIDUAL_PX, MAX_RESIDUAL_PX) / MIN_RESIDUAL_PX)
    bins = (octaves * ((NUM_BINS - 1) / np.log2(MAX_RESIDUAL_PX / MIN_RESIDUAL_PX))).astype(int)
    known = residual >= 0
    if min((known & region).sum(), (known & ~region).sum()) < MIN_FIT_POINTS:
        return np.zeros(size, np.float32)

    def estimate_density(selection: np.ndarray) -> np.ndarray:
        counts = np.bincount(bins[selection], minlength=NUM_BINS)
        return gaussian_filter1d(counts / selection.sum(), 1)

    foreground = estimate_density(known & region)
    background = estimate_density(known & ~region)
    odds = (foreground + 1e-3) / (background + 1e-3)
    ratio = np.log(odds).clip(-MAX_MOTION_LOGIT, MAX_MOTION_LOGIT)
    return discount_logits(np.where(known, ratio[bins], 0).astype(np.float32), region).reshape(size)


def suppress_boundary_logits(logits: np.ndarray) -> np.ndarray:
    """Zero a 2D grid of motion logits next to sign changes, where flow is unreliable."""
    kernel = np.ones((3, 3), np.uint8)
    return np.maximum(cv2.erode(logits, kernel), 0) + np.minimum(cv2.dilate(logits, kernel), 0)


def iterate_residuals(
    t: int, flow_graph: FlowGraph, points: np.ndarray, background: np.ndarray
) -> Iterator[tuple[int, np.ndarray, np.ndarray]]:
    """Compare the flow over each gap from frame `t` with a homography of `points[background]`.

    Yields:
        The frame gap, an (N,) mask of reliable flow, and the (N,) residuals in pixels.
    """
    count = min(MAX_FIT_POINTS, len(background))
    samples = background[np.linspace(0, len(background) - 1, count).astype(int)]
    for other in (t + step for gap in flow_graph.typical_gaps for step in (-gap, gap)):
        if not 0 <= other < flow_graph.num_frames:
            continue
        flow_xy, error = flow_graph.follow(t, other, points)
        reliable = (error < FLOW_TOLERANCE_PX) & inside(flow_xy, flow_graph.size)
        fitted = samples[reliable[samples]]
        if len(fitted) < MIN_FIT_POINTS:
            continue
        homography = fit_plane(points[fitted], flow_xy[fitted], MIN_INLIER_FRACTION)
        if homography is not None:
            expected = cv2.perspectiveTransform(points[None], homography)[0]
            yield abs(other - t), reliable, length(flow_xy - expected)
