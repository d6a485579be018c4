"""GMFlow as a flow provider: frames are encoded once, pairs matched once for both directions.

Implements the interface `omni.preprocess.flow.provider.FlowProvider`.
"""

from collections import OrderedDict
from collections.abc import Sequence
from functools import partial

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.preprocess.flow.network_flow import NetworkFlow, frame_digest
from omni.preprocess.flow.provider import ImagePair
from omni.pretrained.gmflow import SIZE_MULTIPLE_PX, GMFlow
from omni.pretrained.weights import Weights, read_weights, wrap_load_errors

__all__ = ["GmFlow"]

TARGET_SHORT_SIDE_PX = 320
"""Smaller frames are upscaled toward this short side, which makes the flow more accurate."""

MAX_UPSCALE_FACTOR = 2
"""Limit on the upscaling of small frames."""

MAX_INPUT_PIXELS = 480 * 864
"""Larger frames are downscaled: their motion exceeds the training range, and memory grows with the
square of their area.
"""

MAX_CACHED_FRAMES = 40
"""Size of the feature cache, enough to reuse features between frames 32 apart."""

MAX_CACHED_FLOWS = 80
"""Size of the cache that holds each reverse flow until it is requested."""


Pair = tuple[bytes, bytes]
"""Digests of two frames."""


class GmFlow(NetworkFlow):
    """Flow provider based on GMFlow. It matches globally and ignores the initial flow.

    Args:
        weights: GMFlow checkpoint.
        device: Torch device. CUDA devices use half precision and batching.

    Raises:
        OmniError: The weights are missing, unreadable or belong to another network.
    """

    def __init__(self, weights: Weights, device: str = "cpu"):
        self.name, network = weights.name, GMFlow()
        remedy = (
            "set flow.weights to another file, run `omni weights get gmflow`, "
            "or use flow.provider=dis"
        )
        with wrap_load_errors(weights.path, "GMFlow", remedy):
            network.load_state_dict(read_weights(weights.path))
        super().__init__(network, device, "GMFlow", MAX_CACHED_FRAMES)
        self._flows: OrderedDict[Pair, np.ndarray] = OrderedDict()

    def estimate_batch(self, pairs: Sequence[ImagePair]) -> list[np.ndarray]:
        """Estimate the `(h, w, 2)` flow of equally sized pairs, in batches that fit in memory."""
        images = {frame_digest(image): image for pair in pairs for image in pair[:2]}
        keys = [(frame_digest(first), frame_digest(second)) for first, second, _ in pairs]
        # Order each pair canonically, so that results do not depend on the order of requests.
        missing = sorted({(min(key), max(key)) for key in keys if key not in self._flows})
        while missing:
            batch = missing[: self._max_batch_size]
            batch_flows = self._try_batch(partial(self._match, batch, images), len(batch))
            if batch_flows is not None:
                self._flows.update(batch_flows)
                missing = missing[len(batch) :]
        flows = [self._flows[key].copy() for key in keys]
        while len(self._flows) > MAX_CACHED_FLOWS:
            self._flows.popitem(last=False)
        return flows

    @torch.no_grad()  # inference mode would disable autocast's cache of converted weights
    def _match(self, pairs: list[Pair], images: dict[bytes, np.ndarray]) -> dict[Pair, np.ndarray]:
        """Compute both flow directions of each pair, keyed by (source digest, target digest)."""
        first, second = (
            self._encode_batch([images[pair[side]] for pair in pairs]) for side in (0, 1)
        )
        with self._autocast():
            flow = self._network(first, second)
        size = images[pairs[0][0]].shape[:2]
        scale = flow.new_tensor([size[1] / flow.shape[3], size[0] / flow.shape[2]])
        flow = F.interpolate(flow, size, mode="bilinear") * scale[:, None, None]
        flows = flow.movedim(1, -1).cpu().numpy()
        keys = [*pairs, *((second, first) for first, second in pairs)]
        return {key: pair_flow.copy() for key, pair_flow in zip(keys, flows, strict=True)}

    def _autocast(self) -> torch.autocast:
        """Enable half precision on CUDA, and also on CPUs with native bfloat16 support."""
        if self._device.type != "cpu":
            return super()._autocast()
        # Older versions of torch lack `get_capabilities`.
        capabilities: dict[str, bool] = getattr(torch.cpu, "get_capabilities", dict)()
        return torch.autocast("cpu", torch.bfloat16, bool(capabilities.get("avx512_bf16")))

    def _prepare_input(self, batch: Tensor) -> Tensor:
        size = self._matching_size((batch.shape[2], batch.shape[3]))
        return F.interpolate(batch / 255, size, mode="bilinear")

    def _matching_size(self, size: tuple[int, int]) -> tuple[int, int]:
        """Return the network's input size (h, w) for frames of the given size."""
        factor = min(MAX_UPSCALE_FACTOR, max(1.0, TARGET_SHORT_SIDE_PX / min(size)))
        factor = min(factor, (MAX_INPUT_PIXELS / (size[0] * size[1])) ** 0.5)
        height, width = (
            max(1, round(side * factor / SIZE_MULTIPLE_PX)) * SIZE_MULTIPLE_PX for side in size
        )
        return height, width
