"""Time the main job on the cores of this machine, and predict its time on more.

    python -m benchmarks.cores CLIP [--cores 1 2 8] [--set KEY=VALUE ...] [--serial 20]

A number of cores that the machine has is timed, so it must be idle, and the kernels compiled. Every
number above one is also recorded and replayed, which needs Linux and a C compiler. The speed-up of
a replay is relative to the CPU time on one core, so that extra parallel work gains nothing.
"""

import argparse
import os
import pickle
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import numpy as np
from safetensors.numpy import load_file

from benchmarks.cores.replay import Replay, replay
from benchmarks.record import REPO
from benchmarks.speed.timing import Cost, run_process
from omni.errors import OmniError
from omni.runtime.files import remove
from omni.runtime.isolation import SWITCH_SECONDS

JOB = "--config", "cpu", "--dense", "--no-previews"

AS_INSTALLED = {"PYTHONDONTWRITEBYTECODE": ""}
"""An installed package has its modules compiled."""


def time_job(arguments: Sequence[str], cores: int) -> Cost:
    """Run omni on some cores, without any variable that limits its threads."""
    command = [sys.executable, "-m", "omni.cli", *arguments]
    return run_process(command, REPO, cores, AS_INSTALLED).cost


def predict_job(arguments: Sequence[str], cores: int, work: Path) -> Replay:
    """Record omni while it believes that it has some cores, and replay that.

    It runs on one core, so that the costs of contention are modeled, and not recorded as well.
    """
    probe = work / "probe.so"
    source = Path(__file__).with_name("probe.c")
    flags = "-O2", "-shared", "-fPIC", f"-DSWITCH={SWITCH_SECONDS}"
    subprocess.run(["cc", *flags, "-o", probe, source], check=True)
    counts = "PYTHON_CPU_COUNT", "OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENCV_FOR_THREADS_NUM"
    variables = dict.fromkeys(counts, str(cores)) | {"MKL_DYNAMIC": "FALSE"} | AS_INSTALLED
    trace = work / f"{cores}.trace"
    command = [sys.executable, "-m", "benchmarks.cores.recording", str(cores), str(trace)]
    run_process([*command, *arguments], REPO, 1, variables | {"LD_PRELOAD": str(probe)})
    return replay(pickle.loads(trace.read_bytes()))


def list_differences(first: Path, second: Path) -> list[str]:
    """Name the files of arrays in which two runs differ."""

    def read(path: Path) -> dict[str, bytes]:
        loaded = load_file(path) if path.suffix == ".safetensors" else np.load(path)
        arrays = {"": loaded} if isinstance(loaded, np.ndarray) else loaded
        return {name: values.tobytes() for name, values in arrays.items()}

    patterns = "*.npy", "*.npz", "*.safetensors"
    names = {p.relative_to(run) for run in (first, second) for x in patterns for p in run.rglob(x)}
    return [str(name) for name in sorted(names) if read(first / name) != read(second / name)]


def main() -> None:
    """Print a line for each number of cores."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cores", description=__doc__)
    add = parser.add_argument
    add("clip", type=Path, help="video file or folder of frames")
    add("--cores", type=int, nargs="+", default=[1, 2, 8], help="the first is the reference")
    add("--set", action="append", default=[], metavar="KEY=VALUE", help="setting of omni")
    add("--untimed", action="store_true", help="only predict, which needs no idle machine")
    add("--serial", type=int, default=0, help="list this many places at which only one core works")
    add("--work", type=Path, default=REPO / "runs" / "cores", help="folder of the runs")
    options = parser.parse_args()
    work = options.work.absolute()
    work.mkdir(parents=True, exist_ok=True)
    runs: list[Path] = []

    def start_run(name: str) -> list[str]:
        runs.append(work / name)
        remove(runs[-1])
        settings = (f"--set={setting}" for setting in options.set)
        return ["optimize", str(options.clip.absolute()), *JOB, *settings, "-o", str(runs[-1])]

    reference = None
    for cores in options.cores:
        if cores <= len(os.sched_getaffinity(0)) and not options.untimed:
            cost = time_job(start_run(f"timed-{cores}"), cores)
            reference = reference or cost
            print(
                f"{cores} timed: {cost.wall:.1f} s, speed-up {reference.wall / cost.wall:.2f}, "
                f"{cost.cpu:.1f} CPU s, {cost.megabytes:.0f} MB",
                flush=True,
            )
        if cores > 1:
            wall, serial = predict_job(start_run(f"recorded-{cores}"), cores, work)
            speed_up = f", speed-up {reference.cpu / wall.total():.2f}" if reference else ""
            stages = ", ".join(f"{name} {s:.1f}" for name, s in wall.items() if s >= 0.05)
            print(f"{cores} predicted: {wall.total():.1f} s{speed_up} ({stages})", flush=True)
            for place, seconds in serial.most_common(options.serial):
                print(f"  {seconds:5.2f} s {place}")
    if different := [name for run in runs[1:] for name in list_differences(runs[0], run)]:
        sys.exit(f"the arrays depend on the cores: {', '.join(dict.fromkeys(different))}")
    print(f"all arrays of the {len(runs)} runs are identical")


if __name__ == "__main__":
    try:
        main()
    except OmniError as error:
        sys.exit(str(error))
