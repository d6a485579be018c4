"""Format the outcomes of a batch."""

import json
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import asdict

from omni.batch.outcomes import Outcome

__all__ = ["format_json", "format_summary"]


def format_summary(outcomes: Sequence[Outcome]) -> str:
    """Format the number of clips in each state, followed by the failures and the warnings."""
    counts = Counter(outcome.state for outcome in outcomes)
    lines = [f"{len(outcomes)} videos: " + ", ".join(f"{n} {state}" for state, n in counts.items())]
    failed = [
        (outcome.clip.video, outcome.message) for outcome in outcomes if outcome.state == "failed"
    ]
    lines += [text if video in text else f"{video}: {text}" for video, text in failed]
    return "\n".join([*lines, *_format_warnings(outcomes)])


def _format_warnings(outcomes: Sequence[Outcome]) -> Iterator[str]:
    """Yield each warning once, because all videos of a large batch may have the same."""
    videos = defaultdict(list)
    for outcome in outcomes:
        for text in outcome.warnings:
            videos[text].append(outcome.clip.video)
    for text, (first, *others) in videos.items():
        names = f"{first} and {len(others)} more" if others else first
        yield f"warning for {names}: {text}"


def format_json(outcomes: Sequence[Outcome]) -> str:
    """Format the status of every clip as JSON."""
    return json.dumps([asdict(outcome) for outcome in outcomes], indent=1)
