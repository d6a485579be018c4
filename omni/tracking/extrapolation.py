"""The uncertainty of queries whose motion no texture measures.

All sources of such a track agree only because they share a guess, so sigma must cover that guess:

- Outside the convex hull of a frame's texture, as on a green screen or in a clear sky, even the
  camera's motion is extrapolated. The error is a fraction of the whole displacement.
- In a large plain area, flow follows shadows and whatever passes. The error is a fraction of the
  displacement relative to the camera, unless the area has an outline of its own: that of an object,
  a static surface or a flat region.

Shapes: N queries, M times, E edges of a hull. Positions are in processing pixels.
"""

from dataclasses import dataclass
from functools import cache, partial

import cv2
import numpy as np
import torch
from scipy.spatial import ConvexHull
from torch import Tensor

from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.sources import Trait, has_trait
from omni.geometry.bilinear import sample_image
from omni.geometry.coords import pixel_centers, tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.preprocess.flat_regions import find_flat_regions, square_gradient
from omni.preprocess.flow.texture import extract_texture, find_matching_texture, find_plain_pixels
from omni.runtime.threads import locked_cache
from omni.storage.store import UNKNOWN_LABEL
from omni.tracking.interface import TrackEstimate
from omni.tracking.visibility.rules import Origins

__all__ = ["Extrapolation", "TextureSupport"]

BLUR_SIGMA_PX = 1.5
"""Smoothing that removes the noise, at a 256 px short side."""

MIN_GRADIENT = 1.0
"""Gradient above which a channel has texture, in gray levels per pixel at a 256 px short side."""

WINDOW_RADIUS_PX = 4
"""Radius over which the squared gradient is averaged, so that no peak of the noise counts."""

MAX_RELATIVE_ERROR = 0.5
"""Limit on sigma as a fraction of the displacement, which puts zero motion at two sigmas."""

PLAIN_WINDOW_PX = 33
"""Side of the window over which plain pixels are counted, at a 256 px short side."""

PLAIN_FRACTIONS = 0.3, 0.6
"""Fractions of plain pixels in that window between which a query becomes unsupported. Thin shadows
count as texture, so even a plain table has some."""

EDGE_GRAY_LEVELS = 16
"""Contrast within three pixels at which a plain area ends."""

MAX_MARK_SIGMA = 0.5
"""Sigma of an aligned patch, in processing pixels, below which it shows a mark on a plain area. The
soft edge of a shadow aligns too, but less precisely."""

NUM_CACHED_FRAMES = 16
"""Number of frames whose plain areas are kept."""


@dataclass
class Extrapolation(ArrayRecord):
    """How far the motion of N queries is from being measured.

    Attributes:
        hull_distance: (N,) distances outside the hull of the texture, in radii of the hull.
        plainness: (N,) from 0 near texture or within an outline, to 1 in a large plain area.
    """

    hull_distance: Tensor
    plainness: Tensor

    @property
    def is_plain(self) -> Tensor:
        """(N,) mask of the queries in large plain areas."""
        return self.plainness > 0.5


class TextureSupport:
    """The parts of each frame of a video in which motion is measured, found on first use.

    Args:
        scene: Properties of the video.
        is_enabled: If false, the motion of every query counts as measured.
    """

    def __init__(self, scene: SceneAnalysis, is_enabled: bool = True):
        self._scene = scene
        self._is_enabled = is_enabled
        self._find_edges = cache(lambda t: _find_edges(scene.store.frames[t], scene.overlay))
        self._get_plainness = locked_cache(partial(_measure_plainness, scene), NUM_CACHED_FRAMES)

    def measure(self, frames: np.ndarray, xy: Tensor) -> Extrapolation:
        """Rate queries (N, 2) in frames (N,), and return tensors on their device."""
        points = xy.cpu().numpy()
        distance = np.zeros(len(points), np.float32)
        plainness = np.zeros(len(points), np.float32)
        for t in np.unique(frames).tolist() if self._is_enabled else ():
            rows = frames == t
            x, y = points[rows].T[..., None]
            normal_x, normal_y, offset = self._find_edges(t)
            distance[rows] = (normal_x * x + normal_y * y + offset).max(1, initial=0)
            plainness[rows] = sample_image(self._get_plainness(t), points[rows])
        return Extrapolation(
            torch.from_numpy(distance).to(xy.device), torch.from_numpy(plainness).to(xy.device)
        )

    def raise_sigma_outside_hull(
        self, origins: Origins, extrapolation: Extrapolation, tracks: TrackEstimate
    ) -> TrackEstimate:
        """Return tracks whose sigma covers the motion that is extrapolated beyond all texture."""
        displacement = (tracks.xy - origins.xy[:, None]).norm(dim=-1)
        relative_error = extrapolation.hull_distance.clamp(max=MAX_RELATIVE_ERROR)
        return tracks.raise_sigma(relative_error[:, None] * displacement)

    def measure_ambiguity(
        self,
        origins: Origins,
        extrapolation: Extrapolation,
        frames: np.ndarray,
        tracks: TrackEstimate,
        is_aligned: Tensor,
    ) -> Tensor:
        """Return the sigma (N, M) that covers the motion of a plain area that nothing supports.

        Args:
            origins: Where the tracks start.
            extrapolation: Result of `measure` for them.
            frames: (M,) frames of the tracks.
            tracks: Refined tracks.
            is_aligned: (N, M) mask of the positions at which the query's patch was aligned.
        """
        # A large object can bias the camera's motion, so staying in place needs no support either.
        displacement = (tracks.xy - origins.xy[:, None]).norm(dim=-1)
        from_static = (tracks.xy - self._move_with_camera(origins, frames)).norm(dim=-1)
        unsupported = extrapolation.plainness[:, None] * torch.minimum(displacement, from_static)

        is_supported = is_aligned & (tracks.sigma < MAX_MARK_SIGMA)
        is_supported |= has_trait(tracks.source, Trait.INDEPENDENT | Trait.STATIONARY).any(-1)
        return MAX_RELATIVE_ERROR * unsupported * ~is_supported

    def _move_with_camera(self, origins: Origins, frames: np.ndarray) -> Tensor:
        """Return the positions (N, M, 2) that origins have in frames (M,) if they are static."""
        camera = self._scene.camera
        xy = origins.xy.cpu().numpy()
        starts = origins.frame.cpu().numpy()
        stabilized = np.empty_like(xy[:, None])
        for t in np.unique(starts).tolist():
            stabilized[starts == t] = camera.stabilize(xy[starts == t, None], t)
        return torch.from_numpy(camera.restore(stabilized, frames)).to(origins.xy)


def _measure_plainness(scene: SceneAnalysis, t: int) -> np.ndarray:
    """Return `Extrapolation.plainness` (h, w) at each pixel of a frame."""
    store = scene.store
    texture = extract_texture(store.frames[t])
    plain = find_plain_pixels(texture) & ~scene.overlay
    # Even a faint texture measures motion if the next frame confirms it.
    for other in (t + 1, t - 1):
        if plain.any() and scene.flow_graph.has_pair(t, other):
            pixels = pixel_centers(store.size)
            moved, _ = scene.flow_graph.advect(t, other, pixels.reshape(-1, 2))
            flow = moved.reshape(pixels.shape) - pixels
            plain &= ~find_matching_texture(texture, extract_texture(store.frames[other]), flow)
            break

    side = round(PLAIN_WINDOW_PX * max(1, tolerance_scale(store.size)))
    fraction = cv2.blur(plain.astype(np.float32), (side, side))
    plainness = np.interp(fraction, PLAIN_FRACTIONS, (0, 1)).astype(np.float32)
    plainness = _spread_to_edges(plainness, store.frames[t], side)

    if store.tracked_labels is not None:
        plainness[~np.isin(store.tracked_labels[t], (0, UNKNOWN_LABEL))] = 0
    follows_outlines = "fill_flat_regions" not in store.meta("flow").get("skipped_repairs", ())
    if follows_outlines and plainness.any():
        for region in find_flat_regions(store.frames[t]):
            x, y = region.pixels.T
            plainness[y, x] = 0
    return plainness


def _spread_to_edges(plainness: np.ndarray, frame: np.ndarray, distance: int) -> np.ndarray:
    """Extend plain areas (h, w) up to the objects next to them, whose texture is not theirs."""
    if not plainness.any():
        return plainness
    neighborhood = np.ones((3, 3), np.uint8)
    contrast = cv2.morphologyEx(cv2.blur(frame, (3, 3)), cv2.MORPH_GRADIENT, neighborhood)
    is_open = contrast.max(-1) < EDGE_GRAY_LEVELS
    spread = plainness * is_open
    for _ in range(distance):
        spread = cv2.dilate(spread, neighborhood) * is_open
    return np.maximum(plainness, spread)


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
