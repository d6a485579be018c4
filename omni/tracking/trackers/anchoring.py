"""Restrict the field's say between key frames to what it has measured in them.

The field is fitted to the key frames and only interpolated between them, whereas the long tracks
follow the flow of every frame. Where they are confident, the field therefore takes its motion from
them, and keeps only its offset from them in the two key frames. A vibration keeps its amplitude,
and a track does not jump at each key frame.

Shapes: N points, F frames. Positions are in processing pixels.
"""

import numpy as np
import torch
from torch import Tensor

from omni.tracking.trackers.fusion import Estimate

__all__ = ["add_key_frames", "anchor_field"]

MAX_SHIFT_PX = 1.0
"""Error of the interpolated field, at a 256 px short side, beyond which it has judged the
visibility at the wrong place."""


def add_key_frames(frames: np.ndarray, key_frames: np.ndarray) -> np.ndarray:
    """Return some frames and the key frames that enclose each, in ascending order.

    >>> add_key_frames(np.array([0, 12]), np.array([0, 5, 10, 15, 20])).tolist()
    [0, 10, 12, 15]
    """
    return np.union1d(frames, _find_enclosing(frames, key_frames))


def anchor_field(
    field: Estimate, tracks: Estimate, frames: np.ndarray, key_frames: np.ndarray, scale: float
) -> Estimate:
    """Return the field's estimate, moving with the confident long tracks between key frames.

    Args:
        field: (N, F) estimate of the field.
        tracks: (N, F) estimate of the long tracks.
        frames: (F,) result of `add_key_frames`.
        key_frames: All key frames of the video.
        scale: Processing pixels per pixel at a 256 px short side.
    """
    first, last = _find_enclosing(frames, key_frames)
    if (first == last).all():
        return field
    phase = torch.from_numpy(np.float32((frames - first) / (last - first).clip(1))).to(field.xy)
    before, after = torch.from_numpy(frames.searchsorted([first, last])).to(field.xy.device)

    def interpolate(values: Tensor) -> Tensor:
        return values[:, before].lerp(values[:, after], phase[:, None])

    is_confident = tracks.support > 0.5
    is_anchored = is_confident & (phase > 0)
    offset = interpolate((field.xy - tracks.xy) * is_confident[..., None])
    xy = torch.where(is_anchored[..., None], tracks.xy + offset, field.xy)

    is_misplaced = (xy - field.xy).norm(dim=-1) > MAX_SHIFT_PX * scale
    support = torch.where(is_misplaced, tracks.support, field.support)
    return field._replace(xy=xy, support=support)


def _find_enclosing(frames: np.ndarray, key_frames: np.ndarray) -> np.ndarray:
    """Return the key frames (2, F) at or before, and at or after, some frames."""
    rows = key_frames.searchsorted(frames, "right") - 1, key_frames.searchsorted(frames)
    return key_frames[np.array(rows)]
