"""Properties of a video that the tracker needs for every query.

Shapes: T frames, h x w processing pixels.
"""

import numpy as np

from omni.correspondences.appearance import Appearance
from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.scene.reconstruction import Reconstruction, reconstruct_scene
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.preprocess.flat_regions import find_flat_regions
from omni.preprocess.global_motion import estimate_global_motion
from omni.preprocess.static_overlay import find_overlay
from omni.runtime.threads import locked_property
from omni.storage.store import Store

__all__ = ["SceneAnalysis"]

BLANK_CONTRAST_GRAY_LEVELS = 2.0
"""Contrast below which a frame contains only noise and compression artifacts."""

LOW_CONTRAST_FRACTION = 0.75
"""Fraction of the median contrast below which a frame counts as part of a fade or flash."""


class SceneAnalysis:
    """Properties of a video that do not depend on the query, computed on first use.

    Args:
        store: Preprocessed frames and flows.
        reconstruct: Whether the static scene has parallax, instead of global affine motion only.

    Attributes:
        store: Preprocessed frames and flows.
        flow_graph: The stored flows.
    """

    def __init__(self, store: Store, reconstruct: bool = True):
        self.store, self.flow_graph, self._reconstruct = store, FlowGraph(store), reconstruct
        self._flat_masks: dict[int, np.ndarray] = {}

    @locked_property
    def camera(self) -> GlobalAffineMotion:
        """Global affine motion of the video."""
        threshold = self.store.meta("evidence")["threshold"]
        return GlobalAffineMotion(estimate_global_motion(self.store, threshold), self.store.size)

    @locked_property
    def reconstruction(self) -> Reconstruction:
        """Static scene. The video must be one shot of bounded length."""
        return reconstruct_scene(self.store, self.camera, affine_only=not self._reconstruct)

    @locked_property
    def appearance(self) -> Appearance:
        """Frames with their exposure and noise."""
        return Appearance.measure(self.store.frames, self.flow_graph)

    @locked_property
    def components(self) -> np.ndarray:
        """(T,) connected component of each frame; see `FlowGraph.find_components`."""
        threshold = LOW_CONTRAST_FRACTION * np.median(self._contrast)
        return self.flow_graph.find_components(self._contrast < threshold)

    def are_connected(self, starts: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Return an (N, M) mask of the times (M,) that reliable flow connects to starts (N,)."""
        starts, frames = np.rint(starts).astype(int)[:, None], np.rint(times).astype(int)
        # Flow bridges a blank frame, but a point within it shows no surface to follow.
        return (self.components[frames] == self.components[starts]) & ~self.blank_frames[starts]

    @property
    def blank_frames(self) -> np.ndarray:
        """(T,) mask of the frames without content, such as black frames between two fades."""
        return self._contrast < BLANK_CONTRAST_GRAY_LEVELS

    @locked_property
    def overlay(self) -> np.ndarray:
        """(h, w) mask of static overlays: letterbox bars, borders and logos."""
        mask = find_overlay(self.store.frames) if self._uses("detect_overlays") else None
        return np.zeros(self.store.size, bool) if mask is None else mask

    def is_flat(self, frames: np.ndarray, xy: np.ndarray) -> np.ndarray:
        """Return an (N,) mask of the positions (N, 2) in `frames` (N,) that are in flat regions."""
        flat = np.zeros(len(xy), bool)
        rows, columns = self.flow_graph.locate_pixels(xy)
        for t in np.unique(frames) if self._uses("fill_flat_regions") else ():
            if t not in self._flat_masks:
                mask = np.zeros(self.store.size, bool)
                for region in find_flat_regions(self.store.frames[t]):
                    mask[region.pixels[:, 1], region.pixels[:, 0]] = True
                self._flat_masks[t] = mask
            flat |= (frames == t) & self._flat_masks[t][rows, columns]
        return flat

    def _uses(self, repair: str) -> bool:
        """Return whether a setting of the section `flow` was on during preprocessing."""
        return repair not in self.store.meta("flow").get("skipped_repairs", ())

    @locked_property
    def _contrast(self) -> np.ndarray:
        """(T,) standard deviation of each frame, in gray levels."""
        return np.array([frame[::4, ::4].std((0, 1)).max() for frame in self.store.frames])
