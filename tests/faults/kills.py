"""Kill `omni optimize` at random times in every stage, resume it, and compare the results.

Usage: `python tests/faults/kills.py --kills 30 [--seed 0] [--out kills.json]`

Each trial has its own run folder. Trials cycle through the stages, and alternate per cycle between
SIGKILL and a random one of SIGINT, SIGTERM and SIGUSR1. A trial passes if the resumed run succeeds,
its outputs are byte-identical to those of an uninterrupted run, and no temporary file remains.
"""

import argparse
import json
import random
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import imageio.v3 as iio
import numpy as np
from PIL import Image

OMNI = [sys.executable, "-m", "omni.cli"]
SETTINGS = [
    f"--set={setting}"
    for setting in (
        "optim.steps=120",
        "optim.evaluate_every=30",
        "optim.checkpoint_seconds=0.3",
        "optim.warm_start_steps=20",
        "data.resolution=0",
        "threads=1",
        "flow.workers=1",
        "output.grid=8",
        "output.render_side=32",
        "output.render_frames=4",
    )
]
RESULTS = ["tracks.npz", "overlay.mp4", "field.mp4"]
SIGNALS = ["SIGINT", "SIGTERM", "SIGUSR1"]


def write_clip(folder, frames=8):
    """Write PNG frames of a texture that moves 2 px right and 1 px down per frame."""
    folder.mkdir()
    rng = np.random.default_rng(0)
    coarse = Image.fromarray(rng.integers(0, 255, (24, 32, 3), dtype=np.uint8))
    texture = np.asarray(coarse.resize((128, 96), Image.Resampling.BICUBIC))
    for t in range(frames):
        x, y = 24 - 2 * t, 12 - t
        iio.imwrite(folder / f"{t:03d}.png", texture[y : y + 64, x : x + 96])
    return folder


def is_fitted(run):
    try:
        return "fit" in json.loads((run / "report.json").read_text())["stages"]
    except OSError, ValueError, KeyError:
        return False


STAGE_STARTED = {
    "start": lambda run: True,
    "frames": lambda run: (run / "config.yaml").exists(),
    "flow": lambda run: (run / "store" / "flow.partial.npy").exists(),
    "evidence": lambda run: (run / "store" / "evidence.partial.npy").exists(),
    "long tracks": lambda run: (run / "store" / "evidence.npy").exists(),
    "fit": lambda run: any((run / "long_tracks").glob("*.npz")),
    "export": is_fitted,
    "visualize": lambda run: (run / "tracks.npz").exists(),
}
"""Predicates on a run folder that detect the start of each stage, in pipeline order."""


def command(clip, run):
    return [*OMNI, "optimize", str(clip), "-o", str(run), "--config", "cpu", *SETTINGS]


def run_to_completion(clip, run, *options):
    """Run or resume `omni optimize` until it exits."""
    arguments = [*command(clip, run), *options]
    return subprocess.run(arguments, capture_output=True, text=True, timeout=600)


def start(clip, run):
    quiet = subprocess.DEVNULL
    return subprocess.Popen(command(clip, run), stdout=quiet, stderr=subprocess.PIPE, text=True)


def time_stages(clip, run):
    """Run to completion and return the duration of each stage in seconds."""
    process, start_times = start(clip, run), {}
    while process.poll() is None:
        for stage, has_started in STAGE_STARTED.items():
            if stage not in start_times and has_started(run):
                start_times[stage] = time.monotonic()
        time.sleep(0.002)
    assert process.returncode == 0, process.stderr.read()
    times = [*start_times.values(), time.monotonic()]
    return {stage: times[i + 1] - times[i] for i, stage in enumerate(start_times)}


def kill_once(clip, run, stage, delay, signal_number):
    """Send a signal `delay` seconds into a stage; return (was interrupted, stderr)."""
    process = start(clip, run)
    while process.poll() is None and not STAGE_STARTED[stage](run):
        time.sleep(0.002)
    try:
        process.wait(delay)
    except subprocess.TimeoutExpired:
        process.send_signal(signal_number)
    _, output = process.communicate(timeout=120)
    return process.returncode != 0, output


def run_trial(clip, run, stage, seconds, signal_number, rng):
    """Kill a fresh run during `stage`, resume it, and return a record of the outcome."""
    while True:
        delay = rng.uniform(0, 0.95 * seconds)
        killed, output = kill_once(clip, run, stage, delay, signal_number)
        if killed:
            break
        subprocess.run(["rm", "-r", str(run)], check=True)
        seconds *= 0.7  # the machine is faster than when it was measured
    reached = [name for name, has_started in STAGE_STARTED.items() if has_started(run)][-1]
    result = run_to_completion(clip, run)
    return {
        "stage": stage,
        "reached": reached,
        "signal": signal.Signals(signal_number).name,
        "delay": round(delay, 3),
        "output": output.strip().splitlines()[-1:] or [""],
        "code": result.returncode,
        "error": result.stderr[-500:] if result.returncode else "",
        "left": sorted(p.name for p in run.rglob("*") if ".tmp" in p.name or "partial" in p.name),
    }


def same_file(path, other):
    return path.is_file() and path.read_bytes() == other.read_bytes()


def run_trials(folder, kills, seed=0, stages=tuple(STAGE_STARTED)):
    """Run `kills` trials and yield their records, including the comparison with a reference run."""
    rng = random.Random(seed)
    clip = write_clip(folder / "frames")
    seconds = time_stages(clip, folder / "reference")
    for index in range(kills):
        stage = stages[index % len(stages)]
        signal_number = (
            signal.SIGKILL if index // len(stages) % 2 == 0 else signal.Signals[rng.choice(SIGNALS)]
        )
        run = folder / f"run{index}"
        record = run_trial(clip, run, stage, seconds[stage], signal_number, rng)
        record["differ"] = [
            name for name in RESULTS if not same_file(run / name, folder / "reference" / name)
        ]
        record["same"] = not (record["code"] or record["differ"] or record["left"])
        yield record


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--kills", type=int, default=30)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--out", type=Path, help="output JSON file")
    options = parser.parse_args()
    records = []
    with tempfile.TemporaryDirectory() as folder:
        for record in run_trials(Path(folder), options.kills, options.seed):
            records.append(record)
            result = "same bytes" if record["same"] else "DIFFERS"
            where = f"{record['delay']:6.2f} s into {record['stage']:9}"
            problems = [record[name] for name in ("error", "differ", "left") if record[name]]
            print(f"{len(records):3} {record['signal']:8} {where} {result}", *problems)
            sys.stdout.flush()
    same = sum(record["same"] for record in records)
    print(f"{same} of {len(records)} runs resumed to identical outputs")
    if options.out:
        options.out.write_text(json.dumps(records, indent=1))
    sys.exit(same != len(records))


if __name__ == "__main__":
    main()
