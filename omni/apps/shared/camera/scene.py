"""Track points all over the scene, from which the motion of the camera is estimated."""

from weakref import WeakKeyDictionary

import numpy as np

from omni.apps.shared.camera.alignment import ShotTracks
from omni.apps.shared.camera.dominant_motion import weigh_dominant_motion
from omni.correspondences import STRICT, FlowGraph, chain_flows
from omni.geometry.coords import pixel_centers
from omni.preprocess import find_overlay
from omni.runtime.progress import fractional_progress, progress_bar
from omni.storage.store import Store

__all__ = ["track_scene"]

MAX_CHAINS = 4000
"""Maximum number of flow chains used to estimate the camera motion of a shot."""

MAX_SEEDS = 12000
"""Approximate maximum number of flow chains in the whole video."""

SEED_STRIDE_FRAMES = 8
"""Distance between the frames of a shot in which chains start."""

CHAIN_NOISE_PX = 0.25
"""Typical error of a chain, in processing pixels."""

_scenes: WeakKeyDictionary[Store, dict[int, ShotTracks]] = WeakKeyDictionary()


def track_scene(store: Store) -> dict[int, ShotTracks]:
    """Chain flows over every shot and identify the tracks on its background.

    The result is cached for as long as the store is open, which is until `Run.reload`.
    """
    if store in _scenes:
        return _scenes[store]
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
        scene[shot] = ShotTracks(
            region.to_original(xy[selection]),
            visible[selection],
            np.where(visible[selection], sigma[selection] / region.scale, np.inf),
            weigh_dominant_motion(xy[selection], visible[selection], CHAIN_NOISE_PX),
        )
    _scenes[store] = scene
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
