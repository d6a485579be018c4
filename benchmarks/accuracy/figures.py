"""Reduce the scores of a suite to figures, and compare them with the recorded ones.

A *figure* is one metric of one method on one suite, with seed 0. Its *noise* is its standard
deviation between seeds, from which its tolerance follows.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from functools import cache
from pathlib import Path
from statistics import fmean, variance
from typing import NamedTuple

import numpy as np
from pydantic import TypeAdapter, ValidationError

from benchmarks.accuracy.suites import SUITES, Suite
from benchmarks.accuracy.tabletop import ERROR_MEASURES, LabelMaps, score_tabletop
from benchmarks.record import write_record
from omni.errors import OmniError
from omni.evaluation.choices import Mode
from omni.evaluation.metrics import compute_tapvid_metrics, sample_queries
from omni.evaluation.scores import Row
from omni.evaluation.truth import load_truth
from omni.geometry.coords import rescale
from omni.io.tracks.api import Tracks
from omni.runtime.files import read_json

__all__ = [
    "METRICS",
    "Figure",
    "Key",
    "compute_figures",
    "estimate_noise",
    "has_fallen",
    "read_figures",
    "write_figures",
]

TOLERANCE_DEVIATIONS = 4.0
"""Tolerance in standard deviations of the difference between two seeds. It is this wide because
many figures are checked at once, and each one's noise is estimated from few seeds."""


@dataclass(frozen=True)
class Metric:
    """The definition of a figure.

    Attributes:
        compute: Reduces the rows of one method and mode, one per clip, to a value.
        min_tolerance: Lower limit of the tolerance, because a few seeds can agree by chance.
        sign: 1 if higher values are better, and -1 otherwise.
        digits: Number of decimals to show.
    """

    compute: Callable[[Sequence[Row]], float]
    min_tolerance: float = 0.5
    sign: int = 1
    digits: int = 1


def _average(
    read: Callable[[Row], float | None], scale: float = 100
) -> Callable[[Sequence[Row]], float]:
    """Return a function that averages over the clips that define a value, or else gives NaN."""

    def compute(rows: Sequence[Row]) -> float:
        values = [value for row in rows if (value := read(row)) is not None]
        return scale * fmean(values) if values else math.nan

    return compute


def _pool_ends(rows: Sequence[Row]) -> list[np.ndarray]:
    """Collect the last frame of all clips, for the points that are annotated in it.

    A clip has too few of them for a score of its own.

    Returns:
        The predicted positions (N, 2) at 256 x 256 and visibility (N,), then the true ones.
    """
    ends = (
        _read_ends(row["tracks"], row["dataset"] / row["clip"] / "truth.npz", row["mode"])
        for row in rows
    )
    return [np.concatenate(arrays) for arrays in zip(*ends, strict=True)]


@cache  # every metric, and every variant of `estimate_noise`, pools the same files
def _read_ends(tracks_path: Path, truth_path: Path, mode: Mode) -> list[np.ndarray]:
    truth, ends = sample_queries(load_truth(truth_path), mode), []
    known = truth.annotated[:, -1]
    for source in (Tracks.load(tracks_path), truth):
        xy = rescale(source.tracks[known, -1], source.size, (256, 256))
        ends += [xy, source.visible[known, -1]]
    return ends


def _score_ends(name: str) -> Callable[[Sequence[Row]], float]:
    def compute(rows: Sequence[Row]) -> float:
        ends = _pool_ends(rows)
        score = compute_tapvid_metrics(*ends, np.ones(len(ends[0]), bool))[name]
        return math.nan if score is None else 100 * score

    return compute


def _count_hidden_ends(rows: Sequence[Row]) -> float:
    _, predicted_visible, _, visible = _pool_ends(rows)
    return float((visible & ~predicted_visible).sum())


@cache  # one pass gives all measures
def _read_tabletop_scores(tracks_path: Path, labels_path: Path) -> dict[str, float]:
    return score_tabletop(Tracks.load(tracks_path), LabelMaps.load(labels_path))


def _define_tabletop_metric(name: str) -> Metric:
    def read(row: Row) -> float | None:
        labels_path = row["dataset"] / row["clip"] / "labels.npz"
        return _read_tabletop_scores(row["tracks"], labels_path).get(name)

    # An object has only a few dozen points.
    min_tolerance = 1 if name.startswith("table") else 5
    return Metric(_average(read), min_tolerance, sign=-1 if name.endswith(ERROR_MEASURES) else 1)


_TABLETOP_MEASURES = [name for suite in SUITES if suite.labeled for name in suite.metrics]
_PERCENTAGES = "AJ delta_avg OA delta_reappeared delta_occluded delta_seg delta_3px".split()

METRICS = {
    **{name: Metric(_average(lambda row, name=name: row[name])) for name in _PERCENTAGES},
    "TC": Metric(_average(lambda row: row["TC"], 1), 0.03, sign=-1, digits=2),
    "median px": Metric(_average(lambda row: row["median_px"], 1), 0.02, sign=-1, digits=2),
    "p90 px": Metric(_average(lambda row: row["p90_px"], 1), 0.1, sign=-1, digits=2),
    "within 2 sigma": Metric(_average(lambda row: row["sigma"]["within_2"])),
    # One point changes these by about 1, and the count by 1.
    **{f"last {name}": Metric(_score_ends(name), 2) for name in ("AJ", "delta_avg", "OA")},
    "hidden ends": Metric(_count_hidden_ends, 2, sign=-1, digits=0),
    **{name: _define_tabletop_metric(name) for name in _TABLETOP_MEASURES},
}


class Key(NamedTuple):
    """The identity of a figure."""

    suite: str
    mode: str
    metric: str
    method: str


@dataclass(frozen=True)
class Figure:
    """A recorded figure.

    Attributes:
        value: Value with seed 0.
        noise: Standard deviation between seeds.
        commit: Version of the code that gave the value.
        code: Hashes of the code that computed its stages "preprocess" and "fit".
    """

    value: float
    noise: float
    commit: str
    code: dict[str, str]

    def get_tolerance(self, metric: str) -> float:
        """Return how much worse than `value` a figure of the same quality may be."""
        return max(TOLERANCE_DEVIATIONS * math.sqrt(2) * self.noise, METRICS[metric].min_tolerance)


def compute_figures(suite: Suite, rows: Sequence[Row]) -> dict[Key, float]:
    """Compute the figures of a suite from the rows of `track_suite`; undefined ones are NaN."""
    return {key: METRICS[key.metric].compute(_select(rows, key)) for key in _list_keys(suite)}


def estimate_noise(suite: Suite, seeds: Sequence[Sequence[Row]]) -> dict[Key, float]:
    """Estimate the standard deviation of each figure between seeds.

    Clips are independent, so their variances add up. That of a clip is the figure's variance when
    only this clip changes its seed. Two seeds of many clips thus give a usable estimate.

    Args:
        suite: Suite of the rows.
        seeds: Rows of `track_suite` for each seed.
    """
    noise = {}
    for key in _list_keys(suite):
        first, *others = ({row["clip"]: row for row in _select(rows, key)} for rows in seeds)
        variances = []
        for clip in first:
            variants = (first | {clip: rows[clip]} for rows in (first, *others))
            variances.append(variance(METRICS[key.metric].compute([*v.values()]) for v in variants))
        noise[key] = math.sqrt(sum(variances))
    return noise


def _list_keys(suite: Suite) -> Iterator[Key]:
    for mode in suite.modes:
        for metric in suite.metrics:
            yield from (Key(suite.name, mode, metric, method) for method in suite.methods)


def _select(rows: Sequence[Row], key: Key) -> list[Row]:
    return [row for row in rows if (row["mode"], row["method"]) == (key.mode, key.method)]


def has_fallen(key: Key, value: float, recorded: Figure) -> bool:
    """Return whether a value is NaN, or worse than the recorded one by more than its tolerance."""
    loss = METRICS[key.metric].sign * (recorded.value - value)
    return not loss <= recorded.get_tolerance(key.metric)


def read_figures(path: Path) -> dict[Key, Figure]:
    """Read the recorded figures, of which there are none if the file does not exist.

    Raises:
        OmniError: The file is damaged.
    """
    if not path.exists():
        return {}
    schema = TypeAdapter(Figure)
    try:
        return {
            Key(*(row[name] for name in Key._fields)): schema.validate_python(row)
            for row in read_json(path)["results"]
        }
    except (KeyError, TypeError, ValidationError):
        raise OmniError(f"{path} is damaged: restore it from version control") from None


def write_figures(path: Path, figures: Mapping[Key, Figure]) -> None:
    """Write the recorded figures, one per line."""
    write_record(path, [key._asdict() | asdict(figure) for key, figure in figures.items()])
