"""Estimate the transforms that stabilize a run on its background or on a target."""

from dataclasses import replace

import numpy as np

from omni.apps.shared.camera.alignment import ShotTracks, fit_alignment
from omni.apps.shared.camera.motion_models import MotionModel, constrains_model
from omni.apps.shared.camera.shots import select_shot_tracks
from omni.apps.stabilize.nonrigid import measure_displacements, select_anchors
from omni.apps.stabilize.transforms import Transforms
from omni.geometry.coords import inside, length, pixel_centers, tolerance_scale, transform_points
from omni.geometry.queries import QueryOrder, check_frames
from omni.pipeline import Run
from omni.runtime.arguments import validate_arguments

__all__ = ["estimate_transforms", "fit_lock", "fit_transforms", "lock_background"]

MIN_LOCK_GAIN = 2.0
"""Factor by which a perspective must hold the background stiller than a similarity to be used."""

MAX_UNNOTICED_DRIFT_PX = 0.5
"""Median drift of the background that a similarity may leave, at a 256 px short side."""

MAX_STRETCH = 1.5
"""Ratio of the largest to the smallest magnification above which a picture looks distorted."""


@validate_arguments
def estimate_transforms(
    run: Run,
    *,
    frame: int = 0,
    model: MotionModel = "perspective",
    query_points: np.ndarray | None = None,
    order: QueryOrder = "tyx",
) -> Transforms:
    """Estimate the transforms that align the background or a target to a reference frame.

    Shots that do not contain `frame` are aligned to the frame of their first query or, without
    queries, to the background of their first frame. Logs a warning where the target is lost.

    Args:
        run: Open run. It needs no fit.
        frame: Index of the reference frame.
        model: Motion model to remove.
        query_points: (N, 3) queries (t, y, x) on the target. Defaults to the background.
        order: Convention of the queries; see `Run.tracks`.

    Raises:
        OmniError: The frame or a query is outside the video, or the queries that are visible in
            the reference frame are too few, coincident or collinear.

    Examples:
        >>> stabilized = estimate_transforms(run).apply_to_tracks(tracks)  # doctest: +SKIP
    """
    check_frames([frame], run.store.num_frames)
    target = None if query_points is None else run.tracks(query_points, order=order)
    parts = {
        shot: fit_transforms(tracks, reference, model)
        for shot, (tracks, reference) in select_shot_tracks(run, frame, model, target).items()
    }
    return Transforms.join(parts, run.store.shots)


def lock_background(run: Run, frame: int) -> Transforms:
    """Do `estimate_transforms` for the background, with the model that `fit_lock` chooses."""
    shots = select_shot_tracks(run, frame, "similarity", None)
    size = run.store.video_size
    parts = {shot: fit_lock(tracks, reference, size) for shot, (tracks, reference) in shots.items()}
    return Transforms.join(parts, run.store.shots)


def fit_lock(tracks: ShotTracks, frame: int, size: tuple[int, int]) -> Transforms:
    """Lock the background of a shot of `size` (H, W) by a similarity, or a perspective if needed.

    A similarity turns a wide pan into a roll, which tilts the horizon. A perspective follows the
    pan, but shears the picture if the camera travels over the ground.
    """
    similarity = fit_transforms(tracks, frame, "similarity")
    drift = _measure_drift(tracks, similarity.matrices)
    if drift < MAX_UNNOTICED_DRIFT_PX * tolerance_scale(size) or not constrains_model(
        tracks.xy[tracks.visible[:, frame], frame], "perspective"
    ):
        return similarity
    perspective = fit_transforms(tracks, frame, "perspective")
    is_stiller = MIN_LOCK_GAIN * _measure_drift(tracks, perspective.matrices) < drift
    is_undistorted = _measure_stretch(perspective.matrices, size) < MAX_STRETCH
    return perspective if is_stiller and is_undistorted else similarity


def _measure_drift(tracks: ShotTracks, matrices: np.ndarray) -> float:
    """Return the median distance of the aligned background from its mean position, in pixels."""
    visible = tracks.visible
    aligned = np.nan_to_num(transform_points(matrices, tracks.get_observations()[0]))
    mean = aligned.sum(1) / np.maximum(visible.sum(1), 1)[:, None]
    weights = visible if tracks.weights is None else visible * tracks.weights[:, None]
    distance = length(aligned - mean[:, None])[visible]
    return float(np.quantile(distance, 0.5, weights=weights[visible], method="inverted_cdf"))


def _measure_stretch(matrices: np.ndarray, size: tuple[int, int]) -> float:
    """Return the median anisotropy of what stays in the output, in the frame where it is worst."""
    grid = pixel_centers(size, max(1, min(size) // 8)).reshape(-1, 2).astype(np.float64)
    worst = 1.0
    for inverse in np.linalg.inv(matrices):
        xy = transform_points(inverse, grid)
        if (shown := inside(xy, size)).any():
            jacobians = inverse[:2, :2] - xy[shown, :, None] * inverse[2, :2]  # up to a factor
            worst = max(worst, float(np.median(np.linalg.cond(jacobians))))
    return worst


def fit_transforms(tracks: ShotTracks, frame: int, model: MotionModel) -> Transforms:
    """Fit the transforms of one shot, including the non-rigid part; see `fit_alignment`."""
    if model == "warp":
        tracks = select_anchors(tracks, frame)
    matrices = fit_alignment(tracks, frame, model)
    rigid = replace(Transforms.identity(len(matrices)), matrices=matrices)
    if model != "warp":
        return rigid
    displacements = measure_displacements(tracks, frame, matrices)
    return replace(rigid, anchors=tracks.xy[:, frame].astype(float), displacements=displacements)
