"""Lines that several commands print."""

import logging
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from omni.command import print_result

if TYPE_CHECKING:
    from omni.io.video.source import VideoSource

__all__ = ["format_percent", "print_unseen", "warn_about_frames"]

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


def warn_about_frames(problem: str, video: VideoSource, fractions: Mapping[int, float]) -> None:
    """Warn of the frames that have a problem, if any, given the affected fraction by index."""
    if not fractions:
        return
    worst = max(fractions, key=fractions.__getitem__)
    format_frames = video.timeline.format_frames
    where = f"worst in frame {format_frames([worst])}: " if len(fractions) > 1 else ""
    frames = f"{format_frames(list(fractions))} ({where}{fractions[worst]:.0%})"
    log.warning("%s; check these frames: %s", problem, frames)
