"""Pool the scores of two variants, and judge their difference clip by clip."""

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from benchmarks.accuracy.measures import (
    ERRORS,
    FAULTS,
    RELATIVE,
    Median,
    Prediction,
    Ratio,
    Score,
    Scores,
    pool,
)
from benchmarks.accuracy.suites import Gate, Suite
from benchmarks.accuracy.variants import Job
from omni.io.tracks.api import Tracks

__all__ = [
    "Comparison",
    "Difference",
    "Figures",
    "Key",
    "compare_cpu_times",
    "compare_figures",
    "score_jobs",
]

NUM_RESAMPLES = 2000
"""Number of bootstrap samples of the clips."""

INTERVAL_PERCENTILES = 2.5, 97.5
"""Ends of the bootstrap interval."""


class Key(NamedTuple):
    """The identity of a figure within a suite. Its `part` is empty for the whole suite."""

    part: str
    mode: str
    method: str
    measure: str


Figures = Mapping[Key, Mapping[str, Score]]
"""The scores of each figure of a suite, by clip."""


@dataclass(frozen=True)
class Difference:
    """A figure of two variants.

    Attributes:
        before: Its value for the first; NaN if undefined.
        after: Its value for the second.
        interval: Bootstrap interval of `after - before` over the clips, if there are several.
        worst: The clip that loses most, or gains least, with its own difference; likewise.
    """

    before: float
    after: float
    interval: tuple[float, float] | None = None
    worst: tuple[str, float] | None = None

    @property
    def change(self) -> float:
        """The value after, minus the value before."""
        return self.after - self.before


@dataclass(frozen=True)
class Comparison:
    """The `differences` between two variants on a `suite`, and their `time_ratio` if known."""

    suite: Suite
    differences: Mapping[Key, Difference]
    time_ratio: float | None = None

    def locate(self, measure: str, method: str = "optimize", part: str = "") -> Key:
        """Return the key of a figure in the suite's first query mode."""
        return Key(part, self.suite.modes[0], method, measure)

    def fails(self, gate: Gate) -> bool:
        """Return whether a gated figure has lost more than its tolerance, or is undefined."""
        figure = self.differences.get(self.locate(gate.measure, gate.method))
        if figure is None or (gate.companion and self.fails(gate.companion)):
            return True
        loss = figure.change if gate.measure in ERRORS else -figure.change
        limit = gate.tolerance * figure.before / 100 if gate.measure in RELATIVE else gate.tolerance
        return not loss <= limit


def score_jobs(jobs: Iterable[Job], fault: str | None = None) -> Figures:
    """Score the finished jobs of one suite and variant, optionally after one of `FAULTS`."""
    figures: dict[Key, dict[str, Score]] = defaultdict(dict)
    for job in jobs:
        suite = job.suite
        for row in job.read_rows():
            tracks = Tracks.load(job.out / row["tracks"])
            if fault:
                tracks = FAULTS[fault](tracks)
            scores = suite.score(Prediction(tracks, job.clip, job.dataset, row["mode"]))
            for measure in suite.measures:
                key = Key("", row["mode"], row["method"], measure)
                parts = _weigh_parts(scores, measure, suite.pools_positions)
                if parts:
                    figures[key][job.clip.name] = pool(list(parts.values()))
                if suite.lists_parts:
                    for part, ratio in parts.items():
                        figures[key._replace(part=part)][job.clip.name] = ratio
    return dict(figures)


def _weigh_parts(scores: Scores, measure: str, pools_positions: bool) -> dict[str, Score]:
    """Return the parts that have a measure, weighted by their positions or else equally.

    A median is always that of all positions.
    """
    parts = {part: own[measure] for part, own in scores.items() if measure in own}
    if pools_positions:
        return parts
    return {
        part: score if isinstance(score, Median) else Ratio(score.value)
        for part, score in parts.items()
        if not math.isnan(score.value)
    }


def compare_figures(before: Figures, after: Figures) -> dict[Key, Difference]:
    """Compare each figure of the second variant with that of the first."""
    return {key: _compare(key.measure, before.get(key, {}), own) for key, own in after.items()}


def _compare(measure: str, before: Mapping[str, Score], after: Mapping[str, Score]) -> Difference:
    def evaluate(scores: Mapping[str, Score], clips: Iterable[str]) -> float:
        return pool([scores[clip] for clip in clips]).value

    def measure_change(clips: Sequence[str]) -> float:
        return evaluate(after, clips) - evaluate(before, clips)

    paired = [clip for clip in after if clip in before]
    changes = {clip: measure_change([clip]) for clip in paired}
    changes = {clip: change for clip, change in changes.items() if not math.isnan(change)}
    if len(changes) < 2:
        return Difference(evaluate(before, paired or before), evaluate(after, paired or after))

    samples = np.random.default_rng(0).choice(paired, (NUM_RESAMPLES, len(paired))).tolist()
    low, high = np.nanpercentile(list(map(measure_change, samples)), INTERVAL_PERCENTILES)
    worst = (max if measure in ERRORS else min)(changes, key=changes.__getitem__)
    values = evaluate(before, paired), evaluate(after, paired)
    return Difference(*values, interval=(float(low), float(high)), worst=(worst, changes[worst]))


def compare_cpu_times(before: Sequence[Job], after: Sequence[Job]) -> float:
    """Return the CPU time of the second variant's jobs, divided by that of the first's.

    A shared stage counts for both, with the time that it took when it was computed.
    """
    totals = np.zeros(2)
    for jobs in zip(before, after, strict=True):
        first, second = map(_read_cpu_seconds, jobs)
        for stage, seconds in first.items():
            pair = seconds, second[stage]
            known = [value for value in pair if value is not None]
            # Other code may have recorded the time of a reused stage in another way.
            totals += pair if len(known) == len(pair) else sum(known)
    return float(totals[1] / totals[0])


def _read_cpu_seconds(job: Job) -> dict[str, float | None]:
    """Return the time of each stage of a job, with the predictions of all methods as the last."""
    times = {(row["method"], row["mode"]): row["cpu_seconds"] for row in job.read_rows()}
    stages = times[job.suite.methods[0], job.suite.modes[0]]
    return stages | {"predict": sum(own["predict"] for own in times.values())}
