"""Choose between learned flow and DIS flow per pixel, by photometric cost.

A network handles textureless surfaces and fast motion, but is less accurate than refined DIS and
blurs motion boundaries. Its flow therefore gets the same post-processing as DIS, and the candidate
with the lower cost wins.
"""

from threading import Lock

import numpy as np

from omni.preprocess.flow.dis import DisFlow, sharpen_flow
from omni.preprocess.flow.exposure import match_exposure
from omni.preprocess.flow.frame import Frame
from omni.preprocess.flow.photoconsistency import PhotoConsistency
from omni.preprocess.flow.provider import FlowProvider
from omni.preprocess.flow.variational import refine_flow

__all__ = ["MixedFlow"]

MAX_MATCH_COST = 10.0
"""Photometric cost, in gray levels, above which a pixel is probably occluded in the target."""

MIN_CONTRAST = 0.5
"""`Frame.contrast` below which even a wrong flow has a low cost."""

AMBIGUOUS_COST_MARGIN = 1.0
"""Gray levels by which learned flow must beat DIS at occlusions and in faint or noisy frames.
Networks predict cycle-consistent flow there, which would pass for a visible match."""

PREFERRED_COST_TOLERANCE = 3.0
"""Gray levels by which the cost of a preferred network may exceed the cost of DIS elsewhere."""


class MixedFlow(DisFlow):
    """Flow provider that chooses between DIS and a learned method for each pixel.

    Args:
        learned: Provider of the learned flow.
        workers: Maximum number of concurrent `estimate` calls.
        prefer_learned: Keep the network's motion boundaries, and choose its flow even at a slightly
            higher cost. This reduces accuracy unless the network is about as accurate as DIS.
    """

    handles_exposure = True

    def __init__(self, learned: FlowProvider, workers: int = 1, prefer_learned: bool = False):
        super().__init__(workers)
        self.name = f"mixed-{learned.name}-{'refined' if prefer_learned else 'sharpened'}"
        self._learned = learned
        self._prefer_learned = prefer_learned
        self._network_lock = Lock()

    def estimate(
        self,
        image1: np.ndarray,
        image2: np.ndarray,
        flow_init: np.ndarray | None = None,
        draft: np.ndarray | None = None,
    ) -> np.ndarray:
        """Estimate flow as `DisFlow.estimate` does, between frames whose exposure may differ.

        The network gets the unmodified frames, so that it can reuse their cached features.
        """
        with self._network_lock:  # one pair at a time, which uses all cores by itself
            learned = self._learned.estimate(image1, image2, flow_init)
        image2 = match_exposure(image1, image2, flow_init)
        classical = super().estimate(image1, image2, flow_init, draft)
        frames = Frame(image1), Frame(image2)
        # Half precision may overflow, and refining would spread one such value over the frame.
        learned = np.where(np.isfinite(learned), learned, classical)
        if self._prefer_learned:
            learned, tolerance = refine_flow(*frames, learned), PREFERRED_COST_TOLERANCE
        else:
            learned, tolerance = sharpen_flow(image1, image2, learned), 0.0
        cost, classical_cost = map(PhotoConsistency(*frames).cost, (learned, classical))
        clear = frames[0].contrast > MIN_CONTRAST and frames[0].noise_ratio < 1
        allowance = np.where(clear & (cost < MAX_MATCH_COST), tolerance, -AMBIGUOUS_COST_MARGIN)
        return np.where((cost < classical_cost + allowance)[..., None], learned, classical)
