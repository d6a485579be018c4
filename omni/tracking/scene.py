"""Properties of a video that the tracker needs for every query.

Shapes: T frames, h x w processing pixels.
"""

from functools import cached_property

import numpy as np
import torch

from omni.config import TrackingConfig
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.preprocess.global_motion import estimate_global_motion
from omni.preprocess.static_overlay import find_overlay
from omni.storage.store import Store
from omni.tracking.appearance import compute_frame_contrast
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.reconstruction import ReconstructionCache
from omni.tracking.selection.redetection import Redetector

__all__ = ["SceneAnalysis"]

BLANK_CONTRAST_GRAY_LEVELS = 2.0
"""Contrast below which a frame contains only noise and compression artifacts."""

LOW_CONTRAST_FRACTION = 0.75
"""Fraction of the median contrast below which a frame counts as part of a fade or flash."""


class SceneAnalysis:
    """Query-independent results, computed on first use and shared by the views of a predictor.

    Args:
        store: Preprocessed frames and flows.
        settings: Tracking settings.
        device: Device used for re-detection.

    Attributes:
        flow_graph: The stored flows.
    """

    def __init__(self, store: Store, settings: TrackingConfig, device: torch.device):
        self._store, self._settings, self._device = store, settings, device
        self.flow_graph = FlowGraph(store)

    @cached_property
    def camera(self) -> GlobalAffineMotion:
        """Global affine motion of the video."""
        threshold = self._store.meta("evidence")["threshold"]
        return GlobalAffineMotion(estimate_global_motion(self._store, threshold), self._store.size)

    @cached_property
    def reconstructions(self) -> ReconstructionCache:
        """Reconstructions of the static scene."""
        affine_only = not self._settings.reconstruction
        return ReconstructionCache(self._store, self.camera, affine_only)

    @cached_property
    def redetector(self) -> Redetector | None:
        """Re-detector of lost points; None if it is disabled or the run has no descriptors."""
        if not self._settings.redetection or not len(self._store.described_frames):
            return None
        return Redetector(self._store, self.flow_graph, self._device)

    @cached_property
    def components(self) -> np.ndarray:
        """(T,) connected component of each frame; see `FlowGraph.find_components`."""
        threshold = LOW_CONTRAST_FRACTION * np.median(self._contrast)
        return self.flow_graph.find_components(self._contrast < threshold)

    @property
    def blank_frames(self) -> np.ndarray:
        """(T,) mask of the frames without content, such as black frames between two fades."""
        return self._contrast < BLANK_CONTRAST_GRAY_LEVELS

    @cached_property
    def overlay(self) -> np.ndarray:
        """(h, w) mask of static overlays: letterbox bars, borders and logos."""
        mask = find_overlay(self._store.frames)
        return np.zeros(self._store.size, bool) if mask is None else mask

    @cached_property
    def _contrast(self) -> np.ndarray:
        return compute_frame_contrast(self._store.frames)
