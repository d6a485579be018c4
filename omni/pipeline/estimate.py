"""The cost model: the time, peak memory and disk space of a run, from its settings and its size.

The times are those of a reference core, with which a short probe compares this machine. The
progress display then corrects them by the measured rate.
"""

import logging
import math
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

import numpy as np
import torch

from omni.config import Config, FlowConfig
from omni.field.training.sampling import count_rays
from omni.geometry.coords import processing_size
from omni.geometry.region import Region
from omni.preprocess.flow.pairs import schedule_pairs
from omni.preprocess.flow.provider import FLOW_BYTES_PER_PIXEL
from omni.preprocess.flow.raft import choose_input_size
from omni.preprocess.flow.registry import wants_raft
from omni.preprocess.objects.cutouts import choose_cutout_side
from omni.runtime.device import choose_device
from omni.runtime.files import format_bytes
from omni.runtime.memory import available_memory
from omni.runtime.progress import Phase, format_duration, show_run_progress
from omni.runtime.threads import count_threads, torch_threads
from omni.storage.codec import PairMaps
from omni.storage.report import read_report, record_estimate
from omni.tracking.grid import choose_grid_stride

__all__ = ["PROCESS_BYTES", "Work", "estimate_run", "estimate_window_memory", "show_estimate"]

log = logging.getLogger(__name__)

Work = Literal["flow", "preliminary", "objects", "chains", "fit", "export", "previews"]
"""A part of a run. `flow` includes the frames and the descriptors, and `fit` the long tracks."""

SECONDS = {
    "decoding": 0.018,  # per megapixel of the source
    "encoding": 0.2,  # per megapixel of the source, with drawing
    "dis": 3.9,  # per megapixel of a pair
    "search": 0.5,  # per megapixel of a pair
    "raft": 4.0,  # per megapixel of a pair and update; a third for RAFT-small
    "transfer": 0.6,  # per megapixel of a pair, for the host's part of flow on a GPU
    "evidence": 0.15,  # per megapixel of a pair
    "descriptors": 0.6,  # per described frame
    "objects": 1.7,  # per frame, on a typical video
    "chains": 3e-5,  # per point and frame
    "full": 2.9e-4,  # per point and frame of the full tracker
    "export": 1.2e-4,  # per point and frame, with refinement
    "quality": 0.2,  # per frame
    "initial volume": 4.0,  # per megapixel of a frame
    "window": 17.0,  # to set up, evaluate and save a fit
    "sample": 2.3e-6,  # per sample of a training step
    "weight": 4e-10,  # per sample and weight of the conditioner MLPs
}
"""Time of one unit of each kind of work on one thread. RAFT and the MLPs are rough guesses."""

BYTES = {
    "window": 32,  # memory per pixel of a window's frames: depth maps, sampler and volume
    "objects": 4e8,  # memory of the segmentation
    "position": 110,  # memory per point and frame of the output
    "stored position": 25,  # disk space per point and frame of the output
    "descriptors": 2e5,  # disk space per frame
    "cutouts": 4e5,  # disk space per frame and unit of `objects.cutouts`
    "field": 14,  # disk space per pixel of a window's frames
    "previews": 0.15,  # disk space per pixel of the source
}
"""Memory or disk space of one unit."""

PROCESS_BYTES = 1 << 30
"""Memory of a process with its libraries and one batch of tracks."""

TRACKS_PER_FRAME = 185
"""Number of long tracks that start per frame, unless `sampling.num_tracks` limits them."""

LONG_SHOT_FACTOR = 2.5
"""Relative cost per frame of the long tracks in a shot of several segments. These overlap, inherit
each other's tracks, and are passed through twice."""

CUTOUT_FRACTION = 0.4
"""Fraction of the cutouts that `objects.cutouts` allows which a typical video needs."""

SCALING_EXPONENT = 0.8
"""Work is faster on several cores by their number to this power."""

GPU_SPEEDUP = 60.0
"""Assumed speed of networks on a GPU relative to one thread. It has not been measured."""

PROBE_SECONDS = 0.00053
"""Time of one round of `_measure_slowness` on the reference core, a 2 GHz Xeon."""

PROBE_FRACTION, MAX_PROBE_SECONDS = 0.005, 2.0
"""Fraction of a run's time that the probe takes, and its limit. A longer probe is more reliable,
because a virtual core can run at half its speed for a second."""


@dataclass(frozen=True)
class _Rates:
    """Wall-clock time per second of `SECONDS` on one core, on all `cores`, and on the device."""

    core: float
    cores: int
    on_gpu: bool

    @property
    def host(self) -> float:
        return self.core / self.cores**SCALING_EXPONENT

    @property
    def device(self) -> float:
        return 1 / GPU_SPEEDUP if self.on_gpu else self.host


@dataclass(frozen=True)
class Estimate:
    """The resources that a run, or a part of it, needs.

    Attributes:
        phases: Wall-clock time of the steps, in the order of execution.
        disk: Disk space in bytes.
        memory: Peak memory of the host in bytes; for a part, what it adds to `PROCESS_BYTES`.
    """

    phases: Sequence[Phase]
    disk: float = 0
    memory: float = 0

    @property
    def seconds(self) -> float:
        """Total wall-clock time."""
        return sum(sum(phase.values()) for phase in self.phases)


@contextmanager
def show_estimate(
    folder: Path,
    config: Config,
    num_frames: int,
    region: Region,
    work: Sequence[Work],
    num_queries: int | None = None,
) -> Iterator[None]:
    """Log the estimate, add it to the report of the run `folder`, and show the time left.

    The progress bars that open within the block correct the time. Steps that turn out to be
    finished, and thus open no bar, are dropped from it. See `estimate_run` for the arguments.

    Raises:
        OmniError: The report cannot be written.
    """
    nominal = estimate_run(config, num_frames, region, work, num_queries).seconds
    slowness = _measure_slowness(min(PROBE_FRACTION * nominal, MAX_PROBE_SECONDS))
    estimate = estimate_run(config, num_frames, region, work, num_queries, slowness)
    log.info(
        "rough estimate for %d frames at %dx%d on this machine: %s, %s of memory, %s on disk%s",
        *(num_frames, *region.size[::-1], format_duration(estimate.seconds)),
        *(format_bytes(estimate.memory), format_bytes(estimate.disk)),
        " (less if earlier results are reused)" if read_report(folder) else "",
    )
    steps = {title: round(s, 1) for phase in estimate.phases for title, s in phase.items() if s}
    record = {
        "seconds": round(estimate.seconds, 1),
        "peak_memory_mb": round(estimate.memory / 2**20),
        "disk_mb": round(estimate.disk / 2**20),
        "slowness": round(slowness, 2),
        "steps": steps,
    }
    record_estimate(folder, record)
    with show_run_progress(estimate.phases):
        yield


def estimate_run(
    config: Config,
    num_frames: int,
    region: Region,
    work: Sequence[Work],
    num_queries: int | None = None,
    slowness: float = 1.0,
) -> Estimate:
    """Estimate the cost of some parts of a run from scratch, for a video without cuts.

    Args:
        config: Settings of the run, including its device and threads.
        num_frames: Number of frames.
        region: Sizes of the source and of the processed frames.
        work: Parts to include, in the order of execution.
        num_queries: Number of points to track. Defaults to that of the grid.
        slowness: Time of a core relative to the reference core.
    """
    kind = choose_device("auto").type if config.device == "auto" else config.device
    rates = _Rates(slowness, config.threads or count_threads(), kind != "cpu")
    host, device = rates.host, rates.device

    if num_queries is None:
        stride = choose_grid_stride(config.output, region.extent, num_frames)
        num_queries = math.prod(region.extent) // stride**2
    positions = num_frames * num_queries
    tracks_disk = BYTES["stored position"] * positions
    source_pixels = num_frames * math.prod(region.video)
    encoding = SECONDS["encoding"] * source_pixels / 1e6 * host
    chaining = {"chaining flow": SECONDS["full"] * positions * host}
    export = {"export": SECONDS["export"] * positions * device}
    quality = {"quality": SECONDS["quality"] * num_frames * rates.core}

    parts = {
        "flow": _estimate_flow(config, num_frames, region, rates),
        "preliminary": Estimate([{"preliminary tracks": SECONDS["chains"] * positions * host}]),
        "objects": _estimate_objects(config, num_frames, region.size, rates),
        "chains": Estimate([chaining, quality], tracks_disk),
        "fit": _estimate_fit(config, num_frames, region.size, rates),
        "export": Estimate([export, quality], tracks_disk),
        "previews": Estimate(
            [{"plate.mp4": encoding / 2, "overlay.mp4": encoding}],
            BYTES["previews"] * source_pixels,
        ),
    }
    chosen = [parts[name] for name in work]
    # The parts' memory adds up, because a process keeps much of what it has freed.
    return Estimate(
        [phase for part in chosen for phase in part.phases],
        sum(part.disk for part in chosen),
        PROCESS_BYTES + sum(part.memory for part in chosen) + BYTES["position"] * positions,
    )


def estimate_window_memory(config: Config, num_frames: int, size: tuple[int, int]) -> int:
    """Estimate the peak bytes of a process that tracks and fits `num_frames` of `size` (h, w)."""
    model = config.model
    pairs = schedule_pairs(num_frames, config.flow.pairs, config.flow.max_gap)
    flow_bytes = 10 * PairMaps.layout(pairs, size)[-1]
    samples = 2 * model.samples * sum(count_rays(config.sampling, size))
    width = model.hidden * (model.layers + 1) if model.conditioner == "mlp" else 8
    frame_bytes = BYTES["window"] * math.prod(size) + 8 * samples * model.couplings * width
    return round(PROCESS_BYTES + flow_bytes + num_frames * frame_bytes)


def _measure_slowness(seconds: float) -> float:
    """Time one core relative to the reference core, on which the probe would take `seconds`."""
    values, rounds = np.random.default_rng(0).random((160, 160), np.float32), []
    matrix, index = torch.from_numpy(values), (values * (values.size - 1)).astype(int)
    with torch_threads(1):
        # A round is much shorter than a time slice, so that the fastest one is undisturbed.
        for _ in range(max(10, round(seconds / PROBE_SECONDS))):
            start = time.perf_counter()
            matrix.mm(matrix)
            np.hypot(values.take(index), values.cumsum(1))
            rounds.append(time.perf_counter() - start)
    return min(rounds) / PROBE_SECONDS


def _estimate_pair(flow: FlowConfig, pixels: int, extent: tuple[int, int], rates: _Rates) -> float:
    """Estimate the seconds of one flow of `pixels` in a video of `extent`. Plugins count as DIS."""
    seconds = SECONDS["search" if flow.provider == "search" else "dis"] * pixels / 1e6
    if not wants_raft(flow, rates.on_gpu):
        return seconds * rates.host
    updates = flow.updates / 3 if flow.raft == "small" else flow.updates
    input_pixels = math.prod(choose_input_size(extent, flow.raft_resolution))
    seconds += SECONDS["raft"] * updates * input_pixels / 1e6
    return seconds * rates.device + rates.on_gpu * SECONDS["transfer"] * pixels / 1e6 * rates.host


def _estimate_flow(config: Config, num_frames: int, region: Region, rates: _Rates) -> Estimate:
    """Estimate the preprocessing of the whole frames."""
    flow, pixels = config.flow, math.prod(region.size)
    pairs = schedule_pairs(num_frames, flow.pairs, flow.max_gap)
    flow_size = processing_size(region.extent, flow.resolution or config.data.resolution)
    flow_pixels = max(pixels, math.prod(flow_size))
    per_pair = _estimate_pair(flow, flow_pixels, region.extent, rates)
    described = 0 if config.descriptors.provider == "none" else num_frames
    checking = SECONDS["evidence"] * len(pairs) * pixels / 1e6 * rates.device
    decoding = 2 * SECONDS["decoding"] * num_frames * math.prod(region.video) / 1e6
    describing = SECONDS["descriptors"] * described / config.descriptors.stride
    phases = [
        {"frames": decoding * rates.core},
        {"descriptors": describing * rates.device},
        {"flow": per_pair * len(pairs)},
        {"evidence": checking},
        {"chained": checking if flow.chain else 0},
    ]
    # Each flow vector takes four bytes, and its consistency one.
    flow_disk = (9 if flow.chain else 5) * PairMaps.layout(pairs, region.size)[-1]
    disk = 3 * pixels * num_frames + flow_disk + BYTES["descriptors"] * described
    return Estimate(
        phases, disk, FLOW_BYTES_PER_PIXEL * flow_pixels * (flow.workers or rates.cores)
    )


def _estimate_objects(
    config: Config, num_frames: int, size: tuple[int, int], rates: _Rates
) -> Estimate:
    """Estimate the segmentation and the cutouts of a video with a typical number of objects."""
    if config.objects.provider == "none":
        return Estimate([])
    cutouts, side = num_frames * config.objects.cutouts, choose_cutout_side(size)
    pairs = schedule_pairs(num_frames, config.flow.pairs, config.flow.max_gap)
    per_cutout = len(pairs) * _estimate_pair(config.flow, side**2, (side, side), rates)
    phases = [
        {"objects": SECONDS["objects"] * num_frames * rates.device},
        {"cutout flow": CUTOUT_FRACTION * config.objects.cutouts * per_cutout},
    ]
    disk = num_frames * math.prod(size) + BYTES["cutouts"] * cutouts
    return Estimate(phases, disk, BYTES["objects"])


def _estimate_fit(
    config: Config, num_frames: int, size: tuple[int, int], rates: _Rates
) -> Estimate:
    """Estimate the long tracks and the fit, if no pan shortens a window."""
    model, optim = config.model, config.optim
    length, windows = min(num_frames, model.window), math.ceil(num_frames / model.window)
    memory = estimate_window_memory(config, length, size)
    jobs = 1 if rates.on_gpu else max(1, min(windows, rates.cores, available_memory() // memory))
    host, training = rates.host, replace(rates, cores=jobs).device

    per_sample = SECONDS["sample"]
    if model.conditioner == "mlp":
        per_sample += SECONDS["weight"] * model.couplings * model.layers * model.hidden**2
    per_sample *= num_frames * training
    track_rays, flow_rays, color_rays = count_rays(config.sampling, size)
    samples = model.samples * (2 * (track_rays + flow_rays) + color_rays)
    warm_samples = 8 * track_rays  # with the pseudo-depth
    tracks = min(config.sampling.num_tracks, TRACKS_PER_FRAME * length)
    per_track = SECONDS[config.sampling.tracker] * num_frames * host
    if num_frames > config.sampling.segment:
        per_track *= LONG_SHOT_FACTOR
    pixels = num_frames * math.prod(size)
    phases = [
        {"long tracks": per_track * tracks},
        {
            "warm start": per_sample * optim.warm_start_steps * warm_samples,
            "initial volume": SECONDS["initial volume"] * pixels / 1e6 * host,
            "fit": per_sample * optim.steps * samples + SECONDS["window"] * windows * host,
        },
    ]
    return Estimate(phases, BYTES["field"] * pixels, jobs * memory - PROCESS_BYTES)
