"""Optical flow from RAFT, with pre-warping of distant pairs and subpixel refinement.

1. Between distant frames, RAFT replaces the motion of a small object with that of the background,
   even if the initial flow is right. The target is therefore warped by the initial flow, and RAFT
   only estimates what remains.
2. Each pixel keeps the initial flow if that matches the frames better than the prediction.
3. RAFT predicts flow at 1/8 resolution. Propagation and variational refinement restore motion
   boundaries and subpixel accuracy.

A GPU runs all three steps in batches. On a CPU, steps 2 and 3 use the compiled loops of DIS.

Source: Teed and Deng, RAFT: Recurrent All-Pairs Field Transforms for Optical Flow, ECCV 2020.
"""

import hashlib
import logging
import math
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field
from threading import Semaphore

import cv2
import numpy as np
import torch
from torch import Tensor

from omni.geometry.coords import length, rescale
from omni.preprocess.flow.dis import (
    COARSE_WARPS,
    NARROW_WINDOW_PENALTY,
    REFINEMENT_SCALE,
    SMOOTHING_SCALES,
    STRONG_SMOOTHING,
    sharpen_flow,
)
from omni.preprocess.flow.exposure import (
    THUMBNAIL_SIZE_PX,
    fit_exposure,
    make_thumbnail,
)
from omni.preprocess.flow.frame import Frame
from omni.preprocess.flow.photoconsistency import FILTER_RADIUS_PX
from omni.preprocess.flow.provider import ImagePair
from omni.preprocess.flow.raft_inference import RaftInference
from omni.preprocess.flow.tensor_propagation import TensorPhotoConsistency
from omni.preprocess.flow.tensor_variational import TensorRefinement
from omni.preprocess.flow.tensors import download, median_filter, resize_flow, upload, warp
from omni.runtime.device import release_device_memory
from omni.runtime.isolation import without_cudnn
from omni.runtime.memory import is_out_of_memory
from omni.runtime.threads import chunk_slices, count_threads, locked_property

__all__ = ["RaftFlow", "RaftFrame"]

logger = logging.getLogger(__name__)

DISTANT_MOTION_FRACTION = 3 / 8
"""Initial flow, relative to the short side, above which a pair is pre-warped. Closer pairs are not,
because RAFT hardly departs from the flow of a warp, and so cannot correct its gross errors."""

DISTANT_QUANTILE = 0.99
"""Quantile of the initial flow that is compared, because its maximum is usually an outlier."""

GPU_BATCH_PAIRS = 16
"""Initial batch size on a GPU, which is halved whenever memory runs out. The refinement of a batch
costs the host thousands of kernel launches, whatever its size."""

GPU_BATCH_PIXELS = 2**22
"""Area of such a batch at 384 rows. Smaller frames fill it with up to four times as many pairs."""

NETWORK_BATCH_PAIRS = 8
"""Number of these pairs that RAFT sees at once, because its correlation pyramids are large."""


@dataclass(eq=False)
class RaftFrame:
    """A frame with what all of its pairs share.

    Attributes:
        image: `(h, w, 3)` uint8 RGB image at the resolution of the refinement and of the result.
        original: The same at the resolution of the network.
        device: Device of the network.
        key: Identifier of its features; see `RaftInference.predict`.
    """

    image: np.ndarray
    original: np.ndarray
    device: torch.device
    key: Hashable = field(default_factory=object)

    @locked_property
    def tensors(self) -> tuple[Tensor, Tensor]:
        """Both images on the device, as uint8 `(3, h, w)`."""
        images = [self.image] if self.original is self.image else [self.image, self.original]
        uploaded = (torch.from_numpy(np.array(values)).to(self.device) for values in images)
        planar = [image.movedim(-1, 0).contiguous() for image in uploaded]
        return planar[0], planar[-1]

    @locked_property
    def thumbnail(self) -> np.ndarray:
        """Reduced image by which its exposure is compared."""
        return make_thumbnail(self.image)

    @locked_property
    def statistics(self) -> tuple[float, float]:
        """Its noise factor and its contrast."""
        frame = Frame(self.image)
        return frame.noise_factor, frame.contrast


@dataclass(frozen=True)
class _Pair:
    """A frame pair with what the host contributes to its flow.

    Attributes:
        source: Source frame.
        target: Target frame.
        flow_init: `(2, h, w)` initial flow on the host, or None for adjacent frames.
        exposure: `(3, 4)` transform of the target's colors to those of the source.
        prewarp: Whether the network gets the target warped by the initial flow.
    """

    source: RaftFrame
    target: RaftFrame
    flow_init: Tensor | None
    exposure: np.ndarray
    prewarp: bool


class RaftFlow:
    """Flow provider that refines the predictions of RAFT.

    The workers take turns on a GPU, in `map_batches`, and prepare or store their batches in
    between. On a CPU, each has a core, as far as the memory allows.

    Args:
        network: RAFT on its device.
        workers: Maximum number of concurrent calls.

    Attributes:
        refines_on_host: Whether the compiled loops refine the flow, which is faster on a CPU.
    """

    handles_exposure = True  # RAFT is trained with color jitter, and unchanged frames hit its cache

    def __init__(self, network: RaftInference, workers: int = 1):
        self.network = network
        self.workers = workers
        self.name = network.name
        self.refines_on_host = network.device.type == "cpu"
        self._turns = Semaphore(count_threads(network.pair_bytes) if self.refines_on_host else 1)
        self.batch = 1 if self.refines_on_host else GPU_BATCH_PAIRS
        self._max_batch = 1 if self.refines_on_host else 4 * GPU_BATCH_PAIRS

    def fit_batch(self, size: tuple[int, int]) -> None:
        """Set the batch size for frames of `size` (h, w)."""
        self.batch = min(max(GPU_BATCH_PIXELS // math.prod(size), GPU_BATCH_PAIRS), self._max_batch)

    def estimate(
        self, image1: np.ndarray, image2: np.ndarray, flow_init: np.ndarray | None = None
    ) -> np.ndarray:
        """Estimate `(h, w, 2)` float32 flow in pixels; see `FlowProvider.estimate`."""
        return self.estimate_batch([(image1, image2, flow_init)])[0]

    def estimate_batch(
        self,
        pairs: Sequence[ImagePair],
        originals: Sequence[np.ndarray] | None = None,
    ) -> list[np.ndarray]:
        """Estimate the `(h, w, 2)` flow of each `(image1, image2, flow_init)`, all of one size.

        Args:
            pairs: Images at the resolution of the refinement and of the result.
            originals: The `(2, H, W, 3)` images of each pair at the resolution of the network.
        """

        def identify(image: np.ndarray, original: np.ndarray) -> RaftFrame:
            key = hashlib.sha256(np.ascontiguousarray(original).data).digest()
            return RaftFrame(image, original, self.network.device, key)

        frames = [
            list(map(identify, pair[:2], originals[row] if originals else pair[:2], strict=True))
            for row, pair in enumerate(pairs)
        ]
        host = torch.device("cpu")
        initial = [None if flow is None else upload([flow], host)[0] for _, _, flow in pairs]
        return self.estimate_frames(frames, initial)

    def estimate_frames(
        self, pairs: Sequence[Sequence[RaftFrame]], initial: Sequence[Tensor | None]
    ) -> list[np.ndarray]:
        """Estimate the `(h, w, 2)` flow between frames that recur in other pairs.

        Args:
            pairs: Source and target frame of each pair.
            initial: `(2, h, w)` initial flow of each pair, on the host, or None.
        """
        prepared = _prepare(pairs, initial)
        flows = self.map_batches(lambda batch: list(download(self._run(batch))), prepared)
        if not self.refines_on_host:
            return flows
        return [
            sharpen_flow(
                pair.source.image,
                cv2.transform(pair.target.image, pair.exposure),
                flow,
                None if pair.flow_init is None else download(pair.flow_init[None])[0],
            )
            for pair, flow in zip(prepared, flows, strict=True)
        ]

    def map_batches[Item, Result](
        self, work: Callable[[Sequence[Item]], list[Result]], pairs: Sequence[Item]
    ) -> list[Result]:
        """Take a turn on the device, and process frame pairs in batches that fit in its memory.

        Args:
            work: Function that returns one result per pair of a batch, and is safe to retry. The
                results must be on the host, since a retry cannot free what other workers hold.
            pairs: Frame pairs, in any form that `work` accepts.
        """
        results: list[Result] = []
        with self._turns:
            while len(results) < len(pairs):
                remaining = pairs[len(results) :]
                results += self._try_batch(work, remaining[: self.batch])
        return results

    def _try_batch[Item, Result](
        self, work: Callable[[Sequence[Item]], list[Result]], pairs: Sequence[Item]
    ) -> list[Result]:
        """Return the results of a batch, or none if memory ran out and the caller should retry.

        The feature cache is then cleared and the batch size halved. The error propagates when
        a single pair fails with no other frames in the cache.
        """
        try:
            return work(pairs)
        except (RuntimeError, MemoryError) as error:
            if not is_out_of_memory(error) or (self.network.clear_cache() <= 2 and len(pairs) == 1):
                raise
        # Free memory outside the handler, where the traceback no longer references the tensors.
        release_device_memory(self.network.device)
        if len(pairs) > 1:
            self.batch = len(pairs) // 2
            self._max_batch = self.batch
            logger.warning("out of memory: continuing with RAFT batches of %d pairs", self.batch)
        return []

    @torch.inference_mode()
    def _run(self, pairs: Sequence[_Pair]) -> Tensor:
        """Predict the `(B, 2, h, w)` flow of a batch, and refine it unless the host will."""
        height, width = pairs[0].target.image.shape[:2]
        sources, targets = _stack_images(pairs, 1)
        initial = sources.new_zeros(len(pairs), 2, height, width)
        for row, pair in enumerate(pairs):
            if pair.flow_init is not None:
                initial[row] = pair.flow_init.to(initial.device)
        start = resize_flow(initial, (sources.shape[-2], sources.shape[-1])).clone()
        distant = [slice(row, row + 1) for row, pair in enumerate(pairs) if pair.prewarp]
        for rows in distant:
            targets[rows] = warp(targets[rows], start[rows], "bicubic").clamp(0, 255)
            start[rows] = 0
        keys = [(pair.source.key, None if pair.prewarp else pair.target.key) for pair in pairs]
        parts = chunk_slices(len(pairs), NETWORK_BATCH_PAIRS)
        predicted = [self.network.predict(sources[k], targets[k], start[k], keys[k]) for k in parts]
        flow = resize_flow(torch.cat(predicted), (height, width))
        for rows in distant:
            flow[rows] += warp(initial[rows], flow[rows])
        if self.refines_on_host:
            return flow
        with without_cudnn():  # it may round the inputs of filters
            return _sharpen_batch(pairs, flow, initial)


def _prepare(
    frames: Sequence[Sequence[RaftFrame]], initial: Sequence[Tensor | None]
) -> list[_Pair]:
    """Do the host's work for a batch, which needs only thumbnails of the initial flows."""
    given = [flow for flow in initial if flow is not None]
    pairs = []
    small = iter(download(resize_flow(torch.stack(given), THUMBNAIL_SIZE_PX)) if given else ())
    for (source, target), flow_init in zip(frames, initial, strict=True):
        flow = None if flow_init is None else next(small)
        exposure = fit_exposure(source.thumbnail, target.thumbnail, flow)
        prewarp = flow is not None and _is_distant(flow, source.image.shape[:2])
        pairs.append(
            _Pair(
                source, target, flow_init, np.eye(3, 4) if exposure is None else exposure, prewarp
            )
        )
    return pairs


def _stack_images(pairs: Sequence[_Pair], index: int) -> tuple[Tensor, Tensor]:
    """Return the sources and the targets `(B, 3, h, w)`, from one of `RaftFrame.tensors`."""
    sources = torch.stack([pair.source.tensors[index] for pair in pairs])
    return sources.float(), torch.stack([pair.target.tensors[index] for pair in pairs]).float()


def _sharpen_batch(pairs: Sequence[_Pair], flow: Tensor, initial: Tensor) -> Tensor:
    """Apply the steps of `sharpen_flow` to `(B, 2, h, w)` flows on their device."""
    height, width = flow.shape[-2:]
    sources, targets = _stack_images(pairs, 0)
    exposure = flow.new_tensor(np.array([pair.exposure for pair in pairs]))[..., None, None]
    targets = (exposure[:, :, :3] * targets[:, None]).sum(2).add_(exposure[:, :, 3])
    targets = targets.round_().clamp_(0, 255)
    wide = TensorPhotoConsistency(sources, targets, FILTER_RADIUS_PX)
    for row, pair in enumerate(pairs):
        if pair.flow_init is None:
            initial[row] = flow[row]
    flow = wide.choose(flow, initial)
    refinement = TensorRefinement(sources, targets, [pair.source.statistics for pair in pairs])

    def shrink(flow: Tensor, scale: float) -> Tensor:
        return resize_flow(flow, (max(2, round(scale * height)), max(2, round(scale * width))))

    for scale in SMOOTHING_SCALES:
        flow = median_filter(refinement.smooth(shrink(flow, scale), *STRONG_SMOOTHING), 3)
    flow = shrink(flow, REFINEMENT_SCALE)
    flow = resize_flow(median_filter(refinement.refine(flow, COARSE_WARPS), 5), (height, width))
    flow = wide.propagate(flow)
    flow = TensorPhotoConsistency(sources, targets, 1).propagate(flow, NARROW_WINDOW_PENALTY)
    return refinement.refine(median_filter(flow, 3))


def _is_distant(flow: np.ndarray, size: tuple[int, int]) -> bool:
    """Return whether the thumbnail of a flow of `size` (h, w) is too large for RAFT to follow."""
    motion = np.quantile(length(rescale(flow, THUMBNAIL_SIZE_PX, size)), DISTANT_QUANTILE)
    return bool(motion > DISTANT_MOTION_FRACTION * min(size))
