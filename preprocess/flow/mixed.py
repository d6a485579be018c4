"""The flow of a network where the images bear it out, and that of DIS elsewhere.

A network knows which pixels belong together: it follows even and glossy surfaces, thin things and
fast motion, where DIS follows what lies beside them. But it is less exact, so its flow is refined.
And it leads hidden points forth and back, by which they would be called visible, so it is taken
only where both ends look alike. Constants: docs/experiments/flow.md.
"""

from threading import Lock

import numpy as np
from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.exposure import relit
from omni.preprocess.flow.frame import Frame
from omni.preprocess.flow.photoconsistency import PhotoConsistency
from omni.preprocess.flow.provider import FlowProvider
from omni.preprocess.flow.variational import refine

__all__ = ["MixedFlow"]

ALIKE = 10.0
"""Grey levels of photo-consistency cost below which both ends of a flow look alike."""

WORSE, BETTER = 3.0, 1.0
"""Grey levels by which the network's flow may then cost more than that of DIS, which has minimised
this very cost, and by which it must cost less otherwise."""

PALE = 0.5
"""`Frame.contrast` below which any flow looks alike, as it does in noise. There the network's must
always cost less: it takes soft things, such as cells, to rest with the dust around them."""


class MixedFlow(DisFlow):
    """DIS and a learned method, chosen pixel by pixel (a `FlowProvider`).

    Args:
        learned: the other method.
        workers: number of `estimate` calls the caller may run at the same time.
    """

    handles_exposure = True

    def __init__(self, learned: FlowProvider, workers: int = 1):
        super().__init__(workers)
        self.name, self._learned, self._turn = f"mixed-{learned.name}-refined", learned, Lock()

    def estimate(
        self,
        image1: np.ndarray,
        image2: np.ndarray,
        flow_init: np.ndarray | None = None,
        draft: np.ndarray | None = None,
    ) -> np.ndarray:
        """As `DisFlow.estimate`, of frames whose light may differ.

        The network sees them as they are: it then encodes each once, and may find both directions
        of a pair at once.
        """
        with self._turn:  # one pair at a time, which uses all cores by itself
            learned = self._learned.estimate(image1, image2, flow_init)
        image2 = relit(image1, image2, flow_init)
        classical = super().estimate(image1, image2, flow_init, draft)
        frames = Frame(image1), Frame(image2)
        # Half precision may overflow, and refining would spread one such value over the picture.
        learned = refine(*frames, np.where(np.isfinite(learned), learned, classical))
        cost, other = map(PhotoConsistency(*frames).cost, (learned, classical))
        clear = frames[0].contrast > PALE and frames[0].grain < 1
        taken = cost < other + np.where(clear & (cost < ALIKE), WORSE, -BETTER)
        return np.where(taken[..., None], learned, classical)
