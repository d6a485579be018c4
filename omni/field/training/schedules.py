"""Schedules of the loss weights and the learning rate."""

from omni.config import Term

__all__ = ["learning_rate", "ramp"]

WARMUP_STEPS = 10
"""Steps over which the learning rate rises, while the moment estimates of Adam are noisy."""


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


def learning_rate(step: int, steps: int) -> float:
    """Return the learning rate multiplier: a short linear warm-up, then a linear decay to 0.

    >>> learning_rate(0, 100), learning_rate(50, 100)
    (0.1, 0.5)
    """
    warm_up = (step + 1) / min(WARMUP_STEPS, steps)
    decay = 1 - step / steps
    return min(warm_up, decay)
