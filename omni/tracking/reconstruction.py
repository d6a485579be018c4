"""Where everything that rests is in every frame: structure from motion.

From a moving camera, what rests is seen at places that depend on its depth. So the camera's motion
is found once, from chains of flows all over the picture, and then a point needs little more than a
depth: that which its own chain tells where it can be trusted, or that of what lies beside it. This
leads behind occluders, and does not drift.

The model is projective, so that neither the focal length nor zooms need to be known. Frame t shows
a point `X = (x, y, 1, p)` at `P_t X`: x and y are its place in a plane, and the parallax p is 0 for
what moves as that plane does.

Source: R. Hartley and A. Zisserman, "Multiple View Geometry in Computer Vision", 2004: plane plus
parallax (13.3) and bundle adjustment (A6.3).

Letters: N points, T frames, D depths. Positions are raster pixels of the processing resolution;
places are short sides of the picture from its middle.
"""

from dataclasses import dataclass
from functools import cache, partial
from typing import Self

import numpy as np
import torch
from scipy.spatial import cKDTree

from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import REFERENCE_SIDE_PX, length, pixel_centers
from omni.geometry.frame_weights import sample_weighted_frames
from omni.runtime.threads import torch_threads
from omni.storage.store import Store
from omni.tracking.appearance import compute_path_color_error
from omni.tracking.chaining import STRICT, integrate
from omni.tracking.flow_graph import FlowGraph

__all__ = ["Structure", "Structures"]

VERSION = 3
"""Raised when other structures are found than before, for those that runs keep."""

POINTS, POSITIONS, BETWEEN = 1500, 10**6, 24
"""Most points by which the camera's motion is found, most positions of them, and most frames
between those in which they begin."""

SECTION, SECTION_STEP = 96, 32
"""Frames of a section of a long shot, and from one section to the next; pauses do not count."""

KEYFRAMES = 24
"""Frames whose cameras are found together with the points; others follow from the points."""

ROUNDS, ROUNDS_OF_ONE = 12, 10
"""Steps in which all is found, and in which one point or one camera is."""

OUTLIERS = 16.0, 1.0
"""Pixels, at a short side of 256, from which a position counts little, in the first and in the last
step: it lies on something that moves, or was lost."""

LEAST_SIGMA, QUERY_SIGMA = 0.3, 0.1
"""Pixels, at a short side of 256: no chain is more certain, and how exact a query is."""

CALM = 0.1
"""Precision with which a parallax is expected to be that of the surroundings; all of them together
have a standard deviation of 1."""

FARTHEST, LEAST_DEPTH = 20.0, 0.05
"""Largest parallax, and least depth of a point before a camera; in the plane it is about 1."""

PLANE = 0.85
"""Share of positions that a plane explains, up to a pixel at a short side of 256, from which on the
scene counts as one: the camera rests or only turns, or all is far away."""

DAMPING = 3e-3
"""Share of the slopes' squares that holds the cameras: their scale is free."""

BESIDE, LOOKED_AT, TRIED = 16, 16, 3
"""Points whose depths are compared, frames in which they are, and how many depths are kept."""

SAME, TAKEN = 1.0, 1e4
"""Pixels, at a short side of 256, up to which paths count as one, and grey levels that it costs one
to be the same as another."""

ASTRAY, FAR = 8.0, 2.0
"""Grey levels that it costs a depth to lead away from the point's own chain, and pixels, at a short
side of 256, at which it does."""


class Structures:
    """The structures of a video, each found on first use and then kept in its store.

    Each shot has one. That of a long shot has few points and keyframes for any one view, so around
    a query that of a section takes its place.

    Args:
        store: finished preprocessing.
        motion: of the picture on the whole, with which the search begins.
    """

    def __init__(self, store: Store, motion: GlobalAffineMotion):
        self.shots, self.motion = store.shots, motion
        # A cached method would refer back to this object, and keep the store's files open.
        self._loaded = cache(partial(_structure, store, motion))

    def of(self, frames: np.ndarray) -> np.ndarray:
        """(2, N) objects: those of the shots of frames (N,), and those of their sections."""
        return np.array([[self.around(t, most) for t in frames] for most in (np.inf, SECTION)])

    def around(self, frame: int, most: float = np.inf) -> "Structure":
        """That of a frame's shot, or of `most` frames of it around this one."""
        shot = np.flatnonzero(self.shots == self.shots[frame])
        passed = self.motion.weights[shot].cumsum()
        if passed[-1] > most + SECTION_STEP:
            middle = SECTION_STEP * round(passed[shot.searchsorted(frame)] / SECTION_STEP)
            shot = shot[np.abs(passed - middle) <= most / 2]
        return self._loaded(int(shot[0]), int(shot[-1]) + 1)

    def resting(
        self, xy: np.ndarray, known: np.ndarray, sigma: np.ndarray, frames: np.ndarray
    ) -> np.ndarray:
        """As `Structure.resting`, of queries in any frames."""
        paths = np.empty((*known.shape, 1 + TRIED, 2), np.float32)
        shot, section = self.of(frames)
        # Shots fill all frames; sections come after them, and replace their own.
        for one in dict.fromkeys([*shot, *section]):
            rows, times = (shot == one) | (section == one), (one.weights > 0) | (one in shot)
            found = one.resting(*(v[rows] for v in (xy, known, sigma, frames)))
            paths[np.ix_(rows, times)] = found[:, times]
        return paths


@dataclass(frozen=True, eq=False)
class Structure:
    """A resting scene, and how the camera moved.

    Attributes:
        cameras: (T, 3, 4) float64.
        points: (N, 4) float64.
        size: (h, w) of the frames.
        video: (T, h, w, 3) uint8.
        weights: (T,) of the frames: small where the camera rests, 0 for those it does not cover.
    """

    cameras: np.ndarray
    points: np.ndarray
    size: tuple[int, int]
    video: np.ndarray
    weights: np.ndarray

    def resting(
        self, xy: np.ndarray, known: np.ndarray, sigma: np.ndarray, frames: np.ndarray
    ) -> np.ndarray:
        """Where points are if they rest: as deep as their own chains tell, and as deep as those
        points beside them with which they look most alike all the way.

        Args:
            xy: (N, T, 2) positions of their chains.
            known: (N, T) bool, where these can be trusted.
            sigma: (N, T) their standard deviations, pixels at a short side of 256.
            frames: (N,) query frames.

        Returns:
            (N, T, 1 + TRIED, 2) float32 positions.
        """
        rows, observed = np.arange(len(xy)), _places(xy, self.size)
        query, weight = observed[rows, frames], _weight(known, sigma) * self.weights
        weight[rows, frames] = 1 / QUERY_SIGMA**2
        parallax = self._beside(query, frames)
        points = self._seen_at(query, frames, np.median(parallax, axis=1)[:, None])[:, 0]
        expected = points[:, 3].copy()
        for outlier in np.geomspace(*OUTLIERS, ROUNDS_OF_ONE):
            misses = _Misses.of(points, self.cameras, observed, weight, outlier)
            slopes = misses.slopes_by_points(self.cameras)
            normal, right = misses.of_points(slopes, points[:, 3] - expected)
            points = _moved(points, np.linalg.solve(normal, right[..., None])[..., 0])
        depths = np.concatenate([points[:, 3:], parallax], 1)
        paths = _pixels(_seen(self.cameras, self._seen_at(query, frames, depths)), self.size)
        # Behind the camera, or nearly, a point has no place: it is anywhere outside of the picture.
        extent = np.array(self.size[::-1])
        paths = paths.clip(-extent, 2 * extent).astype(np.float32)
        kept = self._likeliest(paths, xy, known * self.weights, frames)
        return paths[rows[:, None], kept].swapaxes(1, 2)

    def _beside(self, query: np.ndarray, frames: np.ndarray) -> np.ndarray:
        """The parallax (N, D) of the points nearest to queries (N, 2) in their frames."""
        parallax = np.empty((len(query), BESIDE))
        for t in np.unique(frames):
            rows, places = frames == t, _seen(self.cameras[t : t + 1], self.points)[:, 0]
            parallax[rows] = self.points[cKDTree(places).query(query[rows], BESIDE)[1], 3]
        return parallax

    def _seen_at(self, query: np.ndarray, frames: np.ndarray, parallax: np.ndarray) -> np.ndarray:
        """The points (N, D, 4) that are seen at queries (N, 2) and have a parallax (N, D)."""
        plane = np.linalg.inv(self.cameras[frames, :, :3])
        place = np.einsum("nij,nj->ni", plane, np.insert(query, 2, 1, axis=1))[:, None]
        shift = np.einsum("nij,nj->ni", plane, self.cameras[frames, :, 3])[:, None]
        shift = shift * parallax[..., None]
        points = place * ((1 + shift[..., 2:]) / place[..., 2:]) - shift
        return np.concatenate([points, parallax[..., None]], -1)

    def _likeliest(
        self, paths: np.ndarray, xy: np.ndarray, known: np.ndarray, frames: np.ndarray
    ) -> np.ndarray:
        """Which (N, 1 + TRIED) of the paths (N, D, T, 2) to keep: the first, and then those that
        look most like the point all the way and keep to its own chain (N, T, 2) where that is
        `known` (weights), each apart from those before it.
        """
        looks = self.unlike(paths, xy[np.arange(len(xy)), frames], frames)
        away = length(paths - xy[:, None]) * (REFERENCE_SIDE_PX / min(self.size)) / FAR
        astray = (np.minimum(away, 1) * known[:, None]).sum(-1) / known.sum(1)[:, None]
        rows, kept, cost = np.arange(len(xy)), list[np.ndarray](), looks + ASTRAY * astray
        cost[:, 0] = -1
        for _ in range(1 + TRIED):
            kept.append(np.argmin(cost, axis=1))
            apart = length(paths - paths[rows, kept[-1]][:, None]).mean(-1)
            cost += TAKEN * (apart < SAME * min(self.size) / REFERENCE_SIDE_PX)
        return np.stack(kept, 1)

    def unlike(self, paths: np.ndarray, xy: np.ndarray, frames: np.ndarray) -> np.ndarray:
        """How much paths (N, D, T, 2) differ in colour from queries (N, 2), all over the video."""
        times = sample_weighted_frames(self.weights, LOOKED_AT)
        return compute_path_color_error(self.video, paths[:, :, times], times, xy, frames)


@dataclass(frozen=True)
class _Misses:
    """By how much N points miss in T frames what was observed, each in units of its deviation.

    Attributes:
        seen: (N, T, 2) where the cameras see them.
        factor: (N, T, 1) root of the robust weight, over the depth before the camera.
        value: (N, T, 2) the weighted misses.
    """

    seen: np.ndarray
    factor: np.ndarray
    value: np.ndarray

    @classmethod
    def of(
        cls,
        points: np.ndarray,
        cameras: np.ndarray,
        observed: np.ndarray,
        weight: np.ndarray,
        outlier: float,
    ) -> Self:
        """Those of points (N, 4) before cameras (T, 3, 4), from observed places (N, T, 2).

        Source: the weights of Geman and McClure.
        """
        places = _projected(cameras, points)
        seen = places[..., :2] / places[..., 2:]
        away = length(observed - seen) * REFERENCE_SIDE_PX / outlier
        root = (np.sqrt(weight) * REFERENCE_SIDE_PX / (1 + away**2))[..., None]
        return cls(seen, root / places[..., 2:], root * (observed - seen))

    def slopes_by_points(self, cameras: np.ndarray) -> np.ndarray:
        """Derivatives (N, T, 2, 3) of places by x, y and the parallax."""
        free = [0, 1, 3]
        slopes = cameras[:, :2, free] - self.seen[..., None] * cameras[:, 2:, free]
        return slopes * self.factor[..., None]

    def slopes_by_cameras(self, points: np.ndarray) -> np.ndarray:
        """Derivatives (N, T, 2, 12) of places by the cameras' elements."""
        slopes, row = np.zeros((*self.seen.shape, 12)), points[:, None] * self.factor
        slopes[..., 0, :4] = slopes[..., 1, 4:8] = row
        slopes[..., 8:] = -self.seen[..., None] * row[..., None, :]
        return slopes

    def of_points(self, slopes: np.ndarray, excess: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Normal equations (N, 3, 3) and (N, 3) of points, from the slopes by them, whose parallax
        exceeds by (N,) what is expected of it.
        """
        slopes = slopes.reshape(len(self.seen), -1, 3).transpose(0, 2, 1)
        normal = slopes @ slopes.transpose(0, 2, 1) + np.diag([1e-6, 1e-6, CALM])
        right = (slopes @ self.value.reshape(len(self.seen), -1, 1))[..., 0]
        right[:, 2] -= CALM * excess
        return normal, right

    def of_cameras(self, slopes: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Normal equations (T, 12, 12) and (T, 12) of cameras, from the slopes by them."""
        slopes = slopes.transpose(1, 3, 0, 2).reshape(slopes.shape[1], 12, -1)
        normal = slopes @ slopes.transpose(0, 2, 1)
        damping = DAMPING * np.trace(normal, axis1=1, axis2=2) / 12 + 1e-3
        values = self.value.transpose(1, 0, 2).reshape(len(slopes), -1, 1)
        return normal + damping[:, None, None] * np.eye(12), (slopes @ values)[..., 0]


def _structure(store: Store, motion: GlobalAffineMotion, first: int, end: int) -> Structure:
    """That of the frames from `first` to before `end` that belong to the first one's shot."""
    span, times = slice(first, end), np.arange(store.num_frames)
    nearest = times.clip(first, end - 1)
    weights = motion.weights * (store.shots == store.shots[first]) * (nearest == times)
    weights /= weights.max()

    def find() -> tuple[np.ndarray, np.ndarray]:
        observed, weight = _observed(FlowGraph(store, span), weights[span])
        return _explained(observed, weight, motion.subset(span), weights[span])

    shapes = {"cameras": (end - first, 3, 4), "points": (-1, 4)}
    cameras, points = store.load_or_compute(f"structure-{first}-{end}", VERSION, shapes, find)
    return Structure(cameras[nearest - first], points, store.size, store.frames, weights)


def _observed(links: FlowGraph, of_frames: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Places (N, T, 2) and weights (N, T) of chains all over frames that have weights (T,)."""
    starts = sample_weighted_frames(of_frames, 2 + int(of_frames.sum() / BETWEEN))
    each = min(POINTS, POSITIONS // links.num_frames) / len(starts)
    grid = pixel_centers(links.size, int(np.ceil(np.sqrt(np.prod(links.size) / each))))
    grid = grid.reshape(-1, 2)
    chains = integrate(links, np.repeat(starts, len(grid)), np.tile(grid, (len(starts), 1)))
    weight = _weight(
        chains.level.T == STRICT, chains.sigma.T * (REFERENCE_SIDE_PX / min(links.size))
    )
    return _places(chains.xy.transpose(1, 0, 2), links.size), weight


def _explained(
    observed: np.ndarray, weight: np.ndarray, motion: GlobalAffineMotion, of_frames: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Cameras (T, 3, 4) and points (N, 4) that explain the places observed (N, T, 2).

    A thing that moves before a resting ground looks like parallax, too. So there is none unless a
    plane leaves much unexplained. To begin with, what the motion of the picture on the whole leaves
    is a direction in each frame times the parallax of each point.
    """
    count, size, known = observed.shape[1], motion.size, weight > 0
    corners = _pixels(np.array([[0.0, 0], [1, 0], [0, 1]])[:, None].repeat(count, 1), size)
    origin, right, down = _places(motion.restore(corners, np.arange(count)), size)
    cameras, points = np.zeros((count, 3, 4)), np.zeros((len(observed), 4))
    cameras[:, :2, :3] = np.stack([right - origin, down - origin, origin], -1)
    cameras[:, 2, 2] = points[:, 2] = 1
    plane = _places(motion.stabilize(_pixels(observed, size)), size)
    points[:, :2] = np.nanmedian(np.where(known[..., None], plane, np.nan), axis=1)
    keys = sample_weighted_frames(of_frames, KEYFRAMES)
    flat = _adjusted(points, cameras, observed, weight, keys)
    explained = length(observed - _seen(*flat)) * REFERENCE_SIDE_PX < 1
    if np.average(explained, weights=known * of_frames) > PLANE:
        return flat
    left = np.where(known[..., None], observed - _seen(cameras, points), 0).reshape(len(points), -1)
    left *= np.minimum(1, 0.1 / np.maximum(length(left), 1e-9))[:, None]  # some may be lost
    parallax, values, directions = np.linalg.svd(left, full_matrices=False)
    points[:, 3], cameras[:, :2, 3] = parallax[:, 0] * values[0], directions[0].reshape(count, 2)
    return _adjusted(points, cameras, observed, weight, keys)


def _adjusted(
    points: np.ndarray,
    cameras: np.ndarray,
    observed: np.ndarray,
    weight: np.ndarray,
    keys: np.ndarray,
) -> tuple[np.ndarray, np.ndarray]:
    """Cameras (T, 3, 4) and points (N, 4), adjusted to the places observed (N, T, 2).

    That is done for the keyframes `keys` alone; the cameras of other frames follow from the points.
    """
    cameras, some = cameras.copy(), cameras[keys]
    for outlier in np.geomspace(*OUTLIERS, ROUNDS):
        spread = np.append(np.ones(3), max(float(np.std(points[:, 3])), 1e-9))
        points, some = points / spread, some * spread
        misses = _Misses.of(points, some, observed[:, keys], weight[:, keys], outlier)
        points, some = _together(points, some, misses)
    cameras[keys] = some
    others = np.setdiff1d(np.arange(len(cameras)), keys)
    for start in range(0, len(others), KEYFRAMES):
        part = others[start : start + KEYFRAMES]
        after = np.searchsorted(keys, part)
        share = ((part - keys[after - 1]) / (keys[after] - keys[after - 1]))[:, None, None]
        some = (1 - share) * cameras[keys[after - 1]] + share * cameras[keys[after]]
        for outlier in np.geomspace(*OUTLIERS, ROUNDS_OF_ONE):
            misses = _Misses.of(points, some, observed[:, part], weight[:, part], outlier)
            normal, right = misses.of_cameras(misses.slopes_by_cameras(points))
            some = _scaled(some, np.linalg.solve(normal, right[..., None]))
        cameras[part] = some
    return cameras, points


def _together(
    points: np.ndarray, cameras: np.ndarray, misses: _Misses
) -> tuple[np.ndarray, np.ndarray]:
    """Points (N, 4) and cameras (T, 3, 4) after one step of Gauss and Newton for both: the points
    are eliminated first (Schur complement), which leaves few equations.
    """
    by_points, by_cameras = misses.slopes_by_points(cameras), misses.slopes_by_cameras(points)
    normal, right = misses.of_points(by_points, points[:, 3])
    blocks, wanted = misses.of_cameras(by_cameras)
    both = np.stack([(by_cameras * by_points[..., [k]]).sum(2) for k in range(3)], -1)
    both = both.reshape(len(points), wanted.size, 3)
    share = both @ np.linalg.inv(normal)
    # The last bits of these sums depend on the number of threads, which torch lets us set, and on
    # some processors on the alignment of the memory, which is always the same for its own tensors.
    first, second = (torch.tensor(np.concatenate(each, 1)) for each in (share, both))
    left = torch.tensor(wanted.ravel() - (share @ right[..., None]).sum(0)[:, 0])
    with torch_threads(1):
        reduced = torch.block_diag(*torch.from_numpy(blocks)) - first @ second.T
        step = torch.linalg.solve(reduced, left).numpy()
    points = _moved(points, np.linalg.solve(normal, (right - step @ both)[..., None])[..., 0])
    return points, _scaled(cameras, step)


def _moved(points: np.ndarray, step: np.ndarray) -> np.ndarray:
    """Points (N, 4) after a step (N, 3) of x, y and the parallax."""
    x, y, parallax = (points[:, [0, 1, 3]] + step).T
    return np.stack([x, y, points[:, 2], parallax.clip(-FARTHEST, FARTHEST)], -1)


def _scaled(cameras: np.ndarray, step: np.ndarray) -> np.ndarray:
    """Cameras (T, 3, 4) after a step, at their usual scale."""
    cameras = cameras + step.reshape(cameras.shape)
    return cameras * (np.sqrt(3) / np.linalg.norm(cameras, axis=(1, 2), keepdims=True))


def _weight(known: np.ndarray, sigma: np.ndarray) -> np.ndarray:
    return known / np.maximum(sigma, LEAST_SIGMA) ** 2


def _projected(cameras: np.ndarray, points: np.ndarray) -> np.ndarray:
    """Homogeneous places (..., T, 3) of points (..., 4)."""
    places = (points @ cameras.reshape(-1, 4).T).reshape(*points.shape[:-1], len(cameras), 3)
    places[..., 2] = np.maximum(places[..., 2], LEAST_DEPTH)
    return places


def _seen(cameras: np.ndarray, points: np.ndarray) -> np.ndarray:
    """Places (..., T, 2) of points (..., 4)."""
    places = _projected(cameras, points)
    return places[..., :2] / places[..., 2:]


def _places(xy: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Positions (..., 2) as short sides from the middle."""
    return (xy.astype(np.float64) - np.divide(size[::-1], 2)) / min(size)


def _pixels(places: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    return places * min(size) + np.divide(size[::-1], 2)
