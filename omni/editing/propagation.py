"""Labels of some frames of a video on all of them.

SAM 2 follows what is labelled, where its weights are (see `omni.pretrained.sam2`). Without
them stored flows lead from each frame to the annotated ones, and motion tells apart what only looks
alike. Either way colours and edges of the picture draw the borders.

Letters: H x W the size of a frame, L labels with the background.
"""

from collections.abc import Mapping

import cv2
import numpy as np

from omni.editing.mask_refinement import refine_logits
from omni.editing.motion_cues import compute_motion_logits, suppress_boundary_logits
from omni.editing.warper import Warp
from omni.geometry.coords import inside, pixel_centers, rescale
from omni.storage.store import UNKNOWN_LABEL
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.pins import ControlPoints

__all__ = ["MaskPropagator"]

BOX_MARGIN_FRACTION, BOX_MARGIN_PX = 0.3, 8
"""Surroundings in which borders are drawn, as a share of the size of what is labelled, and in
pixels."""

MIN_COMPONENT_FRACTION = 0.05
"""Share of what is labelled that a separate part must have for them to reach to it."""

MIN_PROBABILITY = 0.02
"""Least probability of a label, and of its absence."""

DISTRACTOR_LOGIT = -0.2
"""Mean log-odds by motion below which a separate part is another thing that looks alike."""

CONFIDENT_PROBABILITY = 0.7
"""Probability from which a label, or its absence, is known."""

Box = tuple[slice, slice]
"""Rows and columns of a part of a frame."""


class MaskPropagator:
    """Carries the labels of annotated frames to any other one.

    Args:
        annotated: (H, W) uint8 labels of one frame at least, by its number counted from 0: 0 the
            background, 255 unknown.
        links: stored flows of the video; None where all frames will be `followed`.
        pinned: points whose tracks were corrected by hand, which lead labels on along the flows.

    Attributes:
        values: (L,) uint8, the labels, 0 first.
        followed: by frame, as far as they are found: (L - 1, r, c) log-odds of each label but the
            background, as `omni.pretrained.sam2` gives them for `things`.
    """

    def __init__(
        self,
        annotated: Mapping[int, np.ndarray],
        links: FlowGraph | None = None,
        pinned: ControlPoints | None = None,
    ):
        self.annotated, self._links, self._pinned = annotated, links, pinned
        found = np.unique(np.concatenate([np.unique(labels) for labels in annotated.values()]))
        self.values = np.union1d(0, found[found != UNKNOWN_LABEL]).astype(np.uint8)
        self.sam_logits: dict[int, np.ndarray] = {}

    @property
    def object_masks(self) -> dict[int, np.ndarray]:
        """(L - 1, H, W) bool of each annotated frame: what has each label but the background."""
        values = self.values[1:, None, None]
        return {t: labels == values for t, labels in self.annotated.items()}

    def preview(self, t: int) -> np.ndarray:
        """The labels (H, W) uint8 of a frame without exact borders: at once."""
        return self._labelled(self._coarse(t))

    def labels(self, t: int, plate: np.ndarray, unknown: int | None = None) -> np.ndarray:
        """The labels (H, W) uint8 of a frame; those of an annotated one are its own.

        Args:
            t: the frame, counted from 0.
            plate: (H, W, 3) uint8 RGB, that frame.
            unknown: what pixels get whose label is not sure; None: the likeliest label.
        """
        if t in self.annotated:
            return self.annotated[t]
        odds = self._coarse(t)
        for each in odds:
            if not (each > 0).any():
                continue
            if t in self.sam_logits:
                box = _find_padded_box(each > 0)
                each[box] = refine_logits(plate[box], each[box])
            else:
                assert self._links is not None
                motion, size = compute_motion_logits(t, self._links, each), each.shape[::-1]
                each[:] = refine_logits(
                    plate, each + cv2.resize(suppress_boundary_logits(motion), size)
                )
                each[_find_distractors(each > 0, cv2.resize(motion, size))] = np.log(
                    MIN_PROBABILITY
                )
        labels = self._labelled(odds)
        if unknown is not None:
            labels[
                np.abs(odds).min(0) < np.log(CONFIDENT_PROBABILITY / (1 - CONFIDENT_PROBABILITY))
            ] = unknown
        return labels

    def _labelled(self, odds: np.ndarray) -> np.ndarray:
        """The likeliest labels (H, W) uint8 by log-odds (L - 1, H, W)."""
        return np.where(odds.max(0) > 0, self.values[1:][odds.argmax(0)], 0).astype(np.uint8)

    def _coarse(self, t: int) -> np.ndarray:
        """Log-odds (L - 1, H, W) float32 that pixels of a frame have each label."""
        if t not in self.sam_logits:
            shares = self._by_flow(t)
            return np.log((shares + MIN_PROBABILITY) / (1 - shares + MIN_PROBABILITY))
        most, size = -np.log(MIN_PROBABILITY), next(iter(self.annotated.values())).shape
        followed = self.sam_logits[t].astype(np.float32).clip(-most, most)
        return np.stack([cv2.resize(each, size[::-1]) for each in followed])

    def _by_flow(self, t: int) -> np.ndarray:
        """Probabilities (L - 1, H, W) of the labels by stored flows."""
        assert self._links is not None and self._pinned is not None
        total, certainty = 0.0, 0.0
        size, video_size = self._links.size, next(iter(self.annotated.values())).shape
        points = pixel_centers(size).reshape(-1, 2)
        for source, labels in self.annotated.items():
            xy, sure = self._links.compose(t, source, points)
            xy, known = self._pinned.correct(t, source, points, xy)
            sure = (1 - np.abs(known)) * sure + np.maximum(known, 0)
            places = rescale(xy, size, video_size), sure * inside(xy, size)
            warp = Warp(*(cv2.resize(v.reshape(*size, -1), video_size[::-1]) for v in places))
            layers = labels == self.values[:, None, None]
            found = np.stack([warp.sample(layer.astype(np.float32)) for layer in layers])
            total = total + found * warp.coverage
            certainty = np.maximum(certainty, warp.coverage * found.sum(0))
        shares = total / np.maximum(np.sum(total, 0), 1e-6)
        shares = ((1 + certainty) * shares + (1 - certainty) / len(shares)) / 2  # colours decide
        return shares[1:].astype(np.float32)


def _find_distractors(region: np.ndarray, motion: np.ndarray) -> np.ndarray:
    """Separate parts of a region (H, W) but the largest that move as its surroundings do."""
    count, parts = cv2.connectedComponents(region.astype(np.uint8))
    area = np.bincount(parts.ravel(), minlength=count)
    strange = np.bincount(parts.ravel(), motion.ravel(), count) < DISTRACTOR_LOGIT * area
    strange[0] = False
    if count > 1:
        strange[1 + int(area[1:].argmax())] = False
    return strange[parts]


def _find_padded_box(mask: np.ndarray) -> Box:
    """The part of a frame that shows what is in a mask (H, W), and its surroundings."""
    _, parts, found, _ = cv2.connectedComponentsWithStats(mask.astype(np.uint8))
    found = found[1:][found[1:, cv2.CC_STAT_AREA] >= MIN_COMPONENT_FRACTION * mask.sum()]
    if not len(found):
        return np.s_[:, :]
    left, top, width, height = found[:, :4].T
    right, bottom = (left + width).max(), (top + height).max()
    left, top = left.min(), top.min()
    margin = round(BOX_MARGIN_FRACTION * np.sqrt((right - left) * (bottom - top)) + BOX_MARGIN_PX)
    return np.s_[max(0, top - margin) : bottom + margin, max(0, left - margin) : right + margin]
