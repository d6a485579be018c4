"""Run the RAFT network on image pairs: at its own resolution, in batches that fit in memory."""

import hashlib
import logging
import math
from collections import OrderedDict
from collections.abc import Sequence
from threading import Lock

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.config import FlowConfig
from omni.errors import OmniError
from omni.geometry.coords import resize_frame
from omni.preprocess.flow.checkpoints import convert_raft_names
from omni.preprocess.flow.provider import ImagePair
from omni.preprocess.flow.warp import resize_flow
from omni.preprocess.pretrained.raft import MIN_SIDE_PX, FlowNetwork
from omni.preprocess.pretrained.weights import Weights, read_weights, wrap_load_errors
from omni.runtime.device import release_device_memory
from omni.runtime.memory import is_out_of_memory

__all__ = ["RaftInference", "choose_input_size"]

logger = logging.getLogger(__name__)

MAX_ENLARGEMENT = 2.0
"""Largest factor by which images are enlarged. RAFT matches features at 1/8 resolution, which is
too coarse for the objects in a small image."""

MAX_ASPECT_RATIO = 2.5
"""Aspect ratio above which images get fewer rows, as memory grows with the square of the area."""

GPU_BATCH_PAIRS = 4
"""Initial batch size on a GPU, which is halved whenever memory runs out."""

MAX_CACHED_FRAMES = 64
"""Number of frames whose features are kept for later pairs: 0.8 GB for RAFT-large at 480 x 854."""


def choose_input_size(size: tuple[int, int], resolution: int) -> tuple[int, int]:
    """Return the (h, w) at which RAFT sees images of `size`, for a short side of `resolution`.

    >>> [choose_input_size(size, 480) for size in [(1080, 1920), (256, 256), (100, 150)]]
    [(480, 853), (480, 480), (200, 300)]
    """
    side = max(min(size), math.sqrt(math.prod(size) / MAX_ASPECT_RATIO))
    scale = min(resolution / side, MAX_ENLARGEMENT)
    return max(1, round(scale * size[0])), max(1, round(scale * size[1]))


class RaftInference:
    """RAFT on a device, shared by any number of threads. Implements `raft.Network`.

    Args:
        weights: Checkpoint from torchvision or from RAFT's authors.
        device: Torch device. GPUs process pairs in batches, and CUDA uses half precision until
            it overflows.
        config: Provides `updates` and `raft_resolution`.

    Raises:
        OmniError: The weights are missing, unreadable or belong to another network.
    """

    def __init__(self, weights: Weights, device: str, config: FlowConfig):
        self.name = f"{weights.name}-{config.updates}updates-{config.raft_resolution}px"
        self.resolution = config.raft_resolution
        variant, remedy = weights.network.removeprefix("raft-"), "set flow.weights to another file"
        with wrap_load_errors(weights.path, f"RAFT-{variant}", remedy):
            network = FlowNetwork(convert_raft_names(read_weights(weights.path)), variant)
        self._network, self._device = network.to(device).eval(), torch.device(device)
        self._updates, self._lock, self._path = config.updates, Lock(), weights.path
        self._half_precision = self._device.type == "cuda"
        self._cache: OrderedDict[bytes, tuple[Tensor, Tensor]] = OrderedDict()
        self.batch = 1 if self._device.type == "cpu" else GPU_BATCH_PAIRS

    def predict(self, pairs: Sequence[ImagePair]) -> list[np.ndarray]:
        """Predict the `(h, w, 2)` float32 flow of equally sized pairs, in pixels of their images.

        Only the network runs under the lock, so other threads can work on the host meanwhile.

        Raises:
            OmniError: The flow is not finite even in single precision.
        """
        size = pairs[0][0].shape[:2]
        inner = choose_input_size(size, self.resolution)
        inputs = [
            (
                resize_frame(first, inner),
                resize_frame(second, inner),
                np.zeros((*inner, 2), np.float32) if init is None else resize_flow(init, inner),
            )
            for first, second, init in pairs
        ]
        flows: list[np.ndarray] = []
        with self._lock:
            while len(flows) < len(inputs):
                batch = self._try_batch(inputs[len(flows) :][: self.batch])
                if np.isfinite(batch).all():
                    flows += batch
                else:
                    self._use_single_precision()
        return [resize_flow(flow, size) for flow in flows]

    def _use_single_precision(self) -> None:
        """Recover from an overflow, or raise `OmniError` if half precision did not cause it."""
        if not self._half_precision:
            raise OmniError(
                f"RAFT gives flow that is not finite with {self._path} on {self._device}: set "
                "flow.weights to another file, or use flow.provider=dis"
            )
        logger.warning("RAFT overflowed in half precision: continuing in single precision")
        self._half_precision = False
        self._cache.clear()

    def _try_batch(self, inputs: Sequence[tuple[np.ndarray, ...]]) -> list[np.ndarray]:
        """Return the flows of a batch, or none if memory ran out and the caller should retry.

        The feature cache is then cleared and the batch size halved. The error propagates when
        nothing is left to free.
        """
        try:
            return self._run(inputs)
        except (RuntimeError, MemoryError) as error:
            if not is_out_of_memory(error) or (len(inputs) == 1 and len(self._cache) <= 1):
                raise
        # Free memory outside the handler, where the traceback no longer references the tensors.
        self._cache.clear()
        release_device_memory(self._device)
        if len(inputs) > 1:
            self.batch = len(inputs) // 2
            logger.warning("out of memory: continuing with RAFT batches of %d pairs", self.batch)
        return []

    @torch.inference_mode()
    def _run(self, inputs: Sequence[tuple[np.ndarray, ...]]) -> list[np.ndarray]:
        """Run the network on (source, target, initial flow) triples of its input size."""
        sources, targets, initial = zip(*inputs, strict=True)
        height, width = sources[0].shape[:2]
        with torch.autocast("cuda", torch.float16, self._half_precision):
            features, context = map(torch.cat, zip(*map(self._encode_source, sources), strict=True))
            target_features = torch.cat([self._encode_target(image) for image in targets])
            flow_init = F.avg_pool2d(self._upload(np.stack(initial)), 8) / 8
            flow = self._network(features, target_features, context, flow_init, self._updates)
        flow = flow[..., :height, :width].movedim(1, -1).float()
        return list(np.ascontiguousarray(flow.cpu().numpy()))

    def _encode_source(self, image: np.ndarray) -> tuple[Tensor, Tensor]:
        """Encode one frame, with caching. Batching would make rounding depend on other frames."""
        key = _hash_image(image)
        if key not in self._cache:
            batch = self._normalize(image)
            self._cache[key] = self._network.encode(batch), self._network.encode_context(batch)
        self._cache.move_to_end(key)
        if len(self._cache) > MAX_CACHED_FRAMES:
            self._cache.popitem(last=False)
        return self._cache[key]

    def _encode_target(self, image: np.ndarray) -> Tensor:
        """Return the matching features. They are not cached, as a warped target is used once."""
        if cached := self._cache.get(_hash_image(image)):
            return cached[0]
        return self._network.encode(self._normalize(image))

    def _normalize(self, image: np.ndarray) -> Tensor:
        """Convert an (h, w, 3) uint8 image to the encoders' (1, 3, H, W) input in [-1, 1]."""
        return self._upload(image[None]) / 127.5 - 1

    def _upload(self, arrays: np.ndarray) -> Tensor:
        """Convert (B, h, w, C) arrays to float (B, C, H, W), padded to a size that RAFT accepts."""
        bottom, right = (max(MIN_SIDE_PX, -(-side // 8) * 8) - side for side in arrays.shape[1:3])
        batch = torch.from_numpy(arrays).to(self._device).movedim(-1, 1).float()
        return F.pad(batch, (0, right, 0, bottom), mode="replicate")


def _hash_image(image: np.ndarray) -> bytes:
    return hashlib.blake2b(image.tobytes(), digest_size=16).digest()
