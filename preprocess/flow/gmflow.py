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

SHORT_SIDE, LARGEST_FACTOR = 320, 2
"""Frames are enlarged to this short side in pixels, at most by this factor: flow of smaller ones is
less exact (docs/experiments/flow.md)."""

MOST_PIXELS = 480 * 864
"""Larger frames are reduced to so many: they hold motion farther than the network was trained for,
and its memory grows with the square of their area."""

CACHED_FRAMES, CACHED_FLOWS = 40, 80
"""Kept for the pairs to come: a gap-32 level alternates between frames 32 apart."""

Pair = tuple[bytes, bytes]
"""Digests of two frames."""


class GmFlow(NetworkFlow):
    """Flow by global matching (a `FlowProvider`); an initial flow makes no difference to it.

    Args:
        weights: which ones.
        device: torch device; half precision and batches on CUDA.

    Raises:
        OmniError: the weights are missing, unreadable or of another network.
    """

    def __init__(self, weights: Weights, device: str = "cpu"):
        self.name, network = weights.name, GMFlow()
        remedy = (
            "give another file as flow.weights, run `omni weights get gmflow`, "
            "or use flow.provider=dis"
        )
        with wrap_load_errors(weights.path, "GMFlow", remedy):
            network.load_state_dict(read_weights(weights.path))
        super().__init__(network, device, "GMFlow", CACHED_FRAMES)
        self._flows: OrderedDict[Pair, np.ndarray] = OrderedDict()

    def estimate_batch(self, pairs: Sequence[ImagePair]) -> list[np.ndarray]:
        """Flow of several pairs of one size, as many at once as memory holds."""
        images = {frame_digest(image): image for pair in pairs for image in pair[:2]}
        keys = [(frame_digest(first), frame_digest(second)) for first, second, _ in pairs]
        # In one order for both directions, so that neither depends on which was asked for first.
        missing = sorted({(min(key), max(key)) for key in keys if key not in self._flows})
        while missing:
            some = missing[: self._most]
            found = self._attempt(partial(self._match, some, images), len(some))
            if found is not None:
                self._flows.update(found)
                missing = missing[len(some) :]
        flows = [self._flows[key].copy() for key in keys]
        while len(self._flows) > CACHED_FLOWS:
            self._flows.popitem(last=False)
        return flows

    @torch.no_grad()  # in inference mode autocast would convert the weights anew at every use
    def _match(self, pairs: list[Pair], images: dict[bytes, np.ndarray]) -> dict[Pair, np.ndarray]:
        """Flow of pairs in both directions."""
        first, second = (self._stack([images[pair[side]] for pair in pairs]) for side in (0, 1))
        with self._half():
            flow = self._network(first, second)
        size = images[pairs[0][0]].shape[:2]
        scale = flow.new_tensor([size[1] / flow.shape[3], size[0] / flow.shape[2]])
        flow = F.interpolate(flow, size, mode="bilinear") * scale[:, None, None]
        flows = flow.movedim(1, -1).cpu().numpy()
        keys = [*pairs, *((second, first) for first, second in pairs)]
        return {key: one.copy() for key, one in zip(keys, flows, strict=True)}

    def _half(self) -> torch.autocast:
        """Also where a CPU has instructions for it."""
        if self._device.type != "cpu":
            return super()._half()
        # Older versions of torch cannot tell.
        capabilities: dict[str, bool] = getattr(torch.cpu, "get_capabilities", dict)()
        return torch.autocast("cpu", torch.bfloat16, bool(capabilities.get("avx512_bf16")))

    def _prepared(self, batch: Tensor) -> Tensor:
        size = self._matching_size((batch.shape[2], batch.shape[3]))
        return F.interpolate(batch / 255, size, mode="bilinear")

    def _matching_size(self, size: tuple[int, int]) -> tuple[int, int]:
        """Size (h, w) at which frames of `size` are matched: multiples of MULTIPLE."""
        factor = min(LARGEST_FACTOR, max(1.0, SHORT_SIDE / min(size)))
        factor = min(factor, (MOST_PIXELS / (size[0] * size[1])) ** 0.5)
        height, width = (
            max(1, round(side * factor / SIZE_MULTIPLE_PX)) * SIZE_MULTIPLE_PX for side in size
        )
        return height, width
