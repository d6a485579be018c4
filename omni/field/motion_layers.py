"""Cluster long tracks into layers of affine motion, and assign each pixel to a layer.

Positions are in the stabilized plane, where global motion is removed. Distances are in pixels at a
256 px short side.

Shapes: M tracks, T frames, B frames per block, P layers, C cells per side of a layer map, N points.
Points are on the last axis, so that operations run over contiguous memory.

Source: Wang and Adelson, Representing moving images with layers, 1994.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain
from typing import NamedTuple

import cv2
import numpy as np

from omni.field.sampling import LongTracks
from omni.geometry.coords import REFERENCE_SIDE_PX, normalize, pixel_centers
from omni.runtime.progress import progress_bar
from omni.runtime.threads import chunk_slices, map_in_order
from omni.storage.codec import CONSISTENCY_BY_CODE, decode_flow
from omni.storage.store import Store

__all__ = ["find_layers"]

TARGET_NUM_TRACKS = 4000
"""Approximate number of tracks that are clustered. More do not improve the result."""

LONG_GAP_FRAMES = 4
"""Second frame gap, besides 1, at which motions are compared. It separates slow motions."""

CLUSTERING_ITERATIONS = 12
"""Iterations of fitting the layer motions and reassigning the tracks."""

MIN_TRACKS = 6
"""Minimum number of tracks for estimating a layer's motion between two frames."""

DRIFT_ITERATIONS = 20
"""Iterations of drift removal."""

NOISE_SCALE_PX = 0.5
"""Scale of the robust weights."""
MAX_ERROR_PX = 4.0
"""Value at which motion errors are truncated."""

DISTANCE_SCALE_PX = 8.0
"""Distance to a layer's nearest track that costs as much as a flow error of 1 px."""

RIDGE_PENALTY = np.diag([0.3, 0.3, 0.03])
"""Ridge penalty that pulls layers with few tracks toward the background motion."""

BLOCK_FRAMES = 64
"""Frames processed at once, to limit memory use on long videos."""


class _Steps(NamedTuple):
    """Displacements of N tracks in B frame pairs.

    Attributes:
        points: (B, 3, N) normalized homogeneous start positions.
        motion: (B, 2, N) displacements in pixels.
        visible: (B, N) whether a track is visible in both frames.
    """

    points: np.ndarray
    motion: np.ndarray
    visible: np.ndarray


@dataclass(frozen=True)
class _Tracks:
    """Tracks in the stabilized plane.

    Attributes:
        points: (T, 3, M) normalized homogeneous positions.
        visible: (T, M) visibility mask.
        pixels: (2, 1) pixels per normalized unit.
    """

    points: np.ndarray
    visible: np.ndarray
    pixels: np.ndarray

    def subset(self, mask: np.ndarray) -> "_Tracks":
        """Select tracks with a boolean mask (M,)."""
        points, visible = (array.compress(mask, axis=-1) for array in (self.points, self.visible))
        return _Tracks(points, visible, self.pixels)

    def steps(self, gap: int) -> Iterator[_Steps]:
        """Yield the displacements between every `gap`-th frame and the next one, in blocks."""
        points, visible = self.points[::gap], self.visible[::gap]
        for block in chunk_slices(len(points) - 1, BLOCK_FRAMES):
            before, after = points[:-1][block], points[1:][block]
            motion = (after[:, :2] - before[:, :2]) * self.pixels
            yield _Steps(before, motion, visible[:-1][block] & visible[1:][block])


def find_layers(
    store: Store, motion: np.ndarray, tracks: LongTracks, layers: int, cells: int
) -> tuple[np.ndarray, np.ndarray]:
    """Estimate the motion and the visible region of each layer.

    Layers are sorted by decreasing speed, and the fastest is treated as the nearest. The result
    does not depend on the number of threads.

    Args:
        store: Preprocessed video.
        motion: (T, 2, 3) global motion of each frame.
        tracks: Long tracks through the video.
        layers: Number of layers P.
        cells: Side length C of the layer maps.

    Returns:
        Transforms (P, T, 2, 3) from the stabilized plane of each frame to that of the middle frame,
            and the layer index (T, C, C) of each cell.
    """
    global_maps = np.tile(np.eye(3), (store.num_frames, 1, 1))
    global_maps[:, :2] = motion
    selected = np.flatnonzero(tracks.visible.sum(1).numpy() > 1)
    selected = selected[:: max(1, len(selected) // TARGET_NUM_TRACKS)]
    if len(selected) <= layers:
        identity = np.tile(np.eye(3, dtype=np.float32)[:2], (layers, store.num_frames, 1, 1))
        return identity, np.full((store.num_frames, cells, cells), layers - 1, np.uint8)
    visible = np.ascontiguousarray(tracks.visible.numpy()[selected].T > 0)

    def normalize_positions(t: int) -> np.ndarray:
        return normalize(tracks.xy.numpy()[selected, t].astype(np.float64), store.size)

    stabilized = _Tracks(
        np.ones((len(visible), 3, len(selected)), np.float32), visible, _pixels_per_unit(store)
    )
    for t, points in enumerate(stabilized.points):
        points[:2] = global_maps[t, :2, :2] @ normalize_positions(t).T + global_maps[t, :2, 2:]
    label = _cluster_tracks(stabilized, layers)
    members = (stabilized.subset(label == p) for p in range(layers))
    maps = np.stack(
        list(map_in_order(lambda layer: _remove_drift(_chain_layer_motion(layer), layer), members))
    )
    to_reference, cell_labels = (
        maps @ global_maps,
        np.empty((store.num_frames, cells, cells), np.uint8),
    )

    def layer_map(t: int) -> np.ndarray:
        return _label_cells(
            store, t, to_reference, normalize_positions(t)[visible[t]], label[visible[t]], cells
        )

    with progress_bar("layer maps", store.num_frames, unit="frames") as bar:
        for t, frame_labels in enumerate(map_in_order(layer_map, range(store.num_frames))):
            cell_labels[t] = frame_labels
            bar.update()
    return maps[:, :, :2].astype(np.float32), cell_labels


def _pixels_per_unit(store: Store) -> np.ndarray:
    """Return the pixels per normalized unit along x and y, with shape (2, 1)."""
    return np.array(store.size, np.float32)[::-1, None] / 2 * (REFERENCE_SIDE_PX / min(store.size))


def _average_tracks(tracks: _Tracks) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the mean velocity (2, M), speed (M,) and position (2, M) of each track."""
    step, speed = np.zeros(tracks.points[0, :2].shape), np.zeros(tracks.visible.shape[1])
    for _, motion, both in tracks.steps(1):
        step += motion.sum(0, np.float64, where=both[:, None])
        speed += np.linalg.norm(motion, axis=1).sum(0, np.float64, where=both)
    count = np.maximum((tracks.visible[:-1] & tracks.visible[1:]).sum(0), 1)
    position = tracks.points[:, :2].mean(0, np.float64, where=tracks.visible[:, None])
    return step / count, speed / count, position


def _cluster_tracks(tracks: _Tracks, layers: int) -> np.ndarray:
    """Assign each track a layer (M,) by alternating motion fitting and reassignment."""
    step, speed, position = _average_tracks(tracks)
    feature = np.column_stack([*np.arcsinh(2 * step), *position]).astype(np.float32)
    criteria = (cv2.TERM_CRITERIA_MAX_ITER, 20, 0.0)
    cv2.setRNGSeed(0)
    label = np.zeros((len(feature), 1), np.int32)
    cv2.kmeans(feature, layers, label, criteria, 3, cv2.KMEANS_PP_CENTERS)
    label = label[:, 0]
    with progress_bar("motion layers", CLUSTERING_ITERATIONS, unit="rounds") as bar:
        for _ in range(CLUSTERING_ITERATIONS):
            label = _reassign_tracks(tracks, label, layers)
            bar.update()
    total = np.bincount(label, minlength=layers)
    order = np.argsort(-np.bincount(label, speed, layers) / np.maximum(total, 1), kind="stable")
    return np.argsort(order)[label]


def _reassign_tracks(tracks: _Tracks, label: np.ndarray, layers: int) -> np.ndarray:
    """Fit each layer's motion to its tracks, and return each track's best-fitting layer (M,)."""
    members = [np.flatnonzero(label == p) for p in range(layers)]

    def summed_errors(steps: _Steps) -> np.ndarray:
        layer_steps = (
            _Steps(*(array.take(indices, axis=-1) for array in steps)) for indices in members
        )
        fitted = np.stack(list(map(_fit_layer_motion, layer_steps)), axis=1)
        total = np.zeros((layers, len(label)), np.float32)
        for step, points, motion, visible in zip(fitted, *steps, strict=True):
            errors = _compute_errors(step, points, motion)
            total += np.multiply(errors, visible.astype(np.float32), out=errors)
        return total

    blocks = chain(tracks.steps(1), tracks.steps(LONG_GAP_FRAMES))
    return np.argmin(sum(map_in_order(summed_errors, blocks)), axis=0)


def _fit_layer_motion(steps: _Steps) -> np.ndarray:
    """Robustly fit a layer's affine displacements (B, 2, 3); NaN if it has too few tracks."""
    points, motion, visible = steps
    error = _compute_errors(_fit_affine(points, motion, visible), points, motion)
    step = _fit_affine(points, motion, visible / (1 + (error / NOISE_SCALE_PX) ** 2))
    step[visible.sum(1) < MIN_TRACKS] = np.nan
    return step


def _fit_affine(points: np.ndarray, motion: np.ndarray, weight: np.ndarray) -> np.ndarray:
    """Fit affine displacements (B, 2, 3) by weighted ridge regression.

    The inputs are homogeneous points (B, 3, N), their motion (B, 2, N) and weights (B, N).
    """
    weighted = np.multiply(points, weight[:, None], dtype=np.float64)
    return np.linalg.solve(weighted @ points.mT + RIDGE_PENALTY, weighted @ motion.mT).mT


def _compute_errors(step: np.ndarray, points: np.ndarray, motion: np.ndarray) -> np.ndarray:
    """Compute the truncated errors (..., N) of affine displacements (..., 2, 3), in pixels.

    The prediction at `points` (..., 3, N) is compared with `motion` (..., 2, N). Unknown
    displacements get `MAX_ERROR_PX`.
    """
    residual = step.astype(np.float32) @ points
    # Operate in place, because memory bandwidth is the bottleneck.
    residual -= motion
    residual *= residual
    error = residual[..., 0, :] + residual[..., 1, :]
    return np.fmin(np.sqrt(error, out=error), np.float32(MAX_ERROR_PX), out=error)


def _chain_layer_motion(tracks: _Tracks) -> np.ndarray:
    """Chain a layer's frame-to-frame motion into transforms (T, 3, 3) to the middle frame.

    The motion is interpolated across frames in which the layer is occluded.
    """
    displacements = np.concatenate(list(map(_fit_layer_motion, tracks.steps(1)))) / tracks.pixels
    count, visible = len(displacements), np.isfinite(displacements[:, 0, 0])
    times, adjacent = np.arange(count), np.tile(np.eye(3), (count, 1, 1))
    if visible.any():
        for i, j in np.ndindex(2, 3):
            adjacent[:, i, j] += np.interp(times, times[visible], displacements[visible, i, j])
    maps, middle = np.tile(np.eye(3), (count + 1, 1, 1)), (count + 1) // 2
    for t, inverse in enumerate(np.linalg.inv(adjacent[middle:]), middle):
        maps[t + 1] = maps[t] @ inverse
    for t in range(middle - 1, -1, -1):
        maps[t] = maps[t + 1] @ adjacent[t]
    return maps


def _remove_drift(maps: np.ndarray, tracks: _Tracks) -> np.ndarray:
    """Remove the drift from a layer's chained transforms (T, 3, 3).

    Alternates between averaging each track's transformed positions and refitting the transforms to
    these averages. The transform of the middle frame remains the identity.
    """
    maps, blocks = maps.copy(), chunk_slices(len(maps), BLOCK_FRAMES)
    weight = tracks.visible.astype(np.float64)
    for _ in range(DRIFT_ITERATIONS):
        reference_xy = np.zeros(tracks.points[0, :2].shape)
        for block in blocks:
            reference_xy += np.einsum(
                "bcm,bm->cm", maps[block, :2] @ tracks.points[block], weight[block]
            )
        reference_xy /= np.maximum(weight.sum(0), 1e-9)
        for block in blocks:
            transformed = maps[block] @ tracks.points[block]
            residual = reference_xy - transformed[:, :2]
            squared = np.square(residual * (tracks.pixels / NOISE_SCALE_PX)).sum(1)
            weight[block] = tracks.visible[block] / (1 + squared)
            maps[block, :2] += _fit_affine(transformed, residual, weight[block]) @ maps[block]
    return np.linalg.inv(maps[len(maps) // 2]) @ maps


def _label_cells(
    store: Store, t: int, maps: np.ndarray, xy: np.ndarray, label: np.ndarray, cells: int
) -> np.ndarray:
    """Assign each cell of a frame to a layer, by flow error and distance to the layer's tracks.

    Args:
        store: Preprocessed video.
        t: Frame index.
        maps: (P, T, 3, 3) transforms from each frame to the reference plane of each layer.
        xy: (N, 2) normalized positions of the tracks that are visible in the frame.
        label: (N,) layers of these tracks.
        cells: Side length C of the layer map.

    Returns:
        Layer indices (C, C), as uint8.
    """
    corner, pixels = np.array(store.size[::-1]), _pixels_per_unit(store)
    centers = pixel_centers((cells, cells)).diagonal().T * corner / cells
    columns, rows = np.minimum(centers.astype(int), corner - 1).T
    x, y = normalize(centers, store.size).T
    points = np.array([np.tile(x, cells), y.repeat(cells), np.ones(cells**2)], np.float32)
    sources, targets = store.pairs.T
    pairs = np.flatnonzero(sources == t)
    pairs = pairs[np.isin(np.abs(targets[pairs] - t), (1, LONG_GAP_FRAMES))]
    motion = np.empty((len(pairs), 2, cells**2), np.float32)
    weight, threshold = np.empty_like(motion[:, 0]), store.meta("evidence")["threshold"]
    reliable = CONSISTENCY_BY_CODE.valid & (CONSISTENCY_BY_CODE.error <= threshold)
    for n, k in enumerate(pairs.tolist()):
        spacing = store.flow.spacing[k]
        code, flow = (
            array[k].take(rows // spacing, axis=0).take(columns // spacing, axis=1)
            for array in (store.consistency, store.flow)
        )
        weight[n] = reliable[code.ravel()]
        motion[n] = decode_flow(flow.reshape(-1, 2).T) * (REFERENCE_SIDE_PX / min(store.size))
    weight /= weight.sum(0) + 1e-6
    steps = (np.linalg.inv(maps[:, targets[pairs]]) @ maps[:, t, None] - np.eye(3))[..., :2, :]
    position = np.clip((xy + 1) * cells / 2, 0, cells - 1).astype(int)
    min_cost, cell_labels = (
        np.full((cells, cells), np.inf, np.float32),
        np.zeros((cells, cells), np.uint8),
    )
    for p, step in enumerate(steps * pixels):
        error = np.einsum("kn,kn->n", _compute_errors(step, points, motion), weight)
        empty = np.ones((cells, cells), np.uint8)
        column, row = position[label == p].T
        empty[row, column] = 0
        distance = cv2.distanceTransform(empty, cv2.DIST_L2, 5) if len(row) else 4.0 * cells
        distance_cost = np.minimum(
            distance * (REFERENCE_SIDE_PX / cells) / DISTANCE_SCALE_PX, 2 * MAX_ERROR_PX
        )
        cost = cv2.blur(error.reshape(cells, cells), (3, 3)) + distance_cost
        np.maximum(
            cell_labels, (cost < min_cost) * np.uint8(p), out=cell_labels
        )  # p only increases
        np.minimum(min_cost, cost, out=min_cost)
    return cell_labels
