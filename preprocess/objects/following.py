"""Follow parts with SAM 2, frame by frame, so that no two of them take the same object.

A *part* is anything that SAM 2 follows as one. It is *distinct* if one click has given a stable
mask of it, as of a cup or a ball. The other parts come from prompts on motion, and often include
what they hold, so distinct parts lie on top of them.

Masks have the shape (r, c) of the grid of the motion evidence.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple, Self

import cv2
import numpy as np

from omni.geometry.coords import resize_frame
from omni.geometry.labels import dilate_square
from omni.preprocess.objects.regions import FrameMask, fraction_inside, measure_iou
from omni.preprocess.objects.segmenter import GIVEN_LOGIT, SEGMENTED_SPACING_FRAMES, Segmenter
from omni.preprocess.pretrained.sam2_memory import Memory

__all__ = ["Part", "PartHistory", "follow_both_ways", "follow_parts"]

MAX_AREA_RATIO = 1.25
"""Factor by which a mask's area may differ from the anchor's, for it to show the whole part too."""

MAX_CONTESTED_FRACTION = 0.1
"""Fraction of a mask that other parts may claim too, as they do along a common outline."""

MIN_CONTINUITY = 0.2
"""IoU of consecutive masks below which the frame halfway between them is visited too."""

MIN_CONTESTED_CONTINUITY = 0.7
"""That IoU for a contested mask, for which the step shrinks down to one frame."""

CHANGE_GRAY_LEVELS = 12
"""Difference between two reduced frames beyond which a pixel has changed."""

OTHER_GRAY_LEVELS = 48
"""Difference beyond which it shows another surface."""

MIN_VACATED_FRACTION = 0.3
"""Fraction of a part's place that must do so for a while, for the skipped frames to be visited."""

MAX_CHANGED_FRACTION = 0.01
"""Fraction of the pixels in and around a part that may change while it rests in plain view."""


@dataclass
class Part:
    """Whether a part is distinct, and its (r, c) bool masks by segmented frame."""

    is_distinct: bool
    masks: dict[int, np.ndarray] = field(default_factory=dict)


@dataclass(frozen=True)
class PartHistory:
    """What is known of a part when it is followed into new frames.

    Attributes:
        is_distinct: Whether it is a distinct part.
        anchor: A mask that shows all of it.
        latest: Its latest mask that is not empty, which may be the anchor.
    """

    is_distinct: bool
    anchor: FrameMask
    latest: FrameMask

    @classmethod
    def start(cls, is_distinct: bool, seen: FrameMask) -> Self:
        """Create the history of a part that has been seen once."""
        return cls(is_distinct, anchor=seen, latest=seen)

    def extend(self, seen: FrameMask) -> Self:
        """Return the history with one more mask.

        SAM 2 favors the place of the anchor, where a look-alike may stand by now. The anchor of a
        distinct part therefore moves along with it, unless it is occluded.
        """
        areas = self.anchor.mask.sum(), self.latest.mask.sum()
        is_whole = max(areas) <= MAX_AREA_RATIO * min(areas)
        anchor = self.latest if self.is_distinct and is_whole else self.anchor
        return replace(self, anchor=anchor, latest=seen)


def follow_parts(
    segmenter: Segmenter,
    histories: Sequence[PartHistory],
    frames: Sequence[int],
    known: Sequence[Part] = (),
) -> list[Part]:
    """Follow parts through frames, in which those of the same kind compete for each pixel.

    Args:
        segmenter: SAM 2 on the video.
        histories: The parts to follow.
        frames: Frames to visit, in order.
        known: Parts that have masks in these frames already, and keep them.

    Returns:
        The part of each history.
    """
    followers = [_Follower(segmenter, history) for history in histories]
    parts = [Part(history.is_distinct) for history in histories]
    for t in frames:
        for is_distinct in True, False:
            rows = [k for k, part in enumerate(parts) if part.is_distinct == is_distinct]
            taken = np.any([part.masks[t] for part in known if part.is_distinct == is_distinct], 0)
            masks = _advance(segmenter, [followers[k] for k in rows], t, taken)
            for k, mask in zip(rows, masks, strict=True):
                parts[k].masks[t] = mask
    return parts


def follow_both_ways(
    segmenter: Segmenter, history: PartHistory, frames: list[int], known: Sequence[Part]
) -> Part:
    """Follow a part from its anchor through ascending frames around it; see `follow_parts`."""
    start = frames.index(history.anchor.t)
    masks = {history.anchor.t: history.anchor.mask}
    halves = frames[start + 1 :], frames[:start][::-1]
    for [half] in segmenter.map(lambda way: follow_parts(segmenter, [history], way, known), halves):
        masks |= half.masks
    return Part(history.is_distinct, {t: masks[t] for t in frames})


class _Claim(NamedTuple):
    """The logits (r, c) of a part in a frame, and SAM 2's memory of it unless the part rests."""

    logits: np.ndarray
    memory: Memory | None

    @property
    def mask(self) -> np.ndarray:
        return self.logits > 0


class _Follower:
    """The state of one part. Its masks are encoded only once SAM 2 needs them.

    Attributes:
        history: Its masks.
        last_seen: The last frame that has shown it, which may have been at rest.
        is_hidden: Whether the last visited frame did not show it.
    """

    def __init__(self, segmenter: Segmenter, history: PartHistory):
        self.history = history
        self.last_seen = history.latest.t
        self.is_hidden = False
        self._segmenter = segmenter
        self._memories: dict[int, Memory] = {}

    def rests(self, t: int) -> bool:
        """Return whether a frame shows the part and its surroundings as its latest mask does."""
        surroundings = dilate_square(self.history.latest.mask, 1)
        return self._measure_change(t, surroundings, CHANGE_GRAY_LEVELS) <= MAX_CHANGED_FRACTION

    def has_vacated(self, t: int, mask: np.ndarray) -> bool:
        """Return whether a skipped frame shows something else where it seems to have stayed."""
        kept = mask & self.history.latest.mask
        frames = range(t, self.last_seen, 1 if t < self.last_seen else -1)
        at_end, *skipped = (self._measure_change(s, kept, OTHER_GRAY_LEVELS) for s in frames)
        return max(skipped) > at_end + MIN_VACATED_FRACTION

    def _measure_change(self, t: int, area: np.ndarray, tolerance: int) -> float:
        """Return the part of an area (r, c) that differs from the frame of the latest mask."""
        before = resize_frame(self._segmenter.frames[self.history.latest.t], area.shape)
        after = resize_frame(self._segmenter.frames[t], area.shape)
        return fraction_inside(area, cv2.absdiff(before, after).max(-1) > tolerance)

    def recall(self) -> list[Memory]:
        """Return the memories of its anchor and of its latest mask, unless they are the same."""
        masks = {seen.t: seen for seen in (self.history.anchor, self.history.latest)}
        self._memories = {
            t: self._memories.get(t) or self._segmenter.memorize(seen) for t, seen in masks.items()
        }
        return list(self._memories.values())

    def measure_continuity(self, mask: np.ndarray) -> float:
        """Return the IoU of a mask (r, c) with that of the last visited frame."""
        return 0.0 if self.is_hidden else measure_iou(mask, self.history.latest.mask)

    def accept(self, t: int, claim: _Claim, mask: np.ndarray) -> None:
        """Move on to a frame, given the mask (r, c) that the other parts have left of a claim."""
        self.is_hidden = not mask.any()
        if self.is_hidden:
            return
        self.last_seen = t
        if claim.memory is not None:
            self.history = self.history.extend(FrameMask(t, mask))
            if fraction_inside(claim.mask, mask) > 1 - MAX_CONTESTED_FRACTION:
                self._memories[t] = claim.memory


def _advance(
    segmenter: Segmenter, followers: list[_Follower], t: int, taken: np.ndarray | np.bool_
) -> list[np.ndarray]:
    """Move parts of one kind to a frame, and return their masks (r, c) outside of `taken`."""
    claims = _make_claims(segmenter, followers, t)
    while doubtful := [item for item in followers if _needs_smaller_step(item, claims, t, taken)]:
        nearest = min((item.last_seen for item in doubtful), key=lambda seen: abs(seen - t))
        _advance(segmenter, doubtful, (nearest + t) // 2, np.False_)
        claims |= _make_claims(segmenter, doubtful, t)

    # A part that has lost its object must not take over a similar one, which stays with its owner.
    winners = []
    claimed = taken
    for item in sorted(followers, key=lambda item: -item.measure_continuity(claims[item].mask)):
        if not item.history.is_distinct or fraction_inside(claims[item].mask, claimed) <= 0.5:
            winners.append(item)
            claimed = claimed | claims[item].mask

    highest = np.max([claims[item].logits for item in winners], 0, initial=0)
    masks = []
    for item in followers:
        claim = claims[item]
        masks.append(claim.mask & (claim.logits >= highest) & ~taken & (item in winners))
        item.accept(t, claim, masks[-1])
    return masks


def _make_claims(
    segmenter: Segmenter, followers: list[_Follower], t: int
) -> dict[_Follower, _Claim]:
    """Find parts in a frame, independently of each other. Those that rest need no network."""
    claims = {}
    for item in followers:
        if item.rests(t):
            logits = np.where(item.history.latest.mask, GIVEN_LOGIT, -GIVEN_LOGIT)
            claims[item] = _Claim(logits, memory=None)
    changed = [item for item in followers if item not in claims]
    found = segmenter.step(t, segmenter.map(_Follower.recall, changed))
    for item, (logits, memory) in zip(changed, found, strict=True):
        claims[item] = _Claim(cv2.resize(logits, item.history.latest.mask.shape[::-1]), memory)
    return claims


def _needs_smaller_step(
    follower: _Follower, claims: dict[_Follower, _Claim], t: int, taken: np.ndarray | np.bool_
) -> bool:
    """Return whether a distinct part may have jumped to a look-alike over the skipped frames."""
    gap = abs(t - follower.last_seen)
    can_split = 1 < gap <= SEGMENTED_SPACING_FRAMES and not follower.is_hidden
    if not (can_split and follower.history.is_distinct):
        return False
    mask = claims[follower].mask
    if follower.has_vacated(t, mask):  # two look-alikes may have swapped places
        return True
    continuity = follower.measure_continuity(mask)
    others = taken | np.any([claim.mask for item, claim in claims.items() if item != follower], 0)
    if fraction_inside(mask, others) > MAX_CONTESTED_FRACTION:
        return continuity < MIN_CONTESTED_CONTINUITY
    return continuity < MIN_CONTINUITY and gap > 2
