"""Choose the tracks and the reference frame on which each shot of a run is aligned."""

import logging

import numpy as np

from omni.apps.shared.camera.alignment import (
    Alignment,
    ShotTracks,
    check_reference_points,
    fit_alignment,
)
from omni.apps.shared.camera.motion_models import MotionModel, constrains_model
from omni.apps.shared.camera.scene import track_scene
from omni.io.tracks.api import Tracks
from omni.pipeline import Run

__all__ = ["estimate_alignment", "select_shot_tracks"]

log = logging.getLogger(__name__)

MIN_REFERENCE_FRACTION = 0.1
"""A reference frame needs this fraction of the chains that the best frame of its shot has."""

LOST_SIGMA_FRACTION = 0.04
"""Median sigma, as a fraction of the frame's short side, above which a target counts as lost."""


def estimate_alignment(
    run: Run, frame: int = 0, model: MotionModel = "perspective", target: Tracks | None = None
) -> Alignment:
    """Align every shot of a run; see `select_shot_tracks` for the arguments and errors."""
    shots = run.store.shots
    matrices = np.tile(np.eye(3), (len(shots), 1, 1))
    for shot, (tracks, reference) in select_shot_tracks(run, frame, model, target).items():
        matrices[shots == shot] = fit_alignment(tracks, reference, model)
    return Alignment(matrices, shots)


def select_shot_tracks(
    run: Run, frame: int, model: MotionModel, target: Tracks | None
) -> dict[int, tuple[ShotTracks, int]]:
    """Select the target's tracks in the shots that have any, and the whole scene's in the others.

    Logs a warning where the target is missing or lost, and for each shot that is left out because
    its background has too few tracks.

    `target` has tracks over all frames, which must determine the `model`; None selects the
    background. `frame` is the index of the reference frame. Other shots use the frame of their
    first query or, without queries, their first frame.

    Returns:
        For each shot, its tracks and the index of its reference frame within the shot.

    Raises:
        OmniError: The target's points in a reference frame are too few, coincident or collinear.
    """
    store = run.store
    shots = store.shots
    numbers = store.timeline.numbers
    selected = {}
    query_frames = np.rint([] if target is None else target.query_points[:, 0]).astype(int)
    lost = np.zeros(len(shots), bool)
    max_sigma = LOST_SIGMA_FRACTION * min(store.region.extent)
    for shot in np.unique(shots).tolist():
        frames = np.flatnonzero(shots == shot)
        rows = np.flatnonzero(shots[query_frames] == shot)
        default = query_frames[rows[0]] if len(rows) else frames[0]
        reference = int(np.searchsorted(frames, frame if shots[frame] == shot else default))
        if target is not None and (len(rows) or shots[frame] == shot):
            own = np.ix_(rows, frames)
            tracks = ShotTracks(target.tracks[own], target.visible[own], target.sigma[own])
            check_reference_points(tracks, reference, model)
            selected[shot] = tracks, reference
            lost[frames] = ~(np.median(tracks.sigma, 0) < max_sigma)
            continue
        start = numbers[frames[0]]
        if target is not None:
            log.warning(
                "the shot at frame %g has no target points or mask: stabilizing its background",
                start,
            )
        tracks = track_scene(run)[shot]
        # The requested frame may be blank, as at the start of a fade.
        counts = tracks.visible.sum(0)
        usable = np.flatnonzero(counts >= MIN_REFERENCE_FRACTION * counts.max())
        reference = int(usable[np.abs(usable - reference).argmin()])
        if constrains_model(tracks.xy[tracks.visible[:, reference], reference], model):
            selected[shot] = tracks, reference
        elif len(frames) > 1:
            log.warning("the shot at frame %g has too few tracks and is not stabilized", start)
    if lost.any():
        log.warning(
            "the stabilization target is lost in %d of %d frames, first in frame %g, and may drift "
            "there: select a few points with --points and correct them with `omni edit --pin`",
            lost.sum(),
            len(lost),
            numbers[lost.argmax()],
        )
    return selected
