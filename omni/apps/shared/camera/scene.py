"""Track points all over the scene, from which the motion of the camera is estimated."""

from weakref import WeakKeyDictionary

import numpy as np
import torch

from omni.apps.shared.camera.alignment import ShotTracks
from omni.apps.shared.camera.dominant_motion import weigh_dominant_motion
from omni.correspondences import STRICT, FlowGraph, chain_flows
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import locate_pixels, pixel_centers
from omni.pipeline import Run
from omni.runtime.progress import fractional_progress, progress_bar
from omni.runtime.threads import chunk_slices
from omni.storage.store import Store
from omni.tracking import Refiner, Templates, TrackEstimate

__all__ = ["track_scene"]

MAX_CHAINS = 4000
"""Maximum number of flow chains used to estimate the camera motion of a shot."""

MAX_REFINED_CHAINS = 500
"""Number of those on the background that are refined. Their lower sigma lets them lead the fit."""

MAX_SEEDS = 12000
"""Approximate maximum number of flow chains in the whole video."""

SEED_STRIDE_FRAMES = 8
"""Distance between the frames of a shot in which chains start."""

CHAIN_NOISE_PX = 0.25
"""Typical error of a chain, in processing pixels."""

_results: WeakKeyDictionary[object, dict[bool, dict[int, ShotTracks]]] = WeakKeyDictionary()
"""Results of `track_scene`, by `Run.scene` and by whether they are refined."""


def track_scene(run: Run) -> dict[int, ShotTracks]:
    """Chain flows over every shot, and identify and refine the tracks on its background.

    The result is cached until `Run.reload`.
    """
    refiner = run.without_fit().load_refiner()
    is_refined = refiner is not None
    results = _results.setdefault(run.scene, {})
    if is_refined not in results:
        results[is_refined] = _track_shots(run, refiner)
    return results[is_refined]


def _track_shots(run: Run, refiner: Refiner | None) -> dict[int, ShotTracks]:
    store = run.store
    region = store.region
    shots = store.shots
    rng = np.random.default_rng(0)
    segments = np.split(np.arange(len(shots)), np.flatnonzero(np.diff(shots)) + 1)
    seed_frames = np.concatenate([segment[::SEED_STRIDE_FRAMES] for segment in segments])
    starts, xy, visible, sigma = _chain_grids(store, seed_frames)
    first = locate_pixels(xy[np.arange(len(xy)), visible.argmax(1)], store.size)
    visible[run.scene.overlay[first]] = False  # Overlays show no camera motion.
    scene = {}
    for shot in np.unique(shots).tolist():
        rows = np.flatnonzero(visible[:, shots == shot].sum(1) > 1)
        rows = rng.permutation(rows)[:MAX_CHAINS]
        selection = np.ix_(rows, shots == shot)
        weights = weigh_dominant_motion(xy[selection], visible[selection], CHAIN_NOISE_PX)
        rows = rows[weights > weights.max(initial=0) / 2][:MAX_REFINED_CHAINS]
        with progress_bar("refining", len(rows), unit="tracks") as bar:
            for part in chunk_slices(len(rows), MAX_REFINED_CHAINS // 5):
                batch = rows[part]
                if refiner is not None:
                    chains = starts[batch], xy[batch], visible[batch], sigma[batch]
                    xy[batch], sigma[batch] = _refine(refiner, run.scene.camera, *chains)
                bar.update(len(batch))
        scene[shot] = ShotTracks(
            region.to_original(xy[selection]),
            visible[selection],
            np.where(visible[selection], sigma[selection] / region.scale, np.inf),
            weights,
        )
    return scene


def _refine(
    refiner: Refiner,
    camera: GlobalAffineMotion,
    starts: np.ndarray,
    xy: np.ndarray,
    visible: np.ndarray,
    sigma: np.ndarray,
) -> tuple[np.ndarray, np.ndarray]:
    """Return the refined positions and sigma of chains from `_chain_grids` on the background."""
    queries = np.arange(len(starts)), starts
    coarse = TrackEstimate.from_positions(*map(torch.from_numpy, (xy, visible, sigma)))
    coarse.jacobian = torch.from_numpy(camera.jacobians(starts))
    templates = Templates.at_queries(torch.from_numpy(starts), torch.from_numpy(xy[queries]))
    fine = refiner.refine(templates, templates, np.arange(xy.shape[1]), coarse).tracks
    fine.sigma[queries] = fine.sigma.amin(1)  # a chain's start is at least as precise as its rest
    return fine.xy.numpy(), fine.sigma.numpy()


def _chain_grids(store: Store, frames: np.ndarray) -> tuple[np.ndarray, ...]:
    """Chain flows from a grid of points in each of the frames.

    Returns:
        The frames (N,) in which they start, their positions (N, T, 2), a mask (N, T) of the
            strictly cycle-consistent ones, and sigma (N, T).
    """
    area = store.size[0] * store.size[1]
    stride = max(4, int(np.ceil(np.sqrt(area * len(frames) / MAX_SEEDS))))
    points = pixel_centers(store.size, stride).reshape(-1, 2)
    starts = np.repeat(frames, len(points))
    xy = np.tile(points, (len(frames), 1))
    with progress_bar("flow chains", len(starts), unit="tracks") as bar:
        report = fractional_progress(bar.update, len(starts))
        chains = chain_flows(FlowGraph(store), starts, xy, report)
    sigma = chains.sigma.T.clip(CHAIN_NOISE_PX)
    return starts, chains.xy.swapaxes(0, 1), chains.level.T == STRICT, sigma
