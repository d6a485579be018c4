"""Track the center of an object: the centroid of its mask.

A point on a ball turns away with its surface, whereas the center stays in view.
"""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
from scipy.ndimage import median_filter

from omni.apps.measure.options import CenterOptions
from omni.apps.shared.masks.annotations import select_objects
from omni.apps.shared.regions import list_labels
from omni.geometry.coords import REFERENCE_SIDE_PX
from omni.geometry.covariance import decompose_covariance
from omni.io.tracks.api import Tracks
from omni.io.video.source import VideoSource
from omni.storage.store import Store
from omni.tracking import compute_confidence

__all__ = ["track_center", "track_centers"]

OUTLINE_SIGMA_PX = 0.5
"""Error of the centroid of a whole mask, in pixels at the resolution of the run."""

AREA_WINDOW_FRAMES = 15
"""Length of the window whose median is an object's usual area."""

SIGMA_PER_MEDIAN = 1.4826
"""Standard deviation of a Gaussian, relative to its median absolute deviation."""

CUT_AREA_RATIO = np.pi / 8
"""Area beyond the edge of the frame per squared length of the cut, as for a half disk."""


def track_centers(
    run: Path, folder: Path, source: VideoSource, options: CenterOptions, device: str | None
) -> dict[int, Tracks]:
    """Return the track of each selected object's center, by its label.

    `folder` and `source` are the result of `locate_run`.

    Raises:
        OmniError: The selection is invalid or empty.
    """
    if len(options.objects) > 1 and options.label is None:
        # Objects that are selected together compete for pixels, and would move each other's center.
        singles = [replace(options, objects=(click,)) for click in options.objects]
        return {
            label: track_centers(run, folder, source, single, device)[1]
            for label, single in enumerate(singles, 1)
        }
    if not options.is_given:
        return {}
    opened, masks, _ = select_objects(
        run, folder, source, options.masks, options.objects, options.label, None, device
    )
    labels = {label for frame in masks.values() for label in list_labels(frame)}
    return {label: track_center(masks, label, opened.store) for label in sorted(labels)}


def track_center(labels: Mapping[int, np.ndarray], label: int, store: Store) -> Tracks:
    """Return the centroids of an object's masks as one track, whose query is NaN.

    A part that is covered, cut off by the frame, or wrongly added moves the centroid by about its
    fraction of the area, times the object's radius in each direction. The error ellipse covers
    every change of the area.

    The (H, W) `labels` by frame index may lack frames, but one must have the `label`. The object is
    followed through the shot in which it is found most often.
    """
    xy = np.full((store.num_frames, 2), np.nan)
    area = np.zeros(store.num_frames)
    cut_area = np.zeros(store.num_frames)
    spread = np.full((store.num_frames, 2, 2), np.nan)
    for t, frame_labels in labels.items():
        mask = frame_labels == label
        moments = cv2.moments(mask.astype(np.uint8), binaryImage=True)
        if moments["m00"]:
            area[t] = moments["m00"]
            xy[t] = np.array([moments["m10"], moments["m01"]]) / area[t] + 0.5
            spread[t] = [[moments["mu20"], moments["mu11"]], [moments["mu11"], moments["mu02"]]]
            spread[t] /= area[t]
            mask = store.region.crop(mask)
            edges = mask[0], mask[-1], mask[:, 0], mask[:, -1]
            cut_area[t] = CUT_AREA_RATIO * sum(edge.sum() ** 2 for edge in edges)
    # Motion has no meaning across a cut.
    visible = (area > 0) & (store.shots == np.bincount(store.shots[area > 0]).argmax())
    changed = np.full(store.num_frames, np.nan)
    changed[visible] = _compare_areas(area[visible], cut_area[visible])
    # The radius of an ellipse is twice its standard deviation.
    squared_radii = 4 * spread
    outline = (OUTLINE_SIGMA_PX / store.region.scale) ** 2 * np.eye(2)
    covariances = outline + changed[:, None, None] ** 2 * squared_radii
    sigma, aspect, correlation = decompose_covariance(covariances[None]).astype(np.float32)
    reference_sigma = sigma[0] * REFERENCE_SIDE_PX / min(store.region.extent)
    confidence = np.where(visible, compute_confidence(visible, reference_sigma), 0)
    return Tracks(
        tracks=xy[None].astype(np.float32),
        visible=visible[None],
        visibility=visible[None].astype(np.float32),
        confidence=confidence[None].astype(np.float32),
        sigma=sigma,
        query_points=np.full((1, 3), np.nan, np.float32),
        size=store.video_size,
        timeline=store.timeline,
        aspect=aspect,
        correlation=correlation,
    )


def _compare_areas(area: np.ndarray, cut_area: np.ndarray) -> np.ndarray:
    """Return the fractions (M,) in doubt of masks' areas (M,), given those beyond the frame."""
    usual = median_filter(area, AREA_WINDOW_FRAMES)
    deviation = np.abs(area - usual)
    # Among masks that vary, one of the usual area is no better than its neighbors.
    variation = SIGMA_PER_MEDIAN * median_filter(deviation, AREA_WINDOW_FRAMES)
    return np.maximum.reduce([deviation, variation, cut_area]) / usual
