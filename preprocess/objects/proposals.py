"""Turn a moving region of one frame into object masks by prompting SAM 2."""

from dataclasses import dataclass

import cv2
import numpy as np

from omni.geometry.labels import dilate_square
from omni.preprocess.objects.motion import MAX_VELOCITY_DIFFERENCE, MotionEvidence
from omni.preprocess.objects.regions import (
    find_innermost,
    fraction_inside,
    measure_iou,
    resize_mask,
    split_regions,
)
from omni.preprocess.objects.segmenter import Segmenter, find_stable
from omni.runtime.threads import torch_threads

__all__ = [
    "Proposal",
    "is_whole",
    "move_alike",
    "move_together",
    "propose_distinct_parts",
    "propose_objects",
    "rate_mask",
]

MAX_POINT_PROMPTS = 4
"""Number of points that are tried in a region, besides its bounding box."""

MIN_QUALITY = 0.5
"""Smallest IoU that SAM 2 must predict for a mask."""

MIN_MOVING_FRACTION = 0.5
"""Part of a mask that must move."""

STATIC_PIXEL_COST = 0.5
"""Cost of a static pixel in a mask, where a moving one gains 1. It is lower because parts of an
object can be at rest, like the foot on the ground."""

MIN_GAIN_FRACTION = 0.06
"""Part of a region that another mask must explain."""

MIN_CLEARANCE_PX = 2.5
"""Distance of a point from the outline of what is left to cover, in pixels of the grid."""

MAX_DISTINCT_PROMPTS = 6
"""Number of points at which distinct parts are sought in a frame."""

MIN_DISTINCT_QUALITY = 0.85
"""Smallest IoU that SAM 2 must predict for a distinct part."""

MIN_WHOLE_QUALITY = 0.7
"""Predicted IoU from which a larger mask shows that a smaller one is only a piece of something."""


@dataclass(frozen=True, eq=False)
class Proposal:
    """A possible object.

    Attributes:
        t: Frame index.
        mask: (r, c) bool mask on the grid of the motion evidence.
        score: Priority among the proposals of its kind.
    """

    t: int
    mask: np.ndarray
    score: float


def propose_distinct_parts(
    segmenter: Segmenter, t: int, area: np.ndarray, evidence: MotionEvidence
) -> list[Proposal]:
    """Click into a moving `area` (r, c) of frame `t`, and return the stable masks that move.

    The motion has no say in their outlines, so a cup includes neither a hand nor a shadow.
    """
    proposals = []
    untried = area.astype(np.uint8)
    for _ in range(MAX_DISTINCT_PROMPTS):
        (x, y), clearance = find_innermost(untried)
        if clearance < MIN_CLEARANCE_PX:
            break
        cv2.circle(untried, (x, y), round(clearance), (0,), cv2.FILLED)
        mask, quality, is_stable = _click(segmenter, t, (x, y), area.shape)
        untried[mask] = 0
        is_distinct = is_stable and quality >= MIN_DISTINCT_QUALITY
        is_moving = fraction_inside(mask, evidence.moving) >= MIN_MOVING_FRACTION
        if is_distinct and is_moving and len(split_regions(mask)) == 1:
            proposals.append(Proposal(t, mask, quality))
    return proposals


def is_whole(segmenter: Segmenter, t: int, mask: np.ndarray) -> bool:
    """Return whether a click into a mask (r, c) of frame `t` gives that mask, and no more."""
    pixel, _ = find_innermost(mask)
    found, _, _ = _click(segmenter, t, pixel, mask.shape)
    return measure_iou(mask, found) >= MIN_WHOLE_QUALITY


def rate_mask(segmenter: Segmenter, t: int, mask: np.ndarray) -> float:
    """Return the IoU that SAM 2 predicts for a click into a mask (r, c) of frame `t`."""
    pixel, _ = find_innermost(mask)
    with torch_threads(1):
        _, quality = segmenter.propose(t, (np.array([pixel]) + 0.5) / mask.shape[::-1])
    return float(quality.max())


def _click(
    segmenter: Segmenter, t: int, pixel: tuple[int, int], size: tuple[int, ...]
) -> tuple[np.ndarray, float, bool]:
    """Return the largest plausible mask at a pixel, its predicted IoU, and whether it is stable."""
    logits, quality = segmenter.propose(t, (np.array([pixel]) + 0.5) / size[::-1])
    is_plausible = quality >= MIN_WHOLE_QUALITY
    best = np.argmax((logits > 0).sum((1, 2)) * is_plausible)
    mask = resize_mask(logits[best], size) & is_plausible[best]
    return mask, float(quality[best]), bool(find_stable(logits)[best])


def propose_objects(
    segmenter: Segmenter, t: int, region: np.ndarray, evidence: MotionEvidence
) -> list[Proposal]:
    """Cover a moving `region` (r, c) of frame `t` with masks, and join those that move together."""
    x, y, width, height = cv2.boundingRect(region.astype(np.uint8))
    prompt = np.array([[x, y], [x + width, y + height]])
    candidates = []
    untried = region.copy()
    for _ in range(1 + MAX_POINT_PROMPTS):
        for logits, quality in zip(*segmenter.propose(t, prompt / region.shape[::-1]), strict=True):
            mask = resize_mask(logits, region.shape)
            is_moving = fraction_inside(mask, evidence.moving) >= MIN_MOVING_FRACTION
            if is_moving and quality >= MIN_QUALITY:
                candidates.append((mask, float(quality)))
        parts = _select_parts(candidates, region, evidence.moving)
        remaining = untried
        if len(prompt) == 1:  # always try a point, because a box can cut off parts at rest
            remaining = untried & ~np.any([mask for mask, _ in parts], 0)
        (x, y), clearance = find_innermost(remaining)
        if clearance < MIN_CLEARANCE_PX:
            break
        prompt = np.array([[x + 0.5, y + 0.5]])
        cv2.circle(untried.view(np.uint8), (x, y), round(1.5 * clearance), (0,), cv2.FILLED)

    proposals = []
    while parts:
        (mask, quality), *others = parts
        parts = []
        for part in others:
            if move_together(mask, part[0], evidence):
                mask = mask | part[0]
            else:
                parts.append(part)
        if split_regions(mask):
            moving = evidence.moving & dilate_square(mask, 8)
            agreement = measure_iou(mask, moving)
            score = quality * agreement**2 * evidence.prominence(mask) ** 0.5
            proposals.append(Proposal(t, mask, score))
    return proposals


def _select_parts(
    candidates: list[tuple[np.ndarray, float]], region: np.ndarray, moving: np.ndarray
) -> list[tuple[np.ndarray, float]]:
    """Greedily select the (mask, quality) candidates that explain the most of a region."""
    value = np.where(moving, dilate_square(region, 3), -STATIC_PIXEL_COST)
    parts = []
    while candidates:
        gains = [value[mask].sum() * quality for mask, quality in candidates]
        if max(gains) < MIN_GAIN_FRACTION * region.sum():
            break
        parts.append(candidates[np.argmax(gains)])
        value[parts[-1][0]] = 0
    return parts


def move_together(first: np.ndarray, second: np.ndarray, evidence: MotionEvidence) -> bool:
    """Return whether two (r, c) masks mostly overlap, or touch and move alike where they do."""
    if max(fraction_inside(first, second), fraction_inside(second, first)) > 0.5:
        return True
    if not (dilate_square(first, 2) & second).any():
        return False
    return move_alike(first & dilate_square(second, 8), second & dilate_square(first, 8), evidence)


def move_alike(first: np.ndarray, second: np.ndarray, evidence: MotionEvidence) -> bool:
    """Return whether two nonempty (r, c) masks have similar median velocities."""
    first_velocity = np.median(evidence.velocity[first], 0)
    second_velocity = np.median(evidence.velocity[second], 0)
    difference = np.hypot(*(first_velocity - second_velocity))
    speed = max(np.hypot(*first_velocity), np.hypot(*second_velocity))
    return bool(difference <= MAX_VELOCITY_DIFFERENCE * speed)
