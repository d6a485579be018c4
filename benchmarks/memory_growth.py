"""Measure how the peak memory of a command grows with the length of a video. Requires Linux.

    python benchmarks/memory_growth.py --frames 150 600 -o memory_growth.json
    python benchmarks/memory_growth.py --command optimize --set objects.provider=none

Each length is a prefix of one generated clip, processed from scratch in a process of its own. The
peak resident size includes memory-mapped files.
"""

import argparse
import os
import sys
import tempfile
from pathlib import Path

import numpy as np
from record import format_markdown, write_record

from omni.storage.store import Store
from scripts.synthetic.clip import make_clip

SETTINGS = (
    "data.resolution=0 descriptors.provider=none objects.limit=1 threads=1 flow.workers=1".split()
)
"""Overrides that keep the measurement short."""


def measure_run(
    video: Path, run: Path, frames: int, name: str, overrides: list[str]
) -> dict[str, float]:
    """Track the first `frames` frames of a video, and return the cost and the objects found."""
    command = [sys.executable, "-m", "omni.cli", name, str(video), "-o", str(run)]
    settings = *SETTINGS, *overrides, f"data.stop={frames}"
    command += ["--config=cpu", *(f"--set={item}" for item in settings)]
    _, status, usage = os.wait4(os.posix_spawn(sys.executable, command, os.environ), 0)
    if status:
        sys.exit(f"omni {name} failed on {frames} frames")
    store = Store.open(run)
    return {
        "frames": frames,
        "peak_gb": round(usage.ru_maxrss * 1024 / 1e9, 2),
        "cpu_seconds": round(usage.ru_utime + usage.ru_stime),
        "objects": 0 if store.objects is None else int(store.objects.max()),
        "cutout_frames": sum(len(cutout.frames) for cutout, _ in store.open_cutouts()),
    }


def main() -> None:
    """Measure each length, print a table and write the record."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--frames", type=int, nargs="+", default=[150, 600], help="video lengths")
    parser.add_argument("--size", type=int, nargs=2, default=[64, 96], help="height and width")
    parser.add_argument("--scene", default="walk", help="name of the generated scene")
    parser.add_argument("--command", choices=["track", "optimize"], default="track")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("-o", "--out", type=Path, help="JSON file to write")
    options = parser.parse_args()
    # Playing a short clip back and forth keeps its objects moving and in view at any length.
    clip = make_clip(options.scene, 32, tuple(options.size)).video
    order = np.pad(np.arange(len(clip)), (0, max(options.frames)), "reflect")
    with tempfile.TemporaryDirectory() as folder:
        video = Path(folder, "clip.npy")
        np.save(video, clip[order])
        rows = [
            measure_run(video, Path(folder, str(count)), count, options.command, options.set)
            for count in options.frames
        ]
    print(format_markdown(list(rows[0]), [list(row.values()) for row in rows]))
    if options.out:
        write_record(options.out, results=rows)


if __name__ == "__main__":
    main()
