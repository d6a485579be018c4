"""Feature caching and out-of-memory recovery for learned flow providers."""

import hashlib
import logging
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import numpy as np
import torch
from torch import Tensor

from omni.preprocess.flow.provider import ImagePair
from omni.runtime.memory import is_out_of_memory

__all__ = ["NetworkFlow", "frame_digest"]

logger = logging.getLogger(__name__)

MAX_BATCH_PAIRS = 8
"""Initial batch size, which is halved whenever memory runs out."""

Result = TypeVar("Result")


class NetworkFlow:
    """Base class for flow providers whose network encodes each frame independently.

    Args:
        network: Module whose `encode` method maps a batch of frames to two feature tensors.
        device: Torch device. CUDA devices use half precision and batching.
        method: Name of the method in log messages.
        cached_frames: Maximum number of frames whose features are cached.
    """

    workers = 1

    def __init__(self, network: Any, device: str, method: str, cached_frames: int):
        self._network, self._device = network.to(device).eval(), torch.device(device)
        self._method, self._cached_frames = method, cached_frames
        self._feature_cache: OrderedDict[bytes, tuple[Tensor, Tensor]] = OrderedDict()
        self._max_batch_size = MAX_BATCH_PAIRS
        self.batch = self._max_batch_size if self._device.type == "cuda" else 1

    def estimate(
        self, image1: np.ndarray, image2: np.ndarray, flow_init: np.ndarray | None = None
    ) -> np.ndarray:
        """Estimate the `(h, w, 2)` float32 flow from `image1` to `image2`, in pixels.

        Args:
            image1: `(h, w, 3)` uint8 RGB source frame.
            image2: Target frame of the same shape.
            flow_init: `(h, w, 2)` initial flow in pixels. Defaults to zero.
        """
        return self.estimate_batch([(image1, image2, flow_init)])[0]

    def estimate_batch(self, pairs: Sequence[ImagePair]) -> list[np.ndarray]:
        """Estimate the `(h, w, 2)` flow of equally sized pairs, in batches that fit in memory."""
        raise NotImplementedError

    def _try_batch(self, compute: Callable[[], Result], count: int) -> Result | None:
        """Run `compute` on a batch of `count` pairs; return None if the caller should retry.

        If memory runs out, the feature cache is cleared and the batch size is halved. The error
        propagates when nothing is left to free.
        """
        try:
            return compute()
        except (RuntimeError, MemoryError) as error:
            if not is_out_of_memory(error) or (count == 1 and len(self._feature_cache) <= 2):
                raise
        # Free memory outside the handler, where the traceback no longer references the tensors.
        self._feature_cache.clear()
        if self._device.type == "cuda":
            torch.cuda.empty_cache()
        if count > 1:
            self._max_batch_size = count // 2
            logger.warning(
                "out of memory: continuing with %s batches of %d pairs",
                self._method,
                self._max_batch_size,
            )
        return None

    def _encode_batch(self, images: Sequence[np.ndarray]) -> tuple[Tensor, Tensor]:
        """Encode several frames and concatenate their features along the batch axis."""
        first, second = zip(*map(self._encode, images), strict=True)
        return torch.cat(first), torch.cat(second)

    def _encode(self, image: np.ndarray) -> tuple[Tensor, Tensor]:
        """Encode one frame, with caching. Batching would make rounding depend on other frames."""
        key = frame_digest(image)
        if key not in self._feature_cache:
            batch = torch.from_numpy(image).to(self._device).movedim(-1, 0)[None].float()
            batch = self._prepare_input(batch)
            with self._autocast():
                first, second = self._network.encode(batch)
            self._feature_cache[key] = first.float(), second.float()
        self._feature_cache.move_to_end(key)
        while len(self._feature_cache) > self._cached_frames:
            self._feature_cache.popitem(last=False)
        return self._feature_cache[key]

    def _prepare_input(self, batch: Tensor) -> Tensor:
        """Scale and resize a `(1, 3, h, w)` frame in [0, 255] for the network's encoder."""
        raise NotImplementedError

    def _autocast(self) -> torch.autocast:
        """Return a context that enables half precision on CUDA devices."""
        return torch.autocast(self._device.type, torch.float16, self._device.type == "cuda")


def frame_digest(image: np.ndarray) -> bytes:
    """Hash the pixels of a frame for use as a cache key."""
    return hashlib.blake2b(image.tobytes(), digest_size=16).digest()
