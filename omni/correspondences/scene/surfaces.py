"""The paths of the points on plain, static surfaces, which optical flow cannot measure.

`omni.preprocess.surfaces` has labeled these surfaces, and `planes` estimates their motion. A
surface for which that fails, because it is curved or slides very slowly, is not used.

Shapes: N points, T frames, P samples of a patch. Positions are in processing pixels.
"""

from dataclasses import dataclass

import numpy as np

from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.interface import FrameQueries
from omni.correspondences.scene.landmarks import Landmarks
from omni.correspondences.scene.planes import PlaneMotion, estimate_plane_motion
from omni.correspondences.scene.reconstruction import Reconstruction
from omni.geometry.bilinear import sample_image
from omni.geometry.coords import locate_pixels, pixel_centers
from omni.geometry.records import ArrayRecord
from omni.preprocess.flow.texture import MIN_CORRELATION, correlate_moments, extract_texture
from omni.preprocess.objects.regions import erode_square
from omni.storage.store import Store

__all__ = ["StaticSurfaces", "SurfacePaths"]

PATCH_OFFSETS = pixel_centers((21, 21), 3).reshape(-1, 2) - 10.5
"""(P, 2) samples at which the texture around a point is compared."""

MIN_MATCHING_FRACTION = 0.4
"""Part of these samples that must match along a path. Texture fills its patch, whereas a thin
shadow only crosses it."""


@dataclass
class SurfacePaths(ArrayRecord):
    """The paths of N points that move with their surfaces.

    Attributes:
        xy: (N, T, 2) positions.
        is_valid: (N, T) mask of the frames from the first to the last that has the surface's label.
            Nothing shows that it is static before or after them.
        is_fixed: (N,) mask of the points that are fixed in the image.
    """

    xy: np.ndarray
    is_valid: np.ndarray
    is_fixed: np.ndarray


class StaticSurfaces:
    """The static surfaces in some frames of one shot.

    Args:
        store: Preprocessed frames, with their labels of surfaces if there are any.
        graph: Their flows.
        reconstruction: Their cameras.
    """

    def __init__(self, store: Store, graph: FlowGraph, reconstruction: Reconstruction):
        self._store = store
        self._labels = np.stack([store.read_static_surfaces(t) for t in range(store.num_frames)])
        self._motions: dict[int, PlaneMotion] = {}
        self._spans: dict[int, slice] = {}
        for label in np.unique(self._labels[self._labels > 0]).tolist():
            masks = self._labels == label
            motion = estimate_plane_motion(Landmarks(store, graph, masks), reconstruction)
            if motion is None:
                self._labels[masks] = 0
            else:
                self._motions[label] = motion
                shown = np.flatnonzero(masks.any((1, 2)))
                self._spans[label] = slice(shown[0], shown[-1] + 1)

        self._textures = []
        if self._motions:
            for image, labels in zip(store.frames, self._labels, strict=True):
                # The texture of an object must not speak for the surface next to it.
                self._textures.append(extract_texture(image) * erode_square(labels > 0, 2))

    def look_up(self, frames: np.ndarray, xy: np.ndarray) -> np.ndarray:
        """Return the labels (...) of the surfaces at positions (..., 2) in frames (...), or 0."""
        return self._labels[frames, *locate_pixels(xy, self._store.size)]

    def compute_paths(self, queries: FrameQueries) -> SurfacePaths:
        """Return the paths of points for which `look_up` finds a surface."""
        frames = np.arange(self._store.num_frames)
        labels = self.look_up(queries.frames, queries.xy)
        paths = np.empty((len(queries), len(frames), 2), np.float32)
        is_valid = np.zeros(paths.shape[:2], bool)
        is_fixed = np.zeros(len(queries), bool)
        for label, motion in self._motions.items():
            rows = labels == label
            paths[rows] = motion.move(queries.subset(rows), frames)
            is_valid[rows, self._spans[label]] = True
            is_fixed[rows] = motion.is_fixed
        return SurfacePaths(paths, is_valid, is_fixed)

    def follows_texture(
        self, queries: FrameQueries, paths: np.ndarray, weight: np.ndarray
    ) -> np.ndarray:
        """Return which (N,) paths (N, T, 2) keep the texture of their query, in weighted frames."""
        templates = np.empty((len(queries), len(PATCH_OFFSETS)), np.float32)
        for t in np.unique(queries.frames).tolist():
            rows = queries.frames == t
            templates[rows] = self._sample_texture(t, queries.xy[rows])

        weight = weight / (weight.sum(1, keepdims=True) + 1e-9)
        correlation = np.zeros_like(templates)
        for t in range(self._store.num_frames):
            patches = self._sample_texture(t, paths[:, t])
            energy = templates**2 + patches**2
            correlation += weight[:, t, None] * correlate_moments(templates * patches, energy)
        return (correlation > MIN_CORRELATION).mean(1) > MIN_MATCHING_FRACTION

    def _sample_texture(self, t: int, xy: np.ndarray) -> np.ndarray:
        """Return the patches (N, P) of a frame's texture around positions (N, 2)."""
        return sample_image(self._textures[t], xy[:, None] + PATCH_OFFSETS)
