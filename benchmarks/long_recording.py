"""Measure a command on a long video: time, memory, disk, and the cost of later work. Needs Linux.

    python -m benchmarks.long_recording VIDEO RUN --config draft --queries points.csv
    python -m benchmarks.long_recording VIDEO RUN --length 6000 --frames 0-5399
    python -m benchmarks.long_recording VIDEO RUN --length 6000 --frames 0-5999    # extends it

Unknown options go to `omni track`. Memory is the peak of all its processes together. The temporary
disk is the peak of their open, deleted files and of the unpacked arrays in the run. After a run on
one core, the times on more cores are predicted by a replay of its tasks, each on one core.
"""

import argparse
import heapq
import json
import math
import shutil
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import numpy as np
import psutil

import omni
from omni.io.video.source import open_video
from omni.io.video.writing import write_video
from omni.pipeline.spans.restoring import measure_folder
from omni.pipeline.spans.tasks import SpanTask, list_tasks
from omni.runtime.files import read_json
from omni.tracking.edits.edit import Edit

POLL_SECONDS = 0.5

WORKER_START_SECONDS = 5.0
"""Time in which a new process imports the libraries and loads the kernels."""

PIN_FRAMES = 1000, 1100, 1050
"""Two pins, and the one between them that is timed."""


def mirror(video: Path, length: int, path: Path) -> Path:
    """Write a video that plays another back and forth, unless it exists."""
    if not path.exists():
        frames = list(open_video(video))
        order = np.pad(np.arange(len(frames)), (0, length), "reflect")[:length]
        write_video(path, (frames[t] for t in order), 25.0)
    return path


def measure_temporary(processes: list[psutil.Process], run: Path) -> int:
    """Return the bytes of the temporary files at this moment."""
    sizes = {}
    paths = [*run.rglob("*.npy")]
    for process in processes:
        with suppress(OSError):
            paths += Path(f"/proc/{process.pid}/fd").iterdir()
    for path in paths:
        with suppress(OSError):
            status = path.stat()
            if path.suffix == ".npy" or not status.st_nlink:
                sizes[status.st_ino] = 512 * status.st_blocks
    return sum(sizes.values())


def measure_command(arguments: list[str], run: Path) -> dict[str, float]:
    """Run a command of omni, and return its costs."""
    started = time.monotonic()
    process = psutil.Popen([sys.executable, "-P", "-m", "omni.cli", *arguments])
    peaks = np.zeros(2)
    first = None
    while process.poll() is None:
        with suppress(psutil.Error, OSError):
            family = [process, *process.children(recursive=True)]
            memory = sum(member.memory_info().rss for member in family)
            peaks = np.maximum(peaks, [memory, measure_temporary(family, run)])
        if first is None and (read_json(run / "manifest.json") or {}).get("spans"):
            first = time.monotonic() - started
        time.sleep(POLL_SECONDS)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, arguments)
    times = psutil.Process().cpu_times()
    return {
        "seconds": time.monotonic() - started,
        "cpu_seconds": times.children_user + times.children_system,
        "first_frames_seconds": first or np.nan,
        "memory_gb": peaks[0] / 1e9,
        "temporary_gb": peaks[1] / 1e9,
        "run_gb": measure_folder(run) / 1e9,
    }


def replay(seconds: dict[SpanTask, float], cores: int) -> float:
    """Return the time that some cores take for tasks, if each takes the most urgent ready one."""
    kinds = list(dict.fromkeys(task.kind for task in seconds))
    waiting = list_tasks(range(1 + max(task.span for task in seconds)), kinds, cores)
    done: set[SpanTask] = set()
    running: list[tuple[float, SpanTask]] = []
    now = WORKER_START_SECONDS * (cores > 1)
    while waiting or running:
        ready = [task for task, needs in waiting.items() if done.issuperset(needs)]
        for task in ready[: cores - len(running)]:
            del waiting[task]
            heapq.heappush(running, (now + seconds.get(task, 0), task))
        now, task = heapq.heappop(running)
        done.add(task)
    return now


def predict_speedups(run: Path, cpu_seconds: float, cores: list[int]) -> dict[str, float]:
    """Replay the tasks in a run's report, and then the previews, which have a part for each span.

    All other time of the command counts as serial.
    """
    stages = read_json(run / "report.json")["stages"]
    tasks = stages.get("spans", {}).get("tasks", {})
    seconds = {SpanTask(name.split()[0], int(name.split()[1])): t[1] for name, t in tasks.items()}
    previews = sum(stages[name]["cpu_seconds"] for name in ("visualize", "plate") if name in stages)
    serial = cpu_seconds - sum(seconds.values()) - previews
    parts = len({task.span for task in seconds})

    def predict(n: int) -> float:
        return serial + replay(seconds, n) + previews / parts * math.ceil(parts / n)

    return {f"speedup_{n}": cpu_seconds / predict(n) for n in cores if seconds}


def measure_later_work(folder: Path) -> dict[str, float]:
    """Return the CPU seconds of an export, and of one after a new pin, in a copy of a run."""
    run = shutil.copytree(folder, folder.with_name(f"{folder.name}-copy"))
    tracks = omni.Tracks.load(run / "chains.npz")

    def export() -> float:
        started = time.process_time()
        omni.export(run, out=run.with_suffix(".csv"))
        return time.process_time() - started

    try:
        export()  # imports the libraries
        result = {"export_cpu_seconds": export()}
        for t in PIN_FRAMES:
            x, y = (tracks.tracks[0, t] + 1).tolist()
            omni.load(run).edits.add(
                Edit("pin", tuple(tracks.query_points[0].tolist()), t, x=x, y=y)
            )
            if t != PIN_FRAMES[0]:
                result["pin_cpu_seconds"] = export()
        return result
    finally:
        shutil.rmtree(run)


def main() -> None:
    """Print the figures of one command."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0], allow_abbrev=False)
    parser.add_argument("video", type=Path)
    parser.add_argument("run", type=Path, help="run folder, which is continued if it exists")
    parser.add_argument("--length", type=int, help="play the video back and forth for these frames")
    parser.add_argument("--later", action="store_true", help="also time an export and a pin")
    options, others = parser.parse_known_args()
    video, run = options.video, options.run.absolute()
    if options.length:
        video = mirror(video, options.length, run.with_name(f"{video.stem}-{options.length}.mp4"))
    result = measure_command(["track", str(video), "-o", str(run), *others], run)
    if "threads=1" in others:
        result |= predict_speedups(run, result["cpu_seconds"], [2, 8])
    if options.later:
        result |= measure_later_work(run)
    print(json.dumps({name: round(float(value), 2) for name, value in result.items()}))


if __name__ == "__main__":
    main()
