"""Decide which object lies behind each cell of a hole, and take its pixels only from that object.

An alignment that follows the background, or a wrong depth band, may land on an object that passes
in the source frame. Its pixels belong in the hole only if the object's motion brings them there.
Conversely, the ground that other frames show behind a rider's leg is not what the leg hides.

Shapes: h x w cells of a frame, R x C cells around a hole. Positions are in cells.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cache, lru_cache
from itertools import product
from typing import NamedTuple

import cv2
import numpy as np

from omni.apps.shared.inpainting.hidden_outline import continue_outline
from omni.apps.shared.inpainting.object_motion import TOLERANCE_CELLS, ObjectMotions
from omni.apps.shared.regions import drop_slivers, list_labels
from omni.apps.shared.views.footage import CACHED_FRAMES
from omni.apps.shared.views.tracks import FlowTracks
from omni.apps.shared.views.view import View, Window
from omni.geometry.coords import length, remap_image
from omni.geometry.labels import dilate, find_bounding_box
from omni.runtime.threads import locked_cache

__all__ = ["Hole", "KnownObjects"]

SLIVER_RADIUS_CELLS = 2
"""Half the width up to which a labeled area is taken for a disagreement between two masks."""

VOTING_GAPS = (-12, -9, -6, -4, -2, -1, 0, 1, 2, 4, 6, 9, 12)
"""Offsets of the frames that vote on the background of a hole. They outlast a post that passes."""

GUESS_WEIGHT = 0.05
"""Weight of the vote of a frame that masks the point too, relative to seeing it in the next."""

SLOW_REVEALED_FRACTION = 0.5
"""Fraction of the voters showing a hidden part, below which the background may not replace it."""

CARRIED_REVEALED_FRACTION = 0.3
"""The same, below which the object carries the masked one. Alignments then tend to slip off the
hidden part onto its neighbors, and must agree with the object's overall motion."""


@dataclass(frozen=True, eq=False)
class Hole(Window):
    """The masked `cells` (R, C) to fill, in a window that other holes may reach into."""

    cells: np.ndarray = field(kw_only=True)


class _HiddenObjects(NamedTuple):
    """The objects of a frame, continued behind its masks.

    Attributes:
        labels: (h, w) labels of the objects.
        revealed: (h, w) fraction of the nearby frames that show the hidden part of each object; 0
            in the cells that none shows, and 1 outside those parts.
    """

    labels: np.ndarray
    revealed: np.ndarray


class KnownObjects:
    """Labeled objects that remain in the video.

    Args:
        flow: The masked video and its motion.
        read_labels: Returns the uint8 labels (h, w) of a frame, which are 0 outside the objects.
            It should cache them.
    """

    def __init__(self, flow: FlowTracks, read_labels: Callable[[int], np.ndarray]):
        self._footage = flow.footage
        self._graph = flow.graph
        self._get_labels = read_labels
        self._get_present = cache(lambda t: list_labels(read_labels(t)))
        self._get_grown = lru_cache(CACHED_FRAMES)(self._grow_labels)
        self._get_guess = locked_cache(self._guess_labels, CACHED_FRAMES)
        self._get_completed = locked_cache(self._complete_labels, CACHED_FRAMES)
        self._get_motion = ObjectMotions(flow, read_labels).get

    def find_misplaced(self, hole: Hole, view: View) -> np.ndarray:
        """Mark the cells (R, C) that a view takes from another surface than theirs.

        Unless the source is clean, that includes the points of an object that it masks too.
        """
        s = view.source
        inpainted = view.clean is not None
        behind, revealed = (part[hole.box] for part in self._get_completed(hole.t))
        found = remap_image(self._get_grown(s, inpainted), view.xy, 0, cv2.INTER_NEAREST)
        misplaced = np.zeros_like(hole.cells)
        # A mask that passes quickly is left to the flow, which also follows bending limbs.
        slow = hole.cells & (revealed < SLOW_REVEALED_FRACTION)
        for label in list_labels(behind[slow]):
            labels = self._get_completed(s).labels if inpainted else self._get_labels(s)
            wrong = remap_image(labels, view.xy, 0, cv2.INTER_NEAREST) != label
            if not inpainted and (motion := self._get_motion(label, s, hole.t)) is not None:
                xy = cv2.transform(hole.grid, np.linalg.inv(motion.matrix)[:2])
                clearance = remap_image(self._footage.get_clearance(s), xy)
                slipped = clearance <= motion.deviation - TOLERANCE_CELLS
                slipped |= length(xy - view.xy) > motion.deviation
                wrong |= slipped & (revealed < CARRIED_REVEALED_FRACTION)
            misplaced |= wrong & (slow | ~hole.cells) & (behind == label)
        for label in list_labels(found[hole.cells]):
            on_object = behind == label
            if on_object[hole.cells].all():  # as a logo on a shirt: there is no other surface
                continue
            cells = (found == label) & ~(on_object & (slow | ~hole.cells))
            if (motion := self._get_motion(label, s, hole.t)) is not None:
                xy = cv2.transform(view.xy, motion.matrix[:2])
                cells &= length(xy - hole.grid) > motion.deviation
            misplaced |= cells
        return misplaced

    def align(self, hole: Hole, sources: Sequence[int]) -> Iterator[View]:
        """Move the cells of a hole that lie on an object with that object."""
        expected = self._get_completed(hole.t).labels[hole.box]
        for s, label in product(sources, list_labels(expected[hole.cells])):
            if (motion := self._get_motion(label, hole.t, s)) is not None:
                xy = cv2.transform(hole.grid, motion.matrix[:2])
                yield View(hole, s, xy, visible=expected == label, is_static=False)

    def find_surfaces(self, hole: Hole) -> tuple[np.ndarray, np.ndarray]:
        """Return the labels (R, C) behind and around a hole, and a mask that adds soft edges."""
        labels = self._get_completed(hole.t).labels[hole.box]
        return labels, self._get_grown(hole.t, True)[hole.box] > 0

    def _guess_labels(self, t: int) -> np.ndarray:
        """Return the labels (h, w) of a frame, continued into its masks from this frame alone."""
        masked = self._footage.get_masked(t)
        labels = self._get_labels(t) * ~masked
        guess = labels.copy()
        near = dilate(masked, 2 * SLIVER_RADIUS_CELLS)
        for label in list_labels(labels[near]):
            visible = drop_slivers(labels == label, SLIVER_RADIUS_CELLS)
            guess[(labels == label) & ~visible & near] = 0
            guess[continue_outline(visible, masked)] = label
        return guess

    def _complete_labels(self, t: int) -> _HiddenObjects:
        """Let the frames around `t` vote on the objects behind its masks."""
        footage = self._footage
        masked = footage.get_masked(t)
        result = _HiddenObjects(self._get_labels(t) * ~masked, np.ones(masked.shape, np.float32))
        if not masked.any():
            return result
        box = find_bounding_box(masked, 2)
        voters = [t + gap for gap in VOTING_GAPS if self._is_continuous(t, t + gap)]
        hidden = np.concatenate([self._get_guess(s)[footage.get_masked(s)] for s in voters])
        # An object that is gone for a while may pass behind the masks.
        before, after = (
            {k for s in voters if side * (s - t) > 0 for k in self._get_present(s)}
            for side in (-1, 1)
        )
        for label in sorted({*list_labels(hidden), *(before & after) - {*self._get_present(t)}}):
            ballots = [self._vote(label, t, s, footage.grid[box]) for s in voters]
            votes, revealed = cv2.split(np.mean(ballots, 0))
            elected = cv2.medianBlur((votes > 0).view(np.uint8), 2 * SLIVER_RADIUS_CELLS + 1) > 0
            if (elected := elected & masked[box]).any():
                result.labels[box][elected] = label
                # Nothing around the hole leads the flow to an object that is hidden whole.
                share = revealed[elected].mean() * (label in self._get_present(t))
                result.revealed[box][elected] = share * (revealed[elected] > 0)
        return result

    def _is_continuous(self, t: int, s: int) -> bool:
        """Test whether frame `s` exists, and no cut separates it from frame `t`."""
        return all(self._graph.has_pair(k, k + 1) for k in range(min(t, s), max(t, s)))

    def _vote(self, label: int, t: int, s: int, xy: np.ndarray) -> np.ndarray:
        """Ask frame `s` whether positions (R, C, 2) of frame `t` lie on an object.

        Returns:
            (R, C, 2) votes, which are positive for yes, and flags for the points that it shows.
        """
        seen = ~self._footage.get_masked(s)
        is_object = self._get_guess(s) == label
        votes = np.zeros(seen.shape)
        if is_object.any() and (motion := self._get_motion(label, t, s)) is not None:
            votes = np.where(seen, max(1, abs(s - t)) ** -2.0, GUESS_WEIGHT) * (2 * is_object - 1)
            xy = cv2.transform(xy, motion.matrix[:2])
        return remap_image(np.dstack([votes, seen]).astype(np.float32), xy, 0)

    def _grow_labels(self, t: int, inpainted: bool) -> np.ndarray:
        """Extend the labels of a frame over the soft edges of the objects."""
        labels = self._get_completed(t).labels if inpainted else self._get_labels(t)
        radius = 1 + self._footage.margin_px // self._footage.cell_px
        grown = cv2.dilate(labels, np.ones((2 * radius + 1,) * 2, np.uint8))
        return np.where(labels > 0, labels, grown)
