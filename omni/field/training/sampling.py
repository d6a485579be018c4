"""Draw training rays from every frame: on long tracks, on stored flow, and on pixels.

Each kind of ray has its own `HardMiner`. Flows are memory-mapped on a CPU, and copied to the GPU if
they fit. Sampling runs on the model's device without synchronizing with the host.

Shapes: T frames, N correspondences and P pixels per frame. Row t of a batch holds rays of
frame t. Positions are in processing pixels.
"""

import logging
import math
import zlib
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from omni.config import Config, SamplingConfig
from omni.correspondences.long_tracks import LongTracks
from omni.field.training.mining import HardMiner
from omni.geometry.coords import REFERENCE_SIDE_PX
from omni.runtime.device import free_device_memory
from omni.storage.codec import FLOW_SCALE, NO_FLOW, unpack_consistency
from omni.storage.store import Store

__all__ = [
    "Correspondences",
    "RayBatch",
    "RayCounts",
    "RaySampler",
    "Residuals",
    "Sampler",
    "TrackSampler",
    "count_rays",
]

log = logging.getLogger(__name__)

MIN_RAY_FACTOR = 0.25
"""Lower bound on the factor by which small frames reduce the number of rays."""

FLOW_TILE_PX = 8
"""Side of the tiles in which flow errors are averaged for hard mining."""

COLOR_TILE_PX = 4
"""Side of the tiles in which color errors are averaged for hard mining."""

HARDEST_ERROR_PX = 3.0
"""Position error above which an example is not mined more often, at a 256 px short side."""

HARDEST_COLOR_ERROR = 0.1
"""Color error above which an example is not mined more often, for colors in [0, 1]."""

TARGETS_PER_TRACK = 64
"""Number of target frames that are drawn in advance for each track."""

MAX_OCCLUDED_GAP_FRAMES = 2
"""Longest gap at which plausible flow of occluded points is used, as in OmniMotion."""

OCCLUDED_FLOW_WEIGHT = 0.5
"""Lower bound on the loss weight of plausible flow of occluded points."""

CHAINED_FLOW_WEIGHT = 0.5
"""Lower bound on the loss weight where `Store.chained` has a reliable flow."""

RESEED_STRIDE = 1000003
"""Difference between the seeds of consecutive attempts at a fit."""

GENERATOR_STATE_BYTES = 16, 44, torch.Generator().get_state().numel()
"""Sizes of the random generator state on CUDA, on MPS and on a CPU."""


class Correspondences(NamedTuple):
    """Measured motion of N points of every frame.

    Attributes:
        example: (T, N) track or tile that each correspondence was drawn from.
        xy: (T, N, 2) source positions.
        target: (T, N) target frames.
        target_xy: (T, N, 2) target positions.
        weight: (T, N) weights in the flow loss; 0 if the measurement is unreliable.
    """

    example: Tensor
    xy: Tensor
    target: Tensor
    target_xy: Tensor
    weight: Tensor


@dataclass
class RayBatch:
    """The rays of one step: N correspondences (tracks first, then flow), followed by P pixels.

    Attributes:
        index: (T, N + P) track or tile that each ray was drawn from.
        xy: (T, N + P, 2) positions of the rays.
        jitter: (T, N + P) depth offsets of the samples of each ray, in [-0.5, 0.5].
        target: (T, N) target frames of the correspondences.
        target_xy: (T, N, 2) measured target positions of the correspondences.
        weight: (T, N) weights of the correspondences in the flow loss.
        depth: (T, P) pseudo-depth of the pixels.
        color: (T, P, 3) colors of the pixels in [0, 1].
        probe: (T, N) random frames in which the acceleration is measured.
    """

    index: Tensor
    xy: Tensor
    jitter: Tensor
    target: Tensor
    target_xy: Tensor
    weight: Tensor
    depth: Tensor
    color: Tensor
    probe: Tensor


class Residuals(NamedTuple):
    """Errors of a batch, for hard mining.

    Attributes:
        position: (T, N) errors of the correspondences, in pixels at a 256 px short side.
        color: (T, P) errors of the colors.
    """

    position: Tensor
    color: Tensor


class RayCounts(NamedTuple):
    """Number of rays per frame on long tracks, on stored flow, and on the colors of pixels."""

    tracks: int
    flow: int
    color: int


def count_rays(sampling: SamplingConfig, size: tuple[int, int]) -> RayCounts:
    """Scale the configured numbers of rays per frame to frames of `size` (h, w).

    >>> count_rays(SamplingConfig(track_rays=100, flow_rays=10, color_rays=1000), (512, 900))
    RayCounts(tracks=400, flow=40, color=4000)
    """
    factor = max((min(size) / REFERENCE_SIDE_PX) ** 2, MIN_RAY_FACTOR)
    return RayCounts(
        tracks=math.ceil(factor * sampling.track_rays),
        flow=math.ceil(factor * sampling.flow_rays),
        color=math.ceil(factor * sampling.color_rays),
    )


class TrackSampler:
    """Sampler of correspondences from long tracks.

    Half of the targets are the frame in which the track is most certain, usually its query frame.
    The other half are spread over the frames in proportion to the weights of the track.

    Args:
        tracks: At least one track.
        size: Processing size (h, w).
        mining: Fraction of hard examples.
        generator: Random generator, on the device of the batches.
    """

    def __init__(
        self, tracks: LongTracks, size: tuple[int, int], mining: float, generator: torch.Generator
    ):
        weight = tracks.compute_weights(size)
        device = generator.device
        self._generator = generator

        num_spread = TARGETS_PER_TRACK // 2
        quantiles = (torch.arange(num_spread) + 0.5) / num_spread
        cumulative = (weight + 1e-9).cumsum(1)
        spread = torch.searchsorted(cumulative, quantiles * cumulative[:, -1:])
        best = weight.argmax(1, keepdim=True).expand_as(spread)
        self._targets = torch.cat([spread, best], 1).to(device)

        self._xy = tracks.xy.flatten(0, 1).to(device)
        self._weight = weight.contiguous().to(device)
        self.miner = HardMiner(self._weight.T.contiguous(), mining)

    def draw(self, count: int, max_gap: int | None = None) -> Correspondences:
        """Draw `count` correspondences per frame, over at most `max_gap` frames if it is given."""
        track = self.miner.draw(count, self._generator)
        num_frames = self._weight.shape[1]
        source = torch.arange(num_frames, device=track.device)[:, None]

        choice = torch.randint(
            TARGETS_PER_TRACK, track.shape, generator=self._generator, device=track.device
        )
        target = self._targets.take(track * TARGETS_PER_TRACK + choice)
        if max_gap is not None:
            nearby = source + (target - source).sign() * (1 + choice % max_gap)
            target = torch.where((target - source).abs() > max_gap, nearby, target)

        source_index = track * num_frames + source
        target_index = track * num_frames + target
        has_source = self._weight.take(source_index) > 0
        weight = self._weight.take(target_index) * has_source * (target != source)
        xy = _gather(self._xy, source_index)
        target_xy = _gather(self._xy, target_index)
        return Correspondences(track, xy, target, target_xy, weight)


class Sampler(ABC):
    """The source of the batches of a `TrainingLoop`, whose state can be saved.

    Args:
        counts: Number of rays per frame of each kind in a full batch.
        seed: Seed of the random generator.
        device: Device of the batches.

    Attributes:
        halvings: Number of times that the batch was halved after running out of memory.
        miners: Hard mining statistics by name.
    """

    def __init__(self, counts: Sequence[int], seed: int, device: torch.device):
        self._counts = counts
        self._seed = seed
        self.halvings = 0
        self.generator = torch.Generator(device).manual_seed(seed)
        self.miners: dict[str, HardMiner] = {}

    @property
    def counts(self) -> list[int]:
        """Current number of rays per frame of each kind."""
        return [max(1, count >> self.halvings) for count in self._counts]

    @abstractmethod
    def draw(self, fraction: float = 1.0) -> Any:
        """Draw a batch, which is a dataclass of tensors, at a fraction of the training steps."""

    @abstractmethod
    def record_residuals(self, batch: Any, residuals: Any) -> None:
        """Update the hard mining statistics with the errors of a batch."""

    def reseed(self, attempt: int) -> None:
        """Continue with the random sequence of a later attempt."""
        self.generator.manual_seed(self._seed + RESEED_STRIDE * attempt)

    def state_dict(self) -> dict[str, Tensor]:
        """Return the hard mining statistics and the state of the random generator."""
        errors = {name: miner.error for name, miner in self.miners.items()}
        return errors | {"generator": self.generator.get_state()}

    def load_state_dict(self, state: dict[str, Tensor]) -> None:
        """Restore the output of `state_dict`.

        A generator state from another type of device is only used as a seed, so later batches
        differ from the batches of an uninterrupted fit.

        Raises:
            ValueError: The state is invalid or belongs to another video.
            RuntimeError: PyTorch rejects the generator state.
        """
        for name, miner in self.miners.items():
            miner.restore(state[name])

        saved = state["generator"]
        if saved.shape == self.generator.get_state().shape:
            self.generator.set_state(saved)
        elif saved.dtype == torch.uint8 and saved.numel() in GENERATOR_STATE_BYTES:
            self.generator.manual_seed(zlib.crc32(bytes(saved.tolist())))
        else:
            raise ValueError("invalid random generator state")

    def _draw_uniform(self, *shape: int) -> Tensor:
        return torch.rand(shape, generator=self.generator, device=self.generator.device)


class RaySampler(Sampler):
    """Sampler of rays on tracks, on flow and on pixels, for rendering.

    Args:
        store: Preprocessed video.
        config: Settings of the run.
        tracks: Training tracks.
        device: Device of the batches.
        depth_maps: (T, h, w) uint8 pseudo-depth of the pixels on that device, or None if a saved
            state will provide it.
    """

    def __init__(
        self,
        store: Store,
        config: Config,
        tracks: LongTracks,
        device: torch.device,
        depth_maps: Tensor | None = None,
    ):
        super().__init__(count_rays(config.sampling, store.size), config.seed, device)
        self.config = config
        self._size = store.size
        mining = config.sampling.mining
        self._tracks = TrackSampler(tracks, store.size, mining, self.generator)
        if depth_maps is None:
            depth_maps = torch.zeros(store.frames.shape[:3], dtype=torch.uint8, device=device)
        self.depth_maps = depth_maps

        # `record_residuals` relies on the miners having the order of the rays in a batch.
        self.miners["tracks"] = self._tracks.miner
        for name, tile_px in (("flow", FLOW_TILE_PX), ("color", COLOR_TILE_PX)):
            num_tiles = math.prod(math.ceil(side / tile_px) for side in store.size)
            prior = torch.ones(store.num_frames, num_tiles, device=device)
            self.miners[name] = HardMiner(prior, mining)

        # Frames have priority on the GPU, because they are read the most.
        arrays = [store.frames.reshape(-1, 3), store.consistency.values, store.flow.values]
        if store.chained is not None:
            arrays.append(store.chained.values)
        self._frames, self._consistency, self._flow, *chained = _move_to_device(arrays, device)
        self._chained = chained[0] if chained else None

        self._pairs = torch.from_numpy(store.pairs).to(device)
        self._spacing = torch.from_numpy(store.flow.spacing).to(device)
        self._starts = torch.tensor(store.flow.starts, device=device)
        self._source = torch.arange(store.num_frames, device=device)[:, None]

        # Distant pairs are fewer in a sparse set, but would dominate an exhaustive one.
        pair_source, pair_target = self._pairs.unbind(1)
        gaps = (pair_target - pair_source).abs()
        self._cumulative_pair_weights = ((pair_source == self._source) / gaps.sqrt()).cumsum(1)

    def draw(self, fraction: float = 1.0) -> RayBatch:
        """Draw a training batch, in the same way throughout the fit."""
        num_tracks, num_flows, num_pixels = self.counts
        on_tracks = self._tracks.draw(num_tracks)
        on_flow = self._draw_flow(num_flows)
        joined = [torch.cat(parts, 1) for parts in zip(on_tracks, on_flow, strict=True)]
        matches = Correspondences(*joined)

        height, width = self._size
        tile, x, y = self._draw_pixels("color", COLOR_TILE_PX, num_pixels)
        pixel = (self._source * height + y) * width + x

        index = torch.cat([matches.example, tile], 1)
        num_frames = len(index)
        return RayBatch(
            index=index,
            xy=torch.cat([matches.xy, torch.stack([x, y], -1) + 0.5], 1),
            jitter=self._draw_uniform(*index.shape) - 0.5,
            target=matches.target,
            target_xy=matches.target_xy,
            weight=matches.weight,
            depth=self.depth_maps.take(pixel).float(),
            color=_gather(self._frames, pixel) / 255,
            probe=(self._draw_uniform(*matches.target.shape) * num_frames).long(),
        )

    def record_residuals(self, batch: RayBatch, residuals: Residuals) -> None:
        """Update the hard mining statistics with the errors of a batch."""
        position_error = residuals.position / HARDEST_ERROR_PX
        color_error = residuals.color / HARDEST_COLOR_ERROR
        errors = torch.cat([position_error, color_error], 1)
        is_measured = torch.cat([batch.weight, torch.ones_like(color_error)], 1) > 0

        for miner, index, error, valid in zip(
            self.miners.values(),
            batch.index.split(self.counts, 1),
            errors.split(self.counts, 1),
            is_measured.split(self.counts, 1),
            strict=True,
        ):
            miner.record(index, error, valid)

    def state_dict(self) -> dict[str, Tensor]:
        """Return the state of the `Sampler`, and the pseudo-depths."""
        return super().state_dict() | {"depth_maps": self.depth_maps}

    def load_state_dict(self, state: dict[str, Tensor]) -> None:
        """Restore the output of `state_dict`; see `Sampler.load_state_dict`."""
        super().load_state_dict(state)
        depth = state["depth_maps"]
        if depth.shape != self.depth_maps.shape or depth.dtype != torch.uint8:
            raise ValueError("the pseudo-depths do not match the frames")
        self.depth_maps.copy_(depth)

    def _draw_pixels(self, miner: str, tile_px: int, count: int) -> tuple[Tensor, Tensor, Tensor]:
        """Draw tiles (T, count), and return them with the column and the row of a pixel in each."""
        tile = self.miners[miner].draw(count, self.generator)
        height, width = self._size
        columns = math.ceil(width / tile_px)
        dx, dy = self._draw_uniform(2, *tile.shape)
        x = ((tile % columns + dx) * tile_px).long().clamp(max=width - 1)
        y = ((tile // columns + dy) * tile_px).long().clamp(max=height - 1)
        return tile, x, y

    def _draw_flow(self, count: int) -> Correspondences:
        """Draw pixels, each with one of the stored flows that leave its frame."""
        tile, x, y = self._draw_pixels("flow", FLOW_TILE_PX, count)
        cumulative = self._cumulative_pair_weights
        quantile = self._draw_uniform(*tile.shape) * cumulative[:, -1:]
        pair = torch.searchsorted(cumulative, quantile, right=True)
        pair = pair.clamp(max=len(self._pairs) - 1)
        source, target = self._pairs[pair].unbind(-1)

        # The flow of a pair is stored only at every `spacing`-th pixel.
        _, width = self._size
        spacing = self._spacing[pair]
        columns = (width - 1) // spacing + 1
        column, row = x // spacing, y // spacing
        index = self._starts[pair] + row * columns + column
        xy = torch.stack([column, row], -1) * spacing[..., None] + 0.5

        flow, weight = self._read_flow(index, gap=(target - source).abs())
        weight = weight * (source == self._source)  # a frame may have no flow
        return Correspondences(tile, xy, target, xy + flow, weight)

    def _read_flow(self, index: Tensor, gap: Tensor) -> tuple[Tensor, Tensor]:
        """Return stored flow vectors (T, N, 2) in pixels, and their loss weights (T, N).

        Args:
            index: (T, N) rows of the flow array.
            gap: (T, N) number of frames that each vector spans.
        """
        encoded = _gather(self._flow, index)
        check = unpack_consistency(_gather(self._consistency, index))
        weight = (1 - check.error / self.config.flow.cycle_threshold).clamp(min=0)
        is_newly_occluded = check.occluded & (gap <= MAX_OCCLUDED_GAP_FRAMES)
        weight = torch.maximum(weight, OCCLUDED_FLOW_WEIGHT * is_newly_occluded)
        weight = weight * check.valid

        if self._chained is not None:  # a chain replaces the direct flow that was rejected
            chained = _gather(self._chained, index)
            encoded = torch.where(chained == NO_FLOW, encoded, chained)
            weight = torch.maximum(weight, CHAINED_FLOW_WEIGHT * (chained[..., 0] != NO_FLOW))
        return encoded / FLOW_SCALE, weight


def _gather(values: Tensor, index: Tensor) -> Tensor:
    """Select rows of an array on its own device, and move them to the device of `index`."""
    rows = values.index_select(0, index.flatten().to(values.device))
    return rows.to(index.device).view(*index.shape, *values.shape[1:])


def _move_to_device(arrays: Sequence[np.ndarray], device: torch.device) -> list[Tensor]:
    """Copy arrays to the device in order, using at most half of its free memory.

    Arrays that do not fit remain memory-mapped.
    """
    tensors = [torch.from_numpy(array) for array in arrays]
    if device.type == "cpu":
        return tensors

    budget = free_device_memory(device) // 2
    for index, tensor in enumerate(tensors):
        if tensor.nbytes <= budget:
            tensors[index] = tensor.to(device)
            budget -= tensor.nbytes
        else:
            size_gb = tensor.nbytes / 1e9
            log.warning(
                "not enough memory on %s for %.1f GB of training data; reading it from disk",
                device,
                size_gb,
            )
    return tensors
