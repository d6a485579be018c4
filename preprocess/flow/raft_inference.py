"""Run the RAFT network on batches of image pairs, at its own resolution."""

import math
from collections import OrderedDict
from collections.abc import Hashable, Sequence
from threading import Lock

import torch
import torch.nn.functional as F
from torch import Tensor

from omni.config import FlowConfig
from omni.preprocess.flow.pairs import CACHED_FRAMES
from omni.preprocess.flow.raft_weights import convert_raft_names
from omni.preprocess.flow.tensors import resize, resize_flow
from omni.preprocess.pretrained.precision import Precision
from omni.preprocess.pretrained.raft import MIN_SIDE_PX, FlowNetwork
from omni.preprocess.pretrained.weights import Weights, read_weights, wrap_load_errors

__all__ = ["RaftInference", "choose_input_size"]

MAX_ENLARGEMENT = 2.0
"""Largest factor by which images are enlarged. RAFT matches features at 1/8 resolution, which is
too coarse for the objects in a small image."""

MAX_ASPECT_RATIO = 2.5
"""Aspect ratio above which images get fewer rows, as memory grows with the square of the area."""


def choose_input_size(size: tuple[int, int], resolution: int) -> tuple[int, int]:
    """Return the (h, w) at which RAFT sees images of `size`, for a short side of `resolution`.

    >>> [choose_input_size(size, 480) for size in [(1080, 1920), (256, 256), (100, 150)]]
    [(480, 853), (480, 480), (200, 300)]
    """
    side = max(min(size), math.sqrt(math.prod(size) / MAX_ASPECT_RATIO))
    scale = min(resolution / side, MAX_ENLARGEMENT)
    return max(1, round(scale * size[0])), max(1, round(scale * size[1]))


class RaftInference:
    """RAFT on a device, which threads may call at once.

    It keeps the features of `CACHED_FRAMES`: 0.8 GB for RAFT-large at 480 x 854.

    Args:
        weights: Checkpoint from torchvision or from RAFT's authors.
        device: Torch device. CUDA uses half precision; see `Precision`.
        config: Provides `updates` and `raft_resolution`.

    Attributes:
        name: Identifier of the network, its weights and its settings.
        resolution: Short side of its input in pixels.

    Raises:
        OmniError: The weights are missing, unreadable or belong to another network.
    """

    def __init__(self, weights: Weights, device: str, config: FlowConfig):
        self.name = f"{weights.name}-{config.updates}updates-{config.raft_resolution}px"
        self.resolution = config.raft_resolution
        variant = weights.network.removeprefix("raft-")
        remedy = "set flow.weights to another file"
        with wrap_load_errors(weights.path, f"RAFT-{variant}", remedy):
            network = FlowNetwork(convert_raft_names(read_weights(weights.path)), variant)
        self._network = network.to(device).eval()
        self.device = torch.device(device)
        self._updates = config.updates
        dtype = torch.float16 if self.device.type == "cuda" else torch.float32
        remedy = f"replace {weights.path} by setting flow.weights, or use flow.provider=dis"
        self._precision = Precision(network, dtype, self.device, "RAFT", remedy)
        self._cache: OrderedDict[Hashable, tuple[Tensor, Tensor]] = OrderedDict()
        self._lock = Lock()

    @property
    def pair_bytes(self) -> int:
        """Peak memory of the correlation pyramid of the largest pair."""
        return round(12 * (MAX_ASPECT_RATIO * (self.resolution / 8) ** 2) ** 2)

    @torch.inference_mode()
    def predict(
        self,
        sources: Tensor,
        targets: Tensor,
        flow_init: Tensor,
        keys: Sequence[tuple[Hashable, Hashable]],
    ) -> Tensor:
        """Predict `(B, 2, h, w)` flow in pixels of the images.

        Args:
            sources: `(B, 3, h, w)` RGB images in gray levels.
            targets: Images of the same shape.
            flow_init: `(B, 2, h, w)` initial flow.
            keys: Identifiers of each source and target, under which their features are cached.
                That of a target is None if it does not recur.

        Raises:
            OmniError: The flow is not finite even in single precision.
        """
        size = sources.shape[-2], sources.shape[-1]
        height, width = choose_input_size(size, self.resolution)
        start = F.avg_pool2d(_pad(resize_flow(flow_init, (height, width))), 8) / 8

        def compute_flow() -> Tensor:
            encoded = [
                (*self._encode_source(source, source_key), self._encode_target(target, target_key))
                for source, target, (source_key, target_key) in zip(
                    sources, targets, keys, strict=True
                )
            ]
            features, context, target_features = map(torch.cat, zip(*encoded, strict=True))
            flow = self._network(features, target_features, context, start, self._updates)
            return flow[..., :height, :width].float().contiguous()

        return resize_flow(self._precision.run(compute_flow, reset=self.clear_cache), size)

    def clear_cache(self) -> int:
        """Drop the cached features, and return the number of their images."""
        with self._lock:
            count = len(self._cache)
            self._cache.clear()
        return count

    def _encode_source(self, image: Tensor, key: Hashable) -> tuple[Tensor, Tensor]:
        """Encode one frame, with caching. Batching would make rounding depend on other frames."""
        if (features := self._cache.get(key)) is None:
            batch = self._normalize(image)
            features = self._network.encode(batch), self._network.encode_context(batch)
        with self._lock:
            self._cache[key] = features
            self._cache.move_to_end(key)
            if len(self._cache) > CACHED_FRAMES:
                self._cache.popitem(last=False)
        return features

    def _encode_target(self, image: Tensor, key: Hashable) -> Tensor:
        """Return the matching features. A target with a key is the source of another pair."""
        if key is not None:
            return self._encode_source(image, key)[0]
        return self._network.encode(self._normalize(image))

    def _normalize(self, image: Tensor) -> Tensor:
        """Convert a (3, h, w) 8-bit image to the encoders' (1, 3, H, W) input in [-1, 1]."""
        size = choose_input_size((image.shape[-2], image.shape[-1]), self.resolution)
        batch = _pad(resize(image[None], size, "bicubic").clamp(0, 255)) / 127.5 - 1
        return batch.contiguous(memory_format=torch.channels_last)


def _pad(batch: Tensor) -> Tensor:
    """Pad a (B, C, h, w) batch at the bottom and right to a size that RAFT accepts."""
    bottom, right = (max(MIN_SIDE_PX, -(-side // 8) * 8) - side for side in batch.shape[-2:])
    return F.pad(batch, (0, right, 0, bottom), mode="replicate")
