"""Switch each mechanism off alone, and write what it is worth into results/mechanisms.md.

    python -m benchmarks.mechanisms --data DATA                        all, in about two CPU hours
    python -m benchmarks.mechanisms --data DATA tracking.color_check   one, by its switch
    python -m benchmarks.mechanisms                                    only rewrite the table

`benchmarks/mechanisms.toml` says where each is measured, and why it is kept. The runs are
those of `benchmarks.accuracy`, so both commands share their stages.
"""

import math
import re
import tomllib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from benchmarks.accuracy.command import make_parser, make_workspace, require_networks, run_command
from benchmarks.accuracy.comparison import Key, compare_cpu_times, compare_figures, score_jobs
from benchmarks.accuracy.report import format_value
from benchmarks.accuracy.suites import select_suites
from benchmarks.accuracy.variants import Checkout, Variant, Workspace, track_suites
from benchmarks.record import REPO, code_revision, format_markdown, write_record
from omni.config.merging import SETTING_TYPES
from omni.config.switches import Switch
from omni.evaluation.scores import Row
from omni.runtime.files import read_json, write_atomic

STUDIES = REPO / "benchmarks" / "mechanisms.toml"
RECORD = REPO / "benchmarks" / "results" / "mechanisms.json"
DOCUMENT = RECORD.with_suffix(".md")

SWITCHES = {
    key: annotation
    for key, kind in SETTING_TYPES.items()
    for annotation in getattr(kind, "__metadata__", ())
    if isinstance(annotation, Switch)
}
"""Switch of every mechanism, by dotted key."""

METHODS = "optimize", "track"
"""Methods of `omni benchmark` that the table shows."""

FURTHER_MEASURES = "followed", "astray", "confidently wrong", "sigma loss"
"""Measures that the table shows after the main one, if the suite reports them."""

_TABLE = re.compile(r"(<!-- mechanisms -->\n).*?(<!-- /mechanisms -->)", re.DOTALL)


@dataclass(frozen=True)
class Study:
    """The evidence on one mechanism.

    Attributes:
        name: Name of the mechanism.
        real: Real clips on which it fires, as SUITE/CLIP.
        generated: Generated clips likewise.
        real_note: Real evidence from elsewhere.
        generated_note: Generated evidence from elsewhere.
        time_note: Its time according to that evidence.
        remark: Why it is kept, if the figures do not show that.
    """

    name: str
    real: Sequence[str] = ()
    generated: Sequence[str] = ()
    real_note: str = ""
    generated_note: str = ""
    time_note: str = ""
    remark: str = ""

    @property
    def switch(self) -> str:
        """Key of its setting."""
        return next(key for key in SWITCHES if SWITCHES[key].mechanism == self.name)


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure the chosen mechanisms, record the results, and rewrite the table."""
    studies = read_studies()
    measurable = {s.switch: s for s in studies if s.real or s.generated}
    parser = make_parser("python -m benchmarks.mechanisms", __doc__)
    parser.add_argument("switches", nargs="*", help=f"some of {', '.join(measurable)}")
    options = parser.parse_args(arguments)
    if unknown := set(options.switches) - set(measurable):
        parser.error(f"no study for {', '.join(unknown)}: choose from {', '.join(measurable)}")

    for switch in options.switches or (measurable if options.data else ()):
        require_networks()
        study = measurable[switch]
        measured = list(measure(study, make_workspace(options)))
        write_record(RECORD, [r for r in read_rows() if r["mechanism"] != study.name] + measured)
    text = fill_table(DOCUMENT.read_text(encoding="utf-8"), studies, read_rows())
    write_atomic(DOCUMENT, text.encode())
    print(format_table(studies, read_rows()))
    return 0


def read_studies() -> list[Study]:
    """Read the studies, in the order of the table."""
    tables = tomllib.loads(STUDIES.read_text(encoding="utf-8"))
    return [Study(name, **entries) for name, entries in tables.items()]


def read_rows() -> list[Row]:
    """Read the recorded results of `measure`."""
    return (read_json(RECORD) or {}).get("results", [])


def measure(study: Study, workspace: Workspace) -> Iterator[Row]:
    """Yield a row per clip, with figures without and with the mechanism.

    The main one is also given without a fit, whose noise can hide a small effect.
    """
    switch = study.switch
    checkout = Checkout.open_current()
    with_it = Variant(checkout)
    without = Variant(checkout, (f"{switch}={SWITCHES[switch].off}",))

    commit = code_revision()
    suites = [
        replace(s, methods=[m for m in s.methods if m in METHODS], modes=s.modes[:1])
        for s in select_suites([*study.real, *study.generated])
    ]
    # The unchanged preset goes first, because all studies share its stages.
    jobs = track_suites(suites, [with_it, without], workspace)
    for job in (job for job in jobs if job.variant == with_it):
        suite = job.suite
        (other,) = (j for j in jobs if (j.suite, j.clip, j.variant) == (suite, job.clip, without))
        differences = compare_figures(score_jobs([other]), score_jobs([job]))
        main, mode = suite.measures[0], suite.modes[0]
        keys = {main: Key("", mode, "optimize", main), "no fit": Key("", mode, "track", main)}
        keys |= {name: Key("", mode, "optimize", name) for name in FURTHER_MEASURES}
        figures = {
            name: [round(differences[key].before, 3), round(differences[key].after, 3)]
            for name, key in keys.items()
            if key in differences and not math.isnan(differences[key].change)
        }
        yield {
            "mechanism": study.name,
            "clip": f"{suite.name}/{job.clip.name}",
            "commit": commit,
            "figures": figures,
            "time ratio": round(compare_cpu_times([other], [job]), 3),
        }


def fill_table(text: str, studies: Sequence[Study], rows: Sequence[Row]) -> str:
    """Return a Markdown document with the table between its markers."""
    return _TABLE.sub(
        lambda match: f"{match[1]}\n{format_table(studies, rows)}\n\n{match[2]}", text
    )


def format_table(studies: Sequence[Study], rows: Sequence[Row]) -> str:
    """Format a line per mechanism, followed by the commits that were measured."""
    lines = []
    for study in studies:
        own = {row["clip"]: row for row in rows if row["mechanism"] == study.name}
        real = [own[clip] for clip in study.real if clip in own]
        generated = [own[clip] for clip in study.generated if clip in own]
        ratios = [row["time ratio"] for row in real]
        time = f"{sum(ratios) / len(ratios) - 1:+z.0%}" if ratios else None
        lines.append(
            [
                f"**{study.name}**<br>`{study.switch}`",
                _format_evidence(real, study.real_note),
                _format_evidence(generated, study.generated_note),
                study.time_note or time,
                study.remark or None,
            ]
        )
    columns = "Mechanism and switch", "Real footage", "Generated clips", "CPU time", "Remark"
    commits = " and ".join(sorted({f"`{row['commit']}`" for row in rows}))
    return f"{format_markdown(columns, lines)}\n\nCommit {commits}."


def _format_evidence(rows: Sequence[Row], note: str) -> str | None:
    lines = []
    for row in rows:
        changes = []
        main = next(iter(row["figures"]))
        for name, values in row["figures"].items():
            without, with_it = (format_value(main if name == "no fit" else name, v) for v in values)
            changes.append(f"{name.removeprefix('confidently ')} {without} → {with_it}")
        lines.append(f"`{row['clip'].partition('/')[2]}`: {', '.join(changes)}")
    return "<br>".join(filter(None, [*lines, note])) or None


if __name__ == "__main__":
    run_command("mechanisms", main)
