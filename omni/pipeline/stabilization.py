"""Estimate stabilizing transforms for each shot, from background or target tracks."""

import logging
from collections.abc import Callable
from dataclasses import dataclass

import numpy as np

from omni.editing.dominant_motion import weigh_dominant_motion
from omni.editing.motion_models import MotionModel
from omni.editing.stabilization import estimate_stabilization
from omni.editing.transforms import Transforms
from omni.errors import OmniError
from omni.geometry.coords import pixel_centers
from omni.io.tracks.api import Tracks
from omni.preprocess.static_overlay import find_overlay
from omni.runtime.progress import fractional_progress, progress_bar
from omni.storage.store import Store
from omni.tracking.chaining import STRICT, chain_flows
from omni.tracking.flow_graph import FlowGraph

__all__ = ["SceneTracks", "estimate_transforms", "track_scene"]

log = logging.getLogger(__name__)

MAX_CHAINS = 4000
"""Maximum number of flow chains used to estimate the camera motion of a shot."""

MAX_SEEDS = 12000
"""Approximate maximum number of flow chains in the whole video."""

SEED_STRIDE_FRAMES = 8
"""Distance between the frames of a shot in which chains start."""

CHAIN_NOISE_PX = 0.25
"""Typical error of a chain, in processing pixels."""

MIN_REFERENCE_FRACTION = 0.1
"""A reference frame needs this fraction of the chains that the best frame of its shot has."""

LOST_SIGMA_FRACTION = 0.04
"""Median sigma, as a fraction of the frame's short side, above which a target counts as lost."""


@dataclass(frozen=True)
class SceneTracks:
    """N tracks that cover the T frames of one shot, in pixels of the video.

    Attributes:
        xy: (N, T, 2) positions.
        visible: (N, T) bool.
        sigma: (N, T) standard deviations.
        weights: (N,) agreement with the dominant motion.
    """

    xy: np.ndarray
    visible: np.ndarray
    sigma: np.ndarray
    weights: np.ndarray


def track_scene(store: Store) -> dict[int, SceneTracks]:
    """Chain flows over every shot and identify the tracks on its background."""
    region, shots, rng = store.region, store.shots, np.random.default_rng(0)
    segments = np.split(np.arange(len(shots)), np.flatnonzero(np.diff(shots)) + 1)
    xy, visible, sigma = _chain_grids(
        store, np.concatenate([segment[::SEED_STRIDE_FRAMES] for segment in segments])
    )
    if (overlay := find_overlay(store.frames)) is not None:  # Overlays show no camera motion.
        x, y = xy[np.arange(len(xy)), visible.argmax(1)].astype(int).T
        visible[overlay[y.clip(0, store.size[0] - 1), x.clip(0, store.size[1] - 1)]] = False
    scene = {}
    for shot in np.unique(shots).tolist():
        rows = np.flatnonzero(visible[:, shots == shot].sum(1) > 1)
        selection = np.ix_(rng.permutation(rows)[:MAX_CHAINS], shots == shot)
        scene[shot] = SceneTracks(
            region.to_original(xy[selection]),
            visible[selection],
            np.where(visible[selection], sigma[selection] / region.scale, np.inf),
            weigh_dominant_motion(xy[selection], visible[selection], CHAIN_NOISE_PX),
        )
    return scene


def _chain_grids(store: Store, frames: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Chain flows from a grid of points in each of the frames.

    Returns:
        Positions (N, T, 2), a mask (N, T) of the strictly cycle-consistent ones, and sigma (N, T).
    """
    area = store.size[0] * store.size[1]
    stride = max(4, int(np.ceil(np.sqrt(area * len(frames) / MAX_SEEDS))))
    points = pixel_centers(store.size, stride).reshape(-1, 2)
    queries = np.repeat(frames, len(points)), np.tile(points, (len(frames), 1))
    with progress_bar("long tracks", len(queries[0]), unit="tracks") as bar:
        report = fractional_progress(bar.update, len(queries[0]))
        chains = chain_flows(FlowGraph(store), *queries, report)
    return chains.xy.swapaxes(0, 1), chains.level.T == STRICT, chains.sigma.T.clip(CHAIN_NOISE_PX)


def estimate_transforms(
    store: Store,
    scene: Callable[[], dict[int, SceneTracks]],
    target: Tracks | None,
    frame: int,
    model: MotionModel,
) -> Transforms:
    """Align each shot to its own reference frame; see `Run.transforms`.

    `scene` returns the result of `track_scene`. It is only called for shots without a target.
    """
    shots, numbers, shot_transforms = store.shots, store.timeline.numbers, {}
    query_frames = np.rint([] if target is None else target.query_points[:, 0]).astype(int)
    lost = np.zeros(len(shots), bool)
    for shot in np.unique(shots).tolist():
        frames, rows = np.flatnonzero(shots == shot), np.flatnonzero(shots[query_frames] == shot)
        default = query_frames[rows[0]] if len(rows) else frames[0]
        reference = int(np.searchsorted(frames, frame if shots[frame] == shot else default))
        if target is not None and (len(rows) or shots[frame] == shot):
            selection = np.ix_(rows, frames)
            sigma = target.sigma[selection]
            shot_transforms[shot] = estimate_stabilization(
                target.tracks[selection], target.visible[selection], sigma, reference, model
            )
            lost[frames] = ~(np.median(sigma, 0) < LOST_SIGMA_FRACTION * min(store.region.extent))
            continue
        if target is not None:
            log.warning(
                "the shot at frame %g has no target points or mask: stabilizing its background",
                numbers[frames[0]],
            )
        shot_transforms[shot] = _lock_background(
            scene()[shot], reference, model, numbers[frames[0]]
        )
    if lost.any():
        log.warning(
            "the stabilization target is lost in %d of %d frames, first in frame %g, and may drift "
            "there: select a few points with --points and correct them with `omni edit --pin`",
            lost.sum(),
            len(lost),
            numbers[lost.argmax()],
        )
    return Transforms.join(shot_transforms, shots)


def _lock_background(
    tracks: SceneTracks, reference: int, model: MotionModel, start: float
) -> Transforms:
    """Align the background of the shot that begins at frame number `start`."""
    counts = tracks.visible.sum(0)
    # The requested frame may be blank, as at the start of a fade.
    usable = np.flatnonzero(counts >= MIN_REFERENCE_FRACTION * counts.max())
    reference = int(usable[np.abs(usable - reference).argmin()])
    try:
        return estimate_stabilization(
            tracks.xy, tracks.visible, tracks.sigma, reference, model, tracks.weights
        )
    except OmniError:
        if len(counts) > 1:
            log.warning("the shot at frame %g has too few tracks and is not stabilized", start)
        return Transforms.identity(len(counts))
