"""Process a long, large video from scratch, and measure its time, memory and disk space.

    python benchmarks/large_video.py clip.mp4 -o large_video.json

The clip is played forward and back, and resized. Memory is the largest sum of the resident sizes of
omni's processes, which includes memory-mapped files and counts shared libraries in each of them.
"""

import argparse
import os
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import cv2
import numpy as np
import psutil
from record import format_markdown, write_record

from omni.io.video.source import open_video
from omni.io.video.writing import write_video
from omni.storage.layout import RunPaths
from omni.storage.report import read_report

POLL_SECONDS = 0.25


def build_video(clip: Path, path: Path, count: int, size: tuple[int, int]) -> None:
    """Write `count` frames of `size` (H, W), playing a short clip forward and back."""
    frames = list(open_video(clip))
    order = np.pad(np.arange(len(frames)), (0, count), "reflect")[:count]
    resized = (cv2.resize(frames[t], size[::-1], interpolation=cv2.INTER_CUBIC) for t in order)
    write_video(path, resized, 24, fast=True)


def read_children_seconds() -> float:
    """Return the CPU time of all finished child processes, which is 0 on Windows."""
    times = os.times()
    return times.children_user + times.children_system


def measure_run(video: Path, run: Path, options: list[str]) -> dict[str, float]:
    """Run `omni optimize` with some options, and return its time, peak memory and disk space."""
    command = [sys.executable, "-m", "omni.cli", "optimize", str(video), "-o", str(run)]
    start, cpu_start = time.monotonic(), read_children_seconds()
    peak = 0
    process = psutil.Popen([*command, "--config=cpu", *options])
    while process.poll() is None:
        with suppress(psutil.NoSuchProcess):
            family = [process, *process.children(recursive=True)]
            peak = max(peak, sum(member.memory_info().rss for member in family))
        time.sleep(POLL_SECONDS)
    if process.returncode:
        sys.exit("omni optimize failed")
    return {
        "seconds": round(time.monotonic() - start, 1),
        "cpu_seconds": round(read_children_seconds() - cpu_start, 1),
        "peak_memory_mb": round(peak / 2**20),
        "disk_mb": round(sum(f.stat().st_size for f in run.rglob("*") if f.is_file()) / 2**20),
    }


def main() -> None:
    """Build the video, process it, print a table and write the record."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("clip", type=Path, help="short video or folder of frames")
    parser.add_argument("--frames", type=int, default=240, help="length of the video")
    parser.add_argument("--size", type=int, nargs=2, default=[1080, 1920], help="height and width")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("--dense", action="store_true", help="then add the dense tracks")
    parser.add_argument("--keep", type=Path, help="new folder in which to keep the video and run")
    parser.add_argument("-o", "--out", type=Path, help="JSON file to write")
    options = parser.parse_args()
    if options.keep and options.keep.exists():
        parser.error(f"{options.keep} exists, but the run must start from scratch")
    with tempfile.TemporaryDirectory() as temporary:
        folder = options.keep or Path(temporary)
        build_video(options.clip, folder / "video.mp4", options.frames, tuple(options.size))
        settings, run = [f"--set={item}" for item in options.set], RunPaths(folder / "run")
        measured = measure_run(folder / "video.mp4", run.folder, settings)
        report = read_report(run.folder)
        measured["key_frames"] = report["stages"]["preprocess"]["num_key_frames"]
        measured["file_mb"] = round(run.tracks.stat().st_size / 2**20)
        if options.dense:
            dense = measure_run(folder / "video.mp4", run.folder, [*settings, "--dense"])
            dense["file_mb"] = round(run.dense.stat().st_size / 2**20)
            measured |= {f"dense_{name}": value for name, value in dense.items()}
    print(format_markdown(["", "measured"], list(measured.items())))
    if options.out:
        stages = {name: stage["seconds"] for name, stage in report["stages"].items()}
        write_record(options.out, results=[measured], stage_seconds=stages)


if __name__ == "__main__":
    main()
