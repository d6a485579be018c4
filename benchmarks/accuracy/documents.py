"""Record the figures of the suites, and write the tables of the documents from that record.

A document has a table between the lines `<!-- accuracy:NAMES -->` and `<!-- /accuracy -->`. NAMES
are suites, separated by spaces, or `summary` for the README's table, or `all` for every figure.
"""

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from pydantic import TypeAdapter, ValidationError

from benchmarks.accuracy.comparison import Comparison, Figures, Key
from benchmarks.accuracy.measures import Ratio
from benchmarks.accuracy.report import format_value
from benchmarks.accuracy.suites import SUITES, Suite, select_suites
from benchmarks.record import REPO, format_markdown, write_record
from omni.errors import OmniError
from omni.runtime.files import read_json, write_atomic

__all__ = ["DOCUMENTS", "RECORD", "Entry", "fill_tables", "get_figures", "read_record", "record"]

RECORD = REPO / "benchmarks" / "results" / "accuracy.json"
DOCUMENTS = REPO / "README.md", REPO / "docs" / "results.md", RECORD.with_suffix(".md")

METHOD_TITLES = {
    "optimize": "`omni optimize`",
    "dense": "its dense tracks (`--dense`)",
    "field": "its field alone (`--source field`)",
    "track": "`omni track` (skips the field)",
    "mft": "`mft` baseline",
    "lk": "OpenCV's Lucas-Kanade",
}
_VARIANTS = "dense", "field", "track"
_TABLE = re.compile(r"(<!-- accuracy:([\w ]+) -->\n).*?(<!-- /accuracy -->)", re.DOTALL)


@dataclass(frozen=True)
class Entry:
    """The recorded `figures` of one method, by measure, and the `commit` that gave them."""

    suite: str
    part: str
    mode: str
    method: str
    commit: str
    figures: dict[str, float]


def read_record(path: Path) -> list[Entry]:
    """Read the recorded figures, of which there are none if the file does not exist.

    Raises:
        OmniError: The file is damaged.
    """
    if not path.exists():
        return []
    try:
        return TypeAdapter(list[Entry]).validate_python(read_json(path)["results"])
    except KeyError, TypeError, ValidationError:
        raise OmniError(f"{path} is damaged: restore it from version control") from None


def get_figures(entries: Sequence[Entry], suite: Suite) -> Figures:
    """Return the recorded figures of a suite, as if it had one clip."""
    return {
        Key(entry.part, entry.mode, entry.method, measure): {"recorded": Ratio(value)}
        for entry in entries
        if entry.suite == suite.name
        for measure, value in entry.figures.items()
    }


def record(comparisons: Sequence[Comparison], commit: str) -> None:
    """Replace the recorded figures of some suites by their new ones, and update the documents."""
    replaced = {comparison.suite.name for comparison in comparisons}
    entries = [entry for entry in read_record(RECORD) if entry.suite not in replaced]
    for comparison in comparisons:
        rows: dict[tuple[str, str, str], dict[str, float]] = {}
        for (*row, measure), figure in comparison.differences.items():
            if not math.isnan(figure.after):
                rows.setdefault(tuple(row), {})[measure] = round(figure.after, 3)
        entries += [Entry(comparison.suite.name, *row, commit, rows[row]) for row in rows]

    names = [suite.name for suite in SUITES]
    entries.sort(key=lambda entry: names.index(entry.suite))
    write_record(RECORD, list(map(vars, entries)))
    for path in DOCUMENTS:
        write_atomic(path, fill_tables(path.read_text(encoding="utf-8"), entries).encode())


def fill_tables(text: str, entries: Sequence[Entry]) -> str:
    """Return a Markdown document with its tables made from the recorded figures.

    Raises:
        OmniError: The document names an unknown suite.
    """

    def fill(match: re.Match[str]) -> str:
        start, names, end = match.groups()
        if names == "summary":
            table = _format_summary(entries)
        elif names == "all":
            table = _format_details(entries)
        else:
            table = _format_overview(select_suites(names.split()), entries)
        return f"{start}\n{table}\n\n{end}"

    return _TABLE.sub(fill, text)


def _format_figures(figures: Mapping[str, float], measures: Sequence[str]) -> list[str]:
    return [format_value(measure, figures.get(measure, math.nan)) for measure in measures]


def _find_figures(entries: Sequence[Entry], suite: str, mode: str, method: str) -> dict[str, float]:
    for entry in entries:
        if (entry.suite, entry.part, entry.mode, entry.method) == (suite, "", mode, method):
            return entry.figures
    return {}


def _format_summary(entries: Sequence[Entry]) -> str:
    """Format the table of the README."""
    rows = {
        "Queries, in 32 frames": _find_figures(entries, "davis", "strided", "optimize"),
        "Dense tracks, in 32 frames": _find_figures(entries, "davis", "strided", "dense"),
        "From the first to the last of 49-100 frames": _find_figures(
            entries, "full_length", "first", "optimize"
        ),
    }
    lines = [[title, *_format_figures(rows[title], ("AJ", "delta_avg", "OA"))] for title in rows]
    columns = "Tracks", "Average Jaccard", "Position accuracy", "Occlusion accuracy"
    return format_markdown(columns, lines)


def _format_overview(suites: Sequence[Suite], entries: Sequence[Entry]) -> str:
    """Format whole suites: the default tracks and the baselines, and on DAVIS also the variants."""
    omitted = {"davis": ("dense",)}
    shown = [
        entry
        for entry in entries
        if not entry.part and entry.method not in omitted.get(entry.suite, _VARIANTS)
    ]
    return _format_suites(suites, shown)


def _format_details(entries: Sequence[Entry]) -> str:
    """Format a section with all figures for each suite that has been recorded."""
    recorded = [suite for suite in SUITES if any(e.suite == suite.name for e in entries)]
    return "\n\n".join(f"## {s.title}\n\n{_format_suites([s], entries)}" for s in recorded)


def _format_suites(suites: Sequence[Suite], entries: Sequence[Entry]) -> str:
    """Format the figures of some suites as one table, followed by their commits."""
    rows = [(suite, entry) for suite in suites for entry in _sort_entries(suite, entries)]
    own_measures = [name for suite in suites for name in suite.own_measures]
    ordered = dict.fromkeys([*own_measures, *suites[0].measures])  # those of sigma come last
    measures = [name for name in ordered if any(name in entry.figures for _, entry in rows)]
    lines = []
    for suite, entry in rows:
        title = entry.part or suite.title
        if len(suite.modes) > 1:
            title += f", {entry.mode}"
        is_first = entry.method == suite.methods[0]
        cells = _format_figures(entry.figures, measures)
        lines.append([title if is_first else "", METHOD_TITLES[entry.method], *cells])
    commits = " and ".join(sorted({f"`{entry.commit}`" for _, entry in rows}))
    return f"{format_markdown(['Clips', 'Method', *measures], lines)}\n\nCommit {commits}."


def _sort_entries(suite: Suite, entries: Sequence[Entry]) -> list[Entry]:
    """Return the entries of a suite by part, mode and method."""

    def rank(entry: Entry) -> tuple[str, int, int]:
        return entry.part, suite.modes.index(entry.mode), suite.methods.index(entry.method)

    return sorted((entry for entry in entries if entry.suite == suite.name), key=rank)
