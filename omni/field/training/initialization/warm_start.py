"""Fit the bijections to the long tracks alone, before there is a volume to render.

Each track is one point at its pseudo-depth, which is refined within its band. A step therefore
costs a fraction of a rendering step, and an empty volume cannot mislead the motion.

Shapes: T frames, M tracks, N correspondences per frame.
"""

from collections.abc import Mapping
from dataclasses import dataclass

import torch
from torch import Tensor, nn

from omni.config import Config
from omni.correspondences.long_tracks import LongTracks
from omni.field.model.bijection import Bijection
from omni.field.training import losses
from omni.field.training.loop import CheckpointFile, TrainingLoop
from omni.field.training.objective import measure_acceleration
from omni.field.training.optimizer import group_couplings, make_adam
from omni.field.training.sampling import HARDEST_ERROR_PX, Sampler, TrackSampler, count_rays
from omni.field.training.update import Update
from omni.geometry.coords import tolerance_scale

__all__ = ["warm_start"]

RAYS_FACTOR = 2
"""Correspondences per step, relative to `sampling.track_rays`."""

DEPTH_RATE_KNOTS = 0.05
"""Learning rate of the pseudo-depths."""

DEPTH_JITTER_KNOTS = 0.3
"""Noise on the pseudo-depths, which makes the motion tolerate errors of the rendered depth."""

INITIAL_SCALE_PX = 20.0
"""Addition to the outlier scale of the flow loss. It shrinks to 0 by the middle step."""

CURRICULUM_FRACTION = 0.4
"""Fraction of the steps over which the longest frame gap grows to the length of the window."""


@dataclass
class _CorrespondenceBatch:
    """The members of `Correspondences`, followed by the random inputs of the loss.

    Attributes:
        jitter: (T, N) offsets of the pseudo-depths, in knots.
        probe: (T, N) frames in which the acceleration is measured.
    """

    track: Tensor
    xy: Tensor
    target: Tensor
    target_xy: Tensor
    weight: Tensor
    jitter: Tensor
    probe: Tensor


class _CurriculumSampler(Sampler):
    """Sampler of correspondences over frame gaps that grow during the training."""

    def __init__(
        self, tracks: LongTracks, size: tuple[int, int], config: Config, device: torch.device
    ):
        count = RAYS_FACTOR * count_rays(config.sampling, size).tracks
        super().__init__([count], config.seed, device)
        self._tracks = TrackSampler(tracks, size, config.sampling.mining, self.generator)
        self._num_frames = tracks.xy.shape[1]
        self.miners["tracks"] = self._tracks.miner

    def draw(self, fraction: float = 1.0) -> _CorrespondenceBatch:
        max_gap = 1 + int(self._num_frames * (fraction / CURRICULUM_FRACTION) ** 2)
        (count,) = self.counts
        matches = self._tracks.draw(count, max_gap)

        depth_noise, time_noise = self._draw_uniform(2, *matches.example.shape)
        jitter = DEPTH_JITTER_KNOTS * (2 * depth_noise - 1)
        probe = (time_noise * self._num_frames).long()
        return _CorrespondenceBatch(*matches, jitter=jitter, probe=probe)

    def record_residuals(self, batch: _CorrespondenceBatch, residuals: Tensor) -> None:
        self._tracks.miner.record(batch.track, residuals / HARDEST_ERROR_PX, batch.weight > 0)


def warm_start(
    bijection: Bijection,
    tracks: LongTracks,
    depth: Tensor,
    size: tuple[int, int],
    config: Config,
    checkpoint: CheckpointFile | None = None,
) -> Tensor:
    """Train a bijection in place, and return the refined pseudo-depths (M,).

    Args:
        bijection: Map whose bands and planes are set.
        tracks: Training tracks.
        depth: (M,) pseudo-depth of the tracks, on the device of the bijection.
        size: Processing size (h, w).
        config: Settings of the run.
        checkpoint: File to resume from and save to; see `TrainingLoop.run` for the errors.
    """
    near, far = bijection.bands.find_limits(depth)
    depth = nn.Parameter(depth.clone())
    num_frames = tracks.xy.shape[1]
    scale = tolerance_scale(size)
    frames = torch.arange(num_frames, device=depth.device)[:, None]

    def compute_loss(
        batch: _CorrespondenceBatch, scalars: Mapping[str, float | Tensor]
    ) -> tuple[Tensor, dict[str, Tensor], Tensor]:
        z = bijection.bands.shift(depth.take(batch.track), batch.jitter)
        canonical = bijection(torch.cat([batch.xy, z[..., None]], -1), frames)
        residual = bijection.inverse(canonical, batch.target)[..., :2] - batch.target_xy
        error = losses.flow(residual / scale, scalars["outlier_scale"])

        total = config.loss.flow.weight * (batch.weight * error).mean()
        acceleration = measure_acceleration(bijection, canonical, batch.probe, scale)
        total = total + config.loss.acceleration.weight * acceleration
        total = total + config.loss.smoothness.weight * bijection.measure_roughness()
        # Summing over frames makes the gradient of each frame independent of their number.
        return num_frames * total, {"total": total}, error.detach()

    def project() -> None:
        bijection.project()
        depth.detach().clamp_(near, far)

    groups = group_couplings(bijection, config.optim.lr_warm_start)
    optimizer = make_adam(groups | {"depth": ([depth], DEPTH_RATE_KNOTS)})
    update = Update(compute_loss, optimizer, project)
    loop = TrainingLoop(
        title="warm start",
        steps=config.optim.warm_start_steps,
        model=nn.ParameterList(update.parameters),
        sampler=_CurriculumSampler(tracks, size, config, depth.device),
        update=update,
        schedule=_schedule_outlier_scale,
        optim=config.optim,
        checkpoint=checkpoint,
    )
    loop.run()
    optimizer.zero_grad()
    return depth.detach()


def _schedule_outlier_scale(fraction: float) -> dict[str, float]:
    """Return the outlier scale of the flow loss at a fraction of the steps."""
    remaining = max(1 - 2 * fraction, 0)
    return {"outlier_scale": losses.OUTLIER_SCALE_PX + INITIAL_SCALE_PX * remaining}
