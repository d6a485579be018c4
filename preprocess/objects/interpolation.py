"""Fill in an object's masks between segmented frames.

The masks at both ends of an interval are warped to its middle by the stored flow. If they agree,
their mean is used, which is far cheaper than encoding the frame. Otherwise SAM 2 decides.
"""

from collections.abc import Mapping, Sequence
from functools import cache
from itertools import pairwise

import cv2
import numpy as np

from omni.geometry.labels import dilate_square
from omni.preprocess.flow.warp import sample
from omni.preprocess.objects.regions import FrameMask, fraction_inside, split_regions
from omni.preprocess.objects.segmenter import Course, Segmenter
from omni.storage.codec import decode_flow, upsample_map
from omni.storage.store import Store

__all__ = ["MaskInterpolator"]

MAX_DISAGREEMENT_FRACTION = 0.12
"""Part of two warped masks that may lie more than a grid pixel outside their intersection."""

MAX_SPLIT_DISAGREEMENT_FRACTION = 0.06
"""The same for an object that an occluder splits, whose flow is dragged along by the occluder."""


class MaskInterpolator:
    """Interpolate masks on a grid of `size` (r, c) with the flow of `store` and with SAM 2."""

    def __init__(self, store: Store, segmenter: Segmenter, size: tuple[int, int]):
        self._store = store
        self._segmenter = segmenter
        self._size = size
        self._pair_index = {(i, j): k for k, (i, j) in enumerate(store.pairs.tolist())}

    def interpolate(
        self, objects: Sequence[Mapping[int, np.ndarray]], frames: list[int]
    ) -> list[dict[int, np.ndarray]]:
        """Return each object's (r, c) float32 scores in [-1, 1] by frame, positive on the object.

        Args:
            objects: Each object's (r, c) bool masks in the same frames, which include the first
                and the last frame.
            frames: Consecutive frames of a shot.
        """
        scores = [{t: 2 * mask.astype(np.float32) - 1 for t, mask in o.items()} for o in objects]
        memorize = cache(lambda k, t: self._segmenter.memorize(FrameMask(t, objects[k][t])))

        def fill(segmented: tuple[int, int]) -> None:
            spans = [frames[frames.index(segmented[0]) : frames.index(segmented[1]) + 1]]
            while spans:
                span = spans.pop()
                if len(span) < 3:
                    continue
                middle = len(span) // 2
                t = span[middle]
                halves = (span[: middle + 1], span[middle:][::-1])
                nearest = segmented if t - segmented[0] <= segmented[1] - t else segmented[::-1]
                courses = {}
                for k, maps in enumerate(scores):
                    first, second = (self._warp(maps[half[0]], half) for half in halves)
                    either = (first > 0) | (second > 0)
                    both = (first > 0) & (second > 0)
                    is_split = any(len(split_regions(maps[half[0]] > 0)) > 1 for half in halves)
                    limit = (
                        MAX_SPLIT_DISAGREEMENT_FRACTION if is_split else MAX_DISAGREEMENT_FRACTION
                    )
                    if fraction_inside(either, ~dilate_square(both, 1)) <= limit:
                        maps[t] = (first + second) / 2
                    else:
                        *recent, anchor = (memorize(k, s) for s in nearest if objects[k][s].any())
                        courses[k] = Course([t], [anchor], recent)
                found = self._segmenter.follow(list(courses.values()))
                for k, logits in zip(courses, found, strict=True):
                    scores[k][t] = np.tanh(cv2.resize(logits[t], self._size[::-1]) / 2)
                spans += halves

        self._segmenter.map(fill, pairwise(sorted(objects[0]) if objects else ()))
        return scores

    def _warp(self, scores: np.ndarray, path: Sequence[int]) -> np.ndarray:
        """Carry an (r, c) map from the first frame of `path` to the last."""
        store = self._store
        for source, target in pairwise(path):
            flow = decode_flow(store.flow[self._pair_index[target, source]])
            flow = cv2.resize(upsample_map(flow, store.size), self._size[::-1])
            scores = sample(scores, flow * (self._size[0] / store.size[0]))
        return scores
