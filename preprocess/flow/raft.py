"""RAFT as a flow provider: each frame is encoded once, pairs are computed in batches.

Implements the interface `omni.preprocess.flow.provider.FlowProvider`.
"""

from collections.abc import Sequence
from functools import partial

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.config import FlowConfig
from omni.preprocess.flow.checkpoints import convert_raft_names
from omni.preprocess.flow.network_flow import NetworkFlow
from omni.preprocess.flow.provider import ImagePair
from omni.pretrained.raft import MIN_SIDE_PX, FlowNetwork
from omni.pretrained.weights import Weights, read_weights, wrap_load_errors

__all__ = ["RaftFlow"]

_MAX_CACHED_FRAMES = 80  # enough to reuse features between frames 32 apart
_MAX_CORRELATION_ENTRIES = 2**28  # per batch: 1.4 GB with the pyramid, or 6 pairs at 480x854


class RaftFlow(NetworkFlow):
    """Flow provider based on RAFT (recurrent all-pairs field transforms).

    Args:
        weights: Checkpoint from torchvision or from RAFT's authors.
        device: Torch device. CUDA devices use half precision and batching.
        updates: Number of recurrent updates per pair.

    Raises:
        OmniError: The weights are missing, unreadable or belong to another network.
    """

    handles_exposure = True  # trained with color jitter; unchanged frames also hit the cache

    def __init__(self, weights: Weights, device: str = "cpu", updates: int = FlowConfig.updates):
        self.name = f"{weights.name}-{updates}updates"
        self._updates = updates
        variant = weights.network.removeprefix("raft-")
        with wrap_load_errors(
            weights.path,
            f"RAFT-{variant}",
            "set flow.weights to another file, or use flow.provider=dis",
        ):
            network = FlowNetwork(convert_raft_names(read_weights(weights.path)), variant)
        super().__init__(network, device, "RAFT", _MAX_CACHED_FRAMES)

    def estimate_batch(self, pairs: Sequence[ImagePair]) -> list[np.ndarray]:
        """Estimate the `(h, w, 2)` flow of equally sized pairs, in batches that fit in memory."""
        flows: list[np.ndarray] = []
        while len(flows) < len(pairs):
            chunk = pairs[len(flows) :][: self._choose_batch_size(pairs[0][0].shape[:2])]
            flows += self._try_batch(partial(self._estimate, chunk), len(chunk)) or []
        return flows

    def _choose_batch_size(self, size: tuple[int, int]) -> int:
        """Return how many pairs of `size` (h, w) fit in the budget for correlation volumes."""
        right, bottom = _compute_padding(size)[1::2]
        cells = (size[0] + bottom) * (size[1] + right) // 64
        return max(1, min(self._max_batch_size, _MAX_CORRELATION_ENTRIES // cells**2))

    @torch.inference_mode()
    def _estimate(self, pairs: Sequence[ImagePair]) -> list[np.ndarray]:
        """Run the network on one batch, and crop the padding from the resulting flows."""
        height, width = pairs[0][0].shape[:2]
        features1, context = self._encode_batch([pair[0] for pair in pairs])
        features2, _ = self._encode_batch([pair[1] for pair in pairs])
        flow_init = torch.cat([self._downsample_initial_flow(pair[2], context) for pair in pairs])
        with self._autocast():
            flow = self._network(features1, features2, context, flow_init, self._updates)
        flow = flow[..., :height, :width].movedim(1, -1).float()
        return list(np.ascontiguousarray(flow.cpu().numpy()))

    def _prepare_input(self, batch: Tensor) -> Tensor:
        padding = _compute_padding((batch.shape[2], batch.shape[3]))
        return F.pad(batch / 127.5 - 1, padding, mode="replicate")

    def _downsample_initial_flow(self, flow_init: np.ndarray | None, context: Tensor) -> Tensor:
        """Convert an initial flow to a (1, 2, h, w) tensor at 1/8 resolution; None gives zeros."""
        if flow_init is None:
            return torch.zeros_like(context[:1, :2])
        dense = torch.from_numpy(flow_init).to(self._device).movedim(-1, 0)[None]
        padding = _compute_padding((flow_init.shape[0], flow_init.shape[1]))
        return F.avg_pool2d(F.pad(dense, padding, mode="replicate"), 8) / 8


def _compute_padding(size: tuple[int, int]) -> tuple[int, int, int, int]:
    """Return the `F.pad` amounts that make each side a multiple of 8 and at least `MIN_SIDE_PX`."""
    bottom, right = (max(MIN_SIDE_PX, -(-side // 8) * 8) - side for side in size)
    return 0, right, 0, bottom
