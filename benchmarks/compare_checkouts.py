"""Compare the CPU time of `omni optimize` between this checkout and another one.

    git worktree add ../before COMMIT
    python benchmarks/compare_checkouts.py ../before --data DATASET --repeats 3 -o comparison.json

The checkouts run back to back in alternating order, to cancel changes in machine speed. Each run
starts from scratch in a new process. The table shows which checkouts extracted descriptors, since
one of them may not find the pretrained weights. Rerun the command to resume. Needs Linux or macOS.
"""

import argparse
import itertools
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from record import format_markdown, write_record
from runner import Row

from omni.errors import OmniError
from omni.evaluation.datasets import load_clips
from omni.runtime.provenance import code_revision

REPO = Path(__file__).resolve().parents[1]


def main(arguments: Sequence[str] | None = None) -> None:
    """Time both checkouts, print the table and write the results."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("before", type=Path, help="the other checkout")
    parser.add_argument("--data", type=Path, nargs="+", required=True, help="clips")
    parser.add_argument("--repeats", type=int, default=3, help="runs per clip and checkout")
    parser.add_argument("--config", default="cpu", help="preset or YAML file")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("--runs", type=Path, default=Path("runs/compare"), help="working folder")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write or resume")
    options = parser.parse_args(arguments)
    if not (options.before / "omni" / "__init__.py").is_file():
        raise OmniError(
            f"{options.before} is not an omni checkout: create one with `git worktree add`"
        )
    options.runs.mkdir(parents=True, exist_ok=True)
    checkouts, rows = [("before", options.before.resolve()), ("now", REPO)], list[Row]()
    settings = ["--config", options.config, *(f"--set={setting}" for setting in options.set)]
    compared = [options.before.name, code_revision().removesuffix("-dirty"), *settings]
    if options.out and options.out.is_file():
        record = json.loads(options.out.read_text(encoding="utf-8"))
        if record.get("compared") != compared:
            raise OmniError(f"{options.out} has other checkouts or settings: choose another --out")
        rows = record["results"]
    clips = load_clips(options.data, options.runs)
    for count, (repeat, clip) in enumerate(itertools.product(range(options.repeats), clips)):
        if any((row["repeat"], row["clip"]) == (repeat, clip.name) for row in rows):
            continue
        for name, checkout in checkouts[:: -1 if count % 2 else 1]:
            with tempfile.TemporaryDirectory(dir=options.runs) as folder:
                timing = time_optimize(checkout, clip.frames, Path(folder) / "run", settings)
            rows.append({"clip": clip.name, "repeat": repeat, "checkout": name, **timing})
            print(rows[-1], file=sys.stderr, flush=True)
        if options.out:  # save only complete pairs, which ran under the same conditions
            write_record(options.out, compared=compared, results=rows)
    print(format_table(rows))


def time_optimize(checkout: Path, video: Path, run: Path, settings: Sequence[str]) -> Row:
    """Run `omni optimize` from a checkout, and return its wall-clock and CPU time.

    Raises:
        OmniError: The command failed.
    """
    script = Path(sys.executable).with_name("omni")
    command = [script, "optimize", video, "-o", run, *settings]
    environment = os.environ | {"PYTHONPATH": str(checkout)}
    start, cpu_start = time.monotonic(), sum(os.times()[:4])
    process = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    if process.returncode:
        raise OmniError(f"{checkout} failed on {video}: {process.stderr.strip()[-300:]}")
    return {
        "seconds": round(time.monotonic() - start, 1),
        "cpu_seconds": round(sum(os.times()[:4]) - cpu_start, 1),
        "descriptors": (run / "store" / "descriptors.npy").is_file(),
    }


def format_table(rows: Sequence[Row]) -> str:
    """Format the CPU seconds per clip and repeat, and the ratio between the checkouts."""
    lines = []
    for clip in [*dict.fromkeys(row["clip"] for row in rows), "all"]:
        clip_rows = [row for row in rows if clip in (row["clip"], "all")]
        seconds: dict[str, dict[int, float]] = {"before": {}, "now": {}}
        for row in clip_rows:
            by_repeat = seconds[row["checkout"]]
            by_repeat[row["repeat"]] = by_repeat.get(row["repeat"], 0) + row["cpu_seconds"]
        before, now = (list(by_repeat.values()) for by_repeat in seconds.values())
        with_descriptors = sorted({row["checkout"] for row in clip_rows if row["descriptors"]})
        cells = [", ".join(f"{value:.0f}" for value in values) for values in (before, now)]
        lines.append(
            [clip, *cells, f"{sum(now) / sum(before):.2f}", ", ".join(with_descriptors) or None]
        )
    return format_markdown(["clip", "before", "now", "ratio", "descriptors"], lines)


if __name__ == "__main__":
    try:
        main()
    except OmniError as error:
        sys.exit(f"compare_checkouts: {error}")
