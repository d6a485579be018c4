"""Lines that several commands print."""

import logging
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from omni.command import print_result

if TYPE_CHECKING:
    from omni.geometry.timeline import Timeline

__all__ = ["format_percent", "print_unseen", "warn_about_frames"]

MAX_NAMED_FRAMES = 3
"""Number of frames that a warning names."""

log = logging.getLogger(__name__)


def format_percent(fraction: float) -> str:
    """Format a fraction without rounding a positive value to zero.

    >>> [format_percent(fraction) for fraction in (0, 0.0003, 0.25)]
    ['0.0 %', 'less than 0.1 %', '25.0 %']
    """
    return "less than 0.1 %" if 0 < fraction < 0.001 else f"{100 * fraction:.1f} %"


def print_unseen(out: Path, fraction: float) -> None:
    """Print the fraction of the masked area that had to be synthesized."""
    print_result(
        f"{out}: {format_percent(fraction)} of the masked area is not visible in any frame"
        + (" and was guessed" if fraction else "")
    )


def warn_about_frames(problem: str, timeline: Timeline, fractions: Mapping[int, float]) -> None:
    """Warn of a problem, if any frame has it, given the affected fraction by frame index.

    The worst frames are named, but not their neighbors, which would show the same.
    """
    worst: list[int] = []
    for t in sorted(fractions, key=fractions.__getitem__, reverse=True):
        if all(abs(t - s) > len(fractions) // (2 * MAX_NAMED_FRAMES) for s in worst):
            worst.append(t)
    if worst:
        del worst[MAX_NAMED_FRAMES:]
        named = (f"{timeline.numbers[t]:.0f} ({fractions[t]:.0%})" for t in worst)
        which = "this frame" if len(fractions) == 1 else f"the worst of {len(fractions)} frames"
        log.warning("%s; check %s: %s", problem, which, ", ".join(named))
