"""Estimate the time and disk space of a neural fit by timing the model on the actual device."""

import time
from dataclasses import dataclass

import torch

from omni.config import Config
from omni.field.model.neural import NeuralField
from omni.field.objective import ACCELERATION_RAY_FRACTION
from omni.runtime.threads import torch_threads

__all__ = ["FitCost", "estimate_fit_cost"]

PROBE_SAMPLES = {"cpu": 2048, "cuda": 16384}
"""Maximum ray samples in the timed batch by device type. Larger batches are extrapolated."""

STEP_OVERHEAD = 1.3
"""Time of a step relative to its network passes: sampling, losses, Adam and summaries."""


@dataclass(frozen=True)
class FitCost:
    """Approximate cost of a fit.

    Attributes:
        seconds: Duration of all optimization steps.
        ray_seconds: Time to map one ray to another frame at inference.
        checkpoint_bytes: Size of the checkpoint.
    """

    seconds: float
    ray_seconds: float
    checkpoint_bytes: int


def estimate_fit_cost(config: Config, num_frames: int, device: torch.device) -> FitCost:
    """Time forward and backward passes of an untrained field and extrapolate to the whole fit."""
    rays = config.sampling.pairs * config.sampling.points
    probe_rays = max(1, min(rays, PROBE_SAMPLES[device.type] // config.render.samples))
    field = NeuralField(2, config.model, config.render, device).to(device)
    xy, times = torch.rand(1, probe_rays, 2, device=device), torch.zeros(1, device=device)
    durations = []
    with torch_threads(config.threads or 1), torch.enable_grad():
        for _ in range(3):
            start = time.perf_counter()
            cast = field.cast(times, xy)
            loss = field.map_rays(cast, times + 1)[0].mean() + cast.composite_color().mean()
            loss.backward()
            loss.item()  # waits for the device
            durations.append(time.perf_counter() - start)
    ray_seconds = min(durations) / probe_rays
    passes = STEP_OVERHEAD + bool(config.loss.acceleration.weight) * ACCELERATION_RAY_FRACTION

    with torch.device("meta"):
        parameters = list(NeuralField(num_frames, config.model, config.render).parameters())
    # Parameters have two Adam moments, and the last good state is saved as well.
    size = 6 * sum(p.nbytes for p in parameters)
    # The backward pass takes about twice as long as the forward pass.
    return FitCost(config.optim.steps * rays * passes * ray_seconds, ray_seconds / 3, size)
