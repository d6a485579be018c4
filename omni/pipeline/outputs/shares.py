"""Count which shares of the probes are tracked, uncertain, hidden and lost.

Shapes: N points, T frames. `_PX` constants apply at a 256 px short side.
"""

from typing import NamedTuple

import cv2
import numpy as np
import torch

from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.coords import tolerance_scale
from omni.geometry.labels import touches_border
from omni.geometry.subsampling import evenly_spaced_indices
from omni.pipeline.outputs.probes import Probes
from omni.preprocess.objects.regions import measure_iou
from omni.storage.store import UNKNOWN_LABEL, Store
from omni.tracking.extrapolation import TextureSupport

__all__ = [
    "States",
    "classify",
    "count_shares",
    "find_frames_in_view",
    "is_lost_in_view",
    "measure_uncertain_area",
    "weight_by_area",
]

MIN_TRACKED_CONFIDENCE = 0.5
"""Confidence above which a visible position is tracked."""

MAX_HIDDEN_SIGMA_PX = 16.0
"""Sigma beyond which a position that is not visible is lost."""

MIN_SHOWN_AREA = 0.7
"""Area of an object, relative to its median, from which a frame shows enough of it."""

NUM_COMPARED_FRAMES = 9
"""Number of late frames in which the outline of an object is compared with its first one."""

MIN_SAME_OUTLINE_IOU = 0.8
"""IoU of two outlines, up to a similarity, from which an object shows the same side."""

MIN_ROUND_IOU = 0.85
"""IoU of an outline with all of its rotations from which it says nothing about the side."""


class States(NamedTuple):
    """Masks (N, T), of which exactly one holds for each position."""

    tracked: np.ndarray
    uncertain: np.ndarray
    hidden: np.ndarray
    lost: np.ndarray
    out_of_frame: np.ndarray


def classify(probes: Probes, store: Store) -> States:
    """Return the states, as the confidence and the sigma of each position give them."""
    tracks = probes.tracks
    is_doubtful = (tracks.confidence <= MIN_TRACKED_CONFIDENCE) | probes.contradicted
    is_outside = ~tracks.visible & ~store.region.contains(tracks.tracks)
    is_unseen = ~tracks.visible & ~is_outside
    sigma = tracks.sigma * (store.region.scale / tolerance_scale(store.size))
    is_lost = tracks.lost | (sigma > MAX_HIDDEN_SIGMA_PX)
    return States(
        tracked=tracks.visible & ~is_doubtful,
        uncertain=tracks.visible & is_doubtful,
        hidden=is_unseen & ~is_lost,
        lost=is_unseen & is_lost,
        out_of_frame=is_outside,
    )


def find_frames_in_view(
    probes: Probes, store: Store, areas: np.ndarray, usable: np.ndarray
) -> np.ndarray:
    """Return a mask (N, T) of the usable frames of each point's shot that show most of its object.

    The frame of its query is not among them. `areas` (T, 257) is the result of `measure_areas`.
    """
    in_view = usable & (store.shots == store.shots[probes.starts, None])
    for label in set(probes.labels.tolist()) - {0}:
        area = areas[:, label]
        in_view[probes.labels == label] &= area >= MIN_SHOWN_AREA * np.median(area[area > 0])
    return in_view & (np.arange(store.num_frames) != probes.starts[:, None])


def count_shares(states: States, weights: np.ndarray) -> dict[str, float]:
    """Return the share of each state within the frame, given the weights (N, T) of positions."""
    totals = {name: weights[mask].sum() for name, mask in states._asdict().items()}
    del totals["out_of_frame"]
    in_frame = sum(totals.values()) + 1e-9
    return {name: round(float(total / in_frame), 3) for name, total in totals.items()}


def weight_by_area(probes: Probes, areas: np.ndarray) -> np.ndarray:
    """Return the pixels (N,) that each point stands for, as objects have more than their share.

    `areas` (T, 257) is the result of `measure_areas`.
    """
    mean_areas = areas.mean(0)
    mean_areas[0] += mean_areas[UNKNOWN_LABEL]
    return mean_areas[probes.labels] / np.bincount(probes.labels)[probes.labels]


def is_lost_in_view(probes: Probes, store: Store, label: int, last: int) -> bool:
    """Return whether an object shows the side on which its points started, but not most of them.

    That must hold in most of the second half of its frames, which end at `last`.
    """
    assert store.tracked_labels is not None
    rows = probes.labels == label
    start = probes.starts[rows].min()
    first_views = [
        _normalize(store.tracked_labels[start] == label, angle) for angle in range(0, 360, 10)
    ]
    if min(measure_iou(first_views[0], view) for view in first_views) >= MIN_ROUND_IOU:
        return False  # a ball may have turned its points away

    late = np.arange((start + last + 1) // 2, last + 1)
    is_lost = []
    for t in late[evenly_spaced_indices(len(late), NUM_COMPARED_FRAMES)]:
        mask = store.tracked_labels[t] == label
        outline = _normalize(mask, 0)
        if max(measure_iou(outline, view) for view in first_views) >= MIN_SAME_OUTLINE_IOU:
            is_seen = probes.tracks.visible[rows, t] & ~probes.contradicted[rows, t]
            if touches_border(mask):
                is_seen |= ~store.region.contains(probes.tracks.tracks[rows, t])
            is_lost.append(is_seen.mean() < 0.5)
    return sum(is_lost) > max(1, len(is_lost) / 2)


def measure_uncertain_area(probes: Probes, scene: SceneAnalysis, states: States) -> float:
    """Return the share of the background that is plain, and uncertain where it is last seen.

    This is the largest share among the frames in which points start.
    """
    tracks = probes.tracks
    rows = np.flatnonzero(probes.labels == 0)
    starts = probes.starts[rows]
    origins = scene.store.region.query_positions(tracks.query_points[rows])
    is_plain = TextureSupport(scene).measure(starts, torch.tensor(origins)).is_plain.numpy()
    last_seen = (np.arange(scene.store.num_frames) * tracks.visible[rows]).argmax(1)
    is_uncertain = is_plain & states.uncertain[rows, last_seen]
    return float(max((is_uncertain[starts == t].mean() for t in np.unique(starts)), default=0))


def _normalize(mask: np.ndarray, degrees: float) -> np.ndarray:
    """Center a mask (h, w) in a small image, at a fixed area and turned by an angle."""
    side = 96
    moments = cv2.moments(mask.view(np.uint8))
    area = max(1, moments["m00"])
    center = moments["m10"] / area, moments["m01"] / area
    matrix: np.ndarray = cv2.getRotationMatrix2D(center, degrees, side / 3 / np.sqrt(area))
    matrix[:, 2] += side / 2 - np.array(center)
    return cv2.warpAffine(mask.view(np.uint8), matrix, (side, side)) > 0
