"""Check that training on a GPU matches the CPU, and measure its speed.

    python benchmarks/gpu.py -o gpu.json

Fits a synthetic clip from the same flows on both devices, and exits with status 1 if their mean
held-out errors differ by more than 5%. `pytest -m gpu` tests the individual components.
"""

import argparse
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import torch
from record import format_markdown, write_record
from runner import Row

from omni.config import Config, load_config
from omni.evaluation.synthetic.clip import make_clip
from omni.field.model.volume import HashVolume
from omni.field.update import CapturedUpdate
from omni.pipeline.fitting import make_trainers
from omni.pipeline.stages import preprocess_video
from omni.storage.store import Store

ERROR_RTOL = 0.05
"""Allowed relative difference of the held-out errors. The devices sample different batches."""


def measure_fit(store: Store, config: Config, device: torch.device, checkpoint: Path) -> Row:
    """Fit the first window on one device, and return its error, speed and memory use."""
    trainer = next(make_trainers(store, config, checkpoint, device))
    start = time.perf_counter()
    trainer.run()
    seconds, update = time.perf_counter() - start, trainer.update
    volume = trainer.field.volume
    grid = volume.encoding if isinstance(volume, HashVolume) else volume
    return {
        "device": str(device),
        "held-out error px": round(trainer.evaluate()["mean"], 4),
        "steps per second": round(trainer.step / seconds, 1),
        "grid": type(grid).__name__,
        "CUDA graph": isinstance(update, CapturedUpdate) and not update.capture_failed,
        "GPU MB": torch.cuda.max_memory_allocated(device) >> 20 if device.type == "cuda" else None,
    }


def main() -> None:
    """Fit on both devices, and print the comparison."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--device", type=torch.device, default="cuda", help="device to check")
    parser.add_argument("--frames", type=int, default=16, help="length of the clip")
    parser.add_argument("--size", type=int, nargs=2, default=(128, 160), metavar=("H", "W"))
    parser.add_argument("--config", default="cpu", help="preset or YAML file")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options = parser.parse_args()
    if options.device.type == "cuda" and not torch.cuda.is_available():
        sys.exit("gpu: no CUDA device is available; pass --device cpu to try the script itself")
    settings = [
        "flow.provider=dis",
        "descriptors.provider=none",
        "objects.provider=none",
        "data.resolution=0",
    ]
    config = load_config(options.config, [*settings, *options.set])
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        video, run = Path(folder) / "clip.npy", Path(folder) / "run"
        np.save(video, make_clip("demo", options.frames, tuple(options.size)).video)
        preprocess_video(video, run, config)
        rows = [
            measure_fit(Store.open(run), config, device, Path(folder) / f"{index}.pt")
            for index, device in enumerate((torch.device("cpu"), options.device))
        ]
    print(format_markdown(list(rows[0]), [list(row.values()) for row in rows]))
    if options.out:
        write_record(options.out, results=rows)
    cpu_error, device_error = (row["held-out error px"] for row in rows)
    if not np.isclose(device_error, cpu_error, rtol=ERROR_RTOL):
        sys.exit(f"gpu: the held-out errors differ by more than {ERROR_RTOL:.0%}")


if __name__ == "__main__":
    main()
