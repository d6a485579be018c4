"""Time `omni optimize` on one core and on several, and check that the tracks are the same.

    python benchmarks/scaling.py VIDEO --ray -o scaling.json

Run it on an idle Linux or Windows machine. The defaults split 32 frames into two windows.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import psutil
from record import format_markdown, write_record

from omni.storage.layout import RunPaths
from omni.storage.report import read_report

SETTINGS = ("device=cpu", "model.window=18")
WARM_UP_SETTINGS = (
    "data.stop=6",
    "data.resolution=64",
    "optim.steps=2",
    "optim.warm_start_steps=2",
)
"""Settings of an untimed run, which compiles the kernels and downloads the weights."""


def main() -> None:
    """Process the video once for each number of cores, and print the times."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("video", type=Path, help="video file or folder of frames")
    parser.add_argument("--cores", type=int, nargs="+", default=(1, 2))
    parser.add_argument("--ray", action="store_true", help="also run on a local Ray instance")
    parser.add_argument("--no-warm-up", action="store_true", help="skip the untimed first run")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options = parser.parse_args()
    settings, rows = [*SETTINGS, *options.set], []
    with tempfile.TemporaryDirectory() as temporary:
        folder, most = Path(temporary), max(options.cores)
        if not options.no_warm_up:
            optimize(options.video, folder / "warm-up", most, [*settings, *WARM_UP_SETTINGS])
        for cores in options.cores:
            rows.append(optimize(options.video, folder / f"cores={cores}", cores, settings))
        if options.ray:
            import ray

            address = ray.init("local", num_cpus=most, include_dashboard=False)["address"]
            engine = ["--engine", "ray", "--address", address]
            rows.append(optimize(options.video, folder / "ray", most, settings, engine))
            ray.shutdown()
        for row in rows:
            row["speedup"] = round(rows[0]["seconds"] / row["seconds"], 2)
            row["same tracks"] = have_same_tracks(folder / rows[0]["run"], folder / row["run"])
    print(format_markdown(list(rows[0]), [list(row.values()) for row in rows]))
    if options.out:
        write_record(options.out, rows, settings=settings)


def optimize(
    video: Path, run: Path, cores: int, settings: Sequence[str], options: Sequence[str] = ()
) -> dict[str, Any]:
    """Run the command on `cores` cores, and return its wall time in total and by stage."""
    command = [sys.executable, "-m", "omni.cli", "optimize", str(video), "-o", str(run), *options]
    command += ["--config", "cpu", *(f"--set={setting}" for setting in settings)]
    environment = {k: v for k, v in os.environ.items() if not k.endswith("_NUM_THREADS")}
    process, start = psutil.Process(), time.monotonic()
    available = process.cpu_affinity()
    if cores > len(available):
        sys.exit(f"only {len(available)} cores are available: lower --cores")
    process.cpu_affinity(available[:cores])  # the command inherits it
    try:
        subprocess.run(command, env=environment, check=True, stdout=subprocess.DEVNULL)
    finally:
        process.cpu_affinity(available)
    seconds, stages = round(time.monotonic() - start, 1), read_report(run)["stages"]
    times = {name: round(stage["seconds"], 1) for name, stage in stages.items()}
    return {"run": run.name, "windows": len(stages["fit"]["windows"]), **times, "seconds": seconds}


def have_same_tracks(first: Path, second: Path) -> bool:
    """Return whether two runs have exactly the same positions, visibility and uncertainty."""
    with np.load(RunPaths(first).tracks) as a, np.load(RunPaths(second).tracks) as b:
        return all(
            a[name].tobytes() == b[name].tobytes() for name in ("tracks", "visible", "sigma")
        )


if __name__ == "__main__":
    main()
