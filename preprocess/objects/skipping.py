"""Let SAM 2 skip the frames into which optical flow can carry an object's masks.

SAM 2 begins by visiting every frame. Its step doubles while flow predicts its masks well. The masks
at both ends of a step are carried into the frames between them, and if they disagree there, the
step is repeated at half its length. A fast, thin or hidden object is thus segmented in every frame.

Masks are float32 logits (s, s) over the whole frame.
"""

from collections import deque
from collections.abc import Callable, Sequence

import numpy as np

from omni.preprocess.objects.regions import fraction_inside

__all__ = ["MAX_STEP_FRAMES", "Carry", "Itinerary"]

Carry = Callable[[np.ndarray, int, int], tuple[np.ndarray, np.ndarray]]
"""Warps a mask from a source to a target frame, and returns where (s, s) that flow is reliable."""

MAX_STEP_FRAMES = 4
"""Longest step, a power of 2."""

MAX_DOUBTFUL_FRACTION = 0.08
"""Part of a carried mask in which both ends of a step may disagree or have no reliable flow."""

GROWTH_MARGIN = 0.75
"""Fraction of that limit below which the step doubles."""


class Itinerary:
    """The frames that SAM 2 has yet to pass for one object, in one direction of time.

    Args:
        frames: The frames, in order. With `carry`, they must be consecutive.
        carry: The flow of the video, or None to visit every frame.
    """

    def __init__(self, frames: Sequence[int], carry: Carry | None = None):
        self._frames = deque(frames)
        self._carry = carry
        self._step = 1
        self._latest: tuple[int, np.ndarray] | None = None

    def __len__(self) -> int:
        """Count the frames that have no mask yet."""
        return len(self._frames)

    @property
    def target(self) -> int:
        """The next frame to visit. It is a multiple of the step, which all objects then share."""
        return next((t for t in self._frames if t % self._step == 0), self._frames[-1])

    def advance(self, logits: np.ndarray) -> dict[int, np.ndarray]:
        """Take SAM 2's mask in `target`, and return the masks up to there by frame.

        There are none if flow cannot fill the skipped frames. `target` is then a nearer one.
        """
        target = self.target
        frames = [self._frames[k] for k in range(self._frames.index(target) + 1)]
        masks, doubt = self._fill(frames, logits)
        if doubt > MAX_DOUBTFUL_FRACTION:
            self._step = max(1, self._step // 2)
            if len(frames) > 1:
                while self.target == target:
                    self._step //= 2
                return {}
        elif doubt < GROWTH_MARGIN * MAX_DOUBTFUL_FRACTION and len(frames) == self._step:
            self._step = min(2 * self._step, MAX_STEP_FRAMES)
        for _ in frames:
            self._frames.popleft()
        self._latest = target, logits
        return masks | {target: logits}

    def _fill(self, frames: list[int], logits: np.ndarray) -> tuple[dict[int, np.ndarray], float]:
        """Return the masks before the last of some frames, and their largest doubtful fraction."""
        if self._carry is None or self._latest is None:
            return {}, 1
        source, previous = self._latest
        if not ((previous > 0).any() and (logits > 0).any()):
            return {}, 1  # a hidden object may return in any frame
        *skipped, target = frames
        masks = {}
        doubt = 0.0
        for index, t in enumerate(skipped, 1):
            earlier, is_earlier_reliable = self._carry(previous, source, t)
            later, is_later_reliable = self._carry(logits, target, t)
            masks[t] = earlier + (later - earlier) * np.float32(index / len(frames))
            is_reliable = is_earlier_reliable | is_later_reliable
            doubt = max(doubt, _measure_doubt(earlier > 0, later > 0, is_reliable))
        if not skipped:  # this only decides whether the step grows
            earlier, is_reliable = self._carry(previous, source, target)
            doubt = _measure_doubt(earlier > 0, logits > 0, is_reliable)
        return masks, doubt


def _measure_doubt(first: np.ndarray, second: np.ndarray, is_reliable: np.ndarray) -> float:
    """Return the part of the union of two bool masks that is not reliably in both."""
    return 1 - fraction_inside(first | second, first & second & is_reliable)
