"""The stored optical flows as a graph whose nodes are frames.

A link moves a point along one flow. Its forward-backward error is evaluated at the point itself,
which is more accurate than a lookup in the stored error map.

`advect` moves points along one stored flow. `follow` and `compose` join flows to reach any frame.

Shapes: N points, K source frames, T frames. Positions are in processing pixels.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from omni.geometry.bilinear import sample_vector
from omni.geometry.coords import length, locate_pixels
from omni.runtime.kernels import as_input, kernel
from omni.storage.codec import (
    COARSE_SPACING_PX,
    CONSISTENCY_BY_CODE,
    FLOW_SCALE,
    unpack_consistency,
)
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["FlowGraph", "sample_flow"]

JACOBIAN_STEP_PX = 1.5
"""Half-width of the central differences of the flow, wide enough to suppress quantization noise."""

RELIABLE_ERROR_PX = 1.5
"""Forward-backward error below which a pixel's flow is reliable."""

MIN_RELIABLE_FRACTION = 1 / 6
"""Fraction of reliable pixels above which a flow connects its two frames."""

RELIABILITY_STRIDE_PX = 4
"""Spacing of the pixels sampled to estimate the reliable fraction."""

MIN_COMPONENT_FRAMES = 4
"""Connected components with fewer frames are interruptions that longer flows may bridge."""

CONFIDENCE_DECAY_PX2 = 8.0
"""Sum of squared forward-backward errors at which a composed flow's confidence falls to 1/e."""

INVERSION_ITERATIONS = 3
"""Fixed-point iterations that find the position from which a flow leads to a given one."""


class FlowLinks(NamedTuple):
    """Result of moving N points from each of K source frames into one target frame.

    Attributes:
        xy: (K, N, 2) positions in the target frame.
        error: (K, N) forward-backward errors in pixels.
        sigma: (K, N) standard deviations in pixels, predicted from the frame gap and the error.
        stretch: (K, N) RMS factor by which the Jacobian J scales an isotropic error, `|J|_F /
            sqrt(2)`. It is 1 for rotations and high at motion boundaries.
        occluded: (K, N) mask of the points that the double-cycle test finds occluded in the target:
            they do not return to their start, but the flow at their end is cycle consistent.
    """

    xy: np.ndarray
    error: np.ndarray
    sigma: np.ndarray
    stretch: np.ndarray
    occluded: np.ndarray


class FlowGraph:
    """Access to a store's flows by frame pair.

    Args:
        store: Preprocessed frames and flows.

    Attributes:
        size: Processing size (h, w).
        num_frames: Number of frames.
        gaps: Frame gaps of the stored flows, in ascending order.
        typical_gaps: Gaps at which key frames are paired, counted in key frames. Two frames this
            far apart need not have a stored flow, so use `follow` instead of `advect`.
        release: Function that frees the memory of the flows read so far; see `Store.release`.
    """

    def __init__(self, store: Store):
        self._flow = store.flow
        self.release = store.release
        self._shots = store.shots
        self._consistency = store.consistency
        self._masks = store.masks
        self.size = store.size
        self.num_frames = store.num_frames
        self._durations = store.durations

        self._index = {tuple(pair): k for k, pair in enumerate(store.pairs.tolist())}
        self.gaps = sorted({abs(target - source) for source, target in self._index})
        # For each gap in key frames, (floor, slope) of sigma over the forward-backward error.
        self._sigma = store.read_sigma(store.num_frames // 2)
        self._times = store.flow_times.tolist()
        self.typical_gaps = sorted(self._sigma)

    def has_pair(self, source: int, target: int) -> bool:
        """Return whether the flow between two frames is stored in both directions."""
        return (source, target) in self._index and (target, source) in self._index

    def advect(self, source: int, target: int, xy: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Move points (N, 2) along the stored flow from frame `source` to frame `target`.

        Returns:
            (N, 2) positions in the target frame and (N,) forward-backward errors in pixels.
        """
        forward = self._flow[self._index[source, target]]
        backward = self._flow[self._index[target, source]]
        motion = sample_flow(forward, xy, self._get_spacing(forward))
        target_xy = xy + motion
        cycle = motion + sample_flow(backward, target_xy, self._get_spacing(backward))
        return target_xy, length(cycle)

    def advect_to_nearest_frame(self, times: np.ndarray, xy: np.ndarray) -> np.ndarray:
        """Move points (N, 2) at fractional times (N,) to their nearest frames, at constant speed.

        Points between two frames without flow, as at a cut, stay in place.
        """
        nearest = np.rint(times).astype(int)
        moved = xy.copy()
        other = nearest + np.sign(times - nearest).astype(int)
        pairs = np.column_stack([nearest, other])
        for source, target in np.unique(pairs, axis=0).tolist():
            if self.has_pair(source, target):
                rows = np.flatnonzero((pairs == (source, target)).all(1))
                fraction = np.abs(times - nearest)[rows, None]
                # Solve `moved + fraction * flow(moved) = xy` by fixed-point iteration.
                for _ in range(INVERSION_ITERATIONS):
                    target_xy, _error = self.advect(source, target, moved[rows])
                    motion = target_xy - moved[rows]
                    moved[rows] = xy[rows] - fraction * motion
        return moved

    def compose(self, source: int, target: int, xy: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Move points between any two frames by composing stored flows, longest gap first.

        Args:
            source: Index of the frame that contains the points.
            target: Index of the frame to move them to.
            xy: (N, 2) positions in the source frame.

        Returns:
            (N, 2) positions in the target frame and their (N,) confidence in [0, 1]. The confidence
            is 0 if no flows connect the frames, as across a cut.
        """
        xy, error = self.follow(source, target, xy)
        return xy, np.exp(-(error**2) / CONFIDENCE_DECAY_PX2)

    def follow(self, source: int, target: int, xy: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Move points (N, 2) as `compose` does, but return errors instead of confidences.

        Returns:
            (N, 2) positions, and the root sum of squares (N,) of the forward-backward errors in
            pixels. It is infinite if no flows connect the frames.
        """
        xy = xy.astype(np.float32)
        squared_error = np.zeros(len(xy), np.float32)
        step = 1 if target > source else -1
        while source != target:
            ahead = [source + step * gap for gap in self.gaps if gap <= abs(target - source)]
            stored = [frame for frame in ahead if self.has_pair(source, frame)]
            if not stored:
                return xy, squared_error + np.inf
            farthest = stored[-1]
            xy, error = self.advect(source, farthest, xy)
            squared_error = squared_error + error**2
            source = farthest
        return xy, np.sqrt(squared_error)

    def advect_from_many(self, sources: Sequence[int], target: int, xy: np.ndarray) -> FlowLinks:
        """Move points (K, N, 2) from K source frames into frame `target`, by stored pairs."""
        shape = xy.shape[:2]
        error, sigma, stretch = np.empty((3, *shape), np.float32)
        moved = np.empty(xy.shape, np.float32)
        occluded = np.empty(shape, bool)
        links = FlowLinks(moved, error, sigma, stretch, occluded)
        # The model of sigma counts gaps in key frames. Shorter flows use that of a gap of 1.
        gaps = (abs(self._times[target] - self._times[source]) or 1 for source in sources)
        forward = [self._index[source, target] for source in sources]
        both = forward + [self._index[target, source] for source in sources]
        flow, starts = self._flow.gather(both)
        _, shapes, spacing = self._flow.locate(np.array(forward))
        _fill_links(
            as_input(flow),
            1 / FLOW_SCALE,
            as_input(self._consistency.gather(both)[0]),
            CONSISTENCY_BY_CODE.occluded,
            np.column_stack([*np.reshape(starts, (2, -1)), *shapes, spacing]),
            np.array([self._sigma[gap] for gap in gaps], np.float32),
            as_input(xy, np.float32),
            *links,
        )
        return links

    def is_continuous(self, source: int, target: int) -> bool:
        """Return whether reliable flow connects all adjacent frames from one frame to another."""
        first, last = sorted((source, target))
        return all(self._is_reliable(t, t + 1) for t in range(first, last))

    def find_breaks(self) -> np.ndarray:
        """Return the mask (T,) of the frames to which no reliable flow leads from the previous."""
        return np.array([not self._is_reliable(t - 1, t) for t in range(self.num_frames)])

    def find_components(self, breaks: np.ndarray, skipped: np.ndarray) -> np.ndarray:
        """Group the frames into components within which points can be tracked.

        Adjacent frames are connected if enough of their flow is cycle consistent, so a typical
        video is one component. Longer flows can bridge skipped frames, other shots and brief
        interruptions, such as a person passing the lens. They do not connect isolated frames, which
        may only look alike because of a repetitive texture.

        Args:
            breaks: Result of `find_breaks`.
            skipped: (T,) mask of low-contrast frames, as in a fade or flash.

        Returns:
            (T,) integer component labels.
        """
        labels = np.cumsum(breaks)
        # The second round also skips the brief components that the first one has left.
        for _ in range(2):
            for shot in np.unique(self._shots):
                frames = np.flatnonzero(~skipped & (self._shots == shot)).tolist()
                for first, second in pairwise(frames):
                    if second > first + 1 and self._is_bridged(first, second):
                        labels[labels == labels[second]] = labels[first]
            durations = np.bincount(labels, weights=self._durations)
            skipped = skipped | (durations[labels] < MIN_COMPONENT_FRAMES)
        self.release()
        return labels

    def _get_spacing(self, field: np.ndarray) -> int:
        """Return the pixel spacing of a stored flow or consistency map."""
        return 1 if field.shape[:2] == self.size else COARSE_SPACING_PX

    def _is_bridged(self, first: int, second: int) -> bool:
        """Return whether a reliable flow spans the frames from `first` to `second`."""
        return any(
            self._is_reliable(target - gap, target)
            for gap in self.gaps
            for target in range(second, min(first + gap, self.num_frames - 1) + 1)
        )

    def _is_reliable(self, source: int, target: int) -> bool:
        """Return whether a pair is stored and enough of its pixels are cycle consistent."""
        if not self.has_pair(source, target):
            return False
        code = self._consistency[self._index[source, target]]
        stride = RELIABILITY_STRIDE_PX // self._get_spacing(code)
        consistency = unpack_consistency(code[::stride, ::stride])
        reliable = consistency.valid & (consistency.error < RELIABLE_ERROR_PX)
        return bool(reliable.mean() > MIN_RELIABLE_FRACTION)

    def lookup_labels(self, frames: int | np.ndarray, xy: np.ndarray) -> np.ndarray:
        """Look up the user's uint8 masks at positions (..., 2); `UNKNOWN_LABEL` without masks.

        `frames` is one frame index, or an array of indices that broadcasts against the positions.
        """
        if self._masks is None:
            return np.full(xy.shape[:-1], UNKNOWN_LABEL, np.uint8)
        row, column = self.locate_pixels(xy)
        return np.asarray(self._masks[frames, row, column])

    def locate_pixels(self, xy: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the row and column indices of positions (..., 2), clamped to the frame."""
        return locate_pixels(xy, self.size)


def sample_flow(flow: np.ndarray, xy: np.ndarray, spacing: int = 1) -> np.ndarray:
    """Sample a flow bilinearly, reading only the needed pixels of a memory-mapped array.

    Args:
        flow: (h, w, 2) int16 result of `encode_flow`.
        xy: (N, 2) positions. The border is replicated beyond the outermost pixel centers.
        spacing: Distance in pixels between adjacent samples of `flow`.

    Returns:
        (N, 2) float32 displacements in pixels.
    """
    samples = np.empty(xy.shape, np.float32)
    points = as_input(xy, np.float32).reshape(-1, 2)
    _fill_samples(as_input(flow), spacing, points, samples.reshape(-1, 2))
    return samples * (1 / FLOW_SCALE)


@kernel
def _fill_samples(flow: np.ndarray, spacing: int, xy: np.ndarray, samples: np.ndarray) -> None:
    """Fill `samples` (N, 2) with the flow at positions (N, 2), in the flow's own unit."""
    values = flow.reshape(-1, 2)
    height, width, _ = flow.shape
    for n in range(len(xy)):
        x, y = np.float64(xy[n, 0]), np.float64(xy[n, 1])
        samples[n, 0], samples[n, 1] = sample_vector(values, 0, height, width, spacing, x, y)


@kernel
def _fill_links(
    flow: np.ndarray,
    unit: float,
    codes: np.ndarray,
    occluded_by_code: np.ndarray,
    pairs: np.ndarray,
    coefficients: np.ndarray,
    start: np.ndarray,
    xy: np.ndarray,
    error: np.ndarray,
    sigma: np.ndarray,
    stretch: np.ndarray,
    occluded: np.ndarray,
) -> None:
    """Fill the arrays of `FlowLinks`, given the model of sigma (K, 2).

    `pairs` (K, 5) has the offsets of both flows in the flat array, their height, width and spacing.
    """
    step = JACOBIAN_STEP_PX
    gradient_scale = unit / (2 * JACOBIAN_STEP_PX)
    for k in range(start.shape[0]):
        forward, backward, height, width, spacing = pairs[k]
        base_sigma = coefficients[k, 0]
        sigma_per_error = coefficients[k, 1]
        for n in range(start.shape[1]):
            x = np.float64(start[k, n, 0])
            y = np.float64(start[k, n, 1])
            u, v = sample_vector(flow, forward, height, width, spacing, x, y)
            end_x = x + unit * u
            end_y = y + unit * v
            xy[k, n, 0] = end_x
            xy[k, n, 1] = end_y

            back_u, back_v = sample_vector(flow, backward, height, width, spacing, end_x, end_y)
            error[k, n] = unit * np.sqrt((u + back_u) ** 2 + (v + back_v) ** 2)
            sigma[k, n] = base_sigma + sigma_per_error * error[k, n]

            # The Jacobian is the identity plus the central differences of the flow.
            squares = np.float64(0)
            for dx, dy in ((step, 0.0), (0.0, step)):
                after = sample_vector(flow, forward, height, width, spacing, x + dx, y + dy)
                before = sample_vector(flow, forward, height, width, spacing, x - dx, y - dy)
                squares += (dx / step + gradient_scale * (after[0] - before[0])) ** 2
                squares += (dy / step + gradient_scale * (after[1] - before[1])) ** 2
            stretch[k, n] = np.sqrt(squares / 2)

            row = min(max(int(y / spacing), 0), height - 1)
            column = min(max(int(x / spacing), 0), width - 1)
            occluded[k, n] = occluded_by_code[codes[forward + row * width + column]]
