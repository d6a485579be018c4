"""Estimate the time and disk space of a fit by timing its components on the actual device."""

import math
import time
from dataclasses import dataclass

import torch

from omni.config import Config
from omni.field.initialization.warm_start import RAYS_FACTOR
from omni.field.model.bijection import Bijection
from omni.field.model.volume import HashVolume, VoxelGrid
from omni.field.sampling import count_rays
from omni.field.windows import OVERLAP_FRACTION
from omni.runtime.threads import torch_threads

__all__ = ["FitCost", "estimate_fit_cost"]

PROBE_POINTS = {"cpu": 4096, "cuda": 65536, "mps": 65536}
"""Number of points in the timed batch by device type. Larger batches are extrapolated."""

STEP_OVERHEAD = 1.5
"""Time of a step relative to its passes through the field: sampling, losses and Adam."""

TYPICAL_KNOTS = 14
TYPICAL_VOXELS_PER_PIXEL = 10
"""Size of a field, which is not known before its initialization."""


@dataclass(frozen=True)
class FitCost:
    """Approximate cost of a fit.

    Attributes:
        seconds: Duration of the warm starts and of all rendering steps.
        position_seconds: Time to read one position of a track from the field.
        checkpoint_bytes: Size of the finished fields of all windows.
    """

    seconds: float
    position_seconds: float
    checkpoint_bytes: int


def estimate_fit_cost(
    config: Config, num_frames: int, size: tuple[int, int], device: torch.device
) -> FitCost:
    """Time an untrained field, and extrapolate to `num_frames` frames of processing `size`."""
    model, optim = config.model, config.optim
    track_rays, flow_rays, color_rays = count_rays(config.sampling, size)
    bijection = Bijection(2, TYPICAL_KNOTS, model)
    volume: HashVolume | VoxelGrid
    if model.volume == "hash":
        volume = HashVolume(TYPICAL_KNOTS, model, device)
        volume_bytes = sum(p.nbytes for p in volume.parameters())
    else:
        volume, volume_bytes = VoxelGrid(2, 4), 16 * TYPICAL_VOXELS_PER_PIXEL * math.prod(size)
        volume.layout[:, 1:] = 2
    bijection, volume, durations = bijection.to(device), volume.to(device), []
    points = torch.rand(PROBE_POINTS[device.type], 3, device=device)
    with torch_threads(config.threads or 1), torch.enable_grad():
        for _ in range(3):
            start = time.perf_counter()
            loss = volume(bijection.deform(points, points.new_zeros(1, dtype=torch.long))).sum()
            loss.backward()
            loss.item()  # waits for the device
            durations.append(time.perf_counter() - start)
    point_seconds, matched = min(durations) / len(points), track_rays + flow_rays
    passes = optim.steps * model.samples * (2 * matched + color_rays)
    passes += optim.warm_start_steps * 3 * RAYS_FACTOR * track_rays
    windows = max(
        1, math.ceil((num_frames / model.window - OVERLAP_FRACTION) / (1 - OVERLAP_FRACTION))
    )
    frames = num_frames + (windows - 1) * OVERLAP_FRACTION * model.window
    motion_bytes = float(sum(p.nbytes for p in bijection.parameters()))
    motion_bytes *= frames / 2 if model.conditioner == "grid" else windows
    return FitCost(
        seconds=STEP_OVERHEAD * frames * passes * point_seconds,
        position_seconds=2 * model.samples * point_seconds,
        checkpoint_bytes=round(motion_bytes + windows * volume_bytes),
    )
