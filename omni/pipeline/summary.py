"""A one-line summary of a run's expected cost."""

import timeit

import numpy as np
import torch

from omni.config import Config
from omni.field.cost import estimate_fit_cost
from omni.runtime.threads import single_threaded_opencv

__all__ = ["describe_expected_cost"]

_REFERENCE_FLOW_SECONDS = 0.051
"""Result of `_time_reference_flow` on the CPU on which the following times were measured."""

_INITIALIZATION_SECONDS_PER_PIXEL = 2e-6
"""Time to estimate the pseudo-depth and the initial volume, per pixel of the video."""

_TRACK_SECONDS_PER_POSITION = 8.5e-5
"""Time of fused tracking per point and frame."""

_NUM_TRACKING_PASSES = 1.5
"""Points are tracked with flow once, before the fit. The overlay adds about half."""


def describe_expected_cost(
    config: Config, num_frames: int, size: tuple[int, int], points: int, device: torch.device
) -> str:
    """Describe the approximate time and disk space of the stages after preprocessing.

    Args:
        config: Settings of the run.
        num_frames: Number of frames.
        size: Processing size (h, w).
        points: Number of exported tracks.
        device: Device on which the field is fitted.
    """
    slowdown = _time_reference_flow() / _REFERENCE_FLOW_SECONDS
    cost = estimate_fit_cost(config, num_frames, size, device)
    preparation = config.sampling.num_tracks * _TRACK_SECONDS_PER_POSITION
    preparation += size[0] * size[1] * _INITIALIZATION_SECONDS_PER_PIXEL
    fitting = cost.seconds + preparation * num_frames * slowdown
    per_position = cost.position_seconds
    if config.output.source == "fused":
        per_position += _NUM_TRACKING_PASSES * _TRACK_SECONDS_PER_POSITION * slowdown
    tracking = points * num_frames * per_position
    return (
        f"fit about {_format_duration(fitting)}, tracks about {_format_duration(tracking)}, "
        f"checkpoint {max(cost.checkpoint_bytes / 1e6, 1):.0f} MB on disk"
    )


def _time_reference_flow() -> float:
    """Time a small optical flow computation, in seconds, to gauge the speed of this CPU.

    Like fitting and tracking, it consists of many small array operations, so it predicts their
    speed better than a matrix multiplication does.
    """
    from omni.preprocess.flow.dis import DisFlow

    image = np.random.default_rng(0).integers(0, 256, (128, 130, 3), np.uint8)
    first, second = image[:, 2:].copy(), image[:, :-2].copy()
    with single_threaded_opencv():
        return min(timeit.repeat(lambda: DisFlow().estimate(first, second), repeat=3, number=1))


def _format_duration(seconds: float) -> str:
    if seconds >= 5400:
        return f"{seconds / 3600:.1f} h"
    return f"{max(1, round(seconds))} s" if seconds < 90 else f"{seconds / 60:.0f} min"
