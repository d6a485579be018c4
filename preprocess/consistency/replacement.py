"""Replace the direct flow of a frame pair with composed adjacent flow where it is unreliable.

Direct flow fails on fast and deforming objects, which would leave them without long-range
supervision. Their correspondences are extended frame by frame with adjacent flow instead. This
concerns every pixel of every pair, so it composes whole maps on the device instead of tracking
points as `omni.correspondences.flow.chaining` does.

Source: Wang et al., Tracking Everything Everywhere All at Once, ICCV 2023, supplement.
"""

from collections.abc import Sequence

import numpy as np
import torch
from torch import Tensor

from omni.config import FlowConfig
from omni.preprocess.consistency.appearance import feature_similarity
from omni.preprocess.flow.tensors import centers_like, compose, download, sample, upload
from omni.storage.codec import FLOW_SCALE, NO_FLOW, PairMaps, encode_flow, unpack_consistency
from omni.storage.store import Store

__all__ = ["FlowReplacer"]

MAX_COLOR_DISTANCE = 0.3 * 255
"""Largest RGB distance between the end points of a chain, in 8-bit levels, as in the paper."""

_NEGLIGIBLE_WEIGHT = 5e-4
"""Bilinear weight that is due to the rounding of positions."""


class FlowReplacer:
    """Writes the visible correspondences of each frame pair, direct or chained.

    Args:
        store: Store with finished exhaustive flow and consistency maps.
        config: Thresholds of the cycle test and of the appearance filter.
        output: Maps laid out like `store.flow`. Pixels without a correspondence get NO_FLOW.
        device: Device that does the work.
    """

    def __init__(self, store: Store, config: FlowConfig, output: PairMaps, device: torch.device):
        self._store = store
        self._config = config
        self._output = output
        self._device = device
        self._pairs = store.pairs.tolist()
        self._index = {tuple(pair): k for k, pair in enumerate(self._pairs)}

    def write(self, batch: Sequence[int]) -> None:
        """Write the maps of pairs of one gap. All pairs with a smaller gap must be written."""
        direct = upload([self._store.flow[k] for k in batch], self._device).short()
        reliable = self._find_reliable(batch)
        codes = torch.where(reliable, direct, NO_FLOW)
        # There is no chain between adjacent frames, or across a cut.
        if rows := [row for row, k in enumerate(batch) if self._split(k)[0] in self._index]:
            chained = self._extend_chains([batch[row] for row in rows])
            codes[rows] = torch.where(reliable[rows], direct[rows], chained)
        for k, code in zip(batch, download(codes), strict=True):
            self._output[k][:] = code

    def _split(self, k: int) -> tuple[tuple[int, int], tuple[int, int]]:
        """Split pair `k` into its head and its last link, which connects adjacent frames."""
        source, target = self._pairs[k]
        previous = target - 1 if target > source else target + 1
        return (source, previous), (previous, target)

    def _find_reliable(self, batch: Sequence[int]) -> Tensor:
        """Return the `(B, 1, r, c)` mask of the direct flow that passed its checks."""
        codes = np.stack([self._store.consistency[k][None] for k in batch])
        checks = unpack_consistency(torch.from_numpy(codes).to(self._device))
        return checks.valid & (checks.error <= self._config.cycle_threshold)

    def _extend_chains(self, batch: Sequence[int]) -> Tensor:
        """Return the `(B, 2, r, c)` encoded flow of each head plus its link, or NO_FLOW."""
        store = self._store
        output = self._output
        device = self._device
        splits = [self._split(k) for k in batch]
        heads = [self._index[pair] for pair, _ in splits]
        links = [self._index[pair] for _, pair in splits]
        sources, targets = store.pairs[list(batch)].T
        spacing = int(output.spacing[batch[0]])
        stride = spacing // int(output.spacing[heads[0]])
        head = upload([output[k] for k in heads], device)[..., ::stride, ::stride]
        start = ((centers_like(head) - 0.5) * spacing + 0.5).expand_as(head)
        link = upload([store.flow[k] for k in links], device)
        flow = compose(head / FLOW_SCALE, link / FLOW_SCALE, (spacing, 1))
        middle = start + head / FLOW_SCALE
        end = start + flow

        chained = head[:, 0] != NO_FLOW
        unreliable = sample((~self._find_reliable(links)).float(), middle)[:, 0]
        chained &= unreliable < _NEGLIGIBLE_WEIGHT  # of every pixel that the interpolation reads
        first = upload([store.frames[t] for t in sources], device)
        second = upload([store.frames[t] for t in targets], device)
        color_change = sample(second, end) - first[..., ::spacing, ::spacing]
        chained &= color_change.square().sum(1) < MAX_COLOR_DISTANCE**2
        if self._config.appearance_threshold and store.descriptors is not None:
            similarity = feature_similarity(
                store.descriptors[sources], store.descriptors[targets], start, end, store.size
            )
            chained &= similarity > self._config.appearance_threshold
        return torch.where(chained[:, None], encode_flow(flow), NO_FLOW)
