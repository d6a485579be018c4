"""Choose among the masks that SAM 2 proposes for a click or a box in one image.

A click is ambiguous: it can mean a person, their shirt, or a button. The network proposes one mask
for each level and usually rates a part highest, because parts have simpler outlines.
"""

from collections.abc import Sequence

import cv2
import numpy as np

from omni.preprocess.pretrained.sam2 import Embedding, Sam2

__all__ = ["select_object", "select_part"]

MIN_STABILITY = 0.25
"""Smallest ratio of a mask's areas at the logits 1 and -1. Below it, the mask has no outline."""

MAX_REMOVED_FRACTION = 0.8
"""Largest fraction of an object that a click should remove."""

MAX_ADDED_RATIO = 2.0
"""Largest area that a click should add, relative to the object. More is usually the background."""


def select_object(network: Sam2, embedding: Embedding, xy: Sequence[float]) -> np.ndarray:
    """Return the (H, W) bool mask of the whole object at (x, y) or in a box (x0, y0, x1, y1)."""
    if len(xy) == 4:
        return network.segment(embedding, box=xy)
    logits, _ = network.propose(embedding, [xy])
    inner = (logits > 1).sum((1, 2))
    area = (logits > 0).sum((1, 2))
    outer = (logits > -1).sum((1, 2))
    largest = np.lexsort([area, inner > MIN_STABILITY * outer])[-1]
    mask = _to_mask(logits[largest], embedding)
    if not mask.any():
        return mask
    # The bounding box removes the ambiguity, so a second prompt fills holes in the proposal.
    x, y, width, height = cv2.boundingRect(mask.astype(np.uint8))
    return network.segment(embedding, [xy], box=(x, y, x + width, y + height))


def select_part(
    network: Sam2, embedding: Embedding, xy: Sequence[float], whole: np.ndarray, remove: bool
) -> np.ndarray:
    """Return the (H, W) bool region to add to or remove from an object.

    Args:
        network: SAM 2.
        embedding: The encoded image.
        xy: Point (x, y) or box (x0, y0, x1, y1) in image pixels.
        whole: (H, W) bool mask of the object.
        remove: Whether the region will be removed.
    """
    if len(xy) == 4:
        return network.segment(embedding, box=xy)
    logits, quality = network.propose(embedding, [xy])
    masks = [_to_mask(proposal, embedding) for proposal in logits]
    change = np.array([mask[whole == remove].sum() for mask in masks]) / whole.sum()
    limit = MAX_REMOVED_FRACTION if remove else MAX_ADDED_RATIO
    # Take the best proposal within the limit, or else the one that changes least.
    return masks[int(np.lexsort([-quality, np.maximum(change, limit), change == 0])[0])]


def _to_mask(logits: np.ndarray, embedding: Embedding) -> np.ndarray:
    return cv2.resize(logits, embedding.size[::-1]) > 0
