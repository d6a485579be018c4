"""Find positions whose appearance plainly contradicts that of their query.

A small, fast object can vanish from optical flow altogether. The flow is then consistent, so the
tracker confidently leaves the point on the background, and only the colors reveal the fault.

A position is contradicted if none of these explains its color: noise, a small offset, a change of
exposure, a shadow, or blur. The direction of a color from the center is ignored, so rotation does
not matter. Every decision depends on one query and one frame alone.

Shapes: N queries, M frames, K suspect positions, P samples. Positions are in processing pixels, and
colors in 8-bit gray levels.
"""

import numpy as np

from omni.field.reader import estimate_noise
from omni.geometry.bilinear import sample_colors
from omni.geometry.coords import tolerance_scale

__all__ = ["AppearanceCheck"]

TOLERANCE = 6.0
"""Unexplained color difference above which a position is contradicted, in noise levels."""

STRICT_TOLERANCE = 2.0
"""The same where the surroundings have not changed, which rules out a change of light or pose."""

UNCHANGED_TOLERANCE = 0.5
"""Median difference up to which the surroundings have not changed, in noise levels."""

OFFSET_RADII_PX = (1.0, 2.5)
"""Radii of the rings on which the query's color may also be found, at a 256 px short side."""

SURROUND_RADIUS_PX = 12.0
"""Radius of the ring that shows the local illumination and the background, at the same size."""

NUM_DIRECTIONS = 8
"""Number of samples on each ring."""

MAX_GAIN = 4.0
"""Largest factor by which a shadow or a light changes a color."""

MIN_OPACITY = 0.5
"""Smallest fraction of a point's own color that blur leaves."""

_CENTER = np.zeros((1, 2), np.float32)


class AppearanceCheck:
    """Compares positions in the frames (T, h, w, 3) uint8 of a video with their queries."""

    def __init__(self, frames: np.ndarray):
        self._frames, self._statistics = frames, dict[int, np.ndarray]()
        angle = 2 * np.pi * np.arange(NUM_DIRECTIONS) / NUM_DIRECTIONS
        ring = np.stack([np.cos(angle), np.sin(angle)], -1) * tolerance_scale(frames.shape[1:3])
        rings = [radius * ring for radius in (*OFFSET_RADII_PX, SURROUND_RADIUS_PX)]
        self._offsets = np.vstack([_CENTER, *rings]).astype(np.float32)

    def find_contradictions(
        self,
        query_frames: np.ndarray,
        query_xy: np.ndarray,
        frames: np.ndarray,
        xy: np.ndarray,
        tested: np.ndarray,
    ) -> np.ndarray:
        """Return an (N, M) mask of the positions that cannot show the surface of their query.

        Args:
            query_frames: (N,) frame indices of the queries.
            query_xy: (N, 2) positions of the queries in those frames.
            frames: (M,) frame indices of the positions.
            xy: (N, M, 2) positions.
            tested: (N, M) mask of the positions to test. The others are never contradicted.
        """
        contradicted = np.zeros(tested.shape, bool)
        if not tested.any():
            return contradicted
        sources, source = np.unique(query_frames, return_inverse=True)
        patches = np.empty((len(xy), len(self._offsets), 3), np.uint8)
        for t in sources:
            rows = np.flatnonzero(query_frames == t)
            patches[rows] = sample_colors(self._frames[t], query_xy[rows], self._offsets)
        statistics = np.stack([self._describe_frame(t) for t in sources.tolist()])
        centers = patches[:, 0].astype(np.int16)
        for column, t in enumerate(frames.tolist()):
            frame, rows = self._frames[t], np.flatnonzero(tested[:, column] & (query_frames != t))
            mean, deviation, noise = self._describe_frame(t)
            unit = np.maximum(noise[0], statistics[:, 2, 0])[source]
            # One sample clears most positions.
            change = sample_colors(frame, xy[rows, column], _CENTER)[:, 0] - centers[rows]
            rows = rows[_measure(change) > STRICT_TOLERANCE * unit[rows]]
            if len(rows):
                query, old = patches[rows].astype(np.float32), statistics[source[rows], :, None]
                seen = sample_colors(frame, xy[rows, column], self._offsets).astype(np.float32)
                exposed = ((query - old[:, 0]) * (deviation / old[:, 1]) + mean).clip(0, 255)
                error = np.minimum(_compare(query, seen), _compare(exposed, seen))
                around = np.median(_measure((seen - query)[:, -NUM_DIRECTIONS:]), 1) / unit[rows]
                limit = np.where(around < UNCHANGED_TOLERANCE, STRICT_TOLERANCE, TOLERANCE)
                contradicted[rows, column] = error > limit * unit[rows]
        return contradicted

    def _describe_frame(self, t: int) -> np.ndarray:
        """Return the mean, standard deviation and noise level (3, 3) of a frame's channels."""
        if t not in self._statistics:
            colors = self._frames[t, ::4, ::4].reshape(-1, 3).astype(np.float32)
            noise = np.full(3, 255 * estimate_noise(self._frames[t]))
            self._statistics[t] = np.array([colors.mean(0), colors.std(0) + 1, noise], np.float32)
        return self._statistics[t]


def _compare(query: np.ndarray, seen: np.ndarray) -> np.ndarray:
    """Return the color difference (K,) of patches (K, P, 3) that no local effect explains."""
    (a, around_a), (b, around_b) = (np.split(p, [-NUM_DIRECTIONS], 1) for p in (query, seen))
    core_a, core_b = (patch[:, : 1 + NUM_DIRECTIONS].mean(1, keepdims=True) for patch in (a, b))
    around_a, around_b = (np.median(ring, 1, keepdims=True) for ring in (around_a, around_b))
    # A shadow darkens the surroundings too, whereas a lost object leaves them as they were.
    gain = (around_b.sum(-1, keepdims=True) + 1) / (around_a.sum(-1, keepdims=True) + 1)
    shaded = (core_a * gain.clip(1 / MAX_GAIN, MAX_GAIN)).clip(0, 255)
    differences = [
        b - a[:, :1],
        _subtract_blend(b, core_a, shaded),
        _subtract_blend(core_b, core_a, around_b + MIN_OPACITY * (core_a - around_b)),
        _subtract_blend(core_a, core_b, around_a + MIN_OPACITY * (core_b - around_a)),
    ]
    return _measure(np.concatenate(differences, 1)).min(1)


def _subtract_blend(colors: np.ndarray, first: np.ndarray, second: np.ndarray) -> np.ndarray:
    """Subtract from colors (K, P, 3) the nearest blend of two others (K, 1, 3)."""
    offset, axis = colors - first, second - first
    weight = (offset * axis).sum(-1, keepdims=True) / (np.square(axis).sum(-1, keepdims=True) + 1)
    return offset - weight.clip(0, 1) * axis


def _measure(difference: np.ndarray) -> np.ndarray:
    """Return the largest absolute channel (...) of color differences (..., 3)."""
    red, green, blue = np.moveaxis(np.abs(difference), -1, 0)
    return np.maximum(np.maximum(red, green), blue)
