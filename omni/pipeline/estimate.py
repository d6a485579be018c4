"""Estimate the time, peak memory and disk space of a run before it starts.

The estimate follows from the settings and from one table of costs, scaled by a short speed test of
the CPU. The progress display corrects it by the speed that it measures.
"""

import math
import timeit
from dataclasses import dataclass, replace

import numpy as np

from omni.config import Config
from omni.correspondences.supervision import (
    FIRST_SET_FRACTION,
    MAX_QUERIES_PER_FRAME,
    QUERY_INTERVAL_FRAMES,
)
from omni.errors import OmniError
from omni.field.progress import read_fit_progress
from omni.field.training.initialization.warm_start import RAYS_FACTOR
from omni.field.training.sampling import count_rays
from omni.field.windows import count_shared_frames
from omni.pipeline.run import Run
from omni.pipeline.state.status import hash_supervision
from omni.preprocess.cost import Workload, format_bytes
from omni.runtime.memory import available_memory
from omni.runtime.progress import Phase, format_duration
from omni.runtime.threads import count_threads
from omni.storage.store import Store
from omni.tracking.grid import choose_grid_stride

__all__ = ["Estimate", "Outputs", "estimate_run"]

SECONDS = {
    "speed test": 1.0e-3,  # result of `_time_cpu` on the machine that all other entries refer to
    "decoding": 0.015,  # per megapixel of the source
    "encoding": 0.05,  # per megapixel of the source, with drawing
    "dis": 1.8,  # per megapixel of a pair
    "search": 0.25,  # per megapixel of a pair
    "raft": 2.0,  # per megapixel of a pair and update; a third for RAFT-small
    "evidence": 0.1,  # per megapixel of a pair
    "descriptors": 0.3,  # per described frame
    "objects": 1.1,  # per frame, on a typical video
    "cutouts": 0.25,  # per frame and unit of `objects.cutouts`, on a typical video
    "chains": 6e-6,  # per point and frame
    "tracker": 1.1e-4,  # per point and frame
    "fitted tracks": 4e-5,  # per point and frame
    "pseudo-depth": 2e-5,  # per long track and frame
    "initial volume": 1.9,  # per megapixel of a frame
    "sample": 1.1e-6,  # per sample of a training step
    "weight": 2e-10,  # per sample and weight of the conditioner MLPs
    "field previews": 2.0,  # per window
}
"""Time of one unit of each kind of work on one thread. RAFT and the MLPs are rough guesses."""

BYTES = {
    "process": 1.3e9,  # memory of the libraries and the networks
    "worker": 6e8,  # memory of a further process that fits windows
    "window": 8e6,  # memory per frame of each window that is being fitted, at 256 x 455
    "position": 110,  # memory per point and frame of the output
    "stored position": 25,  # disk space per point and frame of each file of tracks
    "cutouts": 6e5,  # disk space per frame and unit of `objects.cutouts`
    "field": 8e5,  # disk space per frame of a window, at 256 x 455
    "logs": 4e6,  # disk space per window
    "previews": 1.5e5,  # disk space per megapixel of the source
}
"""Memory and disk space of one unit, besides what preprocessing computes exactly."""

REFERENCE_PIXELS = 256 * 455

SCALING_EXPONENT = 0.8
"""Work is faster on several cores by their number to this power."""

GPU_SPEEDUP = 30.0
"""Assumed speed of networks on a GPU relative to one thread. It has not been measured."""


@dataclass(frozen=True)
class Outputs:
    """The work of a command after preprocessing.

    Attributes:
        previews: Whether preliminary tracks and preview videos are written.
        fit: Whether the field is fitted.
        omitted: Names of further work, whose cost is unknown.
    """

    previews: bool
    fit: bool = False
    omitted: tuple[str, ...] = ()


@dataclass(frozen=True)
class Estimate:
    """The resources that the unfinished part of a run needs.

    Attributes:
        phases: Wall-clock time of the steps, by the titles of their progress bars.
        memory: Peak memory of the host in bytes.
        disk: Additional disk space in bytes.
        caveats: Reasons why the time can be far off.
    """

    phases: list[Phase]
    memory: int
    disk: int
    caveats: list[str]

    @property
    def seconds(self) -> float:
        """Total wall-clock time."""
        return sum(sum(phase.seconds.values()) for phase in self.phases)

    @property
    def fits(self) -> bool:
        """Whether steps of a fit remain."""
        return any("fit" in phase.seconds for phase in self.phases)

    def __str__(self) -> str:
        return (
            f"about {format_duration(self.seconds)}, {format_bytes(self.memory)} of memory, "
            f"{format_bytes(self.disk)} on disk"
        ) + (f" ({'; '.join(self.caveats)})" if self.caveats else "")

    def to_json(self) -> dict[str, object]:
        """Return the entry `estimate` of `report.json`."""
        steps = {name: round(s, 1) for phase in self.phases for name, s in phase.seconds.items()}
        return {
            "seconds": round(self.seconds, 1),
            "peak_memory_mb": round(self.memory / 2**20),
            "disk_mb": round(self.disk / 2**20),
            "steps": steps,
            "caveats": self.caveats,
        }


def estimate_run(
    run: Run,
    work: Workload,
    extent: tuple[int, int],
    outputs: Outputs | None = None,
    queries: np.ndarray | None = None,
) -> Estimate:
    """Estimate the cost of the pending preprocessing and of the outputs after it.

    Args:
        run: Run with the settings and any finished work. Its folder need not exist.
        work: Pending preprocessing.
        extent: (H, W) of the processed region in original pixels.
        outputs: Work after preprocessing, if any.
        queries: (N, 3) points to track. Defaults to the grid.
    """
    config, steps = run.config, _count_fitted_steps(run, work) if outputs and outputs.fit else 0
    if outputs and outputs.fit and steps < math.inf:
        work = replace(work, device=str(run.device))
    slowdown, cores = _time_cpu() / SECONDS["speed test"], config.threads or count_threads()
    on_gpu = work.device != "cpu"
    # Wall-clock time per second of the table
    host, flow = (slowdown / count**SCALING_EXPONENT for count in (cores, work.workers))
    device = 1 / GPU_SPEEDUP if on_gpu else host
    frames, pending = work.num_frames, work.pending
    source_megapixels = frames * math.prod(work.video_size) / 1e6
    decoding = SECONDS["decoding"] * source_megapixels * slowdown
    flow_seconds, is_known = _estimate_flow(work, config, flow, device)
    checking = SECONDS["evidence"] * work.num_pairs * math.prod(work.size) / 1e6 * flow
    describing = SECONDS["descriptors"] * frames / config.descriptors.stride * device
    cutouts = frames * config.objects.cutouts * pending.get("cutouts", 0)
    grid = math.prod(extent) / choose_grid_stride(config.output, extent, frames) ** 2
    positions = frames * (grid if queries is None else len(queries))
    is_slow = outputs and outputs.previews and (work.segments or outputs.fit)
    preliminary = positions if is_slow else 0

    def plan(name: str, seconds: float, calibrated: bool = True) -> Phase:
        return Phase({name: seconds * pending.get(name, 0)}, calibrated=calibrated)

    phases = [
        plan("frames", 2 * decoding),
        plan("descriptors", decoding + describing, not on_gpu),
        plan("flow", flow_seconds, is_known),
        plan("evidence", checking),
        plan("chained", checking),
        Phase({"preliminary tracks": SECONDS["chains"] * preliminary * host}),
        plan("objects", SECONDS["objects"] * frames * device, calibrated=False),
        Phase({"cutout flow": SECONDS["cutouts"] * cutouts * flow}, config.objects.cutouts, False),
    ]
    memory, disk = max(BYTES["process"], work.memory), work.disk + BYTES["cutouts"] * cutouts
    caveats = ["depends on the objects that are found"] * work.segments
    caveats += ["a guess for this flow provider"] * (not is_known)
    caveats += ["a guess for a GPU"] * on_gpu
    if outputs:
        memory += BYTES["position"] * positions
        disk += BYTES["stored position"] * positions
        if not outputs.fit:
            phases.append(Phase({"chaining flow": SECONDS["tracker"] * positions * host}))
        else:
            fit = _estimate_fit(work, config, steps, slowdown, cores)
            phases += [
                *fit.phases,
                Phase({"export": SECONDS["fitted tracks"] * positions * device}),
            ]
            memory, disk = memory + fit.memory, disk + fit.disk
        if outputs.previews:
            video = decoding + SECONDS["encoding"] * source_megapixels * host
            phases.append(Phase({"plate.mp4": video / 2, "overlay.mp4": video}))
            disk += BYTES["previews"] * source_megapixels
        caveats += [f"without {name}" for name in outputs.omitted]
    phases = [replace(p, repeats=max(1, p.repeats)) for p in phases if any(p.seconds.values())]
    return Estimate(phases, round(memory), round(disk), caveats)


def _count_fitted_steps(run: Run, work: Workload) -> float:
    """Count the steps of the fit that stay valid, over all windows; infinite if it is finished."""
    if work.pending or not run.paths.checkpoint.is_file():
        return 0
    try:
        supervision = hash_supervision(run.state.load_matches())
    except OmniError:  # the command may be about to replace the damaged file
        return 0
    step, done = read_fit_progress(run.paths.checkpoint, Store(run.folder), run.config, supervision)
    return math.inf if done else step


def _estimate_flow(
    work: Workload, config: Config, host: float, device: float
) -> tuple[float, bool]:
    """Return the time of all flows, and whether the table was measured for their provider."""
    per_pair = SECONDS["search" if work.provider == "search" else "dis"] * host
    per_pair *= math.prod(work.flow_size) / 1e6
    if "raft" in work.provider:
        if work.device != "cpu":  # the refinement runs there too
            per_pair *= device / host
        side = min(config.flow.raft_resolution, 2 * min(work.video_size))
        megapixels = side**2 * max(work.size) / min(work.size) / 1e6
        updates = config.flow.updates / (3 if "small" in work.provider else 1)
        per_pair += SECONDS["raft"] * megapixels * updates * device
    return work.num_pairs * per_pair, work.provider.partition("-")[0] in ("", "dis", "search")


def _estimate_fit(
    work: Workload, config: Config, fitted_steps: float, slowdown: float, cores: int
) -> Estimate:
    """Estimate the long tracks and the rest of a fit, if no cut or pan shortens a window."""
    model, optim, on_gpu = config.model, config.optim, work.device != "cpu"
    overlap = count_shared_frames(model.window)
    windows = max(1, math.ceil((work.num_frames - overlap) / (model.window - overlap)))
    length = overlap + (work.num_frames - overlap) / windows
    if (left := windows - fitted_steps / optim.steps) <= 0:
        return Estimate([], 0, 0, [])
    count = math.ceil(left)
    area = math.prod(work.size) / REFERENCE_PIXELS
    window_bytes = round(BYTES["worker"] + BYTES["window"] * length * area)
    jobs = count if count < 2 * cores else cores
    parallel = 1 if on_gpu or cores == 1 else max(1, min(jobs, available_memory() // window_bytes))
    host = slowdown / cores**SCALING_EXPONENT * count
    training = 1 / GPU_SPEEDUP if on_gpu else slowdown / min(parallel, cores) ** SCALING_EXPONENT
    sample = SECONDS["sample"]
    if model.conditioner == "mlp":
        sample += SECONDS["weight"] * model.couplings * model.layers * model.hidden**2
    sample *= length * left * training
    track_rays, flow_rays, color_rays = count_rays(config.sampling, work.size)
    rays = 2 * (track_rays + flow_rays) + color_rays
    tracks = min(
        config.sampling.num_tracks,
        (1 + FIRST_SET_FRACTION) * MAX_QUERIES_PER_FRAME * length / QUERY_INTERVAL_FRAMES,
    )
    tracker = SECONDS["tracker" if config.sampling.tracker == "full" else "chains"]
    # The long tracks of all windows are finished before the first step.
    long_tracks = Phase(
        {"long tracks": tracker * tracks * length * host * (not fitted_steps)}, count
    )
    pseudo_depth = SECONDS["pseudo-depth"] * tracks * length * host
    seconds = {
        "warm start": pseudo_depth + sample * optim.warm_start_steps * 3 * RAYS_FACTOR * track_rays,
        "initial volume": SECONDS["initial volume"] * math.prod(work.size) / 1e6 * length * host,
        "fit": sample * optim.steps * model.samples * rays + SECONDS["field previews"] * host,
    }
    disk = count * (BYTES["logs"] + BYTES["field"] * length * area)
    memory = parallel * window_bytes - BYTES["worker"]  # one window is fitted in this process
    phases = [replace(long_tracks, calibrated=not on_gpu), Phase(seconds, count, not on_gpu)]
    return Estimate(phases, round(memory), round(disk), [])


def _time_cpu() -> float:
    """Time many small array operations, which are typical of a run, in seconds."""
    values = np.random.default_rng(0).random(1 << 14, np.float32)
    order = np.argsort(values)

    def work() -> object:
        return np.sqrt(values[order] * values + 1).sum() + sum(range(1000))

    # The best of many trials, because a CPU can be much slower for tens of milliseconds.
    return min(timeit.repeat(work, number=20, repeat=150))
