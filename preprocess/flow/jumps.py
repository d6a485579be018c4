"""Start the flow across a jump of the camera from the alignment of its two frames."""

from collections.abc import Sequence
from dataclasses import dataclass

import cv2
import numpy as np

from omni.preprocess.flow.alignment import find_alignment, motion_to_flow

__all__ = ["Jumps"]


@dataclass(frozen=True)
class Jumps:
    """The jumps of a video.

    Attributes:
        frames: `(T, h, w, 3)` uint8 RGB frames in which they were found.
        spans: Indices of the frames before and after each; see `find_discontinuities`.
    """

    frames: np.ndarray
    spans: Sequence[Sequence[int]]

    def estimate_flow(self, source: int, target: int, size: tuple[int, int]) -> np.ndarray | None:
        """Return the initial flow `(H, W, 2)` of a pair at `size` (H, W), or None if it needs none.

        Longer pairs compose the flow across a jump with their other links, which keeps the motion
        of objects. They cannot if a blurred frame lies within the jump.
        """
        first, last = sorted((source, target))
        if not any(
            first <= before and after <= last and (last - first == 1 or after - before > 1)
            for before, after in self.spans
        ):
            return None
        motion = find_alignment(self.frames[first], self.frames[last])
        if motion is None:
            return None
        if target < source:
            motion = cv2.invertAffineTransform(motion)
        return motion_to_flow(motion, size)
