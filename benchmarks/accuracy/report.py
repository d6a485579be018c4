"""Format a comparison for the terminal."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import replace

from benchmarks.accuracy.comparison import Comparison, Difference, Key
from benchmarks.accuracy.measures import LENGTHS, RELATIVE

__all__ = ["METHOD_NAMES", "format_comparison", "format_value"]

METHOD_NAMES = {
    "optimize": "sparse",
    "dense": "dense",
    "field": "field",
    "track": "no fit",
    "mft": "mft",
    "lk": "Lucas-Kanade",
}


def format_value(measure: str, value: float, sign: str = "") -> str:
    """Format a figure, or with the `sign` "+" its change; an undefined one is a dash."""
    digits = 2 if measure in LENGTHS else 1
    return "-" if math.isnan(value) else f"{value:{sign}z.{digits}f}"


def format_comparison(comparison: Comparison, details_all: bool = False) -> str:
    """Format all figures of a suite with their changes, and then the details of the main ones.

    Args:
        comparison: Result for one suite.
        details_all: Whether to detail every figure, instead of the gated and the main ones.
    """
    suite = comparison.suite
    title = f"{suite.title} ({suite.name}: {', '.join(clip.name for clip in suite.clips)})"
    if len(suite.clips) > 5:
        title = f"{suite.title} ({suite.name}: {len(suite.clips)} clips)"
    if comparison.time_ratio is not None:
        title += f", CPU time x {comparison.time_ratio:.2f}"
    overview = _align(list(_list_overview(comparison)))
    details = _align(list(_list_details(comparison, details_all)))
    return f"== {title}\n{overview}\n\n{details}\n"


def _list_overview(comparison: Comparison) -> Iterator[list[str]]:
    """Yield a line per part, mode and method, with a column per measure."""
    measures = comparison.suite.measures
    yield ["after (change)", *measures]
    keys = sorted(comparison.differences, key=lambda key: _rank(comparison, key))
    for row in dict.fromkeys(key._replace(measure="") for key in keys):
        figures = (comparison.differences.get(row._replace(measure=name)) for name in measures)
        yield [_describe(comparison, row), *map(_format_cell, measures, figures, strict=True)]


def _format_cell(measure: str, figure: Difference | None) -> str:
    if figure is None:
        return ""
    return f"{format_value(measure, figure.after)} ({format_value(measure, figure.change, '+')})"


def _list_details(comparison: Comparison, details_all: bool) -> Iterator[list[str]]:
    """Yield a line per figure, with its interval, its worst clip and the verdict of its gate."""
    suite = comparison.suite
    # Each line has the verdict on its own figure.
    limits = [replace(gate, companion=None) for gate in suite.gates]
    limits += [gate.companion for gate in suite.gates if gate.companion]
    gates = {comparison.locate(gate.measure, gate.method): gate for gate in limits}
    main = map(comparison.locate, [suite.measures[0], "confidently wrong", "median sigma"])
    keys = [*gates, *main, *(comparison.differences if details_all else ())]

    yield ["", "before", "after", "change", "95% interval", "worst clip", "gate"]
    for key in dict.fromkeys(keys):
        measure = key.measure
        figure = comparison.differences.get(key, Difference(math.nan, math.nan))
        line = [f"{measure}, {_describe(comparison, key)}"]
        line += [format_value(measure, value) for value in (figure.before, figure.after)]
        line.append(format_value(measure, figure.change, "+"))
        line.append(" to ".join(format_value(measure, end, "+") for end in figure.interval or ()))
        if figure.worst and figure.worst[1]:
            clip, change = figure.worst
            line.append(f"{clip} {format_value(measure, change, '+')}")
        else:
            line.append("")
        if gate := gates.get(key):
            verdict = "FAILED" if comparison.fails(gate) else "passed"
            line.append(f"{verdict}: may lose {gate.tolerance:g}{'%' * (measure in RELATIVE)}")
        else:
            line.append("")
        yield line


def _rank(comparison: Comparison, key: Key) -> tuple[str, int, int]:
    suite = comparison.suite
    return key.part, suite.modes.index(key.mode), suite.methods.index(key.method)


def _describe(comparison: Comparison, key: Key) -> str:
    mode = key.mode if len(comparison.suite.modes) > 1 else ""
    return ", ".join(filter(None, [key.part, mode, METHOD_NAMES[key.method]]))


def _align(lines: Sequence[Sequence[str]]) -> str:
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return "\n".join(
        "  ".join(map(str.ljust, line, widths, strict=True)).rstrip() for line in lines
    )
