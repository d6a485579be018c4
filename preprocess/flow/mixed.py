"""Correct the gross errors of DIS with RAFT.

RAFT follows large motion and sees past thin occluders, but it is no more precise than DIS, and it
loses small, fast or faint objects. A pixel therefore takes RAFT's flow only if the two disagree and
RAFT's matches the frames better. Both are refined in the same way, so their costs are comparable.
"""

import numpy as np

from omni.geometry.coords import length
from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.exposure import match_exposure
from omni.preprocess.flow.frame import Frame
from omni.preprocess.flow.photoconsistency import PhotoConsistency
from omni.preprocess.flow.raft import Network, RaftFlow

__all__ = ["MixedFlow", "prefer_raft"]

AGREEMENT_PX = 1.0
"""Distance within which two flows describe the same match."""

MIN_CONTRAST = 0.5
"""`Frame.contrast` below which even a wrong flow has a low cost."""

COST_MARGIN = 1.0
"""Gray levels by which RAFT must win in faint or noisy frames, where the cost says little, and
between adjacent frames, where its smooth flow in occlusions would pass for a visible match."""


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
        """Compute DIS flow, and correct it with the network's `(h, w, 2)` prediction."""
        raft = super().refine(image1, image2, flow_init, predicted)
        image2 = match_exposure(image1, image2, flow_init)
        dis = DisFlow().estimate(image1, image2, flow_init)
        mask = prefer_raft(Frame(image1), Frame(image2), raft, dis, flow_init is None)
        return np.where(mask[..., None], raft, dis)


def prefer_raft(
    source: Frame, target: Frame, raft: np.ndarray, dis: np.ndarray, adjacent: bool
) -> np.ndarray:
    """Return the `(h, w)` mask of the pixels that take RAFT's flow.

    Args:
        source: Source frame.
        target: Target frame, with matched exposure.
        raft: `(h, w, 2)` refined flow from RAFT, in pixels.
        dis: `(h, w, 2)` refined flow from DIS.
        adjacent: Whether the frames are adjacent.
    """
    cost, dis_cost = map(PhotoConsistency(source, target).cost, (raft, dis))
    is_clear = source.contrast > MIN_CONTRAST and source.noise_ratio < 1
    margin = 0 if is_clear and not adjacent else COST_MARGIN
    return (length(raft - dis) > AGREEMENT_PX) & (cost + margin < dis_cost)
