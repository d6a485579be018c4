"""Turn a moving region of one frame into object masks by prompting SAM 2."""

from dataclasses import dataclass

import cv2
import numpy as np

from omni.preprocess.objects.motion import MAX_VELOCITY_DIFFERENCE, MotionEvidence
from omni.preprocess.objects.regions import (
    dilate_square,
    fraction_inside,
    resize_mask,
    split_regions,
)
from omni.preprocess.objects.segmenter import Segmenter

__all__ = ["Proposal", "is_member", "move_alike", "move_together", "propose_objects"]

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

MIN_MEMBER_FRACTION = 0.1
"""Part of a mask that can count as another object in it. Smaller parts are usually limbs."""


@dataclass(frozen=True, eq=False)
class Proposal:
    """A possible object.

    Attributes:
        t: Frame index.
        mask: (r, c) bool mask on the grid of the motion evidence.
        score: Priority; high for large, fast objects whose outline agrees with the motion.
    """

    t: int
    mask: np.ndarray
    score: float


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
        single = [pair for pair in candidates if not _is_group(*pair, candidates, evidence)]
        parts = _select_parts(single, region, evidence.moving)
        remaining = untried
        if len(prompt) == 1:  # always try a point, because a box can cut off parts at rest
            remaining = untried & ~np.any([mask for mask, _ in parts], 0)
        padded = np.pad(remaining, 1).astype(np.uint8)
        _, depth, _, (x, y) = cv2.minMaxLoc(cv2.distanceTransform(padded, cv2.DIST_L2, 3))
        if depth < 2.5:
            break
        prompt = np.array([[x - 0.5, y - 0.5]])
        cv2.circle(untried.view(np.uint8), (x - 1, y - 1), round(1.5 * depth), (0,), -1)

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
            agreement = fraction_inside(mask | moving, mask & moving)
            score = quality * agreement**2 * evidence.prominence(mask) ** 0.5
            proposals.append(Proposal(t, mask, score))
    return proposals


def _is_group(
    mask: np.ndarray,
    quality: float,
    candidates: list[tuple[np.ndarray, float]],
    evidence: MotionEvidence,
) -> bool:
    """Return whether a mask contains a better candidate that does not move with the rest of it."""
    for part, part_quality in candidates:
        rest = mask & ~dilate_square(part, 1)
        if (
            part_quality > quality
            and is_member(part, mask)
            and is_member(rest, mask)
            and not move_together(part, rest, evidence)
        ):
            return True
    return False


def is_member(part: np.ndarray, group: np.ndarray) -> bool:
    """Return whether an (r, c) mask lies mostly in another, and is a substantial part of it."""
    return (
        fraction_inside(part, group) > 0.5 and fraction_inside(group, part) >= MIN_MEMBER_FRACTION
    )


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
