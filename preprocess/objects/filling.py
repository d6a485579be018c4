"""Fill in the object labels of the frames between two that have them.

Each pixel follows the adjacent flow to both of these frames, and takes the label from the one that
explains its color better. That is the right one also where an object covers or uncovers something.
"""

from collections.abc import Iterator
from itertools import pairwise

import cv2
import numpy as np

from omni.preprocess.flow.warp import sample
from omni.storage.codec import decode_flow
from omni.storage.store import Store

__all__ = ["fill_labels"]

COST_PER_FRAME = 0.5
"""Color error, in gray levels, that counts as much as a frame of distance, because flow drifts."""


def fill_labels(
    store: Store, known: np.ndarray, labels: np.ndarray, done: np.ndarray
) -> Iterator[list[int]]:
    """Complete labels in place, and yield the frames of each interval once it is finished.

    Args:
        store: Store with finished flow.
        known: Ascending frames that have labels. Adjacent flow must connect those between them.
        labels: (T, h, w) uint8 labels.
        done: (T,) bool frames that an earlier attempt has finished.
    """
    index = {(source, target): k for k, (source, target) in enumerate(store.pairs.tolist())}

    def warp(path: range) -> Iterator[tuple[np.ndarray, np.ndarray]]:
        """Yield the labels of the first frame in each of the others, with their costs."""
        start = path[0]
        total = np.zeros((*store.size, 2), np.float32)
        for previous, t in pairwise(path):
            step = decode_flow(store.flow[index[t, previous]])
            total = step + sample(total, step)
            error = cv2.absdiff(sample(store.frames[start], total), store.frames[t])
            cost = cv2.blur(cv2.cvtColor(error, cv2.COLOR_RGB2GRAY), (3, 3))
            yield (
                sample(labels[start], total, cv2.INTER_NEAREST),
                cost + COST_PER_FRAME * abs(t - start),
            )

    for first, last in pairwise(known.tolist()):
        between = list(range(first + 1, last))
        if done[between].all():
            continue
        labels[between] = 0
        if labels[first].any() or labels[last].any():
            forward = warp(range(first, last))
            backward = list(warp(range(last, first, -1)))[::-1]
            for t, (earlier, cost), (later, other) in zip(between, forward, backward, strict=True):
                labels[t] = np.where(cost <= other, earlier, later)
        yield between
