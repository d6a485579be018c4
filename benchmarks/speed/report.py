"""Format the results as tables, and record them.

The documentation has the main job's table between `<!-- speed:main-job -->` and `<!-- /speed -->`.
"""

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median

from benchmarks.record import REPO, format_markdown, write_record
from benchmarks.speed.cases import CASES
from benchmarks.speed.commands import MAX_GROWTH, Timing
from benchmarks.speed.timing import Cost

__all__ = ["describe_processor", "format_commands", "format_main_job", "record", "write_table"]

DOCUMENT = REPO / "docs" / "speed.md"
RESULTS = REPO / "benchmarks" / "results"


def describe_processor() -> str:
    """Name the processor, with the numbers that tell the generations of a virtual one apart."""
    text = Path("/proc/cpuinfo").read_text(encoding="utf-8")
    facts = dict(re.findall(r"^(model name|cpu family|model)\s*: (.+)", text, re.MULTILINE))
    if len(facts) < 3:
        return facts.get("model name", "unknown processor")
    return f"{facts['model name']} (family {facts['cpu family']}, model {facts['model']})"


def format_commands(timings: Sequence[Timing], bases: Sequence[Timing | None] = ()) -> str:
    """Format a line for each timing, with its ratios to the matching one of any `bases`."""
    grows = {case.name: case.grows for case in CASES}
    columns = ["Case", "Interface", "Ten times the", "CPU s", "Wall s", "Peak MB", "Growth"]
    rows = []
    for timing in timings:
        cpu, wall, megabytes = zip(*timing.costs, strict=True)
        growth = None if timing.growth is None else f"{timing.growth:.1f}"
        if timing.is_flagged:
            growth = f"**{growth}, over {MAX_GROWTH}**"
        cells = [" / ".join(map(_format_seconds, times)) for times in (cpu, wall)]
        cells.append(" / ".join(f"{size:.0f}" for size in megabytes))
        rows.append([timing.case, timing.interface, grows[timing.case], *cells, growth])
    if bases:
        columns += ["CPU, % of base", "Memory, % of base"]
        for row, timing, base in zip(rows, timings, bases, strict=True):
            pairs = list(zip(timing.costs, base.costs, strict=True)) if base else []
            row.append(" / ".join(f"{100 * new.cpu / old.cpu:.0f}" for new, old in pairs) or None)
            shares = (100 * new.megabytes / old.megabytes for new, old in pairs)
            row.append(" / ".join(f"{share:.0f}" for share in shares) or None)
    return format_markdown(columns, rows)


def _format_seconds(seconds: float) -> str:
    return f"{seconds:.{3 if seconds < 0.1 else 2 if seconds < 10 else 1}f}"


def format_main_job(costs: Mapping[str, Sequence[Cost]], frames: int, shows_wall: bool) -> str:
    """Format the medians of each job, and the ratios of the first job to it within each round.

    Args:
        costs: The cost of each job in every round.
        frames: Length of the clip.
        shows_wall: Whether to compare the wall times, which matter only with several cores.
    """
    own_name, own = next(iter(costs.items()))
    kinds = ["cpu", "wall"] if shows_wall else ["cpu"]
    rows = []
    for name, rounds in costs.items():
        cpu, _, megabytes = map(median, zip(*rounds, strict=True))
        row = [name, f"{cpu / frames:.2f}", f"{megabytes:.0f}"]
        for kind in kinds:
            ratios = [getattr(a, kind) / getattr(b, kind) for a, b in zip(own, rounds, strict=True)]
            spread = f" ({min(ratios):.2f} to {max(ratios):.2f})" if ratios[1:] else ""
            row.append("1" if name == own_name else f"{median(ratios):.2f}{spread}")
        rows.append(row)
    ratio_columns = ["omni's CPU time / this", "omni's wall time / this"][: len(kinds)]
    return format_markdown(["Job", "CPU s per frame", "Peak MB", *ratio_columns], rows)


def write_table(text: str) -> None:
    """Replace the main job's table in the documentation."""
    table = re.compile(r"(<!-- speed:main-job -->\n).*?(<!-- /speed -->)", re.DOTALL)
    document = DOCUMENT.read_text(encoding="utf-8")
    document = table.sub(lambda match: f"{match[1]}{text}\n\n{match[2]}", document)
    DOCUMENT.write_text(document, encoding="utf-8")


def record(name: str, results: Sequence[object], **metadata: object) -> None:
    """Write the figures of a part of the benchmark to `speed_NAME.json`."""
    # The command line is replaced, because that of a peer names the files of this machine.
    header = {"command": [name], "processor": describe_processor()}
    write_record(RESULTS / f"speed_{name.replace('-', '_')}.json", results, **header, **metadata)
