"""Fit the bijections to the long tracks alone, before there is a volume to render.

Each track is one point at its pseudo-depth, which is refined within its band. A step therefore
costs a fraction of a rendering step, and an empty volume cannot mislead the motion.

Shapes: T frames, M tracks.
"""

import torch
from torch import Tensor, nn

from omni.config import Config
from omni.correspondences.long_tracks import LongTracks
from omni.field.model.bijection import Bijection
from omni.field.training import losses
from omni.field.training.objective import measure_acceleration
from omni.field.training.optimizer import group_couplings, make_adam
from omni.field.training.sampling import HARDEST_ERROR_PX, TrackSampler, count_rays
from omni.field.training.schedules import learning_rate
from omni.geometry.coords import tolerance_scale
from omni.runtime.progress import progress_bar
from omni.runtime.threads import raise_if_canceled

__all__ = ["warm_start"]

RAYS_FACTOR = 2
"""Correspondences per step, relative to `sampling.track_rays`."""

DEPTH_RATE_KNOTS = 0.05
"""Learning rate of the pseudo-depths."""

DEPTH_JITTER_KNOTS = 0.3
"""Noise on the pseudo-depths, which makes the motion tolerate errors of the rendered depth."""

INITIAL_SCALE_PX = 20.0
"""Outlier scale of the flow loss at the first step. It shrinks during the first half."""

CURRICULUM_FRACTION = 0.4
"""Fraction of the steps over which the longest frame gap grows to the length of the window."""


@torch.enable_grad()
def warm_start(
    bijection: Bijection, tracks: LongTracks, depth: Tensor, size: tuple[int, int], config: Config
) -> Tensor:
    """Train a bijection in place, and return the refined pseudo-depths (M,).

    Args:
        bijection: Map whose bands and planes are set.
        tracks: Training tracks.
        depth: (M,) pseudo-depth of the tracks, on the device of the bijection.
        size: Processing size (h, w).
        config: Settings of the run.
    """
    generator = torch.Generator(depth.device).manual_seed(config.seed)
    sampler = TrackSampler(tracks, size, config.sampling.mining, generator)
    near, far = bijection.bands.find_limits(depth)
    depth, steps = nn.Parameter(depth.clone()), config.optim.warm_start_steps
    optimizer = make_adam(
        {
            **group_couplings(bijection, config.optim.lr_warm_start),
            "depth": ([depth], DEPTH_RATE_KNOTS),
        }
    )
    num_frames, scale, weights = tracks.xy.shape[1], tolerance_scale(size), config.loss
    frames = torch.arange(num_frames, device=depth.device)[:, None]
    count = RAYS_FACTOR * count_rays(config.sampling, size)[0]
    with progress_bar("warm start", steps, unit="steps") as bar:
        for step in range(steps):
            raise_if_canceled()
            progress = step / steps
            max_gap = 1 + int(num_frames * (progress / CURRICULUM_FRACTION) ** 2)
            batch = sampler.draw(count, max_gap)
            noise = torch.rand(2, *batch.example.shape, generator=generator, device=depth.device)
            z = bijection.bands.shift(
                depth.take(batch.example), DEPTH_JITTER_KNOTS * (2 * noise[0] - 1)
            )
            canonical = bijection(torch.cat([batch.xy, z[..., None]], -1), frames)
            residual = bijection.inverse(canonical, batch.target)[..., :2] - batch.target_xy
            outlier_scale = losses.OUTLIER_SCALE_PX + INITIAL_SCALE_PX * max(1 - 2 * progress, 0)
            error = losses.flow(residual / scale, outlier_scale)
            probe = (noise[1] * num_frames).long()
            loss = (
                weights.flow.weight * (batch.weight * error).mean()
                + weights.acceleration.weight
                * measure_acceleration(bijection, canonical, probe, scale)
                + weights.smoothness.weight * bijection.measure_roughness()
            )
            optimizer.zero_grad()
            (num_frames * loss).backward()
            for group in optimizer.param_groups:
                group["lr"] = group["base"] * learning_rate(step, steps)
            optimizer.step()
            bijection.project()
            depth.detach().clamp_(near, far)
            sampler.miner.record(batch.example, error.detach() / HARDEST_ERROR_PX, batch.weight > 0)
            bar.update()
    optimizer.zero_grad()
    return depth.detach()
