"""Track clips with the `cpu` preset, and fail if a change has made a gated figure worse.

    python -m benchmarks.accuracy                    generated clips, against the recorded figures
    python -m benchmarks.accuracy --data DATA        also real clips, against the parent commit
    python -m benchmarks.accuracy --data DATA --base COMMIT --reuse preprocess
    python -m benchmarks.accuracy --data DATA --suites davis/dog --set tracking.color_check=false

Results are cached until the source code changes, so the same command resumes. The exit code is 1 if
a gate fails, and 2 if the comparison could not be made. See docs/benchmark.md.
"""

import argparse
from collections.abc import Iterator, Sequence

from benchmarks.accuracy import documents
from benchmarks.accuracy.cache import SOURCE_FOLDERS, read_hashes
from benchmarks.accuracy.command import make_parser, make_workspace, require_networks, run_command
from benchmarks.accuracy.comparison import (
    Comparison,
    Figures,
    compare_cpu_times,
    compare_figures,
    score_jobs,
)
from benchmarks.accuracy.report import METHOD_NAMES, format_comparison, format_value
from benchmarks.accuracy.suites import SUITES, Gate, Suite, select_suites
from benchmarks.accuracy.variants import (
    PRESET,
    Checkout,
    Job,
    Variant,
    run_git,
    track_suites,
)
from benchmarks.record import code_revision
from omni.config import load_config
from omni.errors import OmniError


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the check, print its tables, and return the exit code."""
    options = parse_arguments(arguments)
    suites = choose_suites(options)
    workspace = make_workspace(options)
    recorded = documents.read_record(documents.RECORD)
    commit = code_revision()
    load_config(PRESET, options.set)  # fail before any work
    after = Variant(Checkout.open_current(), tuple(options.set))
    before = choose_base(options, suites, after)
    require_networks()

    print(f"Before: {before or 'the recorded figures'}. After: {after}.\n", flush=True)
    jobs = track_suites(suites, [before, after] if before else [after], workspace)
    comparisons = []
    failures = []
    for suite in suites:
        old, new = (select_jobs(jobs, suite, variant) for variant in (before, after))
        figures = score_jobs(old) if before else documents.get_figures(recorded, suite)
        differences = compare_figures(figures, score_jobs(new))
        comparison = Comparison(suite, differences, compare_cpu_times(old, new) if before else None)
        comparisons.append(comparison)
        print(format_comparison(comparison, options.all))
        failures += describe_failed_gates(comparison)
        if options.faults:
            failures += try_faults(suite, figures, new)

    for line in describe_reuse(jobs, before):
        print(line)
    for suite in (suite for suite in suites if not suite.gates):
        print(f"Not gated: {suite.name}, because its tolerances apply only to all of its clips")
    for failure in failures:
        print(f"FAILED: {failure}")
    print(f"{sum(len(suite.gates) for suite in suites)} gates, {len(failures)} failures")
    if options.record and failures and not options.allow_lower:
        print("Nothing was recorded: add --allow-lower if the loss is intended")
    elif options.record:
        documents.record(comparisons, commit)
        print(f"Recorded in {documents.RECORD.name}, and in the tables of the documents")
        return 0
    return 1 if failures else 0


def parse_arguments(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line, or exit with code 2."""
    parser = make_parser("python -m benchmarks.accuracy", __doc__)
    add = parser.add_argument
    names = ", ".join(suite.name for suite in SUITES)
    setting = {"action": "append", "default": [], "metavar": "KEY=VALUE"}
    add("--suites", nargs="+", metavar="NAME", help=f"some of {names}; or SUITE/CLIP, with * and ?")
    add("--base", metavar="COMMIT", help="commit to compare with")
    add("--set", **setting, help="setting to try in this checkout")
    add("--base-set", **setting, help="setting of the other side")
    add("--from-previous", action="store_true", help="reuse this checkout's runs, not the base's")
    add("--all", action="store_true", help="print the interval and the worst clip of every figure")
    add("--faults", action="store_true", help="also check that each gate fails with its fault")
    add("--record", action="store_true", help="record the figures, and update the documents")
    add("--allow-lower", action="store_true", help="with --record, accept gates that failed")
    options = parser.parse_args(arguments)
    if options.allow_lower and not options.record:
        parser.error("--allow-lower needs --record")
    if options.from_previous and options.reuse == "none":
        parser.error("--from-previous needs --reuse")
    if options.record and (options.set or any("/" in name for name in options.suites or ())):
        parser.error("only whole suites can be recorded, and only without --set")
    if options.faults and any("/" in name for name in options.suites or ()):
        parser.error("--faults needs whole suites, because only these have gates")
    return options


def choose_suites(options: argparse.Namespace) -> list[Suite]:
    """Return the named suites, or else the short form, and the long form if there are datasets."""
    forms = ("short", "long") if options.data else ("short",)
    return select_suites(options.suites or [suite.name for suite in SUITES if suite.form in forms])


def choose_base(options: argparse.Namespace, suites: list[Suite], after: Variant) -> Variant | None:
    """Return the variant to compare with, or None for the recorded figures.

    Only the gates of the short form allow for the processor that these were recorded on.

    Raises:
        OmniError: The commit is unknown, or both sides are the same.
    """
    revision = options.base
    if not revision and (options.set or options.base_set):
        load_config(PRESET, options.base_set)
        before = Variant(after.checkout, tuple(options.base_set))
        if before == after:
            raise OmniError("--set and --base-set are the same: change one, or add --base")
        return before
    if not revision and all(suite.form == "short" for suite in suites):
        return None
    if not revision:
        is_edited = run_git("status", "--porcelain", "--", *SOURCE_FOLDERS)
        revision = "HEAD" if is_edited else "HEAD~1"
    checkout = Checkout.open_commit(revision, make_workspace(options).work)
    return Variant(checkout, tuple(options.base_set))


def select_jobs(jobs: Sequence[Job], suite: Suite, variant: Variant | None) -> list[Job]:
    """Return the jobs of one suite and variant."""
    return [job for job in jobs if job.suite is suite and job.variant == variant]


def describe_failed_gates(comparison: Comparison) -> Iterator[str]:
    """Yield a message for each gate of a suite that fails."""
    for gate in filter(comparison.fails, comparison.suite.gates):
        name = name_gate(comparison.suite, gate)
        yield f"{name} has lost more than its tolerance, or one of its values is missing"


def try_faults(suite: Suite, before: Figures, jobs: Sequence[Job]) -> Iterator[str]:
    """Print each gated figure with its fault in the jobs' tracks; yield a message if it passes."""
    faults = dict.fromkeys(gate.fault for gate in suite.gates)
    differences = {fault: compare_figures(before, score_jobs(jobs, fault)) for fault in faults}
    for gate in suite.gates:
        comparison = Comparison(suite, differences[gate.fault])
        values = []
        for own in filter(None, [gate, gate.companion]):
            figure = comparison.differences[comparison.locate(own.measure, own.method)]
            values.append(format_value(own.measure, figure.after))
        name = name_gate(suite, gate)
        print(f"With a {gate.fault}, {name} is {' or '.join(values)}")
        if not comparison.fails(gate):
            yield f"{name} passes despite a {gate.fault}"


def name_gate(suite: Suite, gate: Gate) -> str:
    """Name a gated figure in a message."""
    measures = f"{gate.measure} or {gate.companion.measure}" if gate.companion else gate.measure
    return f"{measures} of {METHOD_NAMES[gate.method]} tracks ({suite.name})"


def describe_reuse(jobs: Sequence[Job], before: Variant | None) -> Iterator[str]:
    """Yield a line for each stage that other code has computed, with the suites that reuse it."""
    suites: dict[tuple[str, str], dict[str, None]] = {}
    for job in jobs:
        for stage, code in read_hashes(job.run).items():
            if code != job.code:
                is_base = before is not None and code == before.checkout.code
                origin = before.checkout.name if is_base else "EARLIER code, which must still apply"
                suites.setdefault((stage, origin), {})[job.suite.name] = None
    for (stage, origin), names in suites.items():
        yield f"Reused the stage {stage} of {origin}: {', '.join(names)}"


if __name__ == "__main__":
    run_command("accuracy", main)
