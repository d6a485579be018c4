"""Flow of every scheduled pair, near pairs first; far ones start from composed near ones."""

from collections.abc import Mapping, Sequence
from functools import reduce
from itertools import pairwise

import numpy as np
from tqdm import tqdm

from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.exposure import match_exposure
from omni.preprocess.flow.pairs import composition_path
from omni.preprocess.flow.provider import FlowProvider, ImagePair
from omni.preprocess.flow.static_background import StaticBackground
from omni.preprocess.flow.warp import compose, resize_flow
from omni.preprocess.parallel import run_items
from omni.storage.codec import PairMaps, decode_flow, encode_flow, upsample_map
from omni.storage.stage import Stage

__all__ = ["compute_flows", "levels_by_gap"]


def levels_by_gap(pairs: np.ndarray) -> list[list[int]]:
    """Indices of `pairs` `(K, 2)` grouped by gap, near first: a level needs only those before."""
    gaps = np.abs(pairs[:, 1] - pairs[:, 0])
    return [np.flatnonzero(gaps == gap).tolist() for gap in np.unique(gaps)]


def compute_flows(
    frames: np.ndarray,
    size: tuple[int, int],
    pairs: np.ndarray,
    provider: FlowProvider,
    stage: Stage,
    bar: tqdm,
    resting: StaticBackground | None = None,
    shots: np.ndarray | None = None,
    draft: Mapping[tuple[int, int], np.ndarray] | None = None,
) -> None:
    """Fill `stage.arrays["flow"]`, the maps of `pairs` `(K, 2)` of `frames` `(T, H, W, 3)`.

    Flow is found at the size of the frames, which may be larger, and averaged to `size` (h, w).
    Far flows start from near ones as stored, quantised, so that an interrupted run continues to
    the same bytes as an uninterrupted one. Both frames are compared in the same light. What is
    known to be `resting` does not move. `shots` as for `schedule`. The flows of a `draft`, which
    may have been stored at another size, shorten the search of `DisFlow`; no other method has one.
    """
    flow = PairMaps(stage.arrays["flow"], pairs, size)
    index = {(int(i), int(j)): k for k, (i, j) in enumerate(pairs)}

    def inputs(k: int) -> ImagePair:
        source, target = map(int, pairs[k])
        flow_init, steps = None, list(pairwise(composition_path(source, target, index, shots)))
        if len(steps) > 1:
            along = (decode_flow(flow[index[step]]) for step in steps)
            flow_init = reduce(compose, (upsample_map(each, size) for each in along))
            flow_init = resize_flow(flow_init, frames.shape[1:3])
        first, second = np.asarray(frames[source]), np.asarray(frames[target])
        if getattr(provider, "handles_exposure", False):
            return first, second, flow_init
        return first, match_exposure(first, second, flow_init), flow_init

    def drafted(k: int) -> np.ndarray | None:
        stored = (draft or {}).get(tuple(pairs[k].tolist()))
        return None if stored is None else resize_flow(decode_flow(stored), frames.shape[1:3])

    def work(group: Sequence[int]) -> None:
        if draft and isinstance(provider, DisFlow):
            estimated = [provider.estimate(*inputs(k), drafted(k)) for k in group]
        else:
            estimated = provider.estimate_batch(list(map(inputs, group)))
        for k, values in zip(group, estimated, strict=True):
            stored = resize_flow(values, size)
            if resting is not None:
                source, target = pairs[k].tolist()
                stored = resting.zero_static_flow(source, target, stored)
            flow[k] = encode_flow(stored)

    run_items(stage, levels_by_gap(pairs), work, provider.workers, bar, provider.batch)
