"""Decide over a whole shot which parts belong to one object.

Two parts are attached if they never move apart, and either move together most of the time, or never
cease to touch, like a nodding head and its body. Each part joins the larger one to which it is
attached most firmly, so a hand cannot link two people. Parts that meet without an edge in the image
are one surface. Their border would wander, so they always share an object.

A group is a whole body if prompts on motion have found a part of it, and it lies within the frame.
In any other group, a distinct, rigid part stays an object of its own, like a mug that a hand never
lets go of, unless it is as small as a cap on its wearer. In a body, it does so only if SAM 2 is
sure of its outline.

Labels of parts are (r, c) maps; see `parts`.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from itertools import combinations
from statistics import median

import cv2
import numpy as np
from scipy.cluster.hierarchy import DisjointSet

from omni.geometry.coords import length
from omni.geometry.labels import dilate_square, touches_border
from omni.geometry.registration import register_masks
from omni.geometry.subsampling import evenly_spaced_indices
from omni.preprocess.objects.motion import MAX_VELOCITY_DIFFERENCE, MotionEvidence
from omni.preprocess.objects.parts import is_distinct, list_parts
from omni.preprocess.objects.proposals import move_alike, move_together
from omni.preprocess.objects.regions import fraction_inside

__all__ = ["group_parts"]

MIN_MOVING_FRACTION = 0.25
"""Fraction of one of two parts that must move, for a frame to tell whether they are attached."""

MIN_GAP_PX = 6
"""Distance, in pixels of the grid, beyond which two parts that move differently have parted."""

FRAMES_PER_MISSED_JOINT = 10
"""Number of segmented frames among which one may seem so, because a mask misses a thin joint."""

MAX_MISSED_JOINTS = 3
"""Number of such frames beyond which two parts have parted, however long the shot is."""

MIN_SEAM_PX = 8
"""Length of a border without an edge from which two parts may be one surface."""

MAX_LIMB_FRACTION = 0.5
"""Area of a limb relative to its body. Larger parts must move alike wherever they touch."""

JOINT_WINDOW_PX = 15
"""Side of the window, in pixels of the grid, in which velocities are compared across an outline."""

JOINT_FRACTION = 0.25
"""Fraction of their common outline along which joined parts move alike. An arm slides along the
body everywhere but at the shoulder."""

MAX_APPENDAGE_FRACTION = 0.15
"""Relative area up to which any attached part joins another, as a wheel or a cap does."""

MIN_QUALITY = 0.92
"""IoU that SAM 2 predicts for a mug or a cup, but not for a shirt or the trunk of a fish."""

NUM_RATED_FRAMES = 5
"""Number of frames in which it is predicted."""

MIN_SOLIDITY = 0.93
"""Part of its convex hull that a part without limbs fills."""

NUM_REGISTERED_FRAMES = 24
"""Number of frames in which the outline of a part is compared, to tell whether it is rigid."""


@dataclass
class _Relation:
    """Counts of the segmented frames in which two parts are seen, and one of them moves."""

    total: int = 0
    touching: int = 0
    together: int = 0
    parted: int = 0
    seamless: int = 0

    @property
    def is_one_surface(self) -> bool:
        return self.seamless > max(1, self.touching / 2) and self._stays_close

    @property
    def _stays_close(self) -> bool:
        return self.parted <= min(
            math.ceil(self.total / FRAMES_PER_MISSED_JOINT), MAX_MISSED_JOINTS
        )

    @property
    def is_attached(self) -> bool:
        if self.together and self.touching == self.total:
            return True
        return self.together > self.total / 2 and self._stays_close

    def add(
        self, pair: tuple[int, int], masks: dict[int, np.ndarray], evidence: MotionEvidence
    ) -> None:
        """Count a frame, given the labels of both parts, and the (r, c) masks of all by label."""
        first, second = (masks[label] for label in pair)
        if not _are_near(first, second):
            others = (mask for label, mask in masks.items() if label not in pair)
            between = [
                mask for mask in others if _are_near(mask, first) and _are_near(mask, second)
            ]
            # A part between them may hide their joint. A held cup does so before a wrist for long.
            if any(move_alike(mask, own, evidence) for mask in between for own in (first, second)):
                return
            self.parted += not between and not move_alike(first, second, evidence)
        self.total += 1
        border = dilate_square(first, 1) & second
        self.touching += bool(border.any())
        smooth = np.count_nonzero(border & evidence.smooth)
        self.seamless += bool(smooth >= max(MIN_SEAM_PX, np.count_nonzero(border) / 2))
        self.together += _are_joined(first, second, evidence)


@dataclass
class _Summary:
    """The frames that show a part, how many cut it off, and its total area and prominence."""

    frames: list[int] = field(default_factory=list)
    num_cut: int = 0
    area: int = 0
    prominence: float = 0.0

    @property
    def mean_area(self) -> float:
        """Its area in the frames that show it."""
        return self.area / len(self.frames)

    @property
    def reaches_in(self) -> bool:
        """Whether it mostly continues outside the frame, as an arm over a table does."""
        return self.num_cut > len(self.frames) / 2


_Relations = defaultdict[frozenset[int], _Relation]


def group_parts(
    frames: list[int],
    read: Callable[[int], np.ndarray],
    measure: Callable[[int], MotionEvidence],
    limit: int,
    rate: Callable[[int, np.ndarray], float],
) -> list[list[int]]:
    """Return the labels of the parts of each object, the most prominent object first.

    Args:
        frames: Segmented frames of a shot.
        read: Returns the labels (r, c) of the parts in such a frame.
        measure: Returns its motion evidence.
        limit: Largest number of objects in a frame. Less prominent ones are dropped.
        rate: Does `rate_mask` for a frame and a mask (r, c).
    """
    parts, relations = _survey(frames, read, measure)
    separate: set[int] = set()
    examined: list[set[int]] = []
    groups = _join(parts, relations, separate)
    # A part that loses its host joins the next best, which may be an object of its own too.
    while pending := [group for group in groups if len(group) > 1 and group not in examined]:
        for group in pending:
            separate.update(_find_separate({label: parts[label] for label in group}, read, rate))
            examined.append(group)
        groups = _join(parts, relations, separate)

    objects = []
    num_objects: Counter[int] = Counter()
    ranked = sorted(groups, key=lambda group: -max(parts[k].prominence for k in group))
    for group in ranked:
        shown = {t for label in group for t in parts[label].frames}
        if all(num_objects[t] < limit for t in shown):
            objects.append(sorted(group))
            num_objects.update(shown)
    return objects


def _find_separate(
    group: dict[int, _Summary],
    read: Callable[[int], np.ndarray],
    rate: Callable[[int, np.ndarray], float],
) -> Iterator[int]:
    """Yield the labels in a group of attached parts that are objects of their own."""
    reaches_in = any(part.reaches_in for part in group.values())
    is_body = not reaches_in and not all(map(is_distinct, group))
    total_area = sum(part.mean_area for part in group.values())
    for label in filter(is_distinct, group):
        seen = group[label].frames
        # Hair is small for its body, although not for the face, which may be all that it touches.
        is_appendage = is_body and group[label].mean_area <= MAX_APPENDAGE_FRACTION * total_area
        if is_appendage or not _is_rigid(label, seen, read):
            continue
        rated = (seen[k] for k in evenly_spaced_indices(len(seen), NUM_RATED_FRAMES))
        if not is_body or median(rate(t, read(t) == label) for t in rated) > MIN_QUALITY:
            yield label


def _join(
    parts: dict[int, _Summary], relations: _Relations, separate: Collection[int]
) -> list[set[int]]:
    """Join each part with a larger one, but the `separate` ones only with or as an appendage."""
    groups = DisjointSet(sorted(parts))
    for label, part in parts.items():
        firmness = {}
        for other, host in parts.items():
            relation = relations[frozenset((label, other))]
            if relation.is_one_surface:
                groups.merge(label, other)
            may_join = part.area <= host.area
            if label in separate or other in separate:
                # Fingers that have a mask of their own for a few frames are no handle of a cup.
                may_join &= part.mean_area <= MAX_APPENDAGE_FRACTION * host.mean_area
            if relation.is_attached and may_join:
                firmness[other] = relation.together / relation.total
        if firmness:
            groups.merge(label, max(firmness, key=firmness.__getitem__))
    return list(groups.subsets())


def _survey(
    frames: list[int], read: Callable[[int], np.ndarray], measure: Callable[[int], MotionEvidence]
) -> tuple[dict[int, _Summary], _Relations]:
    """Describe the parts and their pairs, with one frame in memory at a time."""
    parts: dict[int, _Summary] = defaultdict(_Summary)
    relations: _Relations = defaultdict(_Relation)
    for t in frames:
        labels = read(t)
        masks = {label: labels == label for label in list_parts(labels)}
        if not masks:
            continue
        evidence = measure(t)
        for label, mask in masks.items():
            parts[label].frames.append(t)
            parts[label].num_cut += touches_border(mask)
            parts[label].area += int(mask.sum())
            parts[label].prominence += evidence.prominence(mask)
        is_moving = evidence.moving | evidence.one_sided
        for pair in combinations(masks, 2):
            moving = max(fraction_inside(masks[label], is_moving) for label in pair)
            if moving >= MIN_MOVING_FRACTION:
                relations[frozenset(pair)].add(pair, masks, evidence)
    return parts, relations


def _is_rigid(label: int, frames: list[int], read: Callable[[int], np.ndarray]) -> bool:
    """Return whether a part keeps its outline, or has no limbs that it could bend."""
    rows = evenly_spaced_indices(len(frames), NUM_REGISTERED_FRAMES)
    masks = np.array([read(frames[row]) == label for row in rows])
    # A hand may cover a cup in most frames, so its best views decide.
    is_convex = np.quantile(list(map(_measure_solidity, masks)), 0.75) >= MIN_SOLIDITY
    return bool(is_convex) or register_masks(masks) is not None


def _measure_solidity(mask: np.ndarray) -> float:
    """Return the part of its convex hull that a nonempty mask (r, c) fills."""
    hull = np.zeros(mask.shape, np.uint8)
    cv2.fillConvexPoly(hull, cv2.convexHull(cv2.findNonZero(mask.view(np.uint8))), (1,))
    return fraction_inside(hull > 0, mask)


def _are_near(first: np.ndarray, second: np.ndarray) -> bool:
    return bool((dilate_square(first, MIN_GAP_PX) & second).any())


def _are_joined(first: np.ndarray, second: np.ndarray, evidence: MotionEvidence) -> bool:
    """Return whether two (r, c) masks touch, and move alike at a joint."""
    areas = first.sum(), second.sum()
    if min(areas) > MAX_LIMB_FRACTION * max(areas):
        return move_together(first, second, evidence)
    contact = dilate_square(first, 2) & dilate_square(second, 2)
    if not contact.any():
        return False

    def average_velocity(mask: np.ndarray) -> np.ndarray:
        window = (JOINT_WINDOW_PX, JOINT_WINDOW_PX)
        total = cv2.blur(evidence.velocity * mask[..., None], window)
        return total[contact] / cv2.blur(mask.astype(np.float32), window)[contact, None]

    slip = np.quantile(length(average_velocity(first) - average_velocity(second)), JOINT_FRACTION)
    speed = max(length(evidence.velocity[mask]).mean() for mask in (first, second))
    return bool(slip <= MAX_VELOCITY_DIFFERENCE * speed)
