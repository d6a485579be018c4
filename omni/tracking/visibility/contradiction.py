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
import torch
from torch import Tensor

from omni.correspondences.appearance import estimate_noise
from omni.geometry.bilinear import sample_video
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


class AppearanceCheck:
    """Compares positions in the frames (T, h, w, 3) uint8 of a video with their queries.

    It computes on `device`, to which it copies one frame at a time.
    """

    def __init__(self, frames: np.ndarray, device: torch.device | str = "cpu"):
        self._frames = frames
        self._device = device
        self._statistics = dict[int, Tensor]()
        angle = 2 * np.pi * np.arange(NUM_DIRECTIONS) / NUM_DIRECTIONS
        ring = np.stack([np.cos(angle), np.sin(angle)], -1) * tolerance_scale(frames.shape[1:3])
        rings = [radius * ring for radius in (*OFFSET_RADII_PX, SURROUND_RADIUS_PX)]
        self._offsets = torch.from_numpy(np.vstack([(0, 0), *rings])).float().to(device)

    def find_contradictions(
        self, query_frames: Tensor, query_xy: Tensor, frames: np.ndarray, xy: Tensor, tested: Tensor
    ) -> Tensor:
        """Return an (N, M) mask of the positions that cannot show the surface of their query.

        Args:
            query_frames: (N,) frame indices of the queries.
            query_xy: (N, 2) positions of the queries in those frames.
            frames: (M,) frame indices of the positions.
            xy: (N, M, 2) positions.
            tested: (N, M) mask of the positions to test. The others are never contradicted.
        """
        contradicted = torch.zeros_like(tested)
        if not tested.any():
            return contradicted
        patches = xy.new_empty(len(xy), len(self._offsets), 3)
        statistics = xy.new_empty(len(xy), 3, 3)
        for t in query_frames.unique().tolist():
            rows = (query_frames == t).nonzero()[:, 0]
            patches[rows] = _sample(self._load(t), query_xy[rows, None] + self._offsets)
            statistics[rows] = self._describe_frame(t)
        centers = patches[:, 0].contiguous()
        query_noise = statistics[:, 2, 0].contiguous()
        for column, t in enumerate(frames.tolist()):
            frame = self._load(t)
            mean, deviation, noise = self._describe_frame(t)
            unit = torch.maximum(noise[0], query_noise)
            # One sample clears most positions.
            changed = _measure(_sample(frame, xy[:, column]) - centers) > STRICT_TOLERANCE * unit
            rows = (changed & tested[:, column] & (query_frames != t)).nonzero()[:, 0]
            if len(rows):
                query = patches[rows]
                old = statistics[rows, :, None]
                seen = _sample(frame, xy[rows, column, None] + self._offsets)
                around = _median(_measure((seen - query)[:, -NUM_DIRECTIONS:]))[:, 0] / unit[rows]
                limit = torch.where(around < UNCHANGED_TOLERANCE, STRICT_TOLERANCE, TOLERANCE)
                limit *= unit[rows]
                # Most of the others have only moved a little.
                kept = (
                    _measure(seen[:, :-NUM_DIRECTIONS] - query[:, :1]).amin(1) > limit
                ).nonzero()
                rows, query, old, seen, limit = (
                    v[kept[:, 0]] for v in (rows, query, old, seen, limit)
                )
                exposed = ((query - old[:, 0]) * (deviation / old[:, 1]) + mean).clamp(0, 255)
                error = _compare(torch.cat([query, exposed]), seen.repeat(2, 1, 1))
                contradicted[rows, column] = error.view(2, len(rows)).amin(0) > limit
        return contradicted

    def _load(self, t: int) -> Tensor:
        return torch.from_numpy(self._frames[t : t + 1]).to(self._device)

    def _describe_frame(self, t: int) -> Tensor:
        """Return the mean, standard deviation and noise level (3, 3) of a frame's channels."""
        if t not in self._statistics:
            colors = self._frames[t, ::4, ::4].reshape(-1, 3).astype(np.float32)
            noise = np.full(3, 255 * estimate_noise(self._frames[t]))
            values = np.array([colors.mean(0), colors.std(0) + 1, noise], np.float32)
            self._statistics[t] = torch.from_numpy(values).to(self._device)
        return self._statistics[t]


def _sample(frame: Tensor, xy: Tensor) -> Tensor:
    """Return the colors (..., 3) of one frame (1, h, w, 3) at positions (..., 2)."""
    return sample_video(frame, xy, xy.new_zeros((), dtype=torch.long))


def _compare(query: Tensor, seen: Tensor) -> Tensor:
    """Return the color difference (K,) of patches (K, P, 3) that no local effect explains."""
    (a, around_a), (b, around_b) = (p.tensor_split([-NUM_DIRECTIONS], 1) for p in (query, seen))
    core_a, core_b = (patch[:, : 1 + NUM_DIRECTIONS].mean(1, keepdim=True) for patch in (a, b))
    around_a = _median(around_a)
    around_b = _median(around_b)
    # A shadow darkens the surroundings too, whereas a lost object leaves them as they were.
    gain = (around_b.sum(-1, keepdim=True) + 1) / (around_a.sum(-1, keepdim=True) + 1)
    shaded = (core_a * gain.clamp(1 / MAX_GAIN, MAX_GAIN)).clamp(0, 255)
    differences = [
        b - a[:, :1],
        _subtract_blend(b, core_a, shaded),
        _subtract_blend(core_b, core_a, around_b + MIN_OPACITY * (core_a - around_b)),
        _subtract_blend(core_a, core_b, around_a + MIN_OPACITY * (core_b - around_a)),
    ]
    return _measure(torch.cat(differences, 1)).amin(1)


def _median(ring: Tensor) -> Tensor:
    """Return the median (K, 1, ...) of a ring (K, P, ...) as the mean of its two middle values."""
    middle = NUM_DIRECTIONS // 2
    return ring.sort(1).values[:, middle - 1 : middle + 1].mean(1, keepdim=True)


def _subtract_blend(colors: Tensor, first: Tensor, second: Tensor) -> Tensor:
    """Subtract from colors (K, P, 3) the nearest blend of two others (K, 1, 3)."""
    offset = colors - first
    axis = second - first
    weight = (offset * axis).sum(-1, keepdim=True) / (axis.square().sum(-1, keepdim=True) + 1)
    return offset - weight.clamp(0, 1) * axis


def _measure(difference: Tensor) -> Tensor:
    """Return the largest absolute channel (...) of color differences (..., 3)."""
    red, green, blue = difference.abs().unbind(-1)
    return torch.maximum(torch.maximum(red, green), blue)
