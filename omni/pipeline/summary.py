"""What a run will take, and how good it became: one line each."""

import timeit

import numpy as np
import torch

from omni.config import Config
from omni.field.cost import estimate_fit_cost
from omni.io.tracks.api import Tracks
from omni.pipeline.run import Run
from omni.runtime.threads import single_threaded_opencv

__all__ = ["forecast", "quality"]

_START_SECONDS, _TRACK_SECONDS = 0.07, 1.1e-4
"""Layer initialization per frame and fused tracking per point and frame, on a CPU for which
`_flow_seconds` returns _REFERENCE."""
_REFERENCE = 0.08

_READ_OUTS = 2
"""By flow alone, and after the fit; the overlay draws mostly the same tracks."""

_FLAT, _UNRELIABLE = 1.5, 0.75
"""Mean difference of neighbouring pixels in grey levels, and share of reliable flow between
neighbouring frames, below which a word is due."""


def forecast(config: Config, num_frames: int, points: int, device: torch.device) -> str:
    """Describe the approximate time and disk space of the stages after preprocessing.

    Args:
        config: Settings of the run.
        num_frames: Number of frames.
        points: Number of exported tracks.
        device: Device on which the field is fitted.
    """
    cost, slowdown = estimate_fit_cost(config, num_frames, device), _flow_seconds() / _REFERENCE
    fit = cost.seconds + (config.render.samples == 1) * num_frames * _START_SECONDS * slowdown
    per_position = 2 * cost.ray_seconds  # to the target frame and back
    if config.output.source == "fused":
        per_position += _READ_OUTS * _TRACK_SECONDS * slowdown
    return (
        f"fit about {_words(fit)}, tracks about {_words(points * num_frames * per_position)}, "
        f"checkpoint {max(cost.checkpoint_bytes / 1e6, 1):.0f} MB on disk"
    )


def _flow_seconds() -> float:
    """How long a small flow takes.

    Like fit and read-out it consists of many small operations on arrays, and on the processors that
    were measured all three are slower by about the same factor. Products of matrices are not
    (docs/experiments/cost.md).
    """
    from omni.preprocess.flow.dis import DisFlow

    picture = np.random.default_rng(0).integers(0, 256, (128, 130, 3), np.uint8)
    first, second = picture[:, 2:].copy(), picture[:, :-2].copy()
    with single_threaded_opencv():
        return min(timeit.repeat(lambda: DisFlow().estimate(first, second), repeat=3, number=1))


def _words(seconds: float) -> str:
    if seconds >= 5400:
        return f"{seconds / 3600:.1f} h"
    return f"{max(1, round(seconds))} s" if seconds < 90 else f"{seconds / 60:.0f} min"


def quality(run: Run, tracks: Tracks) -> str:
    """How good the result of a run is, and what would help.

    Args:
        run: preprocessed, fitted or not.
        tracks: those exported.
    """
    stages = run.report.get("stages", {})
    facts = [f"{100 * tracks.visible.mean():.0f} % of the tracks' positions are visible"]
    if held_out := stages.get("fit", {}).get("held_out"):
        facts.append(f"held-out flow is met to {held_out[-1]['median']:.2f} px")
    seconds = sum(record.get("seconds", 0) for record in stages.values())
    facts.append(f"{_words(seconds)} in all")
    return ", ".join(facts) + "".join(f"; {advice}" for advice in _advice(run))


def _advice(run: Run) -> list[str]:
    """What makes this video hard, and what helps."""
    store, advice = run.store, []
    if cuts := store.meta("frames")["cuts"]:
        returns = len(np.unique(store.shots)) <= len(cuts)
        go_on = " and go on where a shot returns" if returns else ""
        advice.append(f"tracks end at the cuts before frames {', '.join(map(str, cuts))}{go_on}")
    near = store.meta("evidence").get("gaps", [{}])[0]
    if near.get("reliable", 1.0) < _UNRELIABLE:
        untried = not store.meta("flow")["provider"].startswith("mixed")
        remedy = ": try flow.provider=mixed" * untried
        advice.append(f"motion is fast, blurred or hidden{remedy}")
    frame = np.asarray(store.frames[len(store.frames) // 2], np.float32).mean(-1)
    contrast = np.abs(np.diff(frame, axis=0)).mean(), np.abs(np.diff(frame, axis=1)).mean()
    if max(contrast) < _FLAT:
        advice.append("much of the picture has no texture to follow")
    return advice
