"""Convert frames that are given as arrays or tensors."""

import logging
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import torch

from omni.errors import OmniError

__all__ = ["VideoData", "convert_frames"]

log = logging.getLogger(__name__)

VideoData = Path | str | np.ndarray | torch.Tensor | Sequence[np.ndarray | torch.Tensor]
"""A video file, folder of frames or pattern, or frames for `convert_frames`."""

_CHANNEL_COUNTS = (1, 3, 4)
"""Numbers of channels of gray, RGB and RGBA frames."""

_ROUNDING_TOLERANCE_LEVELS = 1e-3
"""Largest distance from a whole gray level at which a value still counts as 8-bit."""


def convert_frames(video: object) -> np.ndarray:
    """Convert an array, a tensor or a list of frames to a contiguous (T, H, W[, C]) array.

    Args:
        video: Gray, RGB or RGBA frames of shape (T, H, W), (T, H, W, C) or (T, C, H, W). The last
            two may have a leading batch axis of length 1.

    Returns:
        uint8 frames if the values are 8-bit levels in the range 0 to 1 or 0 to 255. Other data
        keeps its precision and is read like any video of high bit depth.

    Raises:
        OmniError: The type or shape is unsupported or ambiguous, or a value is not finite.
    """
    expected = "give a path, or at least 2 frames of shape (T, H, W, 3), (T, 3, H, W) or (T, H, W)"
    try:
        frames = _to_numpy(video)
    except (TypeError, ValueError, RuntimeError) as error:
        raise OmniError(f"the video is not an array of frames ({error}): {expected}") from None
    shape = frames.shape
    if frames.dtype.kind not in "buif":
        raise OmniError(f"invalid video: {type(video).__name__} of {frames.dtype}; {expected}")
    if frames.ndim == 5 and len(frames) == 1:
        frames = frames[0]
    if frames.ndim == 4 and frames.shape[3] not in _CHANNEL_COUNTS:
        _check_time_axis(shape)
        frames = np.moveaxis(frames, 1, 3)
    has_layout = frames.ndim == 3 or (frames.ndim == 4 and frames.shape[3] in _CHANNEL_COUNTS)
    min_side = max(_CHANNEL_COUNTS) + 1  # this also rejects a single (H, W, 3) image
    if not has_layout or len(frames) < 2 or min(frames.shape[1:3]) < min_side:
        raise OmniError(f"invalid video shape {shape}: {expected}, with H, W >= {min_side}")
    if frames.dtype not in (np.uint8, np.uint16):
        frames = _restore_8_bits(frames)
    return np.ascontiguousarray(frames)


def _check_time_axis(shape: tuple[int, ...]) -> None:
    """Refuse or announce a shape (..., T, C, H, W) that may be (3, T, H, W), as in video models."""
    first, second = shape[-4:-2]
    advice = "move the channels last, to (T, H, W, C)"
    if first != 3 and second == 4:
        log.warning(
            "reading the video of shape %s as frames with 4 channels. If it is a batch of gray "
            "videos, add a last axis of length 1",
            shape,
        )
    if first != 3 or second == 1:
        return
    if second != 3:
        raise OmniError(
            f"the video of shape {shape} seems to have 3 channels before {second} frames: {advice}"
        )
    log.warning(
        "reading the video of shape %s as (T, 3, H, W). If it is (3, T, H, W), %s", shape, advice
    )


def _to_numpy(value: object) -> np.ndarray:
    if isinstance(value, torch.Tensor):
        return (value.float() if value.dtype == torch.bfloat16 else value).numpy(force=True)
    if isinstance(value, list | tuple):
        return np.stack([_to_numpy(frame) for frame in value])
    return np.asarray(value)


def _restore_8_bits(frames: np.ndarray) -> np.ndarray:
    """Convert frames to uint8 if that loses no information."""
    low = float(frames.min())
    high = float(frames.max())
    if not np.isfinite([low, high]).all():
        raise OmniError("the video has NaN or infinite values: replace them (numpy.nan_to_num)")
    if low < 0 or high > 255:
        return frames
    converted = np.empty(frames.shape, np.uint8)
    for t, frame in enumerate(frames):
        levels = frame.astype(np.float32) * (255 if high <= 1 else 1)
        converted[t] = np.rint(levels)
        if np.abs(levels - converted[t]).max() > _ROUNDING_TOLERANCE_LEVELS:
            return frames
    # A faint signal lies within the tolerance of a single level.
    return frames if low < high and converted.min() == converted.max() else converted
