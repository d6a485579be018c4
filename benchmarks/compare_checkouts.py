"""Compare the CPU time of `omni optimize` between this checkout and another one.

    git worktree add ../before COMMIT
    python benchmarks/compare_checkouts.py ../before --data DATASET --repeats 3 -o comparison.json

The checkouts run back to back in alternating order, or at the same time with `--concurrent`, to
cancel changes in machine speed. Each run starts from scratch in a new process, and its folder is
kept. The first run of a checkout also compiles its kernels. `--score` adds the AJ of the clip's
strided queries, which each checkout tracks after the timing. The table shows which checkouts
extracted descriptors, since one of them may not find the pretrained weights. Rerun the command to
resume. Needs Linux or macOS.
"""

import argparse
import itertools
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
from record import REPO, code_revision, format_markdown, write_record
from runner import Row

from omni.errors import OmniError
from omni.evaluation.datasets import Clip, load_clips
from omni.evaluation.metrics import evaluate, sample_queries
from omni.io.tracks.api import Tracks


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
    parser.add_argument("--concurrent", action="store_true", help="run both checkouts at once")
    parser.add_argument("--score", action="store_true", help="also report AJ")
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
        with ThreadPoolExecutor(2 if options.concurrent else 1) as pool:
            jobs = {}
            for name, checkout in checkouts[:: -1 if count % 2 else 1]:
                run = options.runs / f"{clip.name}-{name}-{repeat}"
                jobs[name] = pool.submit(measure_run, checkout, clip, run, settings, options.score)
            try:
                for name, job in jobs.items():
                    rows.append(
                        {"clip": clip.name, "repeat": repeat, "checkout": name, **job.result()}
                    )
                    print(rows[-1], file=sys.stderr, flush=True)
            finally:
                pool.shutdown(cancel_futures=True)
        if options.out:  # save only complete pairs, which ran under the same conditions
            write_record(options.out, compared=compared, results=rows)
    print(format_table(rows))


def measure_run(checkout: Path, clip: Clip, run: Path, settings: Sequence[str], score: bool) -> Row:
    """Run `omni optimize` from scratch, and return its cost and, with `score`, its AJ."""
    shutil.rmtree(run, ignore_errors=True)
    row = time_command(checkout, "optimize", clip.frames, "-o", run, *settings)
    row["descriptors"] = (run / "store" / "descriptors.npy").is_file()
    if score:
        queries, tracks = (Path(f"{run}-{name}.npz") for name in ("queries", "tracks"))
        np.savez(queries, query_points=sample_queries(clip.truth, "strided").query_points)
        time_command(checkout, "export", run, "--queries", queries, "-o", tracks)
        row["AJ"] = evaluate(Tracks.load(tracks), clip.truth, "strided")["AJ"]
    return row


def time_command(checkout: Path, *arguments: str | Path) -> Row:
    """Run `omni` from a checkout, and return its wall-clock and CPU time.

    Raises:
        OmniError: The command failed.
    """
    command = [Path(sys.executable).with_name("omni"), *arguments]
    environment, start = os.environ | {"PYTHONPATH": str(checkout)}, time.monotonic()
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True
    ) as process:
        messages = process.stderr.read()
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise OmniError(f"{checkout} failed on {arguments[1]}: {messages.strip()[-300:]}")
    return {
        "seconds": round(time.monotonic() - start, 1),
        "cpu_seconds": round(usage.ru_utime + usage.ru_stime, 1),
    }


def format_table(rows: Sequence[Row]) -> str:
    """Format the CPU seconds per clip and repeat, their ratio, and the mean AJ."""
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
        cells.append(f"{sum(now) / sum(before):.2f}")
        for name in seconds:
            scores = [row["AJ"] for row in clip_rows if row["checkout"] == name and "AJ" in row]
            cells.append(f"{100 * np.mean(scores):.2f}" if scores else "-")
        lines.append([clip, *cells, ", ".join(with_descriptors) or None])
    columns = ["clip", "before", "now", "ratio", "AJ before", "AJ now", "descriptors"]
    return format_markdown(columns, lines)


if __name__ == "__main__":
    try:
        main()
    except OmniError as error:
        sys.exit(f"compare_checkouts: {error}")
