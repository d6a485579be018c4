"""Find the parts that start to move in the segmented frames of a window.

Distinct parts come first, because SAM 2 knows their outlines without help from the flow. Prompts
on motion then cover what remains, such as people, of whom a click gives no stable mask. Proposals
are followed through the window, best first, and rejected if their masks do not move.
"""

from collections.abc import Mapping, Sequence
from itertools import chain, pairwise

import numpy as np

from omni.geometry.labels import dilate_square, erode_square
from omni.preprocess.objects.following import Part, PartHistory, follow_both_ways
from omni.preprocess.objects.motion import MotionEvidence
from omni.preprocess.objects.proposals import (
    Proposal,
    is_whole,
    move_together,
    propose_distinct_parts,
    propose_objects,
)
from omni.preprocess.objects.regions import FrameMask, fraction_inside, split_regions
from omni.preprocess.objects.segmenter import Segmenter

__all__ = ["discover_parts"]

MIN_DECISIVE_FRACTION = 0.25
"""Fraction of a region whose motion must be decisive to start a search."""

MIN_MOVING_FRACTION = 0.4
"""Fraction of a followed mask that must move for a segmented frame to support it."""

MIN_CONFIRMED_FRACTION = 0.2
"""Fraction of that mask whose motion must be confirmed. It excludes blank areas like the sky."""

EDGE_RADIUS_PX = 3
"""Distance from an edge, in pixels of the grid, within which it confirms the flow."""

MIN_SUPPORTING_FRACTION = 0.3
"""Fraction of the segmented frames showing a part that must support it."""

MIN_RELATIVE_PROMINENCE = 0.12
"""Smallest prominence relative to the frame's most prominent part. It excludes bystanders."""

MIN_CLUSTER_FRACTION = 0.6
"""Fraction of a cluster that distinct parts cover. A shirt and a ball cover less of a player."""

MIN_OCCLUDER_FRAMES = 3
"""Number of frames that must show a mask to be a static occluder."""

NUM_CLICKED_FRAMES = 5
"""Number of frames in most of which a click must give a distinct part again."""

MAX_REGIONS = 4
"""Number of moving regions that are prompted in a frame."""

MAX_REJECTIONS = 3
"""Number of rejected proposals of one kind that ends the search for that kind."""

_Evidence = Mapping[int, MotionEvidence]


def discover_parts(
    segmenter: Segmenter, evidence: _Evidence, known: Sequence[Part], limit: int
) -> list[Part]:
    """Segment the motion that known parts do not explain.

    SAM 2 is used only if such motion is decisive in two consecutive segmented frames.

    Args:
        segmenter: SAM 2 on the video.
        evidence: Motion evidence by segmented frame, in temporal order.
        known: Visible parts that continue from earlier windows.
        limit: Largest number of parts of each kind, including the known ones.

    Returns:
        The new parts.
    """
    distinct = [part for part in known if part.is_distinct]
    prompted = [part for part in known if not part.is_distinct]
    seeks_distinct = any(frame.wants_distinct for frame in evidence.values())
    new = _find_distinct_parts(segmenter, evidence, distinct, limit) if seeks_distinct else []
    new += _find_prompted_parts(segmenter, evidence, prompted, distinct + new, limit)

    parts = [*known, *new]
    least = _compute_least_prominence(parts, evidence)
    subjects = [*known, *(part for part in new if _is_prominent(part, evidence, least))]
    return [part for part in new if any(_accompanies(part, other, evidence) for other in subjects)]


def _find_distinct_parts(
    segmenter: Segmenter, evidence: _Evidence, known: list[Part], limit: int
) -> list[Part]:
    """Return new distinct parts, given the `known` ones."""
    regions = _find_unexplained_regions(evidence, known) if len(known) < limit else {}

    def propose(t: int) -> list[Proposal]:
        return propose_distinct_parts(segmenter, t, np.any(regions[t], 0), evidence[t])

    proposals = chain.from_iterable(segmenter.map(propose, regions))
    parts = list(known)
    rejected: list[Part] = []
    for best in sorted(proposals, key=lambda proposal: -proposal.score):
        if len(parts) >= limit or len(rejected) == MAX_REJECTIONS:
            break
        followed = _unite(parts + rejected, best.t)
        if fraction_inside(best.mask, followed) > 0.25:
            continue
        history = PartHistory.start(is_distinct=True, seen=FrameMask(best.t, best.mask & ~followed))
        part = follow_both_ways(segmenter, history, list(evidence), parts)
        moves = _is_supported(part, parts, evidence) and not _is_static_occluder(part, evidence)
        if moves and _stays_whole(segmenter, part):
            parts.append(part)
        else:
            rejected.append(part)
    return parts[len(known) :]


def _find_prompted_parts(
    segmenter: Segmenter, evidence: _Evidence, known: list[Part], distinct: list[Part], limit: int
) -> list[Part]:
    """Return new parts from prompts on motion, given the `known` ones of this kind."""
    # The regions keep the distinct parts. Without them, a prompt would often select their shadows.
    regions = _find_unexplained_regions(evidence, known) if len(known) < limit else {}

    def propose(t: int) -> list[Proposal]:
        covered = _unite(distinct, t)
        areas = [area for area in regions[t] if split_regions(erode_square(area & ~covered, 1))]
        found = (propose_objects(segmenter, t, area, evidence[t]) for area in areas[:MAX_REGIONS])
        return [item for item in chain(*found) if not _is_cluster(item, distinct, evidence)]

    proposals = list(chain.from_iterable(segmenter.map(propose, regions)))
    parts = list(known)
    rejected: list[Part] = []
    while len(parts) < limit and len(rejected) < MAX_REJECTIONS:
        least = _compute_least_prominence(parts + distinct, evidence)
        # A proposal keeps the distinct parts in it, because SAM 2 follows a whole person better
        # than one without a shirt. Only what it adds to them counts for it.
        scores = {}
        for proposal in proposals:
            frame = evidence[proposal.t]
            added = _trim(proposal, parts + rejected + distinct, frame)
            if added and frame.prominence(added.mask) >= least[proposal.t]:
                scores[proposal] = added.score
        if not scores:
            break
        best = max(scores, key=scores.__getitem__)
        proposals = [proposal for proposal in scores if proposal is not best]
        anchor = _trim(best, parts + rejected, evidence[best.t])
        if anchor is None:
            continue

        history = PartHistory.start(is_distinct=False, seen=FrameMask(anchor.t, anchor.mask))
        part = follow_both_ways(segmenter, history, list(evidence), [])
        if _is_static_occluder(part, evidence):
            # SAM 2 may have joined an object behind the occluder to it, which is tried again.
            part.masks = {t: evidence[t].dominant_part(mask) for t, mask in part.masks.items()}
            rejected.append(part)
            proposals.append(best)
        elif _is_supported(part, distinct, evidence):
            parts.append(part)
        else:
            rejected.append(part)
    return parts[len(known) :]


def _is_cluster(proposal: Proposal, distinct: Sequence[Part], evidence: _Evidence) -> bool:
    """Return whether a proposal mostly consists of separate distinct parts, like a shoal of fish.

    It would gather whatever their masks have left out into one part.
    """
    t = proposal.t
    members = [part for part in distinct if fraction_inside(part.masks[t], proposal.mask) > 0.5]
    covered = fraction_inside(proposal.mask, _unite(members, t))
    if len(members) < 2 or covered < MIN_CLUSTER_FRACTION:
        return False
    *others, largest = sorted(members, key=lambda part: part.masks[t].sum())
    return not any(_accompanies(part, largest, evidence) for part in others)


def _unite(parts: Sequence[Part], t: int, margin: int = 0) -> np.ndarray:
    """Return the union (r, c) of parts in a frame, with a margin; a scalar if there are none."""
    return np.any([dilate_square(part.masks[t], margin) for part in parts], 0)


def _find_unexplained_regions(
    evidence: _Evidence, known: Sequence[Part]
) -> dict[int, list[np.ndarray]]:
    """Return the wanted regions outside `known` by segmented frame, if their motion lasts."""
    regions = {}
    is_decisive = []
    for t, frame in evidence.items():
        moving = frame.moving & ~_unite(known, t, margin=2)
        found = split_regions(dilate_square(erode_square(moving, 1), 1))
        found = [region for region in found if (region & frame.wanted).any()]
        if found:
            regions[t] = sorted(found, key=frame.prominence, reverse=True)
        is_decisive.append(any(frame.decisive[r].mean() >= MIN_DECISIVE_FRACTION for r in found))
    return regions if any(map(all, pairwise(is_decisive))) else {}


def _trim(proposal: Proposal, followed: Sequence[Part], frame: MotionEvidence) -> Proposal | None:
    """Return what has not been followed yet of a proposal, if that is large and moves."""
    new = proposal.mask & ~_unite(followed, proposal.t)
    if fraction_inside(proposal.mask, new) > 0.9:
        return proposal
    new &= np.any(split_regions(dilate_square(erode_square(new, 1), 1)), 0)
    if fraction_inside(new, frame.moving) < MIN_MOVING_FRACTION:
        return None
    return Proposal(proposal.t, new, proposal.score * fraction_inside(proposal.mask, new) ** 0.5)


def _find_moving_frames(part: Part, evidence: _Evidence) -> list[int]:
    """List the segmented frames in which the motion supports a part's mask."""
    return [
        t
        for t, mask in part.masks.items()
        if fraction_inside(mask, evidence[t].moving) >= MIN_MOVING_FRACTION
        and fraction_inside(mask, evidence[t].confirmed) >= MIN_CONFIRMED_FRACTION
    ]


def _is_supported(part: Part, others: Sequence[Part], evidence: _Evidence) -> bool:
    """Return whether a part moves in more frames than parallax or wrong flow could explain."""
    # The edge of another part confirms the flow that it drags along, as in the gap of a gripper.
    part = Part(
        part.is_distinct,
        {t: mask & ~_unite(others, t, EDGE_RADIUS_PX) for t, mask in part.masks.items()},
    )
    moving = set(_find_moving_frames(part, evidence))
    if not part.is_distinct:
        num_visible = sum(mask.any() for mask in part.masks.values())
        return len(moving) >= max(2, round(MIN_SUPPORTING_FRACTION * num_visible))
    for t, frame in evidence.items():
        if fraction_inside(part.masks[t], frame.one_sided) > 0.5:
            moving.add(t)
    return len(moving) >= 2


def _stays_whole(segmenter: Segmenter, part: Part) -> bool:
    """Return whether a part is more than a piece, such as a head that a pole has cut off once."""
    shown = [t for t, mask in part.masks.items() if mask.any()]
    clearest = sorted(shown, key=lambda t: part.masks[t].sum())[-NUM_CLICKED_FRAMES:]
    votes = segmenter.map(lambda t: is_whole(segmenter, t, part.masks[t]), clearest)
    return sum(votes) > len(votes) / 2


def _is_static_occluder(part: Part, evidence: _Evidence) -> bool:
    votes = sum(frame.is_static_occluder(part.masks[t]) for t, frame in evidence.items())
    return votes >= MIN_OCCLUDER_FRAMES


def _compute_least_prominence(parts: Sequence[Part], evidence: _Evidence) -> dict[int, float]:
    """Return the prominence below which a part is a bystander, by segmented frame."""
    least = {}
    for t, frame in evidence.items():
        highest = max((frame.prominence(part.masks[t]) for part in parts), default=0)
        least[t] = MIN_RELATIVE_PROMINENCE * highest
    return least


def _is_prominent(part: Part, evidence: _Evidence, least: Mapping[int, float]) -> bool:
    """Return whether a part has the `least` prominence in enough frames in which it moves."""
    moving = _find_moving_frames(part, evidence)
    count = sum(evidence[t].prominence(part.masks[t]) >= least[t] for t in moving)
    # A handled object spends most of its time nearly at rest.
    return count > len(moving) / (4 if part.is_distinct else 2)


def _accompanies(part: Part, other: Part, evidence: _Evidence) -> bool:
    """Return whether a part moves with another, or is that one, in most of its motion."""
    moving = _find_moving_frames(part, evidence)
    together = sum(move_together(part.masks[t], other.masks[t], evidence[t]) for t in moving)
    return together > len(moving) / 2
