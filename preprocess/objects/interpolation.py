"""Fill in an object's masks between key frames.

The masks at both ends of an interval are warped to its middle by the stored flow. If they agree,
their mean is used, which is far cheaper than encoding the frame. Otherwise SAM 2 decides.
"""

from collections.abc import Mapping, Sequence
from functools import cache
from itertools import pairwise

import cv2
import numpy as np

from omni.preprocess.objects.regions import dilate, fraction_inside
from omni.preprocess.objects.segmenter import FrameMask, Segmenter
from omni.storage.codec import decode_flow, upsample_map
from omni.storage.store import Store

__all__ = ["MaskInterpolator"]

MAX_DISAGREEMENT_FRACTION = 0.06
"""Part of two warped masks that may lie more than a grid pixel outside their intersection."""


class MaskInterpolator:
    """Interpolate masks on a grid of `size` (r, c) with the flow of `store` and with SAM 2."""

    def __init__(self, store: Store, segmenter: Segmenter, size: tuple[int, int]):
        self._store, self._segmenter, self._size = store, segmenter, size
        self._pair_index = {(i, j): k for k, (i, j) in enumerate(store.pairs.tolist())}

    def interpolate(
        self, masks: Mapping[int, np.ndarray], frames: list[int]
    ) -> dict[int, np.ndarray]:
        """Return (r, c) float32 scores in [-1, 1] by frame, which are positive on the object.

        Args:
            masks: (r, c) bool masks of the key frames, including the first and last frame.
            frames: Consecutive frames of a shot.
        """
        scores = {t: 2 * mask.astype(np.float32) - 1 for t, mask in masks.items()}
        memorize = cache(lambda t: self._segmenter.memorize(FrameMask(t, masks[t])))
        for keys in pairwise(sorted(masks)):
            visible = [t for t in keys if masks[t].any()]
            spans = [frames[frames.index(keys[0]) : frames.index(keys[1]) + 1]]
            while spans:
                span = spans.pop()
                if len(span) < 3:
                    continue
                middle = len(span) // 2
                t, halves = span[middle], (span[: middle + 1], span[middle:][::-1])
                first, second = (self._warp(scores[half[0]], half) for half in halves)
                either, both = (first > 0) | (second > 0), (first > 0) & (second > 0)
                if fraction_inside(either, ~dilate(both, 1)) <= MAX_DISAGREEMENT_FRACTION:
                    scores[t] = (first + second) / 2
                else:
                    order = np.argsort(np.abs(np.array(visible) - t), kind="stable")
                    *recent, anchor = (memorize(visible[k]) for k in order)
                    ((_, logits),) = self._segmenter.follow([t], [anchor], recent)
                    scores[t] = np.tanh(cv2.resize(logits, self._size[::-1]) / 2)
                spans += halves
        return scores

    def _warp(self, scores: np.ndarray, path: Sequence[int]) -> np.ndarray:
        """Carry an (r, c) map from the first frame of `path` to the last."""
        store, (y, x) = self._store, np.indices(self._size, np.float32)
        for source, target in pairwise(path):
            flow = decode_flow(store.flow[self._pair_index[target, source]])
            flow = cv2.resize(upsample_map(flow, store.size), self._size[::-1])
            u, v = cv2.split(flow * (self._size[0] / store.size[0]))
            scores = cv2.remap(scores, x + u, y + v, cv2.INTER_LINEAR, None, cv2.BORDER_REPLICATE)
        return scores
