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

__all__ = ["compute_flows", "levels_by_gap"]


def levels_by_gap(pairs: np.ndarray) -> list[list[int]]:
    """Group the indices of `(K, 2)` frame pairs by gap, in ascending order."""
    gaps = np.abs(pairs[:, 1] - pairs[:, 0])
    return [np.flatnonzero(gaps == gap).tolist() for gap in np.unique(gaps)]


def compute_flows(
    frames: np.ndarray,
    size: tuple[int, int],
    pairs: np.ndarray,
    provider: FlowProvider,
    stage: PartialStage,
    bar: tqdm,
    background: StaticBackground,
    outlines: OutlineMotion | None = None,
    shots: np.ndarray | None = None,
    originals: np.ndarray | None = None,
    remote: RemoteFlow | None = None,
) -> None:
    """Compute the flow of each pair and write it to `stage.arrays["flow"]`.

    Long-range flow is initialized by composing shorter flows. These are read back in their stored,
    quantized form, so that a resumed run produces the same bytes as an uninterrupted one.

    Args:
        frames: `(T, H, W, 3)` uint8 RGB frames at the resolution for flow estimation.
        size: Processing size (h, w), to which the flow is downsampled.
        pairs: `(K, 2)` source and target frame indices.
        provider: Flow method.
        stage: Stage that receives the flow and records progress.
        bar: Progress bar, advanced once per pair.
        background: Static pixels, whose flow is set to zero.
        outlines: If given, regions of one color get the motion of their outlines.
        shots: `(T,)` shot ID of each frame, or None for a single shot.
        originals: The frames at a higher resolution, for the network of a `RaftFlow`.
        remote: Copies of the provider on a cluster, which are used instead of it.
    """
    flow = PairMaps(stage.arrays["flow"], pairs, size)
    index = {(int(i), int(j)): k for k, (i, j) in enumerate(pairs)}
    device = provider.network.device if isinstance(provider, RaftFlow) else torch.device("cpu")

    def compose_shorter_flows(source: int, target: int) -> np.ndarray | None:
        steps = list(pairwise(composition_path(source, target, index, shots)))
        if len(steps) == 1:
            return None
        with torch_threads(1):  # each worker has one core
            total = torch.zeros(1, 2, *size, device=device)
            for k in map(index.__getitem__, steps):
                link = upload([flow[k]], device) / FLOW_SCALE
                total = compose(total, link, (1, int(flow.spacing[k])))
            return download(total)[0]

    def prepare_pair(k: int) -> ImagePair:
        source, target = map(int, pairs[k])
        if (flow_init := compose_shorter_flows(source, target)) is not None:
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
            stored = background.zero_static_flow(source, target, resize_flow(values, size))
            if outlines is not None and outlines.has_regions(source):
                composed = compose_shorter_flows(source, target)
                guess = stored if composed is None else composed
                stored = outlines.fill_flat_regions(source, target, stored, guess)
            flow[k][:] = encode_flow(stored[:: flow.spacing[k], :: flow.spacing[k]])
        release_pages(video for video in (frames, originals) if video is not None)

    source = remote or provider
    run_items(stage, levels_by_gap(pairs), compute_group, source.workers, bar, source.batch)


def _estimate(
    provider: FlowProvider,
    pairs: Sequence[ImagePair],
    originals: Sequence[np.ndarray] | None,
) -> list[np.ndarray]:
    """Estimate the flows of one batch, with the further inputs that the provider can use."""
    if originals is not None and isinstance(provider, RaftFlow):
        return provider.estimate_batch(pairs, originals)
    return provider.estimate_batch(pairs)
