"""Forward-backward (cycle) consistency checks for optical flow.

Flows are `(h, w, 2)` float32, in pixels. `forward` maps frame i to j, and `backward` maps j to i.
"""

import cv2
import numpy as np

from omni.geometry.coords import inside, length, pixel_centers
from omni.preprocess.flow.warp import compose, sample
from omni.storage.codec import CONSISTENCY_BY_CODE, Consistency, PairMaps
from omni.storage.store import UNKNOWN_LABEL

__all__ = [
    "check_consistency",
    "cycle_errors",
    "gap_statistics",
    "labels_agree",
]

_MIN_OCCLUSION_ERROR_RATIO = 1.5
"""Minimum cycle error of an occluded pixel, as a multiple of the reliability threshold."""


def check_consistency(
    forward: np.ndarray,
    backward: np.ndarray,
    threshold: float,
    labels: tuple[np.ndarray, np.ndarray] | None = None,
) -> Consistency[np.ndarray]:
    """Run the cycle and double-cycle tests on each pixel of a flow.

    Source: Wang et al., Tracking Everything Everywhere All at Once, ICCV 2023, supplement.

    Args:
        forward: `(h, w, 2)` flow from frame i to j.
        backward: `(h, w, 2)` flow from frame j to i.
        threshold: Maximum cycle error of a reliable correspondence, in pixels.
        labels: Optional `(h, w)` uint8 object labels of frames i and j.

    Returns:
        `(h, w)` maps of the cycle error, occlusion and validity. A pixel is valid if its flow ends
        inside the frame and on the same object.
    """
    error, double_cycle_error = cycle_errors(forward, backward)
    valid = inside(pixel_centers(forward.shape[:2]) + forward, forward.shape[:2])
    occluded = (
        (error > _MIN_OCCLUSION_ERROR_RATIO * threshold) & (double_cycle_error < threshold) & valid
    )
    if labels is not None:
        valid = valid & labels_agree(forward, *labels)
    return Consistency(error, occluded, valid)


def cycle_errors(forward: np.ndarray, backward: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Compute the cycle and double-cycle errors, each `(h, w)` in pixels.

    The cycle error is a point's displacement after i -> j -> i. The double-cycle error is the
    distance between the end points of i -> j and i -> j -> i -> j. It stays small for a point that
    is occluded in j, because the occluder's own flow is consistent.
    """
    round_trip = compose(forward, backward)
    return length(round_trip), length(compose(round_trip, forward) - forward)


def labels_agree(flow: np.ndarray, source: np.ndarray, target: np.ndarray) -> np.ndarray:
    """Return an `(h, w)` mask of pixels whose flow connects equal labels or an unknown label.

    Args:
        flow: `(h, w, 2)` flow from the source to the target frame, in pixels.
        source: `(h, w)` uint8 labels of the source frame.
        target: `(h, w)` uint8 labels of the target frame.
    """
    target_labels = sample(target, flow, cv2.INTER_NEAREST)
    return (target_labels == source) | (target_labels == UNKNOWN_LABEL) | (source == UNKNOWN_LABEL)


def gap_statistics(consistency: PairMaps, pairs: np.ndarray, threshold: float) -> list[dict]:
    """Summarize flow consistency for each frame gap.

    Args:
        consistency: Packed consistency maps, as stored.
        pairs: `(K, 2)` source and target frame of each map.
        threshold: Maximum cycle error of a reliable correspondence, in pixels.

    Returns:
        One dict per `gap`, with the fractions of `reliable` and `occluded` pixels and the
        `median_error` of valid pixels.
    """
    gaps = np.abs(pairs[:, 1] - pairs[:, 0])
    reliable = CONSISTENCY_BY_CODE.valid & (CONSISTENCY_BY_CODE.error <= threshold)
    statistics = []
    for gap in np.unique(gaps):
        counts = np.zeros(256, np.int64)
        for k in np.flatnonzero(gaps == gap).tolist():
            counts += np.bincount(consistency[k].ravel(), minlength=256)
        statistics.append(
            {
                "gap": int(gap),
                "reliable": float(counts[reliable].sum() / counts.sum()),
                "occluded": float(counts[CONSISTENCY_BY_CODE.occluded].sum() / counts.sum()),
                "median_error": _weighted_median(
                    CONSISTENCY_BY_CODE.error, counts * CONSISTENCY_BY_CODE.valid
                ),
            }
        )
    return statistics


def _weighted_median(values: np.ndarray, counts: np.ndarray) -> float:
    """Return the median of `values` (N,) weighted by `counts` (N,), or 0 if all counts are 0."""
    order = np.argsort(values, kind="stable")
    total = np.cumsum(counts[order])
    middle = np.searchsorted(total, total[-1] / 2)
    return float(values[order][middle]) if total[-1] else 0.0
