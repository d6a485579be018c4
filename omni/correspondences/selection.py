"""Choose the path of each point: its flow chain, the static scene, or a fixed place in the image.

A flow chain follows any motion, but it drifts and ends at occluders. The other two do neither, but
hold only for some points.

1. A point on a plain, static surface moves with that surface, unless its chain follows a texture.
   Colors cannot decide there, because a chain that follows a shadow preserves them better.
2. Elsewhere, the path that preserves the colors of the point best wins. Pauses count little, and
   the static scene is favored if the chain agrees with it.
3. A wide patch tells whether a seemingly static point creeps or vibrates, as its chain claims.
4. The confidence falls with the color error and with the doubts that the flow raises.

Shapes: N points, K paths, T frames. Positions are in processing pixels, and color errors in noise
levels. `_PX` constants apply at a 256 px short side.
"""

import numpy as np

from omni.config import TrackingConfig
from omni.correspondences.flow.chaining import (
    CONFIDENCE_BY_LEVEL,
    STRICT,
    Chains,
    chain_flows,
    complete_chains,
)
from omni.correspondences.interface import MIN_SIGMA_PX, FrameQueries, Selection
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.scene.surfaces import SurfacePaths
from omni.correspondences.sources import CAMERA, OWN, STATIC, SURFACE, Trait, has_trait
from omni.geometry.coords import inside, length, tolerance_scale
from omni.geometry.frame_weights import frame_weights, sample_weighted_frames
from omni.geometry.gaps import bridge_gaps

__all__ = ["select_tracks"]

MISMATCH_ERROR = 2.0
"""Color error at which a frame no longer supports a path, however large the error is."""

NEUTRAL_ERROR = 1.3
"""Error that is neither a match nor a mismatch, as outside the frame. A path must do better than
this to overrule the chain."""

DISAGREEMENT_ERROR = 0.05
"""Error that each strict position of a chain adds to the paths that do not agree with it."""

MIN_COST = 0.01
"""Error that is added to every path, so that the factors below decide between perfect matches."""

AGREEMENT_PX = 1.0
"""Mean distance from the strict part of a chain within which a path agrees with it."""

MAX_DISTANCE_PX = 4.0
"""Largest distance from the chain that one frame contributes to the mean."""

MIN_AGREEING_FRAMES = 5
"""Number of strict positions from which the agreement with a chain is evidence."""

AGREEING_FACTORS = 0.4, 0.6
"""Factors on the errors of the static paths that agree with the chain: at the chain's own depth,
which is more precise, and at the best other depth."""

RESTING_FACTOR = 0.25
"""Factor on the error of the fixed position, if the chain stays closest to it."""

FIXED_FACTOR = 3.0
"""Factor on the error of the fixed position, if the chain does not support it."""

NUM_COMPARED_FRAMES = 12
"""Number of frames in which the depths of a point, and its wide patches, are compared."""

SWEEP_ERROR = 0.8
"""Color error of the neighbors' depths above which all depths of the scene are tried."""

SWEEP_RATIO = 0.75
"""Factor by which a depth from the sweep must lower the color error."""

RESOLUTION_PX = 1.5
"""Distance within which a strict chain confirms a position."""

ERROR_RATIOS = 0.88, 0.96
"""Ratios of the squared errors of the wide patches between which the chain fades out. One that
merely follows the noise of the images explains only a few percent of it."""

ROUNDING_VARIANCE = 1 / 6
"""Squared error, in gray levels, between two rounded samples of the same color."""

CONFIRMED_TOLERANCE = 7.0
"""Color error at which a point near a strict chain is as likely occluded as not."""

CHAIN_TOLERANCE = 3.5
"""Color error at which a point on a chain that is not strict is as likely occluded as not."""

STATIC_TOLERANCE = 2.0
"""Color error at which a static point that the local flow follows is as likely occluded as not."""

OPPOSED_TOLERANCE = 1.0
"""Color error at which a static point that the local flow opposes is as likely occluded as not."""

OPPOSED_CONFIDENCE = 0.8
"""Highest confidence of a static point that the local flow opposes. The flow misses thin
structures, so the point may be visible."""

CONFIRMED_SIGMA_PX = 0.3
"""Largest standard deviation of a static path near a strict chain, if its colors match."""

STATIC_SIGMA_PX = 0.7
"""Standard deviation of a static path that the local flow follows, if its colors match."""

OPPOSED_SIGMA_PX = 1.5
"""Standard deviation of a static path that the local flow opposes, if its colors match."""

SURFACE_CONFIDENCE = 0.95
"""Confidence of a point where the label of its static surface shows it, in any light."""

MAX_SIGMA_PX = 20.0
"""Standard deviation of a lost chain."""

_GOLDEN_RATIO = (1 + 5**0.5) / 2
"""Step of a sequence whose fractional parts are evenly spread, but not periodic."""

_CHAIN_PATH = 0
"""Index of the flow chain among the K paths."""

_STATIC_PATHS = slice(1, -1)
"""Indices of the one or two reprojections of the static scene."""

_TRIANGULATED_PATH = 1
"""Index of the reprojection at the depth of the chain."""

_FIXED_PATH = -1
"""Index of the fixed position in the image."""


def select_tracks(
    scene: SceneAnalysis, queries: FrameQueries, settings: TrackingConfig, may_be_static: bool
) -> Selection:
    """Select the path of each point, and rate it in every frame.

    Args:
        scene: The video in which the points are tracked.
        queries: Points to track.
        settings: Switches of the steps 2 and 3.
        may_be_static: Whether there are other paths than the flow chains.
    """
    chains = chain_flows(scene.flow_graph, queries.frames, queries.xy)
    chain = complete_chains(chains, scene.camera)
    strict = chains.level.T == STRICT
    source = np.full(len(queries), OWN, np.uint8)
    if not may_be_static:
        return _rate_paths(scene, queries, chains, chain, source)

    if settings.static_scene:
        xy, source = _prefer_static_paths(scene, queries, settings, chains, chain)
    else:
        xy = chain.copy()

    rows, surface = _find_surface_paths(scene, queries, chain, strict)
    xy[rows] += bridge_gaps(surface.xy - xy[rows], surface.is_valid)
    source[rows] = np.where(surface.is_fixed, STATIC, CAMERA)
    tracks = _rate_paths(scene, queries, chains, xy, source)
    by_labels = _rate_by_labels(scene, queries.subset(rows), tracks.subset(rows), surface.is_fixed)
    tracks.update(rows, surface.is_valid, by_labels)
    return tracks


def _prefer_static_paths(
    scene: SceneAnalysis,
    queries: FrameQueries,
    settings: TrackingConfig,
    chains: Chains,
    chain: np.ndarray,
) -> tuple[np.ndarray, np.ndarray]:
    """Return the best paths (N, T, 2) and their sources (N,), given the completed chains."""
    scale = tolerance_scale(scene.store.size)
    strict = chains.level.T == STRICT
    static = _reproject(scene, queries, chain, strict, chains.sigma.T / scale)
    fixed = np.broadcast_to(queries.xy[:, None], chain.shape)
    paths = np.concatenate([chain[:, None], static, fixed[:, None]], 1)
    sources = np.array([OWN] + [CAMERA] * static.shape[1] + [STATIC], np.uint8)

    best, agrees = _choose_paths(scene, queries, paths, strict)
    xy = paths[np.arange(len(queries)), best]
    if settings.small_motion:
        is_overruled = strict & (best != _CHAIN_PATH)[:, None]
        is_close = agrees[:, None] | (length(chain - xy) < RESOLUTION_PX * scale)
        _restore_small_motion(scene, queries, xy, chain, is_overruled & is_close)
    return xy, sources[best]


def _find_surface_paths(
    scene: SceneAnalysis, queries: FrameQueries, chain: np.ndarray, strict: np.ndarray
) -> tuple[np.ndarray, SurfacePaths]:
    """Return the rows (n,) of the points that move with a static surface, and their paths."""
    surfaces = scene.static_surfaces
    rows = np.flatnonzero(surfaces.look_up(queries.frames, queries.xy))
    on_surfaces = queries.subset(rows)
    paths = surfaces.compute_paths(on_surfaces)
    if not len(rows):
        return rows, paths

    # A frame counts by the motion that the chain claims there, however small all of it is.
    weight = strict[rows] * paths.is_valid * length(chain[rows] - paths.xy)
    is_plain = ~surfaces.texture.is_followed(on_surfaces, chain[rows], weight)
    return rows[is_plain], paths.subset(is_plain)


def _rate_by_labels(
    scene: SceneAnalysis, queries: FrameQueries, tracks: Selection, is_fixed: np.ndarray
) -> Selection:
    """Rate tracks on static surfaces by the labels at their positions, wherever there is one."""
    store = scene.store
    surfaces = scene.static_surfaces
    times = np.arange(store.num_frames)
    own_label = surfaces.look_up(queries.frames, queries.xy)
    shown = surfaces.look_up(times, tracks.xy) == own_label[:, None]
    shown &= inside(tracks.xy, store.size)
    tracks.confidence[shown] = SURFACE_CONFIDENCE
    tracks.visibility[shown] = SURFACE_CONFIDENCE

    # The path is that of the whole surface, so it is no less certain behind an occluder.
    sigma = np.where(is_fixed[:, None], CONFIRMED_SIGMA_PX, STATIC_SIGMA_PX)
    tracks.sigma = np.minimum(tracks.sigma, sigma * tolerance_scale(store.size))
    tracks.source[:] = SURFACE
    return tracks


def _rate_paths(
    scene: SceneAnalysis, queries: FrameQueries, chains: Chains, xy: np.ndarray, source: np.ndarray
) -> Selection:
    """Rate the chosen paths (N, T, 2) from the sources (N,) by their colors and by the flow."""
    size = scene.store.size
    scale = tolerance_scale(size)
    times = np.arange(xy.shape[1])
    level = chains.level.T
    sigma = chains.sigma.T.clip(MIN_SIGMA_PX)

    is_chain = has_trait(source[:, None], Trait.CHAINED)
    is_static = ~is_chain[:, 0]
    near_chain = length(chains.xy.swapaxes(0, 1) - xy) < RESOLUTION_PX * scale
    confirmed = (level == STRICT) & near_chain
    opposed = np.zeros_like(confirmed)
    opposed[is_static] = _find_opposing_flow(scene, xy[is_static])

    tolerance = np.select(
        [confirmed, is_chain, opposed],
        [CONFIRMED_TOLERANCE, CHAIN_TOLERANCE, OPPOSED_TOLERANCE],
        default=STATIC_TOLERANCE,
    ).astype(np.float32)
    error = scene.colors.compare(queries, xy[:, None], times)[:, 0]
    visibility = inside(xy, size) / (1 + (error / tolerance) ** 2)

    sigma = np.select(
        [is_chain, confirmed, opposed],
        [sigma, np.minimum(sigma, CONFIRMED_SIGMA_PX * scale), OPPOSED_SIGMA_PX * scale],
        default=STATIC_SIGMA_PX * scale,
    )
    static_confidence = np.where(opposed, np.float32(OPPOSED_CONFIDENCE), 1)
    return Selection(
        xy=xy,
        confidence=visibility * np.where(is_chain, CONFIDENCE_BY_LEVEL[level], static_confidence),
        visibility=visibility,
        sigma=np.minimum(sigma * (1 + (error / MISMATCH_ERROR) ** 2), MAX_SIGMA_PX * scale),
        source=source[:, None].repeat(len(times), 1),
    )


def _reproject(
    scene: SceneAnalysis,
    queries: FrameQueries,
    chain: np.ndarray,
    strict: np.ndarray,
    sigma: np.ndarray,
) -> np.ndarray:
    """Return static paths (N, 1 or 2, T, 2): at the chain's depth, and at the best other one."""
    reconstruction = scene.reconstruction
    points = reconstruction.propose_points(queries, chain, strict, sigma)
    if points.shape[1] > 1:
        triangulated = points[:, 0]
        from_neighbors = points[:, 1:]
        best, error = _choose_points(scene, queries, from_neighbors)

        # The flow misses a thin structure, so no reconstructed point nearby has its depth.
        rows = np.flatnonzero(error > SWEEP_ERROR)
        unmatched = queries.subset(rows)
        candidates = reconstruction.sweep_depths(unmatched)
        swept, swept_error = _choose_points(scene, unmatched, candidates)
        is_better = swept_error < SWEEP_RATIO * error[rows]
        best[rows[is_better]] = swept[is_better]
        points = np.stack([triangulated, best], axis=1)
    return reconstruction.reproject(points, np.arange(chain.shape[1]))


def _choose_points(
    scene: SceneAnalysis, queries: FrameQueries, points: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return the scene points (N, 4), among (N, D, 4), with the lowest color errors (N,)."""
    frames = sample_weighted_frames(scene.reconstruction.weights, NUM_COMPARED_FRAMES)
    paths = scene.reconstruction.reproject(points, frames)
    error = _measure_mismatch(scene, queries, paths, frames).mean(2)
    return points[np.arange(len(points)), error.argmin(1)], error.min(1)


def _choose_paths(
    scene: SceneAnalysis, queries: FrameQueries, paths: np.ndarray, strict: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return the best (N,) of paths (N, K, T, 2), and whether (N,) it agrees with the chain."""
    size = scene.store.size
    times = np.arange(paths.shape[2])
    weight = frame_weights(paths.swapaxes(1, 2), size)
    weight /= weight.sum(1, keepdims=True)
    cost = (_measure_mismatch(scene, queries, paths, times) * weight[:, None]).sum(2) + MIN_COST

    distance = _measure_distance(paths, paths[:, _CHAIN_PATH], weight * strict, size)
    agrees = distance < AGREEMENT_PX
    is_backed = agrees & (strict.sum(1, keepdims=True) >= MIN_AGREEING_FRAMES)
    static_backed = is_backed[:, _STATIC_PATHS]
    num_static = static_backed.shape[1]
    cost[:, _STATIC_PATHS] *= np.where(static_backed, AGREEING_FACTORS[:num_static], 1)

    fixed_is_closer = distance[:, _FIXED_PATH] < distance[:, _TRIANGULATED_PATH]
    is_fixed = is_backed[:, _FIXED_PATH] & fixed_is_closer
    cost[:, _FIXED_PATH] *= np.where(is_fixed, RESTING_FACTOR, FIXED_FACTOR)

    # Inside a flat region, a position that stays behind keeps its color too. The chain follows the
    # region's outline, so it must win such a tie.
    cost += DISAGREEMENT_ERROR * ~agrees * (weight * strict).sum(1, keepdims=True)
    cost[:, _CHAIN_PATH] = np.minimum(cost[:, _CHAIN_PATH], NEUTRAL_ERROR)
    best = cost.argmin(1)
    return best, agrees[np.arange(len(best)), best]


def _restore_small_motion(
    scene: SceneAnalysis,
    queries: FrameQueries,
    xy: np.ndarray,
    chain: np.ndarray,
    close: np.ndarray,
) -> None:
    """Move paths (N, T, 2) in place onto chains that match clearly better where `close` (N, T)."""
    compared = close & (np.arange(close.shape[1]) != queries.frames[:, None])
    # Evenly spaced frames could miss a vibration.
    phase = compared.cumsum(1) * _GOLDEN_RATIO % 1
    compared &= phase * compared.sum(1, keepdims=True) < NUM_COMPARED_FRAMES

    chain_error = scene.colors.measure_misalignment(queries, chain, compared)
    static_error = scene.colors.measure_misalignment(queries, xy, compared)
    chain_error += ROUNDING_VARIANCE
    static_error += ROUNDING_VARIANCE
    # Normalized, a frame in which an occluder drags the chain does not outweigh the others.
    total = chain_error + static_error
    chain_cost = (compared * chain_error / total).sum(1)
    static_cost = (compared * static_error / total).sum(1)

    rows = chain_cost < max(ERROR_RATIOS) * static_cost
    chain_weight = np.interp(chain_cost[rows] / static_cost[rows], ERROR_RATIOS, (1, 0))
    xy[rows] += chain_weight[:, None, None] * bridge_gaps(chain[rows] - xy[rows], close[rows])


def _find_opposing_flow(scene: SceneAnalysis, xy: np.ndarray) -> np.ndarray:
    """Return a mask (N, T) of the positions of paths from which no adjacent flow follows them."""
    if not len(xy):
        return np.zeros(xy.shape[:2], bool)

    graph = scene.flow_graph
    deviation = np.full(xy.shape[:2], np.nan, np.float32)
    for t in range(graph.num_frames):
        for other in (t - 1, t + 1):
            if not graph.has_pair(t, other):
                continue
            moved, _ = graph.advect(t, other, xy[:, t])
            deviation[:, t] = np.fmin(deviation[:, t], length(moved - xy[:, other]))
    return deviation > AGREEMENT_PX * tolerance_scale(graph.size)


def _measure_mismatch(
    scene: SceneAnalysis, queries: FrameQueries, paths: np.ndarray, frames: np.ndarray
) -> np.ndarray:
    """Return the limited color errors (N, K, M) of paths (N, K, M, 2) in frames (M,)."""
    error = np.minimum(scene.colors.compare(queries, paths, frames), MISMATCH_ERROR)
    return np.where(inside(paths, scene.store.size), error, NEUTRAL_ERROR)


def _measure_distance(
    paths: np.ndarray, chain: np.ndarray, weight: np.ndarray, size: tuple[int, int]
) -> np.ndarray:
    """Return the mean distance (N, K) of paths from chains (N, M, 2), with weights (N, M)."""
    distance = np.minimum(length(paths - chain[:, None]) / tolerance_scale(size), MAX_DISTANCE_PX)
    return (distance * weight[:, None]).sum(2) / (weight.sum(1, keepdims=True) + 1e-6)
