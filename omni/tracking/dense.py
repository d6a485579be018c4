"""Track all pixels of a frame by adaptive subdivision.

The frame is divided into square cells, whose four corners and center are tracked as ordinary
queries. If one affine motion explains all five tracks, the pixels of the cell are interpolated
bilinearly. Otherwise the cell is split into four, down to single pixels. A pixel's track is
therefore either that of a sparse query or close to it.

Shapes: N pixels, C cells, M times. A lattice index (x, y) counts the spacings of the finest grid.
"""

import numpy as np

from omni.geometry.coords import REFERENCE_SIDE_PX, length, pixel_centers, tolerance_scale
from omni.geometry.tracks import ARRAY_DTYPES
from omni.io.tracks.api import Tracks
from omni.runtime.progress import Progress, no_progress
from omni.runtime.threads import chunk_slices
from omni.tracking.predictor import TrackPredictor
from omni.tracking.visibility.rules import hide_outside

__all__ = ["DensePredictor"]

LARGEST_CELL_PX = 8.0
"""Approximate side of the first cells in processing pixels, at a 256 px short side. An object that
passes between their corners and centers is found only if it has a label."""

FINEST_SPACING_PX = 0.5
"""Approximate spacing in processing pixels below which pixels share a track. It bounds the cost of
videos that are much larger than their flow."""

TOLERANCE_PX = 0.4
"""Mean error of a center's visible positions up to which its cell is interpolated, in processing
pixels at a 256 px short side."""

_CELL_POINTS = np.array([(0, 0), (2, 0), (0, 2), (2, 2), (1, 1)])
"""The corners and the center (x, y) of a cell, in half sides."""

_Arrays = dict[str, np.ndarray]
"""The arrays of `Tracks` by name, with displacements from the query in place of positions."""


class DensePredictor:
    """Tracks the points of a pixel grid, at a fraction of the cost of a query for each.

    A result does not depend on the other points of a call. Consecutive calls on adjacent bands of
    rows share their work. An instance is not thread-safe.

    Args:
        predictor: Predictor of sparse queries.
        frame: Time of the grid, in frames.
        stride: Spacing of the grid in original pixels; see `Region.grid_queries`.
        labels: (h, w) object labels of that frame. A pixel is interpolated only within its object.
    """

    def __init__(
        self,
        predictor: TrackPredictor,
        frame: float,
        stride: int = 1,
        labels: np.ndarray | None = None,
    ):
        self._region = region = predictor.store.region
        self._predictor, self._frame, self._labels = predictor, frame, labels
        self._spacing = stride * max(1, round(FINEST_SPACING_PX / (stride * region.scale)))
        grid = pixel_centers(region.extent, stride) + region.corner
        self._origin = grid[0, 0]
        self._last = ((grid[-1, -1] - self._origin) // self._spacing).astype(int)
        largest = LARGEST_CELL_PX * min(region.extent) / REFERENCE_SIDE_PX / self._spacing
        self._sides = 2 ** np.arange(round(np.log2(largest)), 0, -1)
        self._times = np.empty(0)
        self._tracked: dict[tuple[int, int], _Arrays] = {}
        self._previous: dict[tuple[int, int], _Arrays] = {}

    def tracks(
        self,
        query_points: np.ndarray,
        times: np.ndarray | None = None,
        progress: Progress = no_progress,
    ) -> Tracks:
        """Track points (N, 3) of the grid; see `TrackPredictor.tracks`."""
        result = self._predictor.allocate(query_points, times)
        assert (result.query_points[:, 0] == np.float32(self._frame)).all()
        if not np.array_equal(result.timeline.times, self._times):
            self._times, self._tracked = result.timeline.times, {}
        for rows in chunk_slices(len(result.tracks), self._predictor.chunk):
            self._previous, self._tracked = self._tracked, {}
            part = result.subset(rows)  # a view
            self._subdivide(part.query_points[:, :0:-1], part.arrays)
            hide_outside(part, self._region)
            progress(len(part.tracks))
        return result

    def _subdivide(self, xy: np.ndarray, result: _Arrays) -> None:
        """Fill `result` with the tracks of pixels (N, 2), from the largest cells that fit them."""
        position = (xy - self._origin) / self._spacing
        pending, labels = np.arange(len(xy)), self._lookup_labels(xy)
        for side in self._sides:
            cells, index = np.unique(position[pending] // side, axis=0, return_inverse=True)
            lattice = (cells[:, None] * side + _CELL_POINTS * side // 2).clip(0, self._last)
            tracked, index = self._track_lattice(lattice.astype(int)), index.reshape(-1)
            cell_labels = self._lookup_labels(self._origin + lattice * self._spacing)
            fits = self._is_affine(tracked, lattice)[index]
            fits &= (cell_labels[index] == labels[pending, None]).all(1)
            rows, index, pending = pending[fits], index[fits], pending[~fits]
            corners = {name: values[index, :4] for name, values in tracked.items()}
            weight = _compute_bilinear_weights(position[rows], lattice[index])
            for name, values in _interpolate(corners, weight).items():
                result[name][rows] = values
        nearest = np.rint(position[pending]).astype(int).clip(0, self._last)
        for name, values in self._track_lattice(nearest).items():
            result[name][pending] = values
        result["tracks"] += xy[:, None]

    def _is_affine(self, tracked: _Arrays, lattice: np.ndarray) -> np.ndarray:
        """Test whether the corners of each cell (C, 5, 2) predict its center where it is seen."""
        motion, seen = tracked["tracks"], tracked["visible"].mean(1)
        weight = _compute_bilinear_weights(lattice[:, 4], lattice)
        error = length(np.einsum("ck,cktd->ctd", weight, motion[:, :4]) - motion[:, 4])
        twist = length(motion[:, 0] + motion[:, 3] - motion[:, 1] - motion[:, 2]) / 4
        tolerance = TOLERANCE_PX * tolerance_scale(self._region.size) / self._region.scale
        return (np.hypot(error, twist) * seen).sum(1) <= tolerance * seen.sum(1)

    def _track_lattice(self, lattice: np.ndarray) -> _Arrays:
        """Track lattice points (..., 2) as sparse queries, except those that were just tracked."""
        keys = list(map(tuple, lattice.reshape(-1, 2).tolist()))
        self._tracked |= {key: self._previous[key] for key in keys if key in self._previous}
        missing = sorted(set(keys) - self._tracked.keys())
        xy = self._origin + np.reshape(missing, (-1, 2)) * self._spacing
        queries = np.insert(xy[:, ::-1], 0, self._frame, axis=1)
        arrays = self._predictor.tracks(queries, self._times).arrays
        arrays["tracks"] = (arrays["tracks"] - xy[:, None]).astype(np.float32)
        for row, key in enumerate(missing):
            self._tracked[key] = {name: values[row] for name, values in arrays.items()}
        return {
            name: np.array([self._tracked[key][name] for key in keys], dtype).reshape(
                *lattice.shape[:-1], *arrays[name].shape[1:]
            )
            for name, dtype in ARRAY_DTYPES.items()
        }

    def _lookup_labels(self, xy: np.ndarray) -> np.ndarray:
        """Return the labels (...) at positions (..., 2) in original pixels; 0 without labels."""
        if self._labels is None:
            return np.zeros(xy.shape[:-1], np.uint8)
        flow_graph = self._predictor.flow.scene.flow_graph
        return self._labels[flow_graph.locate_pixels(self._region.to_processing(xy))]


def _compute_bilinear_weights(position: np.ndarray, lattice: np.ndarray) -> np.ndarray:
    """Return the weights (N, 4) of the corners of cells (N, 5, 2) at positions (N, 2)."""
    low, high = lattice[:, 0], lattice[:, 3]
    x, y = ((position - low) / np.maximum(high - low, 1)).clip(0, 1).T
    return np.stack([(1 - x) * (1 - y), x * (1 - y), (1 - x) * y, x * y], 1).astype(np.float32)


def _interpolate(corners: _Arrays, weight: np.ndarray) -> _Arrays:
    """Blend the tracks (N, 4, M, ...) of the corners around N pixels by weights (N, 4)."""
    result = {"tracks": np.einsum("nk,nktd->ntd", weight, corners["tracks"])}
    # A corner that has left the frame says nothing about the visibility of a pixel within it.
    informative = (corners["visibility"] > 0) + np.float32(1e-6)
    weight = (weight[..., None] + np.float32(1e-4)) * informative
    for name in corners.keys() - result.keys():
        result[name] = (weight * corners[name]).sum(1) / weight.sum(1)
    return result | {"visible": result["visible"] > 0.5}
