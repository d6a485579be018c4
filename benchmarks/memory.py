"""Measure the peak memory of `omni export --dense` on a long clip. Requires Linux.

    python benchmarks/memory.py --frames 200 --size 480 854 -o memory.json

The run has zero flows and an untrained field, which need as much memory as real ones. `peak_gb` is
the peak resident size, including memory-mapped files that the system can evict at any time.
`anonymous_gb` excludes them.
"""

import argparse
import json
import math
import os
import resource
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import numpy as np
import torch
from record import write_record

from omni.config import Config, load_config
from omni.config.merging import to_dict
from omni.field.checkpoint import save_checkpoint
from omni.field.model.bijection import Bijection
from omni.field.model.field import Field
from omni.field.model.volume import HashVolume, VoxelGrid
from omni.field.progress import window_path
from omni.field.training.initialization.fusion import MAX_VOXELS_PER_PIXEL
from omni.field.windows import plan_windows
from omni.geometry.coords import processing_size
from omni.geometry.timeline import Timeline
from omni.preprocess.flow.pairs import schedule_pairs
from omni.runtime.files import write_atomic
from omni.storage.codec import PairMaps
from omni.storage.layout import RunPaths
from omni.storage.manifest import serialize_timeline
from omni.storage.store import Store


def make_field(frames: int, size: tuple[int, int], settings: Config) -> Field:
    """Create an untrained, static field with the most depth knots and voxels."""
    model = settings.model
    knots = torch.arange(model.bands * model.band_knots)
    bijection, near = Bijection(frames, len(knots), model), knots - knots % model.band_knots
    bijection.bands.limits.copy_(torch.column_stack([near, near + model.band_knots - 1]))
    bijection.planes.motion[..., [0, 4]] = 1
    bijection.planes.boxes[:, 2:] = torch.tensor(size[::-1])
    if model.volume == "hash":
        return Field(size, model.samples, bijection, HashVolume(len(knots), model))
    side = math.isqrt(MAX_VOXELS_PER_PIXEL * math.prod(size) // len(knots))
    volume = VoxelGrid(len(knots), len(knots) * side**2)
    volume.boxes[:, 2:] = side - 1
    volume.layout[:, 0], volume.layout[:, 1:] = knots * side**2, side
    return Field(size, model.samples, bijection, volume)


def make_run(folder: Path, frames: int, size: tuple[int, int], settings: Config) -> None:
    """Create a preprocessed and fitted run of a static video."""
    small = processing_size(size, settings.data.resolution)
    pairs = schedule_pairs(frames, settings.flow.pairs, settings.flow.max_gap)
    store, num_pixels = Store(folder), PairMaps.layout(pairs, small)[-1]
    sigma = {str(abs(j - i)): [0.25, 0.6] for i, j in pairs.tolist()}
    consistency_meta = {"threshold": 1.5, "sigma": sigma, "gaps": []}
    layout = {
        "frames": ((frames, *small, 3), np.uint8, {"cuts": [], "shots": [0]}),
        "flow": (
            (num_pixels, 2),
            np.int16,
            {"pairs": pairs.tolist(), "provider": "none", "size": small},
        ),
        "evidence": ((num_pixels,), np.uint8, consistency_meta),
    }
    for name, (shape, dtype, meta) in layout.items():
        with store.stage(name, "k", {name: (shape, dtype)}, 1) as stage:
            stage.meta.update(meta)
    store.update_manifest(
        video={
            "size": list(size),
            **serialize_timeline(Timeline.uniform(frames, 24.0)),
            "num_frames": frames,
        }
    )
    paths, spans = RunPaths(folder), plan_windows(store, settings)
    paths.windows.mkdir()
    state = {"key": "k", "config": to_dict(settings), "step": 0, "finished": True}
    state |= {"frames_key": "k", "rate": 1.0, "rollbacks": 0, "halvings": 0, "history": []}
    state["windows"] = [[span.start, span.stop] for span in spans]
    for index, span in enumerate(spans):
        weights = make_field(len(span), small, settings).state_dict()
        path = window_path(paths.checkpoint, index)
        save_checkpoint(path, state | {"window": index, "num_frames": len(span), "field": weights})
    write_atomic(folder / "report.json", b"{}")


def read_anonymous_memory(pid: int) -> int:
    """Return the resident memory of a process that is not backed by a file, in bytes."""
    try:
        lines = Path(f"/proc/{pid}/status").read_text(encoding="utf-8").splitlines()
    except OSError:
        return 0
    return sum(int(line.split()[1]) * 1024 for line in lines if line.startswith("RssAnon"))


def main() -> None:
    """Create a run, export it in a subprocess, and report the memory and time."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--frames", type=int, default=200)
    parser.add_argument("--size", type=int, nargs=2, default=(480, 854), metavar=("H", "W"))
    parser.add_argument("--grid", type=int, default=1)
    parser.add_argument("--config", default="default")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("--minutes", type=float, help="stop the export after this time")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options = parser.parse_args()
    torch.set_num_threads(1)
    settings = load_config(options.config, ["device=cpu", "threads=1", *options.set])
    with tempfile.TemporaryDirectory() as folder:
        run, out = Path(folder) / "run", Path(folder) / "dense.npz"
        make_run(run, options.frames, tuple(options.size), settings)
        command = [sys.executable, "-m", "omni.cli", "export", str(run), "-o", str(out)]
        environment = {**os.environ, "OMP_NUM_THREADS": "1"}
        start, peak_anonymous, stop = time.monotonic(), [0], threading.Event()
        process = subprocess.Popen(
            [*command, "--dense", "--grid", str(options.grid)], env=environment
        )

        def watch() -> None:
            while not stop.wait(0.2):
                peak_anonymous[0] = max(peak_anonymous[0], read_anonymous_memory(process.pid))

        watcher = threading.Thread(target=watch)
        watcher.start()
        try:
            code = process.wait(options.minutes and 60 * options.minutes)
        except subprocess.TimeoutExpired:
            process.terminate()
            code = process.wait()
        stop.set()
        watcher.join()
        peak = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * 1024
        record = {
            "frames": options.frames,
            "size": list(options.size),
            "grid": options.grid,
            "config": options.config,
            "set": options.set,
            "peak_gb": round(peak / 1e9, 2),
            "anonymous_gb": round(peak_anonymous[0] / 1e9, 2),
            "file_gb": round(out.stat().st_size / 1e9, 2) if out.exists() else None,
            "store_gb": round(sum(f.stat().st_size for f in run.glob("store/*")) / 1e9, 2),
            "seconds": round(time.monotonic() - start),
            "exit_code": code,
        }
    print(json.dumps(record))
    if options.out:
        write_record(options.out, results=[record])


if __name__ == "__main__":
    main()
