"""Optical flow from RAFT, with pre-warping of distant pairs and subpixel refinement.

1. Between distant frames, RAFT replaces the motion of a small object with that of the background,
   even if the initial flow is right. The target is therefore warped by the initial flow, and RAFT
   only estimates what remains.
2. Each pixel keeps the initial flow if that matches the frames better than the prediction.
3. RAFT predicts flow at 1/8 resolution. Propagation and variational refinement restore motion
   boundaries and subpixel accuracy.

Source: Teed and Deng, RAFT: Recurrent All-Pairs Field Transforms for Optical Flow, ECCV 2020.
"""

from collections.abc import Sequence
from typing import Protocol

import cv2
import numpy as np

from omni.geometry.coords import length
from omni.preprocess.flow.dis import sharpen_flow
from omni.preprocess.flow.exposure import match_exposure
from omni.preprocess.flow.frame import Frame
from omni.preprocess.flow.photoconsistency import PhotoConsistency
from omni.preprocess.flow.provider import ImagePair
from omni.preprocess.flow.warp import compose, resize_flow, sample

__all__ = ["Network", "RaftFlow"]

DISTANT_MOTION_FRACTION = 3 / 8
"""Initial flow, relative to the short side, above which a pair is pre-warped. Closer pairs are not,
because RAFT hardly departs from the flow of a warp, and so cannot correct its gross errors."""

DISTANT_QUANTILE = 0.99
"""Quantile of the initial flow that is compared, because its maximum is usually an outlier."""


class Network(Protocol):
    """A flow network that any thread may call.

    Attributes:
        name: Identifier of the network, its weights and its settings.
        batch: Number of pairs that it processes at once.
        resolution: Short side of its input in pixels.
    """

    name: str
    batch: int
    resolution: int

    def predict(self, pairs: Sequence[ImagePair]) -> list[np.ndarray]:
        """Predict the finite `(h, w, 2)` float32 flow of equally sized pairs, in their pixels."""
        ...


class RaftFlow:
    """Flow provider that refines the predictions of RAFT.

    While one worker's batch is in the network, the others refine theirs on the host.

    Args:
        network: RAFT on its device.
        workers: Maximum number of concurrent calls.
    """

    handles_exposure = True  # RAFT is trained with color jitter, and unchanged frames hit its cache

    def __init__(self, network: Network, workers: int = 1):
        self.network, self.workers = network, workers
        self.name, self.batch = network.name, network.batch

    def estimate(
        self, image1: np.ndarray, image2: np.ndarray, flow_init: np.ndarray | None = None
    ) -> np.ndarray:
        """Estimate `(h, w, 2)` float32 flow in pixels; see `FlowProvider.estimate`."""
        return self.estimate_batch([(image1, image2, flow_init)])[0]

    def estimate_batch(
        self,
        pairs: Sequence[ImagePair],
        originals: Sequence[np.ndarray] | None = None,
    ) -> list[np.ndarray]:
        """Estimate the `(h, w, 2)` flow of each `(image1, image2, flow_init)`, all of one size.

        Args:
            pairs: Images at the resolution of the refinement and of the result.
            originals: The `(2, H, W, 3)` images of each pair at the resolution of the network.
        """
        images = originals or [np.stack(pair[:2]) for pair in pairs]
        warps = [init if _is_distant(init) else None for _, _, init in pairs]
        inputs = [
            _prepare_input(first, second, pair[2], prewarp=warp is not None)
            for (first, second), pair, warp in zip(images, pairs, warps, strict=True)
        ]
        flows = []
        for pair, warp, predicted in zip(pairs, warps, self.network.predict(inputs), strict=True):
            flow = resize_flow(predicted, pair[0].shape[:2])
            flows.append(self.refine(*pair, flow if warp is None else compose(flow, warp)))
        return flows

    def refine(
        self,
        image1: np.ndarray,
        image2: np.ndarray,
        flow_init: np.ndarray | None,
        predicted: np.ndarray,
    ) -> np.ndarray:
        """Turn the network's `(h, w, 2)` prediction for a pair into the final flow."""
        image2 = match_exposure(image1, image2, predicted)
        if flow_init is not None:
            consistency = PhotoConsistency(Frame(image1), Frame(image2))
            predicted = consistency.choose([predicted, flow_init], [0, 0])
        return sharpen_flow(image1, image2, predicted)


def _is_distant(flow_init: np.ndarray | None) -> bool:
    """Return whether parts of the image move too far for RAFT to follow them."""
    if flow_init is None:
        return False
    motion = np.quantile(length(flow_init[::4, ::4]), DISTANT_QUANTILE)
    return bool(motion > DISTANT_MOTION_FRACTION * min(flow_init.shape[:2]))


def _prepare_input(
    first: np.ndarray, second: np.ndarray, flow_init: np.ndarray | None, prewarp: bool
) -> ImagePair:
    """Scale the initial flow to the images, and either pass it on or warp the target by it."""
    if flow_init is None:
        return first, second, None
    flow_init = resize_flow(flow_init, first.shape[:2])
    if prewarp:
        return first, sample(second, flow_init, cv2.INTER_CUBIC), None
    return first, second, flow_init
