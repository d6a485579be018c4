"""Find how far queries are from any texture that measures their motion.

All sources of such a track agree only because they share a guess:

- Outside the convex hull of a frame's texture, as on a green screen or in a clear sky, even the
  camera's motion is extrapolated. The error is a fraction of the whole displacement.
- In a large plain area, flow follows shadows and whatever passes, or else stays at rest. An edge or
  a line says nothing along itself, so it belongs to such an area. `omni.tracking.ambiguity` finds
  the error there, unless the area is a flat region, whose outline the flow follows. That does not
  help with a shadow, or with the ground under it.
- If the area surrounds one island of texture, such as an actor, either of them may have moved.
- A round outline says nothing along itself either, so a flat region within it may have turned.

Shapes: N queries, M times, E edges of a hull. Positions are in processing pixels.
"""

import math
from dataclasses import dataclass
from functools import cache, partial
from typing import NamedTuple

import cv2
import numpy as np
import torch
from scipy.spatial import ConvexHull
from torch import Tensor

from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.bilinear import sample_image
from omni.geometry.coords import length, locate_pixels, pixel_centers, tolerance_scale
from omni.geometry.labels import dilate_square, label_components, measure_components
from omni.geometry.records import ArrayRecord
from omni.preprocess.flat_regions import RIM_PX, FlatRegion, find_flat_regions, square_gradient
from omni.preprocess.flow.texture import (
    extract_texture,
    find_corner_pixels,
    find_matching_texture,
    find_oriented_pixels,
    find_plain_pixels,
)
from omni.runtime.threads import locked_cache
from omni.storage.store import UNKNOWN_LABEL

__all__ = ["MAX_CORNERNESS", "MAX_RESTING_PX", "Extrapolation", "TextureSupport"]

BLUR_SIGMA_PX = 1.5
"""Smoothing that removes the noise, at a 256 px short side."""

MIN_GRADIENT = 1.0
"""Gradient above which a channel has texture, in gray levels per pixel at a 256 px short side."""

WINDOW_RADIUS_PX = 4
"""Radius over which the squared gradient is averaged, so that no peak of the noise counts."""

MAX_RESTING_PX = 1.0
"""Displacement below which a track is static, at a 256 px short side."""

PLAIN_WINDOW_PX = 33
"""Side of the window over which plain pixels are counted, at a 256 px short side."""

PLAIN_FRACTIONS = 0.3, 0.6
"""Fractions of plain pixels in that window between which a query becomes unsupported. Thin shadows
count as texture, so even a plain table has some."""

EDGE_GRAY_LEVELS = 16
"""Contrast within three pixels at which a plain area ends."""

MAX_BORDER_GRAY_LEVEL = 32
"""Brightness up to which an overlay can be a black border."""

MAX_ROUND_RADIUS = 2.15
"""Mahalanobis distance of the farthest pixel of a round region. It is 2 in an ellipse, and 2.45 in
a rectangle."""

SPIN_SIGMA = 0.25
"""Sigma of a point of a round, flat region, relative to its distance from the center."""

MIN_GROUND_AREA = 0.25
"""Fraction of the frame above which a flat region is the ground or a wall, and not an object."""

SHADOW_LIGHT = 0.2, 0.95
"""Range of the part of the light that a shadow leaves."""

MAX_SHADOW_TINT = 0.15
"""Largest difference between these parts in the color channels. Skylight turns a shadow blue."""

CORNER_SIGMA_PX = 1.5
"""Gaussian window in which the texture at a query is rated, at a 256 px short side."""

MAX_CORNERNESS = 8.0
"""Rating beyond which more texture does not help."""

CACHED_PIXELS = 2**23
"""Number of pixels whose ratings are kept, at 15 bytes each."""


@dataclass
class Extrapolation(ArrayRecord):
    """How far the motion of N queries is from being measured.

    Attributes:
        hull_distance: (N,) distances outside the hull of the texture, in radii of the hull.
        plainness: (N,) from 0 near texture or in an unlabeled flat region, to 1 in a plain area.
        label: (N,) objects under the queries, or 0.
        cornerness: (N,) gradient along the least textured direction, in gray levels per pixel at a
            256 px short side.
        spin_sigma: (N,) standard deviations that cover the unseen turn of a round, flat region.
        shows_shadows: (N,) mask of the queries in unlabeled flat regions that may be shadows, or
            the ground on which these fall.
        isolation: (N,) from 0 to 1 in a plain area that surrounds a single island of texture.
    """

    hull_distance: Tensor
    plainness: Tensor
    label: Tensor
    cornerness: Tensor
    spin_sigma: Tensor
    shows_shadows: Tensor
    isolation: Tensor

    @property
    def is_plain(self) -> Tensor:
        """(N,) mask of the queries in large plain areas of the background."""
        return (self.plainness > 0.5) & (self.label == 0)


class _TextureMaps(NamedTuple):
    """The ratings of `Extrapolation` that depend on texture, at each pixel (h, w) of a frame."""

    corners: np.ndarray
    cornerness: np.ndarray
    plainness: np.ndarray
    labels: np.ndarray
    spin_sigma: np.ndarray
    shows_shadows: np.ndarray
    isolation: np.ndarray


class TextureSupport:
    """The parts of each frame of a video in which motion is measured, found on first use.

    Args:
        scene: Properties of the video.
        is_enabled: If false, the motion of every query counts as measured.

    Attributes:
        num_cached_frames: Number of frames whose ratings are kept.
    """

    def __init__(self, scene: SceneAnalysis, is_enabled: bool = True):
        self._scene = scene
        self._is_enabled = is_enabled
        self._find_edges = cache(lambda t: _find_edges(scene.store.frames[t], scene.overlay))
        self.num_cached_frames = math.ceil(CACHED_PIXELS / math.prod(scene.store.size))
        self._get_maps = locked_cache(partial(_map_texture, scene), self.num_cached_frames)

    def measure(self, frames: np.ndarray, xy: Tensor) -> Extrapolation:
        """Rate queries (N, 2) in frames (N,), and return tensors on their device."""
        points = xy.cpu().numpy()
        distance = np.zeros(len(points), np.float32)
        plainness = np.zeros(len(points), np.float32)
        label = np.zeros(len(points), np.uint8)
        cornerness = np.full(len(points), MAX_CORNERNESS, np.float32)
        spin_sigma = np.zeros(len(points), np.float32)
        shows_shadows = np.zeros(len(points), bool)
        isolation = np.zeros(len(points), np.float32)
        for t in np.unique(frames).tolist() if self._is_enabled else ():
            rows = frames == t
            x, y = points[rows].T[..., None]
            normal_x, normal_y, offset = self._find_edges(t)
            distance[rows] = (normal_x * x + normal_y * y + offset).max(1, initial=0)
            maps = self._get_maps(t)
            plainness[rows] = sample_image(maps.plainness, points[rows])
            pixels = locate_pixels(points[rows], self._scene.store.size)
            label[rows] = maps.labels[pixels]
            cornerness[rows] = maps.cornerness[pixels]
            spin_sigma[rows] = maps.spin_sigma[pixels]
            shows_shadows[rows] = maps.shows_shadows[pixels]
            isolation[rows] = maps.isolation[pixels]
        ratings = distance, plainness, label, cornerness, spin_sigma, shows_shadows, isolation
        return Extrapolation(*(torch.from_numpy(values).to(xy.device) for values in ratings))

    def get_corners(self, t: int) -> np.ndarray:
        """Return the pixels (h, w) of a frame whose texture measures motion in both directions."""
        return self._get_maps(t).corners


def _map_texture(scene: SceneAnalysis, t: int) -> _TextureMaps:
    """Find the textured pixels and the plain areas of a frame."""
    store = scene.store
    texture = extract_texture(store.frames[t])
    textured = ~find_plain_pixels(texture)
    # Even a faint texture measures motion if the next frame confirms it.
    for other in (t + 1, t - 1):
        if not textured.all() and scene.flow_graph.has_pair(t, other):
            pixels = pixel_centers(store.size)
            moved, _ = scene.flow_graph.advect(t, other, pixels.reshape(-1, 2))
            flow = moved.reshape(pixels.shape) - pixels
            textured |= find_matching_texture(texture, extract_texture(store.frames[other]), flow)
            break
    textured &= ~find_oriented_pixels(texture)

    is_border = _find_black_borders(store.frames[t], scene.overlay)
    plainness, isolation = _find_plain_areas(store.frames[t], plain=~textured & ~is_border)
    plainness *= ~is_border

    labels = np.zeros(store.size, np.uint8)
    if store.tracked_labels is not None:
        labels = store.tracked_labels[t] * (store.tracked_labels[t] != UNKNOWN_LABEL)
    # A plain background must not make a small, textured object plain.
    plainness[textured & (labels > 0)] = 0

    corners = textured & find_corner_pixels(store.frames[t]) & ~scene.overlay

    spin_sigma = np.zeros_like(plainness)
    is_shadow, is_ground = np.zeros((2, *store.size), bool)
    if store.uses_repair("fill_flat_regions") and plainness.any():
        for region in find_flat_regions(store.frames[t]):
            x, y = region.pixels.T
            plainness[y, x] = labels[y, x] > 0  # a mask is a second opinion on the outline
            spin_sigma[y, x] = _estimate_spin_sigma(region.pixels)
            is_shadow[y, x] = _may_be_shadow(region, store.frames[t])
            is_ground[y, x] = len(x) > MIN_GROUND_AREA * is_ground.size
    shows_shadows = (dilate_square(is_shadow, RIM_PX) | is_ground) & (labels == 0)
    cornerness = _measure_cornerness(store.frames[t])
    return _TextureMaps(
        corners, cornerness, plainness, labels, spin_sigma, shows_shadows, isolation
    )


def _measure_cornerness(frame: np.ndarray) -> np.ndarray:
    """Return `Extrapolation.cornerness` (h, w), from the structure tensor of a frame."""
    scale = tolerance_scale(frame.shape[:2])
    gray = cv2.GaussianBlur(cv2.cvtColor(frame.astype(np.float32), cv2.COLOR_RGB2GRAY), (0, 0), 1)
    dx, dy = (cv2.Sobel(gray, -1, *order, scale=scale / 8) for order in ((1, 0), (0, 1)))
    tensor = cv2.merge([dx * dx, dy * dy, dx * dy])
    xx, yy, xy = cv2.split(cv2.GaussianBlur(tensor, (0, 0), CORNER_SIGMA_PX * scale))
    least = (xx + yy) / 2 - cv2.magnitude((xx - yy) / 2, xy)
    return np.sqrt(least.clip(0, MAX_CORNERNESS**2)).astype(np.float16)


def _find_black_borders(frame: np.ndarray, overlay: np.ndarray) -> np.ndarray:
    """Return the part (h, w) of an overlay that was not filmed, and so surely rests in the image.

    A floor or a wall passes for an overlay too, if the camera moves along its edges. Even a dark
    one has the noise of the sensor.
    """
    is_dark = overlay & (frame.max(-1) <= MAX_BORDER_GRAY_LEVEL)
    if not is_dark.any():
        return is_dark
    variation = cv2.morphologyEx(frame, cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8)).max(-1)
    _, regions = label_components(is_dark)
    votes = np.bincount(regions.ravel(), np.where(variation.ravel() <= 1, 1, -1))
    return is_dark & (votes[regions] > 0)


def _may_be_shadow(region: FlatRegion, frame: np.ndarray) -> bool:
    """Return whether a region is a darker shade of its surroundings, along most of its outline."""
    x, y = region.pixels.T
    around = locate_pixels(region.outline + RIM_PX * region.normals + 0.5, frame.shape[:2])
    light = (np.median(frame[y, x], 0) + 1) / (frame[around] + 1.0)
    least, most = SHADOW_LIGHT
    is_shaded = (light.min(1) > least) & (light.max(1) < most)
    return bool((is_shaded & (np.ptp(light, axis=1) < MAX_SHADOW_TINT)).mean() > 0.5)


def _estimate_spin_sigma(pixels: np.ndarray) -> np.ndarray:
    """Return `Extrapolation.spin_sigma` (P,) at the pixels (P, 2) of a flat region."""
    offsets = pixels - pixels.mean(0)
    squared_radii = (offsets @ np.linalg.inv(np.cov(offsets.T)) * offsets).sum(1)
    is_round = squared_radii.max() < MAX_ROUND_RADIUS**2
    return is_round * SPIN_SIGMA * length(offsets)


def _find_plain_areas(frame: np.ndarray, plain: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the plainness and the isolation (h, w) of a frame, given its plain pixels (h, w)."""
    side = round(PLAIN_WINDOW_PX * tolerance_scale(plain.shape))
    fraction = cv2.blur(plain.astype(np.float32), (side, side))
    plainness = np.interp(fraction, PLAIN_FRACTIONS, (0, 1)).astype(np.float32)
    if not plainness.any():
        return plainness, np.zeros(plain.shape, np.float16)

    # Extend the areas up to the objects next to them, whose texture is not theirs.
    neighborhood = np.ones((3, 3), np.uint8)
    contrast = cv2.morphologyEx(cv2.blur(frame, (3, 3)), cv2.MORPH_GRADIENT, neighborhood)
    is_open = contrast.max(-1) < EDGE_GRAY_LEVELS
    spread = plainness * is_open
    for _ in range(side):
        spread = cv2.dilate(spread, neighborhood) * is_open

    return np.maximum(plainness, spread), _measure_isolation(spread > 0)


def _measure_isolation(is_plain: np.ndarray) -> np.ndarray:
    """Return `Extrapolation.isolation` (h, w), given the pixels (h, w) of the plain areas.

    The backdrop is the area that holds most of the frame's border. Several islands that move alike
    would show the motion of the camera, and one alone cannot.
    """
    _, areas = label_components(is_plain, connectivity=4)
    border = np.concatenate([areas[0], areas[-1], areas[:, 0], areas[:, -1]])
    lengths = np.bincount(border[border > 0], minlength=2)
    is_backdrop = areas == 1 + lengths[1:].argmax()
    *_, stats = measure_components(~is_backdrop)
    islands = stats[1:, cv2.CC_STAT_AREA]
    dominance = islands.max() / islands.sum() if len(islands) else 1
    return dilate_square(is_backdrop, 2) * np.float16(dominance * lengths.max() / len(border))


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
