"""Average the scores of a benchmark, and format them as Markdown tables."""

from collections.abc import Iterable, Sequence
from statistics import fmean
from typing import Any

__all__ = ["Row", "average_rows", "format_metric", "format_results"]

Row = dict[str, Any]
"""Scores and times of one method in one query mode."""

_METRICS = (
    "AJ",
    "delta_avg",
    "OA",
    "TC",
    "delta_reappeared",
    "delta_occluded",
    "delta_seg",
    "delta_3px",
)
"""Scores that are averaged and tabulated, in the order of the columns."""

_DECIMAL_PLACES = {"TC": 2, "brier": 3, "ece": 3, "loss": 1}
"""Precision of the scores that are not shown in percent."""


def average_rows(rows: Sequence[Row]) -> list[Row]:
    """Average each mode and method over clips, with equal weights as in TAP-Vid.

    A metric is averaged over the clips that define it, and is None if no clip does.
    """
    groups: dict[tuple[str, str], list[Row]] = {}
    for row in rows:
        groups.setdefault((row["mode"], row["method"]), []).append(row)
    means = []
    for (mode, method), group in groups.items():
        mean: Row = {"method": method, "mode": mode, "clips": len(group)}
        mean |= {name: _average(row[name] for row in group) for name in _METRICS}
        for clock in ("seconds", "cpu_seconds"):
            mean[clock] = {
                stage: _average(row[clock][stage] for row in group) for stage in group[0][clock]
            }
        means.append(mean)
    return means


def format_results(record: dict[str, Any]) -> str:
    """Format the result of `run_benchmark`: a table per query mode, then a table of means.

    Fractions are shown in percent, and TC in pixels at 256 x 256.
    """
    rows = record["results"]
    metrics = [name for name in _METRICS if any(row[name] is not None for row in rows)]
    if "delta_seg" not in metrics and "delta_3px" in metrics:
        metrics.remove("delta_3px")  # customary only for joint annotations

    sections = []
    for mode in dict.fromkeys(row["mode"] for row in rows):
        selected = [row for row in rows if row["mode"] == mode]
        sections += [f"Query mode {mode}", _format_table(selected, ("clip", "method"), metrics)]
    if means := record["means"]:
        title = "Mean over clips" + (
            ", with ground-truth masks as input" if record["masks"] else ""
        )
        sections += [title, _format_table(means, ("mode", "method", "clips"), metrics)]
    sections += [
        f"{clip} failed and is excluded: {reason}" for clip, reason in record["failed"].items()
    ]
    return "\n\n".join(sections)


def _format_table(rows: Sequence[Row], labels: Sequence[str], metrics: Sequence[str]) -> str:
    lines = [[*labels, *metrics, "CPU s"]]
    for row in rows:
        times = row["cpu_seconds"].values()
        cells = [str(row[label]) for label in labels]
        cells += [format_metric(name, row[name]) for name in metrics]
        lines.append([*cells, "-" if None in times else f"{sum(times):.0f}"])
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    lines.insert(1, ["-" * width for width in widths])
    return "\n".join(
        f"| {' | '.join(map(str.ljust, line, widths, strict=True))} |" for line in lines
    )


def format_metric(name: str, value: float | None) -> str:
    """Format a score, with a dash if it is undefined."""
    if value is None:
        return "-"
    return f"{value:.{_DECIMAL_PLACES[name]}f}" if name in _DECIMAL_PLACES else f"{100 * value:.1f}"


def _average(values: Iterable[float | None]) -> float | None:
    defined = [value for value in values if value is not None]
    return fmean(defined) if defined else None
