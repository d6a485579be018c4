"""One-line summaries of a run's expected cost and of the quality of its result."""

import timeit

import numpy as np
import torch

from omni.config import Config
from omni.field.cost import estimate_fit_cost
from omni.io.tracks.api import Tracks
from omni.pipeline.run import Run
from omni.runtime.threads import single_threaded_opencv

__all__ = ["describe_expected_cost", "summarize_quality"]

_REFERENCE_FLOW_SECONDS = 0.051
"""Result of `_time_reference_flow` on the CPU on which the following times were measured."""

_INITIALIZATION_SECONDS_PER_PIXEL = 2e-6
"""Time to estimate the pseudo-depth and the initial volume, per pixel of the video."""

_TRACK_SECONDS_PER_POSITION = 8.5e-5
"""Time of fused tracking per point and frame."""

_NUM_TRACKING_PASSES = 1.5
"""Points are tracked with flow once, before the fit. The overlay adds about half."""

_MIN_GRADIENT_GRAY_LEVELS = 1.5
"""Mean difference of adjacent pixels below which a frame is reported as textureless."""

_MIN_RELIABLE_FRACTION = 0.75
"""Fraction of reliable flow between adjacent frames below which the user is warned."""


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


def summarize_quality(run: Run, tracks: Tracks) -> str:
    """Summarize the visibility of the tracks, the fit error, the run time and any difficulties."""
    stages = run.report.get("stages", {})
    statistics = [f"{100 * tracks.visible.mean():.0f} % of the tracked positions are visible"]
    if held_out := stages.get("fit", {}).get("held_out"):
        worst = max(window["median"] for window in held_out)
        where = " in the worst window" if len(held_out) > 1 else ""
        statistics.append(f"median error on held-out tracks {worst:.2f} px{where}")
    seconds = sum(record.get("seconds", 0) for record in stages.values())
    statistics.append(f"{_format_duration(seconds)} in total")
    return ", ".join(statistics) + "".join(f"; {note}" for note in _list_difficulties(run))


def _list_difficulties(run: Run) -> list[str]:
    """List the properties of the video that limit tracking, with remedies where there are any."""
    store, notes = run.store, []
    if cuts := store.meta("frames")["cuts"]:
        shot_repeats = len(np.unique(store.shots)) <= len(cuts)
        suffix = " and resume when their shot returns" if shot_repeats else ""
        notes.append(f"tracks end at the cuts before frames {', '.join(map(str, cuts))}{suffix}")
    adjacent_stats = store.meta("evidence").get("gaps", [{}])[0]
    if adjacent_stats.get("reliable", 1.0) < _MIN_RELIABLE_FRACTION:
        untried = not store.meta("flow")["provider"].startswith("mixed")
        remedy = ": try --set flow.provider=mixed" * untried
        notes.append(f"flow is often unreliable (fast motion, blur or occlusion){remedy}")
    frame = np.asarray(store.frames[len(store.frames) // 2], np.float32).mean(-1)
    contrast = np.abs(np.diff(frame, axis=0)).mean(), np.abs(np.diff(frame, axis=1)).mean()
    if max(contrast) < _MIN_GRADIENT_GRAY_LEVELS:
        notes.append("much of the frame has too little texture to track")
    return notes
