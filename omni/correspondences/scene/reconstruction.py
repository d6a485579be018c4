"""Reconstruct the static scene, and reproject queries as if they belonged to it.

The camera motion is estimated once, from flow chains across the whole image. A static point then
needs only a depth, which is triangulated from its own chain or taken from nearby points. Its
reprojection continues behind occluders and does not drift. See `bundle_adjustment` for the model.

A flow chain is a track made by composing optical flows from frame to frame. A frame weight measures
how much motion a frame adds, so that pauses count little.

Shapes: N points, T frames, D depth hypotheses. Positions are in processing pixels. Normalized
coordinates have their origin at the image center and the short side as their unit. `_PX` constants
apply at a 256 px short side.
"""

from dataclasses import dataclass

import numpy as np
from scipy.spatial import cKDTree

from omni.correspondences.flow.chaining import STRICT, chain_flows
from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.interface import FrameQueries
from omni.correspondences.scene.bundle_adjustment import (
    PARALLAX,
    estimate_structure,
    make_affine_cameras,
    project,
    to_normalized,
    to_pixels,
    triangulate,
)
from omni.correspondences.scene.marks import find_marks
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import REFERENCE_SIDE_PX, locate_pixels, pixel_centers
from omni.geometry.frame_weights import sample_weighted_frames
from omni.preprocess.flow.texture import extract_texture, find_plain_pixels
from omni.storage.stage import STRUCTURE
from omni.storage.store import Store

__all__ = ["Reconstruction", "reconstruct_scene"]

MAX_POINTS = 1500
"""Maximum number of flow chains in a reconstruction."""

MIN_MEASURED_FRACTION = 0.3
"""Part of the chains that must lie beside the static surfaces, for those on them to be left out."""

SEED_INTERVAL_FRAMES = 24
"""Maximum interval between the frames in which chains start."""

MIN_CHAIN_SIGMA_PX = 0.3
"""Lower bound on the standard deviation of a chain position."""

QUERY_SIGMA_PX = 0.1
"""Standard deviation of a query position."""

NUM_PLANES = 64
"""Number of depths in a plane sweep."""

SWEPT_QUANTILES = 0.01, 0.99
"""Range of a plane sweep, as quantiles of the parallax of the reconstructed points."""

NUM_DEPTH_NEIGHBORS = 16
"""Number of nearest reconstructed points whose depths are tried for a query."""


@dataclass(frozen=True, eq=False)
class Reconstruction:
    """A sparse static scene and the cameras that observe it.

    Attributes:
        cameras: (T, 3, 4) float64 projections to normalized coordinates.
        points: (N, 4) float64 points (x, y, 1, parallax).
        size: Processing size (h, w).
        weights: (T,) frame weights, which are small while the camera pauses.
    """

    cameras: np.ndarray
    points: np.ndarray
    size: tuple[int, int]
    weights: np.ndarray

    @property
    def has_parallax(self) -> bool:
        """Whether depth matters, which it does not for a camera that is fixed or only rotates."""
        return bool(self.cameras[..., PARALLAX].any())

    def propose_points(
        self, queries: FrameQueries, xy: np.ndarray, known: np.ndarray, sigma: np.ndarray
    ) -> np.ndarray:
        """Lift each query to D scene points (N, D, 4), as if it belonged to the static scene.

        The first is triangulated from the query's flow chain. The others take their parallax from
        nearby reconstructed points. Without parallax, D is 1.

        Args:
            queries: Points to lift.
            xy: (N, T, 2) positions of their flow chains.
            known: (N, T) mask of the reliable positions.
            sigma: (N, T) standard deviations in pixels at a 256 px short side.
        """
        frames = queries.frames
        query = to_normalized(queries.xy, self.size)
        if not self.has_parallax:
            return self._unproject(query, frames, np.zeros((len(query), 1)))

        weight = _compute_weights(known, sigma) * self.weights
        weight[np.arange(len(xy)), frames] = 1 / QUERY_SIGMA_PX**2
        neighbor_parallax = self._gather_neighbor_parallax(query, frames)
        initial_parallax = np.median(neighbor_parallax, axis=1)[:, None]
        points = self._unproject(query, frames, initial_parallax)[:, 0]
        points = triangulate(points, self.cameras, to_normalized(xy, self.size), weight)

        # Only the triangulated parallax is kept, so that every path passes through its query.
        parallax = np.hstack([points[:, PARALLAX:], neighbor_parallax])
        return self._unproject(query, frames, parallax)

    def sweep_depths(self, queries: FrameQueries, margin: float = 0) -> np.ndarray:
        """Lift queries to scene points (N, D, 4) at evenly spaced parallaxes of the whole scene.

        `margin` extends their range on both sides, as a fraction of its length.
        """
        low, high = np.quantile(self.points[:, PARALLAX], SWEPT_QUANTILES)
        extension = margin * (high - low)
        count = round(NUM_PLANES * (1 + margin))
        parallax = np.linspace(low - extension, high + extension, count)
        query = to_normalized(queries.xy, self.size)
        return self._unproject(query, queries.frames, np.tile(parallax, (len(query), 1)))

    def reproject(self, points: np.ndarray, frames: np.ndarray) -> np.ndarray:
        """Return the float32 positions (..., M, 2) of scene points (..., 4) in frames (M,)."""
        paths = to_pixels(project(self.cameras[frames], points), self.size).astype(np.float32)
        # Projections diverge near and behind the camera, so clamp them to outside the image.
        return paths.clip(-max(self.size), 2 * max(self.size))

    def _gather_neighbor_parallax(self, query: np.ndarray, frames: np.ndarray) -> np.ndarray:
        """Return the parallax (N, D) of the points nearest to each normalized query (N, 2)."""
        parallax = np.empty((len(query), NUM_DEPTH_NEIGHBORS))
        for t in np.unique(frames):
            rows = frames == t
            projected = project(self.cameras[t : t + 1], self.points)[:, 0]
            _, nearest = cKDTree(projected).query(query[rows], NUM_DEPTH_NEIGHBORS)
            # If there are too few points, the missing neighbors have an index past the end.
            parallax[rows] = self.points[:, PARALLAX].take(nearest, mode="clip")
        return parallax

    def _unproject(self, query: np.ndarray, frames: np.ndarray, parallax: np.ndarray) -> np.ndarray:
        """Lift normalized queries (N, 2) to scene points (N, D, 4) with a given parallax (N, D)."""
        to_plane = np.linalg.inv(self.cameras[frames, :, :3])
        homogeneous = np.insert(query, 2, values=1, axis=1)
        on_plane = np.einsum("nij,nj->ni", to_plane, homogeneous)[:, None]
        shift = np.einsum("nij,nj->ni", to_plane, self.cameras[frames, :, PARALLAX])[:, None]
        shift = shift * parallax[..., None]
        depth = (1 + shift[..., 2:]) / on_plane[..., 2:]  # makes the third coordinate 1
        points = on_plane * depth - shift
        return np.concatenate([points, parallax[..., None]], -1)


def reconstruct_scene(
    store: Store, motion: GlobalAffineMotion, affine_only: bool = False
) -> Reconstruction:
    """Reconstruct some frames of one shot, and cache the result in their store.

    Args:
        store: Preprocessed frames and flows.
        motion: Their global affine motion, which initializes the cameras.
        affine_only: Whether to skip structure from motion and keep the initial cameras.
    """
    weights = motion.weights / motion.weights.max()
    if affine_only:
        return Reconstruction(make_affine_cameras(motion), np.empty((0, 4)), store.size, weights)

    def reconstruct() -> tuple[np.ndarray, np.ndarray]:
        observed, weight = _collect_observations(store, weights)
        return estimate_structure(observed, weight, motion, weights)

    shapes = {"cameras": (store.num_frames, 3, 4), "points": (-1, 4)}
    cameras, points = store.load_or_compute(STRUCTURE.name, STRUCTURE.version, shapes, reconstruct)
    return Reconstruction(cameras, points, store.size, weights)


def _collect_observations(store: Store, frame_weights: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Chain grids of points; return their normalized positions (N, T, 2) and weights (N, T)."""
    size = store.size
    num_starts = 2 + int(frame_weights.sum() / SEED_INTERVAL_FRAMES)
    starts = sample_weighted_frames(frame_weights, num_starts)
    points_per_frame = MAX_POINTS / len(starts)
    stride = int(np.ceil(np.sqrt(np.prod(size) / points_per_frame)))
    grid = pixel_centers(size, stride).reshape(-1, 2)
    points = FrameQueries.from_frames(dict.fromkeys(starts.tolist(), grid))

    # Flow on a plain surface is a guess, which would bend the cameras.
    pixels = locate_pixels(grid, size)
    is_measured = np.concatenate([~_find_plain_surfaces(store, t)[pixels] for t in starts])
    if is_measured.mean() >= MIN_MEASURED_FRACTION:
        points = points.subset(is_measured)
    if store.static_surface_labels:  # the grid misses the few marks on them
        masks = {t: store.read_static_surfaces(t) > 0 for t in starts.tolist()}
        points = FrameQueries.concatenate([points, find_marks(store, masks)])
    chains = chain_flows(FlowGraph(store), points.frames, points.xy)

    sigma = chains.sigma.T * (REFERENCE_SIDE_PX / min(size))
    weight = _compute_weights(chains.level.T == STRICT, sigma)
    return to_normalized(chains.xy.transpose(1, 0, 2), size), weight


def _find_plain_surfaces(store: Store, t: int) -> np.ndarray:
    """Return an (h, w) mask of the parts of a frame's static surfaces that have no texture."""
    on_surface = store.read_static_surfaces(t) > 0
    if not on_surface.any():
        return on_surface
    return on_surface & find_plain_pixels(extract_texture(store.frames[t]))


def _compute_weights(known: np.ndarray, sigma: np.ndarray) -> np.ndarray:
    """Return inverse variances, or 0 where a position is not known."""
    return known / np.maximum(sigma, MIN_CHAIN_SIGMA_PX) ** 2
