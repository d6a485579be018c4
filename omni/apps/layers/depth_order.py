"""Find which labeled objects are seen to pass in front of which.

Where two objects touch, the one that is behind loses part of its area, and the other does not.
"""

from collections.abc import Mapping, Sequence
from itertools import permutations

import numpy as np

from omni.apps.shared.regions import list_labels
from omni.geometry.labels import dilate_square

__all__ = ["find_occlusions", "order_by_occlusion"]

MIN_HIDDEN_FRACTION = 0.05
"""Fraction of its area that an object must lose to count as occluded."""

MIN_SIGNIFICANCE = 3.0
"""Factor by which that loss must exceed the usual variation of the area, and the change of the
other object."""

_BORDER = 256
"""Stands for the border of the frame among the labels that an object touches."""


def find_occlusions(labels: Mapping[int, np.ndarray]) -> set[tuple[int, int]]:
    """Return the pairs (front, back) of objects for which (H, W) uint8 labels show an occlusion."""
    areas: dict[int, dict[int, int]] = {}
    contacts: dict[tuple[int, int], set[int]] = {}
    for t in sorted(labels):
        image = labels[t]
        padded = np.pad(image.astype(np.uint16), 1, constant_values=_BORDER)
        for label in list_labels(image):
            mask = padded == label
            near = dilate_square(mask, 2) & ~mask
            areas.setdefault(label, {})[t] = int(np.count_nonzero(mask))
            contacts[label, t] = set(np.unique(padded[near]).tolist()) - {0}

    def measure_loss(label: int, other: int) -> tuple[dict[int, float], float]:
        """Return the area lost in each frame of contact with `other` alone, and its noise level."""
        free = {t: area for t, area in areas[label].items() if not contacts[label, t]}
        if not free:
            return {}, 0.0
        values = list(free.values())
        alone = [t for t in areas[label] if contacts[label, t] == {other}]
        usual = np.interp(alone, list(free), values).tolist()
        losses = {t: area - areas[label][t] for t, area in zip(alone, usual, strict=True)}
        least = max(MIN_HIDDEN_FRACTION * np.mean(values), MIN_SIGNIFICANCE * np.std(values))
        return losses, float(least)

    pairs = set()
    for front, back in permutations(areas, 2):
        hidden, noise = measure_loss(back, front)
        changed, _ = measure_loss(front, back)
        if frames := hidden.keys() & changed.keys():
            loss = max(hidden[t] for t in frames)
            if loss > max(noise, MIN_SIGNIFICANCE * max(abs(changed[t]) for t in frames)):
                pairs.add((front, back))
    return pairs


def order_by_occlusion(
    guess: Sequence[int], occlusions: set[tuple[int, int]]
) -> dict[int, set[int]]:
    """Correct an order of objects from back to front by pairs (front, back).

    Returns:
        The objects from back to front, each with those that are known to be behind it, directly or
        through others. Occlusions that contradict the rest are ignored.

    Examples:
        >>> order_by_occlusion([1, 2, 3], {(1, 2)})
        {2: set(), 1: {2}, 3: set()}
    """
    ordered: dict[int, set[int]] = {}
    while remaining := [k for k in guess if k not in ordered]:
        label = min(remaining, key=lambda k: sum((k, other) in occlusions for other in remaining))
        behind = [k for k in ordered if (label, k) in occlusions]
        ordered[label] = set(behind).union(*(ordered[k] for k in behind))
    return ordered
