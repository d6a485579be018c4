"""Compute the flow of all scheduled frame pairs, in order of increasing gap."""

from collections.abc import Mapping, Sequence
from functools import reduce
from itertools import pairwise

import numpy as np
from tqdm import tqdm

from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.exposure import match_exposure
from omni.preprocess.flow.pairs import composition_path
from omni.preprocess.flow.provider import FlowProvider, ImagePair
from omni.preprocess.flow.raft import RaftFlow
from omni.preprocess.flow.static_background import StaticBackground
from omni.preprocess.flow.warp import compose, resize_flow
from omni.preprocess.parallel import run_items
from omni.storage.codec import PairMaps, decode_flow, encode_flow, upsample_map
from omni.storage.stage import Stage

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
    stage: Stage,
    bar: tqdm,
    background: StaticBackground | None = None,
    shots: np.ndarray | None = None,
    draft: Mapping[tuple[int, int], np.ndarray] | None = None,
    originals: np.ndarray | None = None,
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
        background: If given, the flow of static pixels is set to zero.
        shots: `(T,)` shot ID of each frame, or None for a single shot.
        draft: Encoded flows of a draft run by (source, target), at any resolution. They speed up
            `DisFlow`, and other providers ignore them.
        originals: The frames at a higher resolution, for the network of a `RaftFlow`.
    """
    flow = PairMaps(stage.arrays["flow"], pairs, size)
    index = {(int(i), int(j)): k for k, (i, j) in enumerate(pairs)}

    def prepare_pair(k: int) -> ImagePair:
        source, target = map(int, pairs[k])
        flow_init, steps = None, list(pairwise(composition_path(source, target, index, shots)))
        if len(steps) > 1:
            step_flows = (decode_flow(flow[index[step]]) for step in steps)
            flow_init = reduce(compose, (upsample_map(step_flow, size) for step_flow in step_flows))
            flow_init = resize_flow(flow_init, frames.shape[1:3])
        first, second = np.asarray(frames[source]), np.asarray(frames[target])
        if getattr(provider, "handles_exposure", False):
            return first, second, flow_init
        return first, match_exposure(first, second, flow_init), flow_init

    def load_draft(k: int) -> np.ndarray | None:
        stored = (draft or {}).get(tuple(pairs[k].tolist()))
        return None if stored is None else resize_flow(decode_flow(stored), frames.shape[1:3])

    def compute_group(group: Sequence[int]) -> None:
        if draft and isinstance(provider, DisFlow):
            estimated = [provider.estimate(*prepare_pair(k), load_draft(k)) for k in group]
        elif originals is not None and isinstance(provider, RaftFlow):
            images = [np.asarray(originals[pairs[k]]) for k in group]
            estimated = provider.estimate_batch(list(map(prepare_pair, group)), images)
        else:
            estimated = provider.estimate_batch(list(map(prepare_pair, group)))
        for k, values in zip(group, estimated, strict=True):
            stored = resize_flow(values, size)
            if background is not None:
                source, target = pairs[k].tolist()
                stored = background.zero_static_flow(source, target, stored)
            flow[k] = encode_flow(stored)

    run_items(stage, levels_by_gap(pairs), compute_group, provider.workers, bar, provider.batch)
