"""Find the depth of each cell at which the frames agree on its color, even if it is masked.

A plane (3,) maps (x, y, 1) to a depth. Stacks of planes are tried in the two main directions of the
scene, typically the ground and the walls, so that most surfaces lie within one plane.

Sources: Gallup et al., Real-Time Plane-Sweeping Stereo with Multiple Sweeping Directions, 2007;
Hirschmüller, Stereo Processing by Semiglobal Matching and Mutual Information, 2008.

Shapes: K planes.
"""

from collections.abc import Sequence

import cv2
import numpy as np
from scipy.spatial.distance import cdist

from omni.apps.shared.views.cameras import project
from omni.geometry.coords import length
from omni.geometry.robust import geman_mcclure
from omni.runtime.kernels import as_input, kernel

__all__ = ["Sweep"]

MAX_PLANES = 36
"""Number of planes that are tried."""

MIN_SUPPORT = 3.0
"""Weight of the tracks that a plane needs near it."""

MAX_DIFFERENCE = 1.5
"""Difference, relative to the contrast, beyond which another surface hides a cell."""

UNSEEN_COST = 0.15
"""Difference that is assumed at a depth at which fewer than two frames show a cell."""

UNSEEN_WEIGHT = 2.0
"""Number of frames for which that assumption counts."""

DETAIL_REWARD = 0.5
"""Factor on the sharpness of the frames' mean. It keeps a bar before a wall that they also show."""

FRONT_REWARD = 0.04
"""Preference for the nearer of two surfaces on which the frames agree, since it hides the other."""

PRIOR_COST = 0.02
"""Cost of a depth far from that of the nearest tracks. It decides in plain areas."""

SLOPE_COST = 0.12
"""Cost of a step to the next plane between adjacent cells."""

EDGE_COST = 1.0
"""Cost of any larger step."""

UPRIGHT_FACTOR = 3.0
"""Factor on both costs within a column, because posts and railings stand upright."""

SMOOTHING_STEPS = 1.5
"""Difference in depth below which neighbors are averaged, so that straight lines get no steps."""


class Sweep:
    """The depth of the cells at `grid` (R, C, 2), given tracks at `xy` (N, 2).

    Their `depths` (N,) are those of `fit_cameras`, and their `weight` (N,) falls with the distance.

    Attributes:
        prior: (R, C) smooth depth, the median of the nearest tracks.
    """

    def __init__(self, xy: np.ndarray, depths: np.ndarray, weight: np.ndarray, grid: np.ndarray):
        self._points = np.c_[xy, np.ones(len(xy))]
        self._depths = np.nan_to_num(depths)
        self._weight = weight * np.isfinite(depths) + 1e-9
        self._grid = grid
        plane = self._find_main_plane(self._weight, 0.2)
        residual = self._depths - self._points @ plane
        order = residual.argsort()
        distance = cdist(cv2.resize(grid, (12, 12)).reshape(-1, 2), xy[order], "sqeuclidean")
        shares = (self._weight[order] / (distance + 100) ** 2).cumsum(1)
        medians = residual[order][(shares > shares[:, -1:] / 2).argmax(1)].reshape(12, 12)
        smooth = cv2.resize(medians.astype(np.float32), grid.shape[1::-1])
        self.prior = cv2.transform(grid, plane[None]) + smooth

    def find_depth(
        self, images: Sequence[np.ndarray], cameras: Sequence[np.ndarray], stride: int
    ) -> np.ndarray:
        """Return the float32 depth (R, C), which is swept at every `stride`-th cell.

        The gray `images` (h, w) of the `cameras` are relative to the contrast, and NaN in masks.
        The first is the frame's own.
        """
        grid, prior = (values[::stride, ::stride].copy() for values in (self._grid, self.prior))
        xy, level = (cv2.resize(values, (3, 3)) for values in (grid, prior))
        moves = np.array([project(c, xy, level + 0.01) - project(c, xy, level) for c in cameras])
        along = (9, 1) if np.abs(moves).sum((0, 1, 2)).argmax() == 0 else (1, 9)
        # Adjacent planes are a swept cell apart in the source with the most parallax.
        step = 0.01 * stride / max(1e-6, float(length(moves).mean((1, 2)).max()))
        planes, front = self._choose_planes(step)
        if len(planes) == 1:
            return cv2.transform(self._grid, planes)
        rows, columns = prior.shape
        to_grid = np.array([[stride, 0, grid[0, 0, 0]], [0, stride, grid[0, 0, 1]], [0, 0, 1]])
        to_index = np.array([[1, 0, -0.5], [0, 1, -0.5], [0, 0, 1]])
        costs = np.empty((len(planes), rows, columns), np.float32)
        views = np.empty((len(images), rows, columns), np.float32)
        flags = cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP
        sources = [*zip(images, cameras, views, strict=True)]
        for k, plane in enumerate(planes):
            for image, camera, view in sources[k > 0 :]:  # the frame itself is the same in all
                matrix = to_index @ (camera[:, :3] + np.outer(camera[:, 3], plane)) @ to_grid
                cv2.warpPerspective(image, matrix, (columns, rows), view, flags, 0, (np.nan,))
            offset = (cv2.transform(grid, plane[None]) - prior) / np.float32(step)
            offset /= np.abs(offset) + 4
            costs[k] = _measure_cost(views, front * offset, along) + PRIOR_COST * np.abs(offset)
        total = _aggregate(as_input(costs), UPRIGHT_FACTOR)
        total += _aggregate(as_input(costs.mT), 1.0).mT
        # Along the first axis, this is many times as fast as `argmin`.
        best = ((total == total.min(0)) * np.indices(total.shape, np.uint8, True)[0]).max(0)
        around = np.add.outer((-1, 0, 1), best)
        before, at, after = np.take_along_axis(total, around.clip(0, len(planes) - 1), 0)
        is_next = np.r_[False, np.isclose(np.diff(planes, axis=0), (0, 0, step)).all(1), False]
        vertex = (before - after) / (2 * (before + after - 2 * at) + 1e-9)
        depth = (np.vecdot(planes[best, :2], grid) + planes[best, 2]) / step
        depth = (depth + is_next[best] * is_next[best + 1] * vertex).astype(np.float32)
        for _ in range(2):
            depth = cv2.bilateralFilter(depth, 9, SMOOTHING_STEPS, 3)
        return step * cv2.resize(depth, self._grid.shape[1::-1])

    def _find_main_plane(self, weight: np.ndarray, tolerance: float) -> np.ndarray:
        """Return the plane that has most of the tracks' weight (N,) within `tolerance` of it."""
        points, depths = self._points, self._depths
        triples = np.random.default_rng(0).choice(len(points), (64, 3), p=weight / weight.sum())
        planes = (np.linalg.pinv(points[triples]) @ depths[triples, None])[..., 0]
        support = weight * geman_mcclure(planes @ points.T - depths, tolerance)
        root = np.sqrt(support[support.sum(1).argmax()])
        return np.linalg.lstsq(root[:, None] * points, root * depths)[0]

    def _choose_planes(self, step: float) -> tuple[np.ndarray, float]:
        """Return planes (K, 3), `step` apart in each of two stacks, that cover the tracks.

        The second result, from -1 to 1, says whether a larger depth is nearer. Its sign is
        arbitrary, but most of a scene stands in front of its ground and its walls.
        """
        first = self._find_main_plane(self._weight, 2 * step)
        apart = self._weight * (np.abs(self._depths - self._points @ first) > step)
        if apart.sum() < 3 * MIN_SUPPORT:
            return first[None], 0.0
        second = self._find_main_plane(apart, 2 * step)
        offsets = [(self._depths - self._points @ plane) / step for plane in (first, second)]
        planes, supports = [], []
        for plane, own, other in zip((first, second), offsets, offsets[::-1], strict=True):
            share = self._weight * np.where(np.abs(other) > 1, 1, 0.1)
            levels = np.add.outer(np.rint(own), (-2, -1, 0, 1, 2)).ravel()
            values, index = np.unique(levels, return_inverse=True)
            planes.append(plane + np.outer(values, (0, 0, step)))
            supports.append(np.bincount(index, np.outer(share, (0.3, 0.7, 1, 0.7, 0.3)).ravel()))
        support = np.concatenate(supports)
        count = np.clip(np.sum(support > MIN_SUPPORT), 1, MAX_PLANES)
        sides = np.sign(np.trunc(offsets)) * self._weight
        best = np.sort(np.argsort(-support, kind="stable")[:count])
        return np.concatenate(planes)[best], float(sides.sum() / np.abs(sides).sum())


def _measure_cost(views: np.ndarray, nearness: np.ndarray, along: tuple[int, int]) -> np.ndarray:
    """Return how much gray views (S, R, C) disagree near each cell, where they are not NaN.

    Only detail in a window `along` the parallax counts, because other lines match at any depth.
    """
    sums = _compare_views(as_input(views.reshape(len(views), -1)))
    mean, total, count = (values.reshape(nearness.shape) for values in sums)
    seen = np.minimum(count, 1)
    detail = np.abs(mean * cv2.blur(seen, along) - cv2.blur(mean, along))
    reward = DETAIL_REWARD * detail + FRONT_REWARD * nearness
    total += UNSEEN_WEIGHT * UNSEEN_COST - (count - seen) * reward
    return cv2.GaussianBlur(total / (count - seen + UNSEEN_WEIGHT), (3, 5), 0)


@kernel
def _compare_views(views: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the mean, summed deviation and count (N,) of the numbers in views (S, N)."""
    mean, total, count = np.zeros_like(views[0]), np.zeros_like(views[0]), np.zeros_like(views[0])
    limit, zero = np.float32(MAX_DIFFERENCE), np.float32(0)
    for s in range(len(views)):
        for n in range(len(mean)):
            is_known = not np.isnan(views[s, n])
            mean[n] += views[s, n] if is_known else zero
            count[n] += np.float32(is_known)
    for n in range(len(mean)):
        mean[n] /= max(count[n], np.float32(1))
    for s in range(len(views)):
        for n in range(len(mean)):
            difference = abs(views[s, n] - mean[n])
            difference = difference if difference > zero else zero
            total[n] += difference if difference < limit else limit  # `min` is not vectorized
    return mean, total, count


@kernel
def _aggregate(costs: np.ndarray, stiffness: float) -> np.ndarray:
    """Sum the costs (K, R, C) of the cheapest paths of depths from the first and the last row."""
    count, rows, columns = costs.shape
    total = np.zeros_like(costs)
    slope, edge = np.float32(stiffness * SLOPE_COST), np.float32(stiffness * EDGE_COST)
    for downward in (True, False):
        paths = np.zeros((2, count, columns), np.float32)
        least = np.zeros((2, columns), np.float32)
        for step in range(rows):
            i = step if downward else rows - 1 - step
            old, new = paths[step % 2], paths[1 - step % 2]
            lowest, next_lowest = least[step % 2], least[1 - step % 2]
            next_lowest[:] = np.inf
            for k in range(count):
                same, nearer, farther = old[k], old[max(k - 1, 0)], old[min(k + 1, count - 1)]
                own, path, result = costs[k, i], new[k], total[k, i]
                for j in range(columns):
                    cheapest = min(same[j], min(nearer[j], farther[j]) + slope) - lowest[j]
                    path[j] = own[j] + min(cheapest, edge)
                for j in range(columns):
                    result[j] += path[j]
                    next_lowest[j] = min(next_lowest[j], path[j])
    return total
