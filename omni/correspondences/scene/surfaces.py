"""The paths of the points on plain, static surfaces, which optical flow cannot measure.

`omni.preprocess.surfaces` has labeled these surfaces, and `planes` estimates their motion. A
surface for which that fails, because it is curved or slides very slowly, is not used. Nor is one
whose grain moves otherwise, as that of a seeded fluid does.

Shapes: N points, T frames. Positions are in processing pixels.
"""

from dataclasses import dataclass

import numpy as np

from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.interface import FrameQueries
from omni.correspondences.scene.landmarks import Landmarks
from omni.correspondences.scene.patches import read_bare_surfaces
from omni.correspondences.scene.planes import PlaneMotion, estimate_plane_motion
from omni.correspondences.scene.reconstruction import Reconstruction
from omni.correspondences.texture import MaskedTexture
from omni.geometry.coords import locate_pixels, pixel_centers, remap_image
from omni.geometry.records import ArrayRecord
from omni.preprocess.rest import SERIES_PAIRS, find_moving_grain
from omni.preprocess.surfaces.judgment import MAX_MOVING_TEXTURE_FRACTION
from omni.runtime.threads import locked_property
from omni.storage.store import Store

__all__ = ["StaticSurfaces", "SurfacePaths"]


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
        tests_rest = store.uses_repair("test_rest")
        for label in np.unique(self._labels[self._labels > 0]).tolist():
            masks = self._labels == label
            motion = estimate_plane_motion(Landmarks(store, graph, masks), reconstruction)
            if motion is None or (tests_rest and _has_moving_grain(store.frames, masks, motion)):
                self._labels[masks] = 0
            else:
                self._motions[label] = motion
                shown = np.flatnonzero(masks.any((1, 2)))
                self._spans[label] = slice(shown[0], shown[-1] + 1)

        # Only now, because a hole that moves would count as a part of the surface's outline.
        for t in np.flatnonzero(self._labels.any((1, 2))).tolist():
            self._labels[t, read_bare_surfaces(store, t) == 0] = 0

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

    @locked_property
    def texture(self) -> MaskedTexture:
        """Texture within the masks of the surfaces."""
        return MaskedTexture(self._store.frames, self._labels > 0)


def _has_moving_grain(frames: np.ndarray, masks: np.ndarray, motion: PlaneMotion) -> bool:
    """Return whether uint8 frames (T, h, w, 3) refute the motion of a surface's masks (T, h, w)."""
    t = int(masks.sum((1, 2)).argmax())
    start = max(0, min(t - SERIES_PAIRS // 2, len(frames) - 1 - SERIES_PAIRS))
    series = np.arange(start, min(start + SERIES_PAIRS + 1, len(frames)))
    pixels = pixel_centers(motion.size).reshape(-1, 2)
    paths = motion.move(FrameQueries(np.full(len(pixels), t), pixels), series)
    maps = paths.swapaxes(0, 1).reshape(len(series), *motion.size, 2)
    aligned = [remap_image(np.asarray(frames[k]), xy) for k, xy in zip(series, maps, strict=True)]
    return bool(find_moving_grain(aligned)[masks[t]].mean() > MAX_MOVING_TEXTURE_FRACTION)
