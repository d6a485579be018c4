"""Properties of a video that the tracker needs for every query.

Those of a long video are joined from its spans, which keep them in a cache.

Shapes: T frames, h x w processing pixels.
"""

from typing import NamedTuple

import numpy as np

from omni.correspondences.colors import ColorModel
from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.interface import FrameQueries
from omni.correspondences.membership import check_membership
from omni.correspondences.scene.background import KnownBackground
from omni.correspondences.scene.reconstruction import Reconstruction, reconstruct_scene
from omni.correspondences.scene.surfaces import StaticSurfaces
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.preprocess.global_motion import estimate_global_motion
from omni.preprocess.rest import RestTest
from omni.preprocess.static_overlay import find_overlay
from omni.runtime.threads import locked_property
from omni.storage.store import Store

__all__ = ["SceneAnalysis", "summarize_span"]

BLANK_CONTRAST_GRAY_LEVELS = 2.0
"""Contrast below which a frame contains only noise and compression artifacts."""

LOW_CONTRAST_FRACTION = 0.75
"""Fraction of the median contrast below which a frame counts as part of a fade or flash."""

CONTRAST_STRIDE_PX = 4
"""Spacing of the pixels from which the contrast of a frame is measured."""


class _Summary(NamedTuple):
    """The attributes of a span's `SceneAnalysis` that need all of its frames, as float32."""

    gain: np.ndarray
    noise: np.ndarray
    contrast: np.ndarray
    breaks: np.ndarray
    overlay: np.ndarray


def summarize_span(store: Store) -> _Summary:
    """Load or compute what the analysis of a long video needs of one of its spans."""

    def compute() -> list[np.ndarray]:
        scene = SceneAnalysis(store)
        colors = scene.colors
        arrays = colors.gain, colors.noise, scene._contrast, scene._breaks, scene.overlay
        return [values.astype(np.float32) for values in arrays]

    count = store.num_frames
    shapes = _Summary._fields, [(count, 3), (count,), (count,), (count,), store.size]
    return _Summary(*store.load_or_compute("scene", 1, dict(zip(*shapes, strict=True)), compute))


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
        self.store = store
        self.flow_graph = FlowGraph(store)
        self._reconstruct = reconstruct

    @locked_property
    def camera(self) -> GlobalAffineMotion:
        """Global affine motion of the video."""
        threshold = self.store.meta("evidence")["threshold"]
        return GlobalAffineMotion(estimate_global_motion(self.store, threshold), self.store.size)

    @locked_property
    def reconstruction(self) -> Reconstruction:
        """Reconstruct the static scene. The video must be one shot of bounded length."""
        return reconstruct_scene(self.store, self.camera, affine_only=not self._reconstruct)

    @locked_property
    def static_surfaces(self) -> StaticSurfaces:
        """Plain surfaces of the static scene. The conditions of `reconstruction` apply."""
        return StaticSurfaces(self.store, self.flow_graph, self.reconstruction)

    @locked_property
    def _background(self) -> KnownBackground:
        """Background behind the objects. The store must have `tracked_labels`."""
        return KnownBackground(self.store, self.camera)

    def find_off_object(
        self, queries: FrameQueries, frames: np.ndarray, xy: np.ndarray, source: np.ndarray
    ) -> np.ndarray:
        """Return an (N, M) mask of the positions that are known to be off their object.

        See `check_membership` for the arguments.
        """
        if self.store.tracked_labels is None:
            return np.zeros(source.shape, bool)
        is_off = check_membership(self.store, queries, frames, xy, source)
        return is_off | self._background.find_left_behind(queries, frames, xy)

    @locked_property
    def colors(self) -> ColorModel:
        """Frames with their exposure and noise."""
        if not self.store.spans:
            return ColorModel.measure(self.store.frames, self.flow_graph)
        gains = [self._summaries[0].gain]
        for summary in self._summaries[1:]:
            gains.append(gains[-1][-1] * summary.gain[1:])
        return ColorModel(self.store.frames, np.concatenate(gains), self._join("noise"))

    @locked_property
    def components(self) -> np.ndarray:
        """(T,) connected component of each frame; see `FlowGraph.find_components`."""
        threshold = LOW_CONTRAST_FRACTION * np.median(self._contrast)
        return self.flow_graph.find_components(self._breaks, self._contrast < threshold)

    def are_connected(self, starts: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Return an (N, M) mask of the times (M,) that reliable flow connects to starts (N,)."""
        starts = np.rint(starts).astype(int)[:, None]
        frames = np.rint(times).astype(int)
        # Flow bridges a blank frame, but a point within it shows no surface to follow.
        return (self.components[frames] == self.components[starts]) & ~self.blank_frames[starts]

    @property
    def blank_frames(self) -> np.ndarray:
        """(T,) mask of the frames without content, such as black frames between two fades."""
        return self._contrast < BLANK_CONTRAST_GRAY_LEVELS

    @locked_property
    def overlay(self) -> np.ndarray:
        """(h, w) mask of static overlays: letterbox bars, borders and logos."""
        if not self.store.uses_repair("detect_overlays"):
            return np.zeros(self.store.size, bool)
        if self.store.spans:
            return np.all([summary.overlay for summary in self._summaries], 0)
        return find_overlay(RestTest(self.store.frames, self.store.uses_repair("test_rest")))

    @locked_property
    def _contrast(self) -> np.ndarray:
        """(T,) largest standard deviation of a channel of each frame, in gray levels."""
        if self.store.spans:
            return self._join("contrast")
        samples = (frame[::CONTRAST_STRIDE_PX, ::CONTRAST_STRIDE_PX] for frame in self.store.frames)
        return np.array([colors.std(axis=(0, 1)).max() for colors in samples])

    @locked_property
    def _breaks(self) -> np.ndarray:
        return self._join("breaks") > 0 if self.store.spans else self.flow_graph.find_breaks()

    @locked_property
    def _summaries(self) -> list[_Summary]:
        return list(map(summarize_span, self.store.spans.values()))

    def _join(self, name: str) -> np.ndarray:
        """Return an array (T,) of the summaries."""
        first, *others = (getattr(summary, name) for summary in self._summaries)
        return np.concatenate([first, *(values[1:] for values in others)])
