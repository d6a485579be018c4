"""Track clips with the `cpu` preset, and fail if the accuracy is below the recorded figures.

    python -m benchmarks.accuracy                              generated clips, in a few minutes
    python -m benchmarks.accuracy --data DATA                  also real clips, in hours
    python -m benchmarks.accuracy --data DATA --reuse fit      after a change to the queries alone

Results are cached until the source code changes, so the same command resumes. The exit code is
1 if a figure has fallen by more than its tolerance or is not recorded. See docs/benchmark.md.
"""

import argparse
import logging
import math
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import get_args

from benchmarks.accuracy.cache import Reuse
from benchmarks.accuracy.figures import (
    Figure,
    Key,
    compute_figures,
    estimate_noise,
    has_fallen,
    read_figures,
    write_figures,
)
from benchmarks.accuracy.suites import PRESET, SUITES, Suite, Workspace, track_suite
from benchmarks.accuracy.tables import describe_figure, fill_tables, format_comparison
from benchmarks.record import REPO, code_revision
from omni.config import load_config
from omni.errors import OmniError
from omni.evaluation.scores import Row
from omni.preprocess.pretrained.weights import find_weights
from omni.runtime.files import write_atomic
from omni.runtime.signals import interruptible

log = logging.getLogger("omni.accuracy")

RECORD = REPO / "benchmarks" / "results" / "accuracy.json"
DOCUMENTS = REPO / "README.md", REPO / "docs" / "results.md"
NETWORKS = "dinov2", "sam2"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the check, print its table, and return the exit code."""
    options = parse_arguments(arguments)
    workspace = Workspace(options.work, options.data, options.reuse, tuple(options.set))
    suites, recorded = select_suites(options.suites, options.data), read_figures(RECORD)
    commit = code_revision()
    load_config(PRESET, options.set)  # fail before any work
    for network in NETWORKS:
        find_weights(network)  # the preset would continue without them
    values, noise, rows = dict[Key, float](), dict[Key, float](), dict[str, list[Row]]()
    for suite in suites:
        seeds = []
        for seed in range(suite.num_seeds if options.noise else 1):
            log.info("%s, seed %d", suite.title, seed)
            seeds.append(track_suite(suite, workspace, seed))
        values |= compute_figures(suite, seeds[0])
        noise |= estimate_noise(suite, seeds) if options.noise else {}
        rows[suite.name] = seeds[0]

    print(format_comparison(values, recorded), *describe_reuse(rows, recorded), sep="\n")
    new = [key for key in values if key not in recorded]
    fallen = [k for k in values if k in recorded and has_fallen(k, values[k], recorded[k])]
    for key in fallen:
        print(f"FAILED: {describe_figure(key)} is worse than recorded by more than its tolerance")
    if options.record and (options.allow_lower or not fallen):
        record_figures(values, noise, recorded, commit, rows)
        return 0
    if options.record:
        print("Nothing was recorded: add --allow-lower if the loss is intended")
    if new:
        print(f"FAILED: {len(new)} figures are not recorded: add --record --noise")
    return 1 if fallen or new else 0


def parse_arguments(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line, or exit with code 2."""
    parser = argparse.ArgumentParser(
        "python -m benchmarks.accuracy",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add, names = parser.add_argument, [suite.name for suite in SUITES]
    add(
        "--data",
        type=lambda text: Path(text).expanduser(),
        help="folder of the datasets, which adds the long form",
    )
    add("--suites", nargs="+", choices=names, metavar="NAME", help=f"some of: {', '.join(names)}")
    add("--reuse", choices=get_args(Reuse), default="none", help="last stage that is unchanged")
    add("--set", action="append", default=[], metavar="KEY=VALUE", help="try another setting")
    add("--work", type=Path, default=REPO / "runs" / "accuracy", help="folder of the cached runs")
    add("--record", action="store_true", help="record the figures, and update the documents")
    add("--noise", action="store_true", help="with --record, run more seeds for the tolerances")
    add("--allow-lower", action="store_true", help="with --record, accept figures that failed")
    options = parser.parse_args(arguments)
    if (options.noise or options.allow_lower) and not options.record:
        parser.error("--noise and --allow-lower need --record")
    if options.record and options.set:
        parser.error("only the unchanged preset can be recorded: leave out --set")
    return options


def select_suites(names: Sequence[str] | None, data: Path | None) -> list[Suite]:
    """Return the named suites, or else all that are available.

    Raises:
        OmniError: A suite needs the data folder, and that or its dataset is missing.
    """
    suites = [s for s in SUITES if (s.name in names if names else data or s.in_short_form)]
    for suite in suites:
        if suite.folders and data is None:
            raise OmniError(f"the suite {suite.name} needs datasets: give their folder with --data")
        for path in (path for clip in suite.clips for path in suite.locate_inputs(data, clip)):
            if not path.exists() and not Path(f"{path}.npz").is_file():
                raise OmniError(
                    f"{path} is missing: see docs/benchmark.md for the layout of --data, "
                    "or choose other --suites"
                )
    return suites


def describe_reuse(rows: Mapping[str, list[Row]], recorded: Mapping[Key, Figure]) -> Iterator[str]:
    """Yield a line for each stage that other code computed, given the rows by suite."""
    code, suites = {key.suite: figure.code for key, figure in recorded.items()}, defaultdict(dict)
    for name, suite_rows in rows.items():
        for row in suite_rows:
            for stage in row["reused"]:
                suites[stage, row["code"][stage] == code.get(name, {}).get(stage)][name] = None
    for (stage, is_recorded), names in suites.items():
        origin = (
            "the recorded figures" if is_recorded else "UNRECORDED code, which must still apply"
        )
        yield f"Reused the stage {stage} of {origin}: {', '.join(names)}"


def record_figures(
    values: Mapping[Key, float],
    noise: Mapping[Key, float],
    recorded: Mapping[Key, Figure],
    commit: str,
    rows: Mapping[str, list[Row]],
) -> None:
    """Replace the recorded figures of the measured suites, and update the documents.

    Raises:
        OmniError: A value is undefined, or its noise has never been measured.
    """
    noise = {key: figure.noise for key, figure in recorded.items()} | noise
    names = [suite.name for suite in SUITES]
    kept = set(names) - {key.suite for key in values}
    figures = {key: figure for key, figure in recorded.items() if key.suite in kept}
    for key, value in values.items():
        if math.isnan(value):
            raise OmniError(f"{describe_figure(key)} is undefined: remove it from its suite")
        if key not in noise:
            raise OmniError(f"the noise of {describe_figure(key)} is unknown: add --noise")
        code = {stage: rows[key.suite][0]["code"][stage] for stage in ("preprocess", "fit")}
        figures[key] = Figure(round(value, 5), round(noise[key], 3), commit, code)
    write_figures(
        RECORD, dict(sorted(figures.items(), key=lambda item: names.index(item[0].suite)))
    )
    for path in DOCUMENTS:
        write_atomic(path, fill_tables(path.read_text(encoding="utf-8"), figures).encode())
    print(f"Recorded in {', '.join(path.name for path in (RECORD, *DOCUMENTS))}")


if __name__ == "__main__":
    logging.basicConfig(format="%(message)s")
    logging.getLogger("omni").setLevel(logging.INFO)
    try:
        with interruptible():
            sys.exit(main())
    except OmniError as error:
        print(f"accuracy: {error}", file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        print("accuracy: stopped; run the same command again to continue", file=sys.stderr)
        sys.exit(130)
