"""The command line of the speed benchmark."""

import argparse
import shlex
import sys
from collections.abc import Callable, Sequence
from dataclasses import asdict
from fnmatch import fnmatch
from functools import partial
from pathlib import Path

from benchmarks.record import REPO
from benchmarks.speed.cases import CASES, Case
from benchmarks.speed.commands import MAX_GROWTH, Bench, Timing, prepare_inputs
from benchmarks.speed.main_job import alternate, count_frames, time_main_job, time_peer
from benchmarks.speed.report import (
    describe_processor,
    format_commands,
    format_main_job,
    record,
    write_table,
)
from benchmarks.speed.timing import Checkout, Cost
from omni.errors import OmniError

INTERFACES = "command", "python"


def main(arguments: Sequence[str] | None = None) -> None:
    """Run a part of the benchmark. The exit code is 1 if a case fails or grows too fast."""
    shared = argparse.ArgumentParser(add_help=False)
    shared.add_argument("--base", type=Path, help="another checkout to time in turn with this one")
    shared.add_argument("--work", type=Path, default=Path("runs/speed"), help="cache folder")
    shared.add_argument("--cores", type=int, default=2, help="cores for the wall time")
    shared.add_argument("--record", action="store_true", help="write to benchmarks/results")
    parser = argparse.ArgumentParser("python -m benchmarks.speed")
    parts = parser.add_subparsers(required=True)

    part = parts.add_parser("commands", parents=[shared], help="time every command and function")
    part.add_argument("names", nargs="*", help="cases or wildcard patterns (default: all)")
    part.add_argument("--interface", choices=INTERFACES, help="time only this one")
    part.add_argument("--frames", type=int, default=4, help="length of the small clip")
    part.add_argument("--size", type=int, nargs=2, default=[96, 128], help="height and width")
    part.add_argument("--again", action="store_true", help="replace the saved timings")
    part.set_defaults(run=run_commands)

    part = parts.add_parser("main-job", parents=[shared], help="time omni optimize on clips")
    part.add_argument("clips", type=Path, nargs="+", help="video files or folders of frames")
    part.add_argument("--peer", help="command whose output ends with its seconds for the {clip}")
    part.add_argument("--peer-name", default="peer", help="its name in the table")
    part.add_argument("--rounds", type=int, default=3, help="number of runs of each job")
    part.set_defaults(run=run_main_job)

    options = parser.parse_args(arguments)
    options.work = options.work.resolve()
    for name in ("cores", "frames", "rounds"):
        if getattr(options, name, 1) < 1:
            parser.error(f"--{name} must be at least 1")
    if options.base and not (options.base / "omni" / "cli").is_dir():
        parser.error(f"--base {options.base} is not a checkout of omni")
    roots = [REPO, options.base.resolve()] if options.base else [REPO]
    try:
        options.run(options, [Checkout(root, options.work / "bytecode") for root in roots])
    except OmniError as error:
        sys.exit(f"speed: {error}")


def select_cases(patterns: Sequence[str]) -> list[Case]:
    """Return the cases whose names match, or all without patterns."""
    for pattern in patterns:
        if not any(fnmatch(case.name, pattern) for case in CASES):
            names = ", ".join(case.name for case in CASES)
            raise OmniError(f"no case matches {pattern!r}: choose from {names}")
    return [case for case in CASES if any(fnmatch(case.name, text) for text in patterns or ["*"])]


def run_commands(options: argparse.Namespace, checkouts: Sequence[Checkout]) -> None:
    """Time the cases, each with all checkouts in turn. One that fails does not stop the others."""
    if options.record and (options.names or options.interface):
        raise OmniError("--record needs all cases: leave out the names and --interface")
    cases = select_cases(options.names)
    values = prepare_inputs(options.work, [options.frames, *options.size])
    benches = [Bench(checkout, options.work, values, options.cores) for checkout in checkouts]
    timings: list[Timing] = []
    bases: list[Timing | None] = []
    problems = []
    for case in cases:
        for interface in INTERFACES:
            if getattr(case, interface) and options.interface in (None, interface):
                timing, *base = [_measure(b, case, interface, options.again) for b in benches]
                if timing is None:
                    problems.append(f"{case.name} ({interface}) failed")
                    continue
                timings.append(timing)
                bases += base
                if timing.is_flagged:
                    problems.append(f"{case.name} ({interface}) grows over {MAX_GROWTH} times")

    height, width = options.size
    caption = (
        f"{describe_processor()}, {_name_cores(options.cores)}. Clips of {options.frames} / "
        f"{10 * options.frames} frames of {width} x {height} pixels."
    )
    print(caption, format_commands(timings, bases), sep="\n\n")
    if options.record:
        rows = [asdict(timing) | {"costs": _round_costs(timing.costs)} for timing in timings]
        record("commands", rows, cores=options.cores, shape=[options.frames, height, width])
    if problems:
        raise OmniError("; ".join(problems))


def _measure(bench: Bench, case: Case, interface: str, again: bool) -> Timing | None:
    """Time a case and log the result. Return None if it fails."""
    try:
        timing = bench.measure(case, interface, again)
    except (OmniError, OSError) as error:
        print(f"{case.name} ({interface}): {error}", file=sys.stderr, flush=True)
        return None
    seconds = " / ".join(f"{cost.cpu:.2f}" for cost in timing.costs)
    print(f"{case.name} ({interface}): {seconds} CPU s", file=sys.stderr, flush=True)
    return timing


def run_main_job(options: argparse.Namespace, checkouts: Sequence[Checkout]) -> None:
    """Time the main job and the peer on the same core, and the main job on several."""
    lengths = {clip: count_frames(clip) for clip in options.clips}
    shows_wall = options.cores > 1
    rounds = "1 round" if options.rounds == 1 else f"{options.rounds} rounds"
    parts = [f"{describe_processor()}, {rounds}."]
    print(parts[0])
    rows = []
    for clip, frames in lengths.items():
        costs = alternate(_list_main_jobs(options, checkouts, clip), options.rounds)
        folder = clip.resolve()
        name = folder.parent.name if folder.name == "frames" else folder.name
        caption = f"`{name}`, {frames} frames:"
        print(f"\n{caption}", format_main_job(costs, frames, shows_wall), sep="\n\n", flush=True)
        costs.pop("base, 1 core", None)  # the documentation describes one version
        parts += [caption, format_main_job(costs, frames, shows_wall)]
        rows += [
            {"clip": name, "frames": frames, "job": job, "costs": _round_costs(own)}
            for job, own in costs.items()
        ]
    if options.record:
        record("main-job", rows)
        write_table("\n\n".join(parts))


def _list_main_jobs(
    options: argparse.Namespace, checkouts: Sequence[Checkout], clip: Path
) -> dict[str, Callable[[], Cost]]:
    current, *bases = checkouts
    time_job = partial(time_main_job, clip=clip, folder=options.work / "main-job")
    jobs: dict[str, Callable[[], Cost]] = {"omni, 1 core": partial(time_job, current, cores=1)}
    if options.peer:
        command = options.peer.replace("{clip}", shlex.quote(str(clip)))
        jobs[f"{options.peer_name}, 1 core"] = partial(time_peer, command)
    for base in bases:
        jobs["base, 1 core"] = partial(time_job, base, cores=1)
    jobs[f"omni, {_name_cores(options.cores)}"] = partial(time_job, current, cores=options.cores)
    return jobs


def _name_cores(count: int) -> str:
    return "1 core" if count == 1 else f"{count} cores"


def _round_costs(costs: Sequence[Cost]) -> list[dict[str, float]]:
    return [{name: round(value, 4) for name, value in cost._asdict().items()} for cost in costs]


if __name__ == "__main__":
    main()
