"""Processor time of `omni optimize` beside that of another checkout, both run in turns.

    git worktree add ../before 2d23ba7
    python benchmarks/turns.py ../before --data ../shared/data/synthetic/dev --turns 3 -o turns.json

A shared machine changes its speed from one minute to the next, so each clip is run by both, one
right after the other, and who begins alternates. Every run is a process of its own and starts from
nothing; its seconds include the imports. Both use this environment: an older checkout may look for
pretrained weights elsewhere, so the table says whether a run described its frames. All this
takes hours: at the same commit, the same command goes on with the turns that its JSON lacks.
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

from record import markdown, write_record
from runner import Row
from stages import cpu_seconds
from uninstalled import REPO

from omni.errors import OmniError
from omni.evaluation.datasets import load_clips
from omni.runtime.provenance import code_revision


def main(arguments: Sequence[str] | None = None) -> None:
    """Run all turns; print the table and write the JSON."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("before", type=Path, help="the other checkout")
    parser.add_argument("--data", type=Path, nargs="+", required=True, help="clips")
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--config", default="cpu", help="preset or YAML file")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("--runs", type=Path, default=Path("runs/turns"), help="working folder")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write, or to go on with")
    options = parser.parse_args(arguments)
    if not (options.before / "omni" / "__init__.py").is_file():
        raise OmniError(f"{options.before} is no checkout of omni: make one by `git worktree add`")
    options.runs.mkdir(parents=True, exist_ok=True)
    checkouts, rows = [("before", options.before.resolve()), ("now", REPO)], list[Row]()
    settings = ["--config", options.config, *(f"--set={each}" for each in options.set)]
    compared = [options.before.name, code_revision().removesuffix("-dirty"), *settings]
    if options.out and options.out.is_file():
        record = json.loads(options.out.read_text(encoding="utf-8"))
        if record.get("compared") != compared:
            raise OmniError(f"{options.out} is of other checkouts or settings: name another file")
        rows = record["results"]
    clips = load_clips(options.data, options.runs)
    for count, (turn, clip) in enumerate(itertools.product(range(options.turns), clips)):
        if any((row["turn"], row["clip"]) == (turn, clip.name) for row in rows):
            continue
        for name, checkout in checkouts[:: -1 if count % 2 else 1]:
            with tempfile.TemporaryDirectory(dir=options.runs) as folder:
                taken = optimized(checkout, clip.frames, Path(folder) / "run", settings)
            rows.append({"clip": clip.name, "turn": turn, "checkout": name, **taken})
            print(rows[-1], file=sys.stderr, flush=True)
        if options.out:  # both or none: a run alone could not be compared with a later one
            write_record(options.out, compared=compared, results=rows)
    print(table(rows))


def optimized(checkout: Path, video: Path, run: Path, settings: Sequence[str]) -> Row:
    """The seconds that `omni optimize` of a checkout takes, and whether it described the frames.

    Raises:
        OmniError: it failed.
    """
    script = Path(sys.executable).with_name("omni")
    command = [script, "optimize", video, "-o", run, *settings]
    environment = os.environ | {"PYTHONPATH": str(checkout)}
    began, used = time.monotonic(), cpu_seconds()
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        raise OmniError(f"{checkout} failed on {video}: {done.stderr.strip()[-300:]}")
    return {
        "seconds": round(time.monotonic() - began, 1),
        "cpu_seconds": round(cpu_seconds() - used, 1),
        "described": (run / "store" / "descriptors.npy").is_file(),
    }


def table(rows: Sequence[Row]) -> str:
    """A Markdown table: processor seconds of each clip in every turn, and the ratio of the sums."""
    lines = []
    for clip in [*dict.fromkeys(row["clip"] for row in rows), "all"]:
        mine = [row for row in rows if clip in (row["clip"], "all")]
        seconds: dict[str, dict[int, float]] = {"before": {}, "now": {}}
        for row in mine:
            turns = seconds[row["checkout"]]
            turns[row["turn"]] = turns.get(row["turn"], 0) + row["cpu_seconds"]
        before, now = (list(turns.values()) for turns in seconds.values())
        described = sorted({row["checkout"] for row in mine if row["described"]})
        cells = [", ".join(f"{value:.0f}" for value in values) for values in (before, now)]
        lines.append([clip, *cells, f"{sum(now) / sum(before):.2f}", ", ".join(described) or None])
    return markdown(["clip", "before", "now", "ratio", "described"], lines)


if __name__ == "__main__":
    try:
        main()
    except OmniError as error:
        sys.exit(f"turns: {error}")
