"""Flow chaining: fill in correspondences where the direct flow of a frame pair is unreliable.

Direct flow fails on fast and deforming objects, which would leave them without long-range
supervision. Their correspondences are extended frame by frame with adjacent flow instead.

Source: Wang et al., Tracking Everything Everywhere All at Once, ICCV 2023, supplement.
"""

import numpy as np

from omni.config import FlowConfig
from omni.geometry.coords import pixel_centers, remap_image
from omni.preprocess.consistency.appearance import feature_similarity
from omni.storage.codec import CONSISTENCY_BY_CODE, NO_FLOW, PairMaps, decode_flow, encode_flow
from omni.storage.store import Store

__all__ = ["FlowChainer"]

MAX_COLOR_DISTANCE = 0.3 * 255
"""Largest RGB distance between the end points of a chain, in 8-bit levels, as in the paper."""


class FlowChainer:
    """Writes the visible correspondences of each frame pair, direct or chained.

    Args:
        store: Store with finished exhaustive flow and consistency maps.
        config: Thresholds of the cycle test and of the appearance filter.
        output: Maps laid out like `store.flow`. Pixels without a correspondence get NO_FLOW.
    """

    def __init__(self, store: Store, config: FlowConfig, output: PairMaps):
        self._store, self._config, self._output = store, config, output
        self._pairs = store.pairs.tolist()
        self._index = {tuple(pair): k for k, pair in enumerate(self._pairs)}
        self._reliable = CONSISTENCY_BY_CODE.valid & (
            CONSISTENCY_BY_CODE.error <= config.cycle_threshold
        )

    def write(self, k: int) -> None:
        """Write the map of pair `k`. All pairs with a smaller gap must have been written."""
        store, output = self._store, self._output
        source, target = self._pairs[k]
        direct = self._reliable[store.consistency[k]]
        output[k][:] = np.where(direct[..., None], store.flow[k], NO_FLOW)
        previous = target - 1 if target > source else target + 1
        if (source, previous) not in self._index:  # adjacent frames, or a cut
            return
        head, link = self._index[source, previous], self._index[previous, target]
        spacing = output.spacing[k]
        stride = spacing // output.spacing[head]
        head_flow = output[head][::stride, ::stride]
        start = pixel_centers(store.size)[::spacing, ::spacing]
        middle = start + decode_flow(head_flow)
        end = middle + remap_image(decode_flow(store.flow[link]), middle)

        chained = ~direct & (head_flow[..., 0] != NO_FLOW)
        # Every pixel that the interpolation reads must be reliable.
        chained &= (
            remap_image((~self._reliable[store.consistency[link]]).astype(np.float32), middle) == 0
        )
        color = store.frames[source, ::spacing, ::spacing].astype(np.float32)
        color_change = np.linalg.norm(remap_image(store.frames[target], end) - color, axis=-1)
        chained &= color_change < MAX_COLOR_DISTANCE
        if self._config.appearance_threshold and store.descriptors is not None:
            features = store.descriptors[source], store.descriptors[target]
            similarity = feature_similarity(*features, start[chained], end[chained], store.size)
            chained[np.nonzero(chained)] = similarity > self._config.appearance_threshold
        output[k][chained] = encode_flow((end - start)[chained])
