"""Combine RAFT with DIS: each pixel takes the flow that matches the frames better.

RAFT follows large motion and sees past thin occluders, while DIS is better on small, fast or faint
objects. Both flows are refined in the same way, which makes their photometric costs comparable.
"""

import numpy as np

from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.exposure import match_exposure
from omni.preprocess.flow.frame import Frame
from omni.preprocess.flow.photoconsistency import PhotoConsistency
from omni.preprocess.flow.raft import Network, RaftFlow

__all__ = ["MixedFlow", "prefer_raft"]

MAX_MATCH_COST = 10.0
"""Photometric cost, in gray levels, above which a pixel is probably occluded in the target."""

MIN_CONTRAST = 0.5
"""`Frame.contrast` below which even a wrong flow has a low cost."""

COST_MARGIN = 1.0
"""Gray levels by which costs must differ to be conclusive. Below it, a clear match goes to RAFT,
which uses more context than the cost does. Occlusions and faint or noisy frames go to DIS, because
RAFT predicts cycle-consistent flow there, which would pass for a visible match."""


class MixedFlow(RaftFlow):
    """Flow provider that chooses between RAFT and DIS for each pixel; see `RaftFlow`."""

    def __init__(self, network: Network, workers: int = 1):
        super().__init__(network, workers)
        self.name = f"mixed-{network.name}"

    def refine(
        self,
        image1: np.ndarray,
        image2: np.ndarray,
        flow_init: np.ndarray | None,
        predicted: np.ndarray,
    ) -> np.ndarray:
        """Refine the network's `(h, w, 2)` prediction, and replace it where DIS is better."""
        raft = super().refine(image1, image2, flow_init, predicted)
        image2 = match_exposure(image1, image2, flow_init)
        dis = DisFlow().estimate(image1, image2, flow_init)
        return np.where(prefer_raft(image1, image2, raft, dis)[..., None], raft, dis)


def prefer_raft(
    image1: np.ndarray, image2: np.ndarray, raft: np.ndarray, dis: np.ndarray
) -> np.ndarray:
    """Return the `(h, w)` mask of the pixels that take RAFT's flow.

    Args:
        image1: `(h, w, 3)` uint8 RGB source frame.
        image2: Target frame, with matched exposure.
        raft: `(h, w, 2)` refined flow from RAFT, in pixels.
        dis: `(h, w, 2)` refined flow from DIS.
    """
    source = Frame(image1)
    cost, dis_cost = map(PhotoConsistency(source, Frame(image2)).cost, (raft, dis))
    clear = source.contrast > MIN_CONTRAST and source.noise_ratio < 1
    return cost < dis_cost + np.where(clear & (cost < MAX_MATCH_COST), COST_MARGIN, -COST_MARGIN)
