"""Compute the flow of all scheduled frame pairs, in order of increasing gap."""

from collections.abc import Sequence
from itertools import chain, pairwise

import numpy as np
import torch
from tqdm import tqdm

from omni.preprocess.flow.exposure import match_exposure
from omni.preprocess.flow.outlines import OutlineMotion
from omni.preprocess.flow.pairs import composition_path
from omni.preprocess.flow.provider import FlowProvider, ImagePair
from omni.preprocess.flow.raft import RaftFlow
from omni.preprocess.flow.remote import RemoteFlow
from omni.preprocess.flow.static_background import StaticBackground
from omni.preprocess.flow.tensors import compose, download, upload
from omni.preprocess.flow.warp import resize_flow
from omni.preprocess.parallel import run_items
from omni.runtime.memory import release_pages
from omni.runtime.threads import chunk_slices, torch_threads
from omni.storage.codec import FLOW_SCALE, PairMaps, encode_flow
from omni.storage.partial import PartialStage

__all__ = ["FlowWriter", "levels_by_gap"]


def levels_by_gap(pairs: np.ndarray) -> list[list[int]]:
    """Group the indices of `(K, 2)` frame pairs by gap, in ascending order."""
    gaps = np.abs(pairs[:, 1] - pairs[:, 0])
    return [np.flatnonzero(gaps == gap).tolist() for gap in np.unique(gaps)]


class FlowWriter:
    """Computes the flow of frame pairs, and writes it to `stage.arrays["flow"]`.

    Flow between frames that are not adjacent is initialized by composing shorter flows. These are
    read back in their stored, quantized form, so that a resumed run produces the same bytes as an
    uninterrupted one.

    Args:
        stage: Stage that receives the flow and records progress.
        bar: Progress bar, advanced once per pair.
        pairs: `(K, 2)` source and target frame indices, starting with the pairs of key frames.
        size: Processing size (h, w), to which the flow is downsampled.
        key_frames: Ascending indices of the key frames.
        shots: `(T,)` shot ID of each frame.
        background: Static pixels, whose flow is set to zero.

    Attributes:
        filling_levels: Indices of the other pairs, which must be written first; see `run_items`.
        key_levels: Indices of the pairs of key frames, by gap.
    """

    def __init__(
        self,
        stage: PartialStage,
        bar: tqdm,
        pairs: np.ndarray,
        size: tuple[int, int],
        key_frames: np.ndarray,
        shots: np.ndarray,
        background: StaticBackground,
    ):
        self._stage, self._bar, self._pairs, self._size = stage, bar, pairs, size
        self._background, counted = background, key_frames.searchsorted(pairs)
        self._flow = PairMaps(stage.arrays["flow"], counted, size)
        self._index = {(int(i), int(j)): k for k, (i, j) in enumerate(pairs)}
        self._key_shots = np.where(np.isin(np.arange(len(shots)), key_frames), shots, -1)
        count = int(np.isin(pairs, key_frames).all(1).sum())
        self.key_levels = levels_by_gap(counted[:count])
        self.filling_levels = [list(range(count, len(pairs)))]

    def write(
        self,
        levels: Sequence[Sequence[int]],
        frames: np.ndarray,
        provider: FlowProvider,
        outlines: OutlineMotion | None = None,
        originals: np.ndarray | None = None,
        remote: RemoteFlow | None = None,
    ) -> None:
        """Write the unfinished pairs of `filling_levels` or `key_levels`.

        Args:
            levels: One of these.
            frames: `(T, H, W, 3)` uint8 RGB frames at the resolution for flow estimation.
            provider: Flow method.
            outlines: If given, regions of one color get the motion of their outlines.
            originals: The frames at a higher resolution, for the network of a `RaftFlow`.
            remote: Copies of the provider on a cluster, which are used instead of it.
        """
        pairs, flow = self._pairs, self._flow
        device = provider.network.device if isinstance(provider, RaftFlow) else torch.device("cpu")

        def prepare_pair(k: int) -> ImagePair:
            source, target = map(int, pairs[k])
            if (flow_init := self._compose_shorter_flows(source, target, device)) is not None:
                flow_init = resize_flow(flow_init, frames.shape[1:3])
            first, second = np.asarray(frames[source]), np.asarray(frames[target])
            if getattr(provider, "handles_exposure", False):
                return first, second, flow_init
            return first, match_exposure(first, second, flow_init), flow_init

        def prepare_batch(batch: Sequence[int]) -> tuple:
            images = None if originals is None else [np.asarray(originals[pairs[k]]) for k in batch]
            return list(map(prepare_pair, batch)), images

        def compute_group(group: Sequence[int]) -> None:
            if remote is None:
                estimated = _estimate(provider, *prepare_batch(group))
            else:
                batches = [
                    prepare_batch(group[part]) for part in chunk_slices(len(group), provider.batch)
                ]
                estimated = list(chain.from_iterable(remote.map(_estimate, batches)))
            for k, values in zip(group, estimated, strict=True):
                source, target = pairs[k].tolist()
                stored = self._background.zero_static_flow(
                    source, target, resize_flow(values, self._size)
                )
                if outlines is not None and outlines.has_regions(source):
                    composed = self._compose_shorter_flows(source, target, device)
                    guess = stored if composed is None else composed
                    stored = outlines.fill_flat_regions(source, target, stored, guess)
                flow[k][:] = encode_flow(stored[:: flow.spacing[k], :: flow.spacing[k]])
            release_pages(video for video in (frames, originals) if video is not None)

        source = remote or provider
        run_items(self._stage, levels, compute_group, source.workers, self._bar, source.batch)

    def _compose_shorter_flows(
        self, source: int, target: int, device: torch.device
    ) -> np.ndarray | None:
        step = 1 if target > source else -1
        path = list(range(source, target + step, step))
        if (self._key_shots[path[1:-1]] >= 0).any():
            path = composition_path(source, target, self._index, self._key_shots)
        if len(path) == 2:
            return None
        with torch_threads(1):  # each worker has one core
            total = torch.zeros(1, 2, *self._size, device=device)
            for k in map(self._index.__getitem__, pairwise(path)):
                link = upload([self._flow[k]], device) / FLOW_SCALE
                total = compose(total, link, (1, int(self._flow.spacing[k])))
            return download(total)[0]


def _estimate(
    provider: FlowProvider,
    pairs: Sequence[ImagePair],
    originals: Sequence[np.ndarray] | None,
) -> list[np.ndarray]:
    """Estimate the flows of one batch, with the further inputs that the provider can use."""
    if originals is not None and isinstance(provider, RaftFlow):
        return provider.estimate_batch(pairs, originals)
    return provider.estimate_batch(pairs)
