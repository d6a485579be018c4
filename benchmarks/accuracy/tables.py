"""Format the comparison with the recorded figures, and write the tables of the documents.

A document has a table between the lines `<!-- accuracy:NAME -->` and `<!-- /accuracy -->`.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from benchmarks.accuracy.figures import METRICS, Figure, Key, has_fallen
from benchmarks.accuracy.suites import MARKERS, SUITES
from benchmarks.record import format_markdown
from omni.errors import OmniError

__all__ = ["describe_figure", "fill_tables", "format_comparison"]

METHOD_NAMES = {
    "optimize": "sparse",
    "dense": "dense",
    "field": "field",
    "track": "no fit",
    "mft": "mft",
    "lk": "Lucas-Kanade",
}
METHOD_TITLES = {
    "optimize": "`omni optimize`",
    "dense": "its dense tracks (`--dense`)",
    "field": "its field alone (`--source field`)",
    "track": "`omni track` (skips the field)",
    "mft": "`mft` baseline",
    "lk": "OpenCV's Lucas-Kanade",
}
_SUITES = {suite.name: suite for suite in SUITES}
_TABLE = re.compile(r"(<!-- accuracy:(\w+) -->\n).*?(<!-- /accuracy -->)", re.DOTALL)

Figures = Mapping[Key, Figure]


def describe_figure(key: Key) -> str:
    """Name a figure in a message."""
    return f"{key.metric} of {METHOD_NAMES[key.method]} tracks ({_get_title(key)})"


def format_comparison(values: Mapping[Key, float], recorded: Figures) -> str:
    """Format a table with a line per suite and metric, and a column per method."""

    def format_cell(key: Key) -> str:
        if key not in values:
            return ""
        now = _format_value(key, values[key])
        if key not in recorded:
            return f"{now} (new)"
        figure = recorded[key]
        sign = "-" if METRICS[key.metric].sign > 0 else "+"
        tolerance = sign + _format_value(key, figure.get_tolerance(key.metric))
        verdict = " FAILED" if has_fallen(key, values[key], figure) else ""
        return f"{now} ({_format_value(key, figure.value)} {tolerance}){verdict}"

    methods = list(dict.fromkeys(key.method for key in values))
    lines = [["clips", "metric", *(METHOD_NAMES[method] for method in methods)]]
    for key in dict.fromkeys(key._replace(method="") for key in values):
        cells = (format_cell(key._replace(method=method)) for method in methods)
        lines.append([_get_title(key), key.metric, *cells])
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    table = ("  ".join(map(str.ljust, line, widths)).rstrip() for line in lines)
    return "\n".join([*table, "Cells are: now (recorded, tolerance)."])


def fill_tables(text: str, figures: Figures) -> str:
    """Return a Markdown document with its tables made from the recorded figures.

    A table is left as it is if one of its figures is not recorded.

    Raises:
        OmniError: The document names an unknown table.
    """

    def fill(match: re.Match[str]) -> str:
        start, name, end = match.groups()
        if name not in _TABLES:
            raise OmniError(f"unknown accuracy table {name!r}: use one of {', '.join(_TABLES)}")
        try:
            return f"{start}\n{_TABLES[name](figures)}\n\n{end}"
        except KeyError:
            return match[0]

    return _TABLE.sub(fill, text)


def _get_title(key: Key) -> str:
    suite = _SUITES[key.suite]
    return f"{suite.title}, {key.mode}" if len(suite.modes) > 1 else suite.title


def _format_value(key: Key, value: float) -> str:
    return f"{value:.{METRICS[key.metric].digits}f}"


def _format_figures(figures: Figures, keys: Sequence[Key]) -> list[str]:
    return [_format_value(key, figures[key].value) for key in keys]


def _format_summary(figures: Figures) -> str:
    """Format the table of the README."""
    metrics, lines = ("AJ", "delta_avg", "OA"), []
    for method in ("optimize", "dense", "field", "track"):
        keys = [Key("davis", "strided", metric, method) for metric in metrics]
        lines.append([METHOD_TITLES[method], *_format_figures(figures, keys)])
    keys = [Key("full_length", "first", f"last {metric}", "optimize") for metric in metrics]
    lines.append(
        ["`omni optimize`, first to last of 49-100 frames", *_format_figures(figures, keys)]
    )
    columns = "Method", "Average Jaccard", "Position accuracy", "Occlusion accuracy"
    return format_markdown(columns, lines)


def _format_precision(figures: Figures) -> str:
    """Format the README's table of errors in original pixels."""
    lines = []
    for method in ("optimize", "dense", "track", "lk"):
        keys = [Key("1080p", "given", metric, method) for metric in _SUITES["1080p"].metrics]
        lines.append([METHOD_TITLES[method], *_format_figures(figures, keys)])
    columns = "Method", "Median error (px)", "90th percentile (px)", "Average Jaccard"
    return format_markdown(columns, lines)


def _format_suites(names: Sequence[str], figures: Figures) -> str:
    """Format all figures of suites that have the same metrics, followed by their commit."""
    suites, lines, commits = [_SUITES[name] for name in names], [], set[str]()
    for suite in suites:
        for mode in suite.modes:
            for method in suite.methods:
                keys = [Key(suite.name, mode, metric, method) for metric in suite.metrics]
                title = _get_title(keys[0]) if method == suite.methods[0] else ""
                lines.append([title, METHOD_TITLES[method], *_format_figures(figures, keys)])
                commits |= {f"`{figures[key].commit}`" for key in keys}
    table = format_markdown(["Clips", "Method", *suites[0].metrics], lines)
    return f"{table}\n\nCommit {' and '.join(sorted(commits))}."


_TABLES: dict[str, Callable[[Figures], str]] = {
    "summary": _format_summary,
    "precision": _format_precision,
    "generated": partial(_format_suites, [suite.name for suite in SUITES if suite.in_short_form]),
    "markers": partial(_format_suites, list(MARKERS)),
    **{s.name: partial(_format_suites, [s.name]) for s in SUITES if not s.in_short_form},
}
