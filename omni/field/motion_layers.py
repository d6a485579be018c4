"""Motion layers: long tracks grouped by affine motions, and the layer that each pixel shows.

Everything happens in the stabilised plane, where the global motion is removed. Distances are in
pixels at a short side of REFERENCE_SIDE. Letters: M tracks, T frames, P layers, C cells along a
side of a layer map, N points. Points lie along the last axis, so that operations run over
contiguous memory.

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

ENOUGH_TRACKS = 4000
"""More make no difference: of n times as many every n-th is grouped."""

STRIDE = 4
"""Frames, besides 1, over which motions are compared: long enough to tell slow ones apart."""

ROUNDS = 12
"""Alternations of fitting every layer's motion and assigning every track to a layer."""

FEWEST = 6
"""Tracks below which a layer's motion between two frames is unknown."""

ADJUSTMENTS = 20
"""Alternations by which the drift of composed motions is removed."""

NOISE, CAP = 0.5, 4.0
"""A typical error, and the error above which all count alike."""

REACH = 8.0
"""Distance from the nearest track of a layer that costs a pixel as much as an error of 1."""

RIDGE = np.diag([0.3, 0.3, 0.03])
"""Holds the motion of few tracks near that of the background; squares of normalised coordinates."""

BLOCK = 64
"""Frames that are computed at once: each copy of all tracks through a minute of video takes a tenth
of a gigabyte or more."""


class _Steps(NamedTuple):
    """Steps of N tracks from B frames to later ones.

    Attributes:
        points: (B, 3, N) where they begin, as in `_Tracks`.
        motion: (B, 2, N) pixels.
        seen: (B, N) bool, at both ends.
    """

    points: np.ndarray
    motion: np.ndarray
    visible: np.ndarray


@dataclass(frozen=True)
class _Tracks:
    """Tracks in the stabilised plane.

    Attributes:
        points: (T, 3, M) float32, normalised and homogeneous.
        seen: (T, M) bool.
        pixels: (2, 1) pixels per normalised unit.
    """

    points: np.ndarray
    visible: np.ndarray
    pixels: np.ndarray

    def subset(self, chosen: np.ndarray) -> "_Tracks":
        """The tracks that are `chosen` (M,) bool."""
        points, seen = (each.compress(chosen, axis=-1) for each in (self.points, self.visible))
        return _Tracks(points, seen, self.pixels)

    def steps(self, gap: int) -> Iterator[_Steps]:
        """From every `gap`-th frame to the one `gap` later, block by block."""
        points, seen = self.points[::gap], self.visible[::gap]
        for some in chunk_slices(len(points) - 1, BLOCK):
            before, after = points[:-1][some], points[1:][some]
            motion = (after[:, :2] - before[:, :2]) * self.pixels
            yield _Steps(before, motion, seen[:-1][some] & seen[1:][some])


def find_layers(
    store: Store, motion: np.ndarray, tracks: LongTracks, layers: int, cells: int
) -> tuple[np.ndarray, np.ndarray]:
    """Motion of every layer, and where it is visible; the fastest is the first and the nearest.

    As many threads work as torch may use; the result does not depend on their number.

    Args:
        store: finished preprocessing.
        motion: `(T, 2, 3)` maps of `global_motion`.
        tracks: long tracks through the video.
        layers: P.
        cells: C.

    Returns:
        `(P, T, 2, 3)` maps from the stabilised plane of every frame to that of the middle frame,
        and `(T, C, C)` indices of layers.
    """
    whole = np.tile(np.eye(3), (store.num_frames, 1, 1))
    whole[:, :2] = motion
    kept = np.flatnonzero(tracks.visible.sum(1).numpy() > 1)
    kept = kept[:: max(1, len(kept) // ENOUGH_TRACKS)]
    if len(kept) <= layers:
        still = np.tile(np.eye(3, dtype=np.float32)[:2], (layers, store.num_frames, 1, 1))
        return still, np.full((store.num_frames, cells, cells), layers - 1, np.uint8)
    seen = np.ascontiguousarray(tracks.visible.numpy()[kept].T > 0)

    def positions(t: int) -> np.ndarray:
        return normalize(tracks.xy.numpy()[kept, t].astype(np.float64), store.size)

    stable = _Tracks(np.ones((len(seen), 3, len(kept)), np.float32), seen, _pixels(store))
    for t, points in enumerate(stable.points):
        points[:2] = whole[t, :2, :2] @ positions(t).T + whole[t, :2, 2:]
    label = _grouped(stable, layers)
    members = (stable.subset(label == p) for p in range(layers))
    maps = np.stack(list(map_in_order(lambda mine: _adjusted(_composed(mine), mine), members)))
    to_rest, shown = maps @ whole, np.empty((store.num_frames, cells, cells), np.uint8)

    def layer_map(t: int) -> np.ndarray:
        return _shown(store, t, to_rest, positions(t)[seen[t]], label[seen[t]], cells)

    with progress_bar("layer maps", store.num_frames, unit="frames") as bar:
        for t, found in enumerate(map_in_order(layer_map, range(store.num_frames))):
            shown[t] = found
            bar.update()
    return maps[:, :, :2].astype(np.float32), shown


def _pixels(store: Store) -> np.ndarray:
    """Pixels `(2, 1)` per normalised unit, along x and y."""
    return np.array(store.size, np.float32)[::-1, None] / 2 * (REFERENCE_SIDE_PX / min(store.size))


def _means(tracks: _Tracks) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Mean step `(2, M)` and speed `(M,)`, pixels a frame, and place `(2, M)` of the tracks."""
    step, speed = np.zeros(tracks.points[0, :2].shape), np.zeros(tracks.visible.shape[1])
    for _, motion, both in tracks.steps(1):
        step += motion.sum(0, np.float64, where=both[:, None])
        speed += np.linalg.norm(motion, axis=1).sum(0, np.float64, where=both)
    count = np.maximum((tracks.visible[:-1] & tracks.visible[1:]).sum(0), 1)
    place = tracks.points[:, :2].mean(0, np.float64, where=tracks.visible[:, None])
    return step / count, speed / count, place


def _grouped(tracks: _Tracks, layers: int) -> np.ndarray:
    """Layer `(M,)` of each track: alternately fit every layer's motion and reassign tracks."""
    step, speed, place = _means(tracks)
    feature = np.column_stack([*np.arcsinh(2 * step), *place]).astype(np.float32)
    rule = (cv2.TERM_CRITERIA_MAX_ITER, 20, 0.0)
    cv2.setRNGSeed(0)
    label = np.zeros((len(feature), 1), np.int32)
    cv2.kmeans(feature, layers, label, rule, 3, cv2.KMEANS_PP_CENTERS)
    label = label[:, 0]
    with progress_bar("motion layers", ROUNDS, unit="rounds") as bar:
        for _ in range(ROUNDS):
            label = _reassigned(tracks, label, layers)
            bar.update()
    total = np.bincount(label, minlength=layers)
    order = np.argsort(-np.bincount(label, speed, layers) / np.maximum(total, 1), kind="stable")
    return np.argsort(order)[label]


def _reassigned(tracks: _Tracks, label: np.ndarray, layers: int) -> np.ndarray:
    """The layer `(M,)` that explains each track best, of those fitted to the tracks of `label`."""
    members = [np.flatnonzero(label == p) for p in range(layers)]

    def summed_errors(steps: _Steps) -> np.ndarray:
        own = (_Steps(*(each.take(mine, axis=-1) for each in steps)) for mine in members)
        fitted = np.stack(list(map(_displacements, own)), axis=1)
        total = np.zeros((layers, len(label)), np.float32)
        for step, points, motion, seen in zip(fitted, *steps, strict=True):
            errors = _errors(step, points, motion)
            total += np.multiply(errors, seen.astype(np.float32), out=errors)
        return total

    blocks = chain(tracks.steps(1), tracks.steps(STRIDE))
    return np.argmin(sum(map_in_order(summed_errors, blocks)), axis=0)


def _displacements(steps: _Steps) -> np.ndarray:
    """Robust affine displacements `(B, 2, 3)` of one layer, pixels; NaN with too few tracks."""
    points, motion, seen = steps
    error = _errors(_fitted(points, motion, seen), points, motion)
    step = _fitted(points, motion, seen / (1 + (error / NOISE) ** 2))
    step[seen.sum(1) < FEWEST] = np.nan
    return step


def _fitted(points: np.ndarray, motion: np.ndarray, weight: np.ndarray) -> np.ndarray:
    """Affine displacements `(B, 2, 3)` of points `(B, 3, N)` that come nearest to their motion
    `(B, 2, N)`, by least squares with weights `(B, N)`.
    """
    weighted = np.multiply(points, weight[:, None], dtype=np.float64)
    return np.linalg.solve(weighted @ points.mT + RIDGE, weighted @ motion.mT).mT


def _errors(step: np.ndarray, points: np.ndarray, motion: np.ndarray) -> np.ndarray:
    """Pixels `(..., N)`, at most CAP, by which displacements `(..., 2, 3)` of points `(..., 3, N)`
    miss their motion `(..., 2, N)`; CAP where a displacement is unknown.
    """
    miss = step.astype(np.float32) @ points
    # In place: these arrays are large, and time goes into moving them.
    miss -= motion
    miss *= miss
    error = miss[..., 0, :] + miss[..., 1, :]
    return np.fmin(np.sqrt(error, out=error), np.float32(CAP), out=error)


def _composed(tracks: _Tracks) -> np.ndarray:
    """Maps `(T, 3, 3)` of one layer to the middle frame, from its motion between adjacent frames.

    Where it is not seen that motion is interpolated: it moves on behind what hides it.
    """
    known = np.concatenate(list(map(_displacements, tracks.steps(1)))) / tracks.pixels
    count, seen = len(known), np.isfinite(known[:, 0, 0])
    times, full = np.arange(count), np.tile(np.eye(3), (count, 1, 1))
    if seen.any():
        for i, j in np.ndindex(2, 3):
            full[:, i, j] += np.interp(times, times[seen], known[seen, i, j])
    maps, middle = np.tile(np.eye(3), (count + 1, 1, 1)), (count + 1) // 2
    for t, back in enumerate(np.linalg.inv(full[middle:]), middle):
        maps[t + 1] = maps[t] @ back
    for t in range(middle - 1, -1, -1):
        maps[t] = maps[t + 1] @ full[t]
    return maps


def _adjusted(maps: np.ndarray, tracks: _Tracks) -> np.ndarray:
    """Maps `(T, 3, 3)` of one layer without the drift of their composition.

    Alternately every track comes to rest where its frames put it, and every frame's map is fitted
    to those places. The map of the middle frame stays the identity.
    """
    maps, blocks = maps.copy(), chunk_slices(len(maps), BLOCK)
    weight = tracks.visible.astype(np.float64)
    for _ in range(ADJUSTMENTS):
        rest = np.zeros(tracks.points[0, :2].shape)
        for some in blocks:
            rest += np.einsum("bcm,bm->cm", maps[some, :2] @ tracks.points[some], weight[some])
        rest /= np.maximum(weight.sum(0), 1e-9)
        for some in blocks:
            placed = maps[some] @ tracks.points[some]
            apart = rest - placed[:, :2]
            squared = np.square(apart * (tracks.pixels / NOISE)).sum(1)
            weight[some] = tracks.visible[some] / (1 + squared)
            maps[some, :2] += _fitted(placed, apart, weight[some]) @ maps[some]
    return np.linalg.inv(maps[len(maps) // 2]) @ maps


def _shown(
    store: Store, t: int, maps: np.ndarray, xy: np.ndarray, label: np.ndarray, cells: int
) -> np.ndarray:
    """Layer `(C, C)` uint8 in the cells of a frame: it explains flow there and has tracks nearby.

    Args:
        store: finished preprocessing.
        t: the frame.
        maps: `(P, T, 3, 3)` from frames to rest.
        xy: `(N, 2)` normalised positions of the tracks seen in the frame.
        label: `(N,)` their layers.
        cells: C.
    """
    corner, pixels = np.array(store.size[::-1]), _pixels(store)
    centers = pixel_centers((cells, cells)).diagonal().T * corner / cells
    columns, rows = np.minimum(centers.astype(int), corner - 1).T
    x, y = normalize(centers, store.size).T
    points = np.array([np.tile(x, cells), y.repeat(cells), np.ones(cells**2)], np.float32)
    sources, targets = store.pairs.T
    pairs = np.flatnonzero(sources == t)
    pairs = pairs[np.isin(np.abs(targets[pairs] - t), (1, STRIDE))]
    motion = np.empty((len(pairs), 2, cells**2), np.float32)
    share, threshold = np.empty_like(motion[:, 0]), store.meta("evidence")["threshold"]
    reliable = CONSISTENCY_BY_CODE.valid & (CONSISTENCY_BY_CODE.error <= threshold)
    for n, k in enumerate(pairs.tolist()):
        spacing = store.flow.spacing[k]
        code, flow = (
            each[k].take(rows // spacing, axis=0).take(columns // spacing, axis=1)
            for each in (store.consistency, store.flow)
        )
        share[n] = reliable[code.ravel()]
        motion[n] = decode_flow(flow.reshape(-1, 2).T) * (REFERENCE_SIDE_PX / min(store.size))
    share /= share.sum(0) + 1e-6
    steps = (np.linalg.inv(maps[:, targets[pairs]]) @ maps[:, t, None] - np.eye(3))[..., :2, :]
    place = np.clip((xy + 1) * cells / 2, 0, cells - 1).astype(int)
    least, shown = np.full((cells, cells), np.inf, np.float32), np.zeros((cells, cells), np.uint8)
    for p, step in enumerate(steps * pixels):
        error = np.einsum("kn,kn->n", _errors(step, points, motion), share)
        free = np.ones((cells, cells), np.uint8)
        column, row = place[label == p].T
        free[row, column] = 0
        far = cv2.distanceTransform(free, cv2.DIST_L2, 5) if len(row) else 4.0 * cells
        near = np.minimum(far * (REFERENCE_SIDE_PX / cells) / REACH, 2 * CAP)
        cost = cv2.blur(error.reshape(cells, cells), (3, 3)) + near
        np.maximum(shown, (cost < least) * np.uint8(p), out=shown)  # p exceeds all before it
        np.minimum(least, cost, out=least)
    return shown
