"""Schedules of the loss weights, the learning rate and the frame-gap curriculum."""

import math

from omni.config import OptimConfig, Term

__all__ = ["learning_rate", "max_frame_gap", "ramp"]


def ramp(term: Term, fraction: float) -> float:
    """Return the weight of a loss term at a fraction of the fit.

    It is 0 before `term.begin`, grows linearly until `term.end`, and then stays constant.

    >>> ramp(Term(10, 0.4, 0.6), 0.5)
    5.0
    """
    if fraction >= term.end:
        return term.weight
    if fraction <= term.begin:
        return 0.0
    return term.weight * (fraction - term.begin) / (term.end - term.begin)


def learning_rate(optim: OptimConfig, step: int) -> float:
    """Return the learning rate multiplier: a linear warm-up times a cosine decay from 1 to 0.02.

    >>> round(learning_rate(OptimConfig(steps=100, warmup=0), 50), 2)
    0.51
    """
    fraction = min(step / optim.steps, 1.0)
    warmup = min((step + 1) / optim.warmup, 1.0) if optim.warmup > 0 else 1.0
    return warmup * (0.02 + 0.98 * 0.5 * (1 + math.cos(math.pi * fraction)))


def max_frame_gap(first: int, longest: int, fraction: float) -> float:
    """Return the curriculum's largest frame gap at a fraction of the fit.

    It grows linearly from `first` to `longest` during the first half. The paper's code grows it by
    a fixed 50 frames, and so never trains the longest pairs of a video with more than 71 frames.

    >>> max_frame_gap(20, 100, 0.25)
    60.0
    """
    return min(first + max(longest - first, 0) * 2 * fraction, longest)
