"""Find the moving objects in the segmented frames of a window.

Proposals are followed through these frames, best first. A proposal is rejected if its masks do
not keep moving, and joins a known object if it keeps moving with it. In one frame, SAM 2 often
takes objects that touch for one. Such a group comes apart in other frames, and is then dropped
in favor of the proposals of its members.
"""

from collections.abc import Mapping, Sequence
from itertools import chain, combinations, pairwise

import numpy as np

from omni.preprocess.objects.motion import MotionEvidence
from omni.preprocess.objects.proposals import (
    MIN_MEMBER_FRACTION,
    Proposal,
    is_member,
    move_alike,
    move_together,
    propose_objects,
)
from omni.preprocess.objects.regions import (
    dilate_square,
    erode_square,
    fraction_inside,
    split_regions,
)
from omni.preprocess.objects.segmenter import FrameMask, Segmenter

__all__ = ["ObjectMasks", "discover_objects", "find_moving_frames"]

ObjectMasks = dict[int, np.ndarray]
"""(r, c) bool masks of one object by segmented frame."""

MIN_DECISIVE_FRACTION = 0.25
"""Part of a region whose motion must be decisive to start a search."""

MIN_MOVING_FRACTION = 0.4
"""Part of a followed mask that must move for a segmented frame to support it."""

MIN_CONFIRMED_FRACTION = 0.2
"""Part of that mask whose motion must also be confirmed. It excludes blank areas like the sky."""

MIN_SUPPORTING_FRACTION = 0.3
"""Part of the segmented frames showing an object that must support it."""

MIN_RELATIVE_PROMINENCE = 0.15
"""Smallest prominence relative to the frame's most prominent object. It excludes bystanders."""

MIN_DECIDING_FRAMES = 3
"""Number of frames that must show a mask to be a group or a static occluder. The parts of a
deforming object also move differently now and then."""

MAX_REJECTIONS = 3
"""Number of rejected proposals that ends the search."""


def discover_objects(
    segmenter: Segmenter,
    evidence: Mapping[int, MotionEvidence],
    known: Sequence[ObjectMasks],
    limit: int,
) -> list[ObjectMasks]:
    """Segment the motion that known objects do not explain.

    SAM 2 is used only if such motion is decisive in two consecutive segmented frames.

    Args:
        segmenter: SAM 2 on the video.
        evidence: Motion evidence by segmented frame, in temporal order.
        known: Objects that continue from earlier windows.
        limit: Largest number of objects, including the known ones.

    Returns:
        The known objects, completed by any parts that they missed, followed by the new ones.
        New objects that are visible only briefly come last, and are the first to exceed `limit`.
    """
    objects = list(known)
    rejected: list[ObjectMasks] = []
    regions = _find_unexplained_regions(evidence, known)

    def propose(t: int) -> list[Proposal]:
        found = (propose_objects(segmenter, t, area, evidence[t]) for area in regions[t][:limit])
        return list(chain.from_iterable(found))

    proposals = list(chain.from_iterable(segmenter.map(propose, regions)))
    sightings = proposals  # the untrimmed proposals show where objects are seen separately
    for _ in range(3 * limit):
        least = {
            t: MIN_RELATIVE_PROMINENCE * max((frame.prominence(o[t]) for o in objects), default=0)
            for t, frame in evidence.items()
        }
        trimmed = (_trim(p, objects + rejected, evidence[p.t]) for p in proposals)
        proposals = [p for p in trimmed if p and evidence[p.t].prominence(p.mask) >= least[p.t]]
        proposals.sort(key=lambda proposal: -proposal.score)
        is_full = len(known) + sum(map(_is_lasting, objects[len(known) :])) >= limit
        if is_full:
            proposals = [
                p
                for p in proposals
                if any(move_together(p.mask, masks[p.t], evidence[p.t]) for masks in objects)
            ]
        if not proposals or len(rejected) == MAX_REJECTIONS:
            break
        best = proposals.pop(0)
        masks = segmenter.follow_both_ways(FrameMask(best.t, best.mask), list(evidence))
        if sum(f.is_static_occluder(masks[t]) for t, f in evidence.items()) >= MIN_DECIDING_FRAMES:
            # SAM 2 may have joined an object behind the occluder to it, which is tried again.
            rejected.append({t: evidence[t].dominant_part(mask) for t, mask in masks.items()})
            proposals.append(best)
            continue
        if _comes_apart(masks, sightings, evidence):
            # Rejecting the group would also exclude its members, so only its repeats are dropped.
            proposals = [
                p
                for p in proposals
                if fraction_inside(masks[p.t], p.mask) < 1 - MIN_MEMBER_FRACTION
            ]
            continue
        owners = [k for k, other in enumerate(objects) if _belong_together(masks, other, evidence)]
        if not _is_supported(masks, evidence):
            rejected.append(masks)
        elif owners:
            objects[owners[0]] = {t: mask | objects[owners[0]][t] for t, mask in masks.items()}
        elif not is_full and _is_prominent(masks, evidence, least):
            objects.append(masks)
        else:
            rejected.append(masks)
    new = sorted(objects[len(known) :], key=lambda masks: not _is_lasting(masks))
    return [*objects[: len(known)], *new][:limit]


def find_moving_frames(masks: ObjectMasks, evidence: Mapping[int, MotionEvidence]) -> list[int]:
    """List the segmented frames in which the motion supports an object's mask."""
    return [
        t
        for t in masks
        if fraction_inside(masks[t], evidence[t].moving) >= MIN_MOVING_FRACTION
        and fraction_inside(masks[t], evidence[t].confirmed) >= MIN_CONFIRMED_FRACTION
    ]


def _find_unexplained_regions(
    evidence: Mapping[int, MotionEvidence], known: Sequence[ObjectMasks]
) -> dict[int, list[np.ndarray]]:
    """Return the moving regions outside `known` by segmented frame; none without lasting motion."""
    regions = {}
    is_decisive = []
    for t, frame in evidence.items():
        moving = frame.moving & ~np.any([dilate_square(masks[t], 2) for masks in known], 0)
        found = split_regions(dilate_square(erode_square(moving, 1), 1))
        regions[t] = sorted(found, key=frame.prominence, reverse=True)
        is_decisive.append(any(frame.decisive[r].mean() >= MIN_DECISIVE_FRACTION for r in found))
    return regions if any(map(all, pairwise(is_decisive))) else {}


def _trim(
    proposal: Proposal, followed: Sequence[ObjectMasks], evidence: MotionEvidence
) -> Proposal | None:
    """Return the part of a proposal that has not been followed yet, if it is large and moves."""
    new = proposal.mask & ~np.any([masks[proposal.t] for masks in followed], 0)
    if fraction_inside(proposal.mask, new) > 0.9:
        return proposal
    new &= np.any(split_regions(dilate_square(erode_square(new, 1), 1)), 0)
    if fraction_inside(new, evidence.moving) < MIN_MOVING_FRACTION:
        return None
    return Proposal(proposal.t, new, proposal.score * fraction_inside(proposal.mask, new) ** 0.5)


def _is_lasting(masks: ObjectMasks) -> bool:
    """Return whether an object is visible in most segmented frames."""
    return sum(bool(mask.any()) for mask in masks.values()) > len(masks) / 2


def _is_supported(masks: ObjectMasks, evidence: Mapping[int, MotionEvidence]) -> bool:
    visible = sum(mask.any() for mask in masks.values())
    needed = max(2, round(MIN_SUPPORTING_FRACTION * visible))
    return len(find_moving_frames(masks, evidence)) >= needed


def _comes_apart(
    masks: ObjectMasks, proposals: Sequence[Proposal], evidence: Mapping[int, MotionEvidence]
) -> bool:
    """Return whether the pieces of masks, or proposals in them, repeatedly move differently."""
    count = 0
    for t, frame in evidence.items():
        pieces = [*split_regions(masks[t]), *(p.mask for p in proposals if p.t == t)]
        members = [piece for piece in pieces if is_member(piece, masks[t])]
        count += any(
            not (move_together(a, b, frame) or move_alike(a, b, frame))
            for a, b in combinations(members, 2)
        )
    return count >= MIN_DECIDING_FRAMES


def _belong_together(
    first: ObjectMasks, second: ObjectMasks, evidence: Mapping[int, MotionEvidence]
) -> bool:
    """Return whether two objects move together in most of the segmented frames that show both."""
    shared = [t for t in evidence if first[t].any() and second[t].any()]
    return sum(move_together(first[t], second[t], evidence[t]) for t in shared) > len(shared) / 2


def _is_prominent(
    masks: ObjectMasks, evidence: Mapping[int, MotionEvidence], least: Mapping[int, float]
) -> bool:
    """Return whether an object has the `least` prominence in most frames in which it moves."""
    moving = find_moving_frames(masks, evidence)
    return sum(evidence[t].prominence(masks[t]) >= least[t] for t in moving) > len(moving) / 2
