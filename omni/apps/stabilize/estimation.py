"""Estimate the transforms that stabilize a run on its background or on a target."""

from dataclasses import replace

import numpy as np

from omni.apps.shared.camera.alignment import ShotTracks, fit_alignment
from omni.apps.shared.camera.motion_models import MotionModel
from omni.apps.shared.camera.shots import select_shot_tracks
from omni.apps.stabilize.nonrigid import measure_displacements, select_anchors
from omni.apps.stabilize.transforms import Transforms
from omni.geometry.queries import QueryOrder, check_frames
from omni.pipeline import Run
from omni.runtime.arguments import validate_arguments

__all__ = ["estimate_transforms", "fit_transforms"]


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


def fit_transforms(tracks: ShotTracks, frame: int, model: MotionModel) -> Transforms:
    """Fit the transforms of one shot, including the non-rigid part; see `fit_alignment`."""
    identity = Transforms.identity(tracks.xy.shape[1])
    if model != "warp":
        return replace(identity, matrices=fit_alignment(tracks, frame, model))
    anchors = select_anchors(tracks, frame)
    matrices = fit_alignment(anchors, frame, model)
    return replace(
        identity,
        matrices=matrices,
        anchors=anchors.xy[:, frame].astype(np.float64),
        displacements=measure_displacements(anchors, frame, matrices),
    )
