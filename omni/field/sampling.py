"""Sample training batches of correspondences from stored flows and long tracks.

Flows are memory-mapped on a CPU, and copied to the GPU if they fit. Sampling is vectorized and runs
on the model's device without synchronizing with the host.

Shapes: K frame pairs, N points per pair, M tracks, T frames. Positions are in pixels at the
processing resolution.
"""

import logging
import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from omni.config import SamplingConfig
from omni.core.records import ArrayRecord
from omni.field.schedules import max_frame_gap
from omni.storage.codec import FLOW_SCALE, NO_FLOW, unpack_consistency
from omni.storage.store import Store

__all__ = ["Batch", "CorrespondenceSampler", "LongTracks", "Residuals", "update_moving_average"]

log = logging.getLogger(__name__)

TILE_SIZE_PX = 16
"""Side length of the tiles in which residuals are averaged for hard mining."""

HELD_OUT_BLOCK_PX = 8
"""Side length of held-out blocks. Single pixels would be too close to the training data."""

MAX_RESIDUAL_SIGMAS = 20.0
"""Upper limit of the residuals used for hard mining, in standard deviations."""

CANDIDATES_PER_POINT = 3
"""Oversampling factor, so that enough points remain after unreliable ones are discarded."""

GENERATOR_STATE_BYTES = 16, torch.Generator().get_state().numel()
"""Sizes of the random generator state on a GPU and on a CPU."""


@dataclass
class Batch(ArrayRecord):
    """K frame pairs with N measured correspondences each.

    Attributes:
        source: (K,) source frame indices.
        target: (K,) target frame indices.
        xy: (K, N, 2) source positions.
        target_xy: (K, N, 2) measured target positions.
        sigma: (K, N) standard deviations of the measurements.
        visible: (K, N) 1 if reliable and visible in both frames, else 0.
        occluded: (K, N) 1 if reliable but occluded in the target frame, else 0.
        color: (K, N, 3) source colors in [0, 1].
        weight: (K, N) weights in the flow loss.
    """

    source: Tensor
    target: Tensor
    xy: Tensor
    target_xy: Tensor
    sigma: Tensor
    visible: Tensor
    occluded: Tensor
    color: Tensor
    weight: Tensor


class Residuals(NamedTuple):
    """Errors of a batch, for hard mining.

    Attributes:
        flow: (K, N) position errors in units of the measurement's standard deviation.
        color: Mean absolute color error of each ray of the photometric loss.
    """

    flow: Tensor
    color: Tensor


@dataclass
class LongTracks(ArrayRecord):
    """Tracks that provide correspondences between any two frames.

    Attributes:
        xy: (M, T, 2) positions in pixels at the processing resolution.
        sigma: (M, T) standard deviations in pixels.
        visible: (M, T) confidence in [0, 1]; 0 if the point is occluded or unreliable.
    """

    xy: Tensor
    sigma: Tensor
    visible: Tensor

    def to(self, device: torch.device) -> "LongTracks":
        """Return the tracks on the given device."""
        return LongTracks(*(value.to(device) for value in vars(self).values()))


class CorrespondenceSampler:
    """Sampler of training batches that holds out a fixed fraction of the correspondences.

    Args:
        store: Preprocessed video.
        config: Sampling settings.
        threshold: Maximum forward-backward error of a reliable correspondence, in pixels.
        device: Device of the batches.
        generator: Random generator on that device.
        tracks: Optional long tracks to sample from as well.
    """

    def __init__(
        self,
        store: Store,
        config: SamplingConfig,
        threshold: float,
        device: torch.device,
        generator: torch.Generator,
        tracks: LongTracks | None = None,
    ):
        self.tracks = None if tracks is None else tracks.to(device)
        self.config, self.threshold, self.generator = config, threshold, generator
        self.device = device
        self.height, self.width = store.size
        self.halvings = 0
        # Frames have priority on the GPU, because they are read the most.
        arrays = [store.frames, store.consistency.values, store.flow.values]
        if store.chained is not None:
            arrays.append(store.chained.values)
        self.frames, self.consistency, self.flow, *chained = _move_to_device(arrays, device)
        self.chained = chained[0] if chained else None
        self.pairs = torch.from_numpy(store.pairs).to(device)
        self.spacing = torch.from_numpy(store.flow.spacing).to(device)
        self.starts = torch.tensor(store.flow.starts, device=device)
        self.gaps = (self.pairs[:, 1] - self.pairs[:, 0]).abs()
        gaps, self.gap_index = self.gaps.unique(return_inverse=True)
        self.num_gaps, self.pairs_per_gap = len(gaps), torch.bincount(self.gap_index).double()
        self.longest_gap = max(gaps.tolist(), default=1)
        coefficients = [store.meta("evidence")["sigma"][str(gap)][:2] for gap in self.gaps.tolist()]
        self.sigma_coefficients = torch.tensor(
            coefficients, dtype=torch.float32, device=device
        ).view(-1, 2)
        self.reliable_fraction = _estimate_reliable_fraction(store, threshold).to(device)
        tiles = (store.num_frames, -(-self.height // TILE_SIZE_PX), -(-self.width // TILE_SIZE_PX))
        self.residual = torch.ones(tiles, device=device)

    @property
    def batch_pairs(self) -> int:
        """Number of frame pairs per batch, which is halved after each out-of-memory error."""
        return max(1, self.config.pairs >> self.halvings)

    def draw(self, progress: float = 1.0) -> Batch:
        """Draw a training batch from the stored flows and, if there are any, from long tracks.

        Args:
            progress: Completed fraction of the fit, which drives the frame-gap curriculum.
        """
        pairs, fraction = self.batch_pairs, self.config.tracks
        from_tracks = 0 if self.tracks is None else min(round(pairs * fraction), pairs - 1)
        first_gap = self.config.gap_start or self.longest_gap
        max_gap = max_frame_gap(first_gap, self.longest_gap, progress)
        flows = self._draw_flows(pairs - from_tracks, max_gap)
        if not from_tracks:
            return flows
        return Batch.concatenate([flows, self._draw_tracks(from_tracks)])

    def _draw_flows(self, pairs: int, max_gap: float) -> Batch:
        """Sample correspondences from flows of at most `max_gap` frames, reliable ones first."""
        config = self.config
        # Drawing a single sample would synchronize with the host.
        k = torch.multinomial(
            self._pair_weights(max_gap), max(pairs, 2), replacement=True, generator=self.generator
        )[:pairs]
        x, y = self._snap_to_grid(
            k, *self._draw_pixels(self.pairs[k, 0], CANDIDATES_PER_POINT * config.points)
        )
        visible, occluded = self._classify_pixels(k, x, y, held_out=False)
        best = (visible + occluded > 0).float().argsort(dim=1, descending=True, stable=True)
        keep = best[:, : config.points]
        x, y = x.gather(1, keep), y.gather(1, keep)
        return self._make_batch(k, x, y, visible.gather(1, keep), occluded.gather(1, keep))

    def _draw_tracks(self, pairs: int) -> Batch:
        """Sample random frame pairs, and tracks that are visible in both frames."""
        tracks, points = self.tracks, self.config.points
        assert tracks is not None
        frames = tracks.visible.shape[1]
        ends = torch.randint(frames, (2, pairs), generator=self.generator, device=self.device)
        # Make the target frame differ from the source frame.
        ends[1] = (ends[0] + 1 + ends[1] % (frames - 1)) % frames
        covisible = tracks.visible[:, ends[0]] * tracks.visible[:, ends[1]]
        probability = covisible.T + 1e-9
        index = torch.multinomial(probability, points, replacement=True, generator=self.generator)
        source, target = ends
        xy, target_xy = (tracks.xy[index, end[:, None]] for end in ends)
        sigma = torch.hypot(*(tracks.sigma[index, end[:, None]] for end in ends))
        pixel = xy.long()
        x, y = pixel[..., 0].clamp(0, self.width - 1), pixel[..., 1].clamp(0, self.height - 1)
        color = self._gather(self.frames, source[:, None], y, x).float() / 255
        visible = (covisible.T.gather(1, index) > 0).float()
        occluded = torch.zeros_like(visible)
        return Batch(source, target, xy, target_xy, sigma, visible, occluded, color, visible)

    def held_out(self, count: int, seed: int = 0) -> Batch:
        """Sample about `count` held-out correspondences, deterministically for a given seed."""
        generator = torch.Generator().manual_seed(seed)
        weights = ((self.reliable_fraction > 0) / self.pairs_per_gap[self.gap_index]).cpu()
        points = 64
        rows = max(1, count // points)
        if weights.sum() == 0:
            weights = torch.ones(len(self.pairs), dtype=torch.double)
        k = torch.multinomial(weights, rows, replacement=True, generator=generator)
        fraction = self.config.held_out
        candidates = 4 * int(points / max(fraction, 1e-3)) if fraction else points
        x = torch.randint(self.width, (rows, candidates), generator=generator).to(self.device)
        y = torch.randint(self.height, (rows, candidates), generator=generator).to(self.device)
        k = k.to(self.device)
        x, y = self._snap_to_grid(k, x, y)
        visible, occluded = self._classify_pixels(k, x, y, held_out=True)
        keep = (visible + occluded).argsort(dim=1, descending=True, stable=True)[:, :points]
        x, y, visible, occluded = (values.gather(1, keep) for values in (x, y, visible, occluded))
        return self._make_batch(k, x, y, visible, occluded)

    def record_residuals(self, batch: Batch, residuals: Residuals) -> None:
        """Update the hard mining statistics with the errors of a batch."""
        # A skipped update can yield NaN, which would corrupt the sampling probabilities.
        error = residuals.flow.nan_to_num(nan=MAX_RESIDUAL_SIGMAS).clamp(max=MAX_RESIDUAL_SIGMAS)
        tiles = batch.xy / TILE_SIZE_PX
        update_moving_average(self.residual, batch.source, tiles, error, batch.visible, 0.1)

    def state_dict(self) -> dict[str, Tensor]:
        """Return the hard mining statistics and the random generator state."""
        return {"residual": self.residual, "generator": self.generator.get_state()}

    def load_state_dict(self, state: dict[str, Tensor]) -> None:
        """Restore the output of `state_dict`.

        A generator state from another type of device is only used as a seed, so later batches
        differ from those of an uninterrupted fit.

        Raises:
            ValueError: The state is invalid or belongs to another video.
            RuntimeError: PyTorch rejects the generator state.
        """
        residual = state["residual"]
        if residual.shape != self.residual.shape or residual.dtype != self.residual.dtype:
            raise ValueError("hard mining residuals have the wrong shape or dtype")
        # This also rejects NaN. Sampling needs a positive residual in every frame.
        in_range = (residual >= 0) & (residual <= MAX_RESIDUAL_SIGMAS)
        if not (in_range.all() and (residual.flatten(1).sum(1) > 0).all()):
            raise ValueError("hard mining residuals are out of range")
        self.residual = residual.to(self.device).clone(memory_format=torch.contiguous_format)
        generator = state["generator"]
        if generator.shape != self.generator.get_state().shape:
            if generator.dtype != torch.uint8 or generator.numel() not in GENERATOR_STATE_BYTES:
                raise ValueError("invalid random generator state")
            self.generator.manual_seed(zlib.crc32(bytes(generator.tolist())))
        else:
            self.generator.set_state(generator)

    def _pair_weights(self, max_gap: float) -> Tensor:
        """Compute the sampling probability of every stored pair; zero beyond `max_gap` frames."""
        weights = ((self.reliable_fraction > 0) & (self.gaps <= max_gap)).double()
        weights = torch.where(weights.sum() == 0, torch.ones_like(weights), weights)
        per_gap = weights.new_zeros(self.num_gaps).index_add_(0, self.gap_index, weights)
        weights = weights / per_gap[self.gap_index].clamp(min=1)
        if self.config.adjacent:
            adjacent = _normalize_weights((self.gaps == 1).double())
            weights = torch.lerp(_normalize_weights(weights), adjacent, self.config.adjacent)
        mined = self.residual.mean((1, 2))[self.pairs[:, 0]].double()
        mined, fraction = weights * mined / mined.mean(), self.config.mining
        return _normalize_weights(weights) * (1 - fraction) + _normalize_weights(mined) * fraction

    def _draw_pixels(self, frames: Tensor, count: int) -> tuple[Tensor, Tensor]:
        """Sample pixel columns and rows (K, count), partly from tiles with high residuals."""
        shape = (len(frames), count)
        generator, device = self.generator, self.device
        x = torch.randint(self.width, shape, generator=generator, device=device)
        y = torch.randint(self.height, shape, generator=generator, device=device)
        mined = round(count * self.config.mining)
        if mined:
            tiles = self.residual[frames].flatten(1)
            tile = torch.multinomial(tiles, mined, replacement=True, generator=generator)
            columns = self.residual.shape[2]
            x0, y0 = tile % columns * TILE_SIZE_PX, tile // columns * TILE_SIZE_PX
            offset = torch.rand((2, len(frames), mined), generator=generator, device=device)
            # Tiles at the right and lower border may be narrower.
            x[:, :mined] = x0 + (offset[0] * (self.width - x0).clamp(max=TILE_SIZE_PX)).long()
            y[:, :mined] = y0 + (offset[1] * (self.height - y0).clamp(max=TILE_SIZE_PX)).long()
            order = torch.randperm(count, generator=generator, device=device)
            x, y = x[:, order], y[:, order]
        return x, y

    def _snap_to_grid(self, k: Tensor, x: Tensor, y: Tensor) -> tuple[Tensor, Tensor]:
        """Round pixels (K, N) down to the grid on which the flow of each pair `k` is stored."""
        spacing = self.spacing[k, None]
        return x - x % spacing, y - y % spacing

    def _read_maps(self, maps: Tensor, k: Tensor, x: Tensor, y: Tensor) -> Tensor:
        """Read the packed maps of pairs `k` (K,) at grid pixels (K, N)."""
        spacing = self.spacing[k, None]
        row, column = y // spacing, x // spacing
        width = (self.width - 1) // spacing + 1
        return self._gather(maps, self.starts[k, None] + row * width + column)

    def _classify_pixels(
        self, k: Tensor, x: Tensor, y: Tensor, held_out: bool
    ) -> tuple[Tensor, Tensor]:
        """Return 0/1 masks (K, N) of the reliable visible and the reliable occluded pixels.

        Only pixels of the held-out split count if `held_out` is set, otherwise only training
        pixels.
        """
        consistency = unpack_consistency(self._read_maps(self.consistency, k, x, y))
        in_split = _is_held_out(k[:, None], x, y, self.config.held_out) == held_out
        visible = in_split & consistency.valid & (consistency.error <= self.threshold)
        if self.chained is not None:
            visible = in_split & (self._read_maps(self.chained, k, x, y)[..., 0] != NO_FLOW)
        occluded = in_split & consistency.valid & consistency.occluded
        return visible.float(), (occluded & ~visible).float()

    def _gather(self, array: Tensor, *index: Tensor) -> Tensor:
        """Index an array on its own device, and move the result to the model's device."""
        return array[tuple(part.to(array.device) for part in index)].to(self.device)

    def _make_batch(
        self, k: Tensor, x: Tensor, y: Tensor, visible: Tensor, occluded: Tensor
    ) -> Batch:
        """Assemble a batch from the stored flows of pairs `k` (K,) at grid pixels (K, N)."""
        source, target = self.pairs[k].unbind(-1)
        code = self._read_maps(self.flow, k, x, y)
        error = unpack_consistency(self._read_maps(self.consistency, k, x, y)).error
        if self.chained is not None:
            chained = self._read_maps(self.chained, k, x, y)
            code = torch.where(chained == NO_FLOW, code, chained)
            # The error of the rejected direct flow says nothing about the chain that replaces it.
            error = error.clamp(max=self.threshold)
        flow = code.float() / FLOW_SCALE
        xy = torch.stack([x, y], dim=-1).float() + 0.5
        floor, slope = self.sigma_coefficients[k].unsqueeze(1).unbind(-1)
        return Batch(
            source=source,
            target=target,
            xy=xy,
            target_xy=xy + flow,
            sigma=floor + slope * error.float(),
            visible=visible,
            occluded=occluded,
            color=self._gather(self.frames, source[:, None], y, x).float() / 255,
            weight=visible + occluded * (self.gaps[k, None] <= self.config.occluded_gap),
        )


def update_moving_average(
    average: Tensor, frames: Tensor, xy: Tensor, values: Tensor, valid: Tensor, rate: float
) -> None:
    """Move the entries of a per-tile average toward the mean of their new samples, in place.

    Args:
        average: (T, rows, columns) exponential moving average.
        frames: (K,) frame indices.
        xy: (K, N, 2) sample positions in tiles.
        values: (K, N) sampled values.
        valid: (K, N) 1 for the samples to use, else 0.
        rate: Weight of the new mean.
    """
    (_, rows, columns), (column, row) = average.shape, xy.long().unbind(-1)
    index = (frames[:, None] * rows + row.clamp(0, rows - 1)) * columns
    flat, index = average.view(-1), (index + column.clamp(0, columns - 1)).flatten()
    count = torch.zeros_like(flat).index_add_(0, index, valid.flatten())
    total = torch.zeros_like(flat).index_add_(0, index, (valid * values).flatten())
    flat.lerp_(total / count.clamp(min=1), rate * count.clamp(max=1))


def _move_to_device(arrays: Sequence[np.ndarray], device: torch.device) -> list[Tensor]:
    """Copy arrays to the device in order, using at most half of its free memory.

    Arrays that do not fit remain memory-mapped.
    """
    tensors = [torch.from_numpy(array) for array in arrays]
    if device.type == "cpu":
        return tensors
    budget = torch.cuda.mem_get_info(device)[0] // 2
    for index, tensor in enumerate(tensors):
        if tensor.nbytes <= budget:
            tensors[index], budget = tensor.to(device), budget - tensor.nbytes
        else:
            size_gb = tensor.nbytes / 1e9
            log.warning(
                "not enough memory on %s for %.1f GB of training data; reading it from disk",
                device,
                size_gb,
            )
    return tensors


def _is_held_out(k: Tensor, x: Tensor, y: Tensor, fraction: float) -> Tensor:
    """Mark a fixed fraction of pixel blocks as held out, by hashing the pair and block indices."""
    hashed = (
        (k * 73856093)
        ^ ((y // HELD_OUT_BLOCK_PX) * 19349663)
        ^ ((x // HELD_OUT_BLOCK_PX) * 83492791)
    )
    hashed = (hashed * 2654435761) & 0xFFFFFFFF
    hashed = ((hashed ^ (hashed >> 15)) * 2246822519) & 0xFFFFFFFF
    return hashed < fraction * 2**32


def _normalize_weights(weights: Tensor) -> Tensor:
    return weights / weights.sum().clamp(min=1e-12)


def _estimate_reliable_fraction(store: Store, threshold: float) -> Tensor:
    """Estimate the fraction of reliable pixels of each stored pair on a subsampled grid."""
    fractions = np.zeros(len(store.pairs))
    for k, code in enumerate(store.consistency):
        consistency = unpack_consistency(code[::4, ::4])
        fractions[k] = (consistency.valid & (consistency.error <= threshold)).mean()
    return torch.from_numpy(fractions)
