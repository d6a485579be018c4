"""Propagate label masks from annotated frames to the rest of a video.

Coarse masks come from SAM 2 if its weights are available, and otherwise from chained optical flow
and motion cues. They are then aligned with the colors and edges of each frame.

Shapes: H x W is the frame size, L the number of labels including the background.
"""

from collections.abc import Mapping

import cv2
import numpy as np

from omni.apps.shared.masks.motion_cues import compute_motion_logits, suppress_boundary_logits
from omni.apps.shared.masks.outline import find_bridges
from omni.apps.shared.masks.refinement import refine_logits
from omni.apps.shared.regions import DETAIL_SIDE_PX
from omni.correspondences import FlowGraph
from omni.geometry.coords import inside, pixel_centers, remap_image, rescale
from omni.geometry.labels import erode_square, find_bounding_box, measure_components
from omni.io.masks import is_partial
from omni.storage.store import UNKNOWN_LABEL
from omni.tracking import ControlPoints

__all__ = ["MaskPropagator", "refine_labels"]

BOX_MARGIN_FRACTION = 0.3
"""Padding of the refined region, as a fraction of the object size."""

BOX_MARGIN_PX = 8
"""Constant padding added to the refined region."""

MIN_COMPONENT_FRACTION = 0.05
"""Components below this fraction of the mask area do not enlarge the refined region."""

MIN_PROBABILITY = 0.02
"""Probability floor that bounds the coarse logits in both directions."""

DISTRACTOR_LOGIT = -0.2
"""Mean motion logit below which a detached component is removed from the mask."""

CONFIDENT_PROBABILITY = 0.7
"""Probability above which a label, or its absence, counts as certain."""


class MaskPropagator:
    """Predictor of label masks from annotated frames.

    Args:
        annotated: One or more (H, W) uint8 label maps by frame index. 0 is the background and 255
            is unknown. A map without background says nothing about the objects that it lacks.
        flow_graph: Stored flows. Required for frames that have no entry in `sam_logits`.
        pinned: Manually corrected tracks that override the flow. Required with `flow_graph`.

    Attributes:
        values: (L,) uint8 label values, starting with 0.
        sam_logits: (L - 1, h, w) SAM 2 logits of the objects by frame index, set by the caller.
    """

    def __init__(
        self,
        annotated: Mapping[int, np.ndarray],
        flow_graph: FlowGraph | None = None,
        pinned: ControlPoints | None = None,
    ):
        self.annotated = annotated
        self._flow_graph = flow_graph
        self._pinned = pinned
        present = np.unique(np.concatenate([np.unique(labels) for labels in annotated.values()]))
        self.values = np.union1d(0, present[present != UNKNOWN_LABEL]).astype(np.uint8)
        self.sam_logits: dict[int, np.ndarray] = {}

    def list_object_masks(self) -> list[dict[int, np.ndarray]]:
        """Return each object's (H, W) bool masks in the frames that annotate it or its absence."""
        return [
            {
                t: labels == value
                for t, labels in self.annotated.items()
                if value in labels or not is_partial(labels)
            }
            for value in self.values[1:]
        ]

    def preview(self, t: int) -> np.ndarray:
        """Predict the (H, W) uint8 labels of frame `t` quickly, without edge refinement."""
        return self._to_labels(t, self._compute_coarse_logits(t))

    def labels(self, t: int, frame: np.ndarray, unknown: int | None = None) -> np.ndarray:
        """Predict the (H, W) uint8 labels of frame `t`, given its (H, W, 3) uint8 RGB image.

        Annotated frames keep their annotation. Uncertain pixels get the label `unknown` or, if that
        is None, the most likely one.
        """
        if t in self.annotated and not is_partial(self.annotated[t]):
            return self.annotated[t]
        logits = self._compute_coarse_logits(t)
        for label_logits in logits:
            if not (label_logits > 0).any():
                continue
            if t in self.sam_logits:
                _refine_in_place(frame, label_logits)
            else:
                assert self._flow_graph is not None
                motion = compute_motion_logits(t, self._flow_graph, label_logits)
                size = label_logits.shape[::-1]
                cues = cv2.resize(suppress_boundary_logits(motion), size)
                label_logits[:] = refine_logits(frame, label_logits + cues)
                distractors = _find_distractors(label_logits > 0, cv2.resize(motion, size))
                label_logits[distractors] = np.log(MIN_PROBABILITY)
        labels = self._to_labels(t, logits)
        if unknown is not None and t not in self.annotated:
            labels[_find_uncertain(logits)] = unknown
        return labels

    def _to_labels(self, t: int, logits: np.ndarray) -> np.ndarray:
        """Convert (L - 1, H, W) logits to (H, W) uint8 labels that agree with the annotation."""
        labels = np.where(logits.max(0) > 0, self.values[1:][logits.argmax(0)], 0)
        if (given := self.annotated.get(t)) is not None:
            labels[np.isin(labels, np.unique(given))] = 0
            labels = np.where(given == UNKNOWN_LABEL, labels, given)
        return labels.astype(np.uint8)

    def _compute_coarse_logits(self, t: int) -> np.ndarray:
        """Return the (L - 1, H, W) float32 object logits of frame `t` from SAM 2 or flow."""
        if t not in self.sam_logits:
            probabilities = self._warp_labels(t)
            return np.log((probabilities + MIN_PROBABILITY) / (1 - probabilities + MIN_PROBABILITY))
        limit = -np.log(MIN_PROBABILITY)
        size = next(iter(self.annotated.values())).shape
        clipped = self.sam_logits[t].astype(np.float32).clip(-limit, limit)
        return np.stack([cv2.resize(label_logits, size[::-1]) for label_logits in clipped])

    def _warp_labels(self, t: int) -> np.ndarray:
        """Warp the annotations to frame `t` and return (L - 1, H, W) label probabilities."""
        assert self._flow_graph is not None and self._pinned is not None
        total: np.ndarray = np.zeros((), np.float32)
        certainty: np.ndarray = np.zeros((), np.float32)
        size = self._flow_graph.size
        video_size = next(iter(self.annotated.values())).shape
        points = pixel_centers(size).reshape(-1, 2)
        for source, labels in self.annotated.items():
            xy, reliability = self._flow_graph.compose(t, source, points)
            xy, pin_weight = self._pinned.correct(t, source, points, xy)
            reliability = (1 - np.abs(pin_weight)) * reliability + np.maximum(pin_weight, 0)
            reliability = reliability * inside(xy, size)
            coverage = cv2.resize(reliability.reshape(*size, -1), video_size[::-1])
            xy = cv2.resize(rescale(xy, size, video_size).reshape(*size, -1), video_size[::-1])
            layers = labels == self.values[:, None, None]
            warped = np.stack([remap_image(layer.astype(np.float32), xy) for layer in layers])
            total = total + warped * coverage
            certainty = np.maximum(certainty, coverage * warped.sum(0))
        # Blend toward a uniform prior, so that color decides where flow is uncertain.
        probabilities = total / np.maximum(np.sum(total, 0), 1e-6)
        probabilities = ((1 + certainty) * probabilities + (1 - certainty) / len(probabilities)) / 2
        return probabilities[1:].astype(np.float32)


def refine_labels(labels: np.ndarray, frame: np.ndarray, unknown: int | None = None) -> np.ndarray:
    """Align (H, W) uint8 labels of a lower resolution with a frame; see `MaskPropagator.labels`."""
    values = np.setdiff1d(labels, (0, UNKNOWN_LABEL)).astype(np.uint8)
    if not len(values):
        return labels
    limit = np.float32(-np.log(MIN_PROBABILITY))
    logits = np.where(labels == values[:, None, None], limit, -limit)
    for label_logits in logits:
        mask = label_logits > 0
        label_logits[:] = cv2.blur(label_logits, (3, 3))
        _refine_in_place(frame, label_logits)
        scale = min(mask.shape) / DETAIL_SIDE_PX
        label_logits[find_bridges(label_logits > 0, mask, erode_square(mask, 1), scale)] = limit
    refined = values[logits.argmax(0)] * (logits.max(0) > 0)
    if unknown is not None:
        refined[_find_uncertain(logits)] = unknown
    return refined


def _refine_in_place(frame: np.ndarray, logits: np.ndarray) -> None:
    """Align the (H, W) logits of one object with the frame (H, W, 3) around it."""
    box = _find_padded_box(logits > 0)
    logits[box] = refine_logits(frame[box], logits[box])


def _find_uncertain(logits: np.ndarray) -> np.ndarray:
    """Mark the (H, W) pixels that may or may not belong to an object of (L - 1, H, W) logits."""
    return np.abs(logits).min(0) < np.log(CONFIDENT_PROBABILITY / (1 - CONFIDENT_PROBABILITY))


def _find_distractors(region: np.ndarray, motion: np.ndarray) -> np.ndarray:
    """Mark the components of an (H, W) mask that move with the background, except the largest."""
    count, components, stats = measure_components(region)
    area = stats[:, cv2.CC_STAT_AREA]
    is_distractor = np.bincount(components.ravel(), motion.ravel(), count) < DISTRACTOR_LOGIT * area
    is_distractor[0] = False
    if count > 1:
        is_distractor[1 + int(area[1:].argmax())] = False
    return is_distractor[components]


def _find_padded_box(mask: np.ndarray) -> tuple[slice, slice]:
    """Return the padded bounding box of the large components of an (H, W) mask."""
    _, components, stats = measure_components(mask)
    large = mask & (stats[:, cv2.CC_STAT_AREA] >= MIN_COMPONENT_FRACTION * mask.sum())[components]
    if not large.any():
        return np.s_[:, :]
    size = np.sqrt(large[find_bounding_box(large)].size)
    return find_bounding_box(large, round(BOX_MARGIN_FRACTION * size + BOX_MARGIN_PX))
