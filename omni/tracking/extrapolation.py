"""The uncertainty of queries that no texture surrounds, as on a green screen or in a clear sky.

Within the convex hull of a frame's texture, motion is measured or interpolated. Outside, it is
extrapolated, and the sources of a track agree only because they share that guess. A backdrop may
be static or move with the object in front of it, so its error is a fraction of its displacement.

Shapes: N queries, M times, E edges of a hull. Positions are in processing pixels.
"""

from dataclasses import replace
from functools import cache

import cv2
import numpy as np
import torch
from scipy.spatial import ConvexHull
from torch import Tensor

from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.coords import tolerance_scale
from omni.preprocess.flat_regions import square_gradient
from omni.tracking.interface import TrackEstimate

__all__ = ["TextureHulls", "add_extrapolation_error"]

BLUR_SIGMA_PX = 1.5
"""Smoothing that removes the noise, at a 256 px short side."""

MIN_GRADIENT = 1.0
"""Gradient above which a channel has texture, in gray levels per pixel at a 256 px short side."""

WINDOW_RADIUS_PX = 4
"""Radius over which the squared gradient is averaged, so that no peak of the noise counts."""

MAX_RELATIVE_ERROR = 0.5
"""Limit on sigma as a fraction of the displacement, which puts zero motion at two sigmas."""


class TextureHulls:
    """The convex hull of the texture in each frame of a video, computed on first use."""

    def __init__(self, scene: SceneAnalysis):
        self._find_edges = cache(lambda t: _find_edges(scene.store.frames[t], scene.overlay))

    def measure_distance(self, frames: np.ndarray, xy: np.ndarray) -> np.ndarray:
        """Return how far (N,) points (N, 2) of frames (N,) lie outside, in radii of the hull."""
        distance = np.zeros(len(xy), np.float32)
        for t in np.unique(frames).tolist():
            rows = frames == t
            x, y = xy[rows].T[..., None]
            normal_x, normal_y, offset = self._find_edges(t)
            distance[rows] = (normal_x * x + normal_y * y + offset).max(1, initial=0)
        return distance


def add_extrapolation_error(
    tracks: TrackEstimate, origins: Tensor, distance: Tensor
) -> TrackEstimate:
    """Raise the sigma of tracks where their motion is extrapolated.

    Args:
        tracks: Tracks at M times.
        origins: (N, 2) positions of their queries.
        distance: (N,) result of `TextureHulls.measure_distance`.
    """
    displacement = (tracks.xy - origins[:, None]).norm(dim=-1)
    sigma = distance.clamp(max=MAX_RELATIVE_ERROR)[:, None] * displacement
    is_raised = sigma > tracks.sigma  # the error ellipse then becomes a circle
    return replace(
        tracks,
        sigma=torch.maximum(sigma, tracks.sigma),
        aspect=tracks.aspect.masked_fill(is_raised, 1),
        correlation=tracks.correlation.masked_fill(is_raised, 0),
    )


def _find_textureless(frame: np.ndarray, overlay: np.ndarray) -> np.ndarray:
    """Return a uint8 mask (h, w) that is 255 where a frame has no texture or shows an overlay."""
    scale = tolerance_scale(frame.shape[:2])
    smooth = cv2.GaussianBlur(frame.astype(np.float32), (0, 0), BLUR_SIGMA_PX * scale)
    energy = square_gradient(smooth) * scale**2
    side = 2 * round(WINDOW_RADIUS_PX * scale) + 1
    window = (side, side)

    # The edge of a bar or a logo says nothing about the scene.
    near_overlay = cv2.dilate(overlay.astype(np.uint8), np.ones(window, np.uint8), iterations=2)
    energy[near_overlay > 0] = 0
    return cv2.inRange(cv2.blur(energy, window), np.zeros(3), np.full(3, MIN_GRADIENT**2))


def _find_edges(frame: np.ndarray, overlay: np.ndarray) -> np.ndarray:
    """Return the coefficients (3, E) of the lines `a x + b y + c = 0` around a frame's texture.

    They are scaled to give the distance outside the hull, in radii of a disk of the same area.
    """
    textureless = _find_textureless(frame, overlay)
    if textureless.all():
        return np.array([[0], [0], [np.inf]])  # every point is infinitely far outside

    outlines, _ = cv2.findContours(255 - textureless, cv2.RETR_EXTERNAL, cv2.CHAIN_APPROX_SIMPLE)
    # With all four corners of each pixel, even the hull of a single pixel has an area.
    corners = cv2.convexHull(np.concatenate(outlines)) + np.array([(0, 0), (0, 1), (1, 0), (1, 1)])
    hull = ConvexHull(corners.reshape(-1, 2))
    radius = np.sqrt(hull.volume / np.pi)  # in 2D, the volume is the area
    return hull.equations.T / radius
