"""Turn the evidence against the positions of long tracks into their visibility and confidence.

Shapes: N points, T frames.
"""

import numpy as np

from omni.correspondences.interface import Selection

__all__ = ["judge_selection"]


def judge_selection(tracks: Selection, is_off_object: np.ndarray) -> None:
    """Hide in place the positions (N, T) that lie on another object than their query."""
    tracks.confidence[is_off_object] = 0
    tracks.visibility[is_off_object] = 0
