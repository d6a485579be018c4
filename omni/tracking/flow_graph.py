"""Stored flows as links between frames: follow points from one frame to another.

Raster pixels of the processing resolution. The forward-backward error of a link is computed at the
point itself, which is more exact than a look-up in a stored error map. Letters: n points.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from omni.geometry.coords import as_complex, length
from omni.storage.codec import (
    COARSE_SPACING_PX,
    CONSISTENCY_BY_CODE,
    decode_flow,
    unpack_consistency,
)
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["FlowGraph", "sample_flow"]

STENCIL = 1.5
"""Half width in pixels over which a flow's Jacobian is measured: wider than its rounding."""

RELIABLE, LEAST_SHARE, SAMPLED = 1.5, 1 / 6, 4
"""Forward-backward error in pixels, and the share of pixels below it, from which two frames are
connected by their flow; every SAMPLED-th row and column is looked at."""

SETTLED = 4
"""Frames from which a group of connected ones is long."""

SPREAD = 8.0
"""Sum of squared forward-backward errors by which the certainty of composed flows falls, pixels."""

_STENCIL = STENCIL * np.array([(0, 0), (1, 0), (0, 1), (-1, 0), (0, -1)], np.float32)[:, None, None]
_IDENTITY = np.eye(2, dtype=np.float32)[:, None, None]


class Followed(NamedTuple):
    """Points after one link each.

    Attributes:
        xy: (K, n, 2) where they arrive, pixels; all others are (K, n).
        error: forward-backward error, pixels.
        sigma: standard deviation of the link, pixels, by its gap and that error.
        stretch: rms factor by which the flow's Jacobian J scales an error. `|J| / sqrt(2)`
            (Frobenius) keeps the trace of `J S J^T` for an isotropic covariance S: the scalar
            approximation of its propagation. 1 for rotations, high at motion borders.
        occluded: bool, the double cycle detects that they are occluded there.
    """

    xy: np.ndarray
    error: np.ndarray
    sigma: np.ndarray
    stretch: np.ndarray
    occluded: np.ndarray


class FlowGraph:
    """The flows of a store by frame pair.

    Args:
        store: finished preprocessing.
        frames: consecutive ones, which are counted from 0 as if there were no others.

    Attributes:
        size: (h, w) processing size.
        num_frames: T.
        gaps: stored distances between frames, ascending.
        release: frees the memory of what was read (see `Store.release`).
    """

    def __init__(self, store: Store, frames: slice = slice(None)):
        self._flow, self.release = store.flow, store.release
        self._shots, pairs = store.shots[frames], store.pairs - (frames.start or 0)
        self.size, self.num_frames, self._evidence = store.size, len(self._shots), store.consistency
        within = np.flatnonzero(((pairs >= 0) & (pairs < self.num_frames)).all(1)).tolist()
        self._index = {tuple(pairs[k].tolist()): k for k in within}
        self.gaps = sorted({abs(target - source) for source, target in self._index})
        self._masks = None if store.masks is None else store.masks[frames]
        self._sigma = {int(gap): line for gap, line in store.meta("evidence")["sigma"].items()}

    def has_pair(self, source: int, target: int) -> bool:
        """Whether the store has the flow and its reverse, for the forward-backward error."""
        return (source, target) in self._index and (target, source) in self._index

    def load_pair(self, source: int, target: int) -> tuple[np.ndarray, np.ndarray]:
        """Forward and backward flow of a stored pair, each as `sample_flow` takes it."""
        forward, backward = self._index[source, target], self._index[target, source]
        return self._flow[forward], self._flow[backward]

    def advect(self, source: int, target: int, xy: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Positions in frame `target` of points `(n, 2)` of frame `source`.

        Returns:
            positions `(n, 2)` and forward-backward errors `(n,)` in pixels.
        """
        forward, backward = self.load_pair(source, target)
        motion = sample_flow(forward, xy, self._spacing(forward))
        arrived = xy + motion
        returned = motion + sample_flow(backward, arrived, self._spacing(backward))
        return arrived, length(returned)

    def compose(
        self, source: int, target: int, xy: np.ndarray, longest: int | None = None
    ) -> tuple[np.ndarray, np.ndarray]:
        """As `follow` between any two frames, by flows one after the other, the longest first.

        Args:
            source: frame of the points.
            target: the other one.
            xy: (n, 2) raster pixels.
            longest: gap in frames that a flow may have; None: any.

        Returns:
            positions `(n, 2)` in frame `target` and their certainty `(n,)` from 0 to 1; 0 where a
            cut lies between.
        """
        xy, squared = xy.astype(np.float32), np.zeros(len(xy), np.float32)
        step = 1 if target > source else -1
        while source != target:
            most = min(longest or self.num_frames, abs(target - source))
            ahead = [source + step * gap for gap in self.gaps if gap <= most]
            stored = [frame for frame in ahead if self.has_pair(source, frame)]
            if not stored:
                return xy, np.zeros(len(xy), np.float32)
            xy, error = self.advect(source, stored[-1], xy)
            squared, source = squared + error**2, stored[-1]
        return xy, np.exp(-squared / SPREAD)

    def into(self, sources: Sequence[int], target: int, xy: np.ndarray) -> Followed:
        """Follow points `(K, n, 2)` of K frames, whose flows to `target` are stored, all at once.

        A sweep over a long video has few points in each of many frames: its time depends on the
        number of operations more than on their size.
        """
        forth = np.array([[self._index[source, target]] for source in sources])
        back = np.array([[self._index[target, source]] for source in sources])
        motion, *around = self._sampled(forth, xy + _STENCIL)
        arrived = xy + motion
        error = length(motion + self._sampled(back, arrived))
        right, down, left, up = around
        slopes = np.stack([right - left, down - up]) / np.float32(2 * STENCIL) + _IDENTITY
        stretch = length(np.moveaxis(length(slopes), 0, -1)) / np.float32(np.sqrt(2))
        start, (_, width), spacing = self._evidence.locate(forth)
        row, column = self.locate_pixels(xy)
        code = self._evidence.values[start + row // spacing * width + column // spacing]
        lines = np.array([self._sigma[abs(target - source)] for source in sources], np.float32)
        sigma = lines[:, :1] + lines[:, 1:] * error
        return Followed(arrived, error, sigma, stretch, CONSISTENCY_BY_CODE.occluded[code])

    def _sampled(self, pairs: np.ndarray, xy: np.ndarray) -> np.ndarray:
        """The flows number `pairs` (K, 1) at points `(..., K, n, 2)`."""
        return _bilinear(self._flow.values, xy, *self._flow.locate(pairs))

    def connected(self, skipped: np.ndarray) -> np.ndarray:
        """Groups `(T,)` of frames between which points can be followed, as numbers.

        Flow that does not lead forth and back for a sixth of the pixels was guessed for the others:
        motion is too fast, or a texture repeats. A normal video is one group. Longer flow leads
        over frames that show little, as in a fade or a flash, over another shot, and over a few
        frames between long groups, as when somebody passes close to the camera; but not from each
        frame to the next but one, which may look the same where a texture repeats.

        Args:
            skipped: (T,) bool, frames that show little.
        """
        groups = np.cumsum([not self._is_followed(t - 1, t) for t in range(self.num_frames)])
        for _ in range(2):
            for shot in np.unique(self._shots):
                shown = np.flatnonzero(~skipped & (self._shots == shot)).tolist()
                for first, second in pairwise(shown):
                    if second > first + 1 and self._leads_over(first, second):
                        groups[groups == groups[second]] = groups[first]
            skipped = skipped | (np.bincount(groups)[groups] < SETTLED)
        self.release()
        return groups

    def _spacing(self, field: np.ndarray) -> int:
        """Pixels between the rows and columns of the map of a pair."""
        return 1 if field.shape[:2] == self.size else COARSE_SPACING_PX

    def _leads_over(self, first: int, second: int) -> bool:
        """Whether a flow leads from `first` or before to `second` or after."""
        return any(
            self._is_followed(target - gap, target)
            for gap in self.gaps
            for target in range(second, min(first + gap, self.num_frames - 1) + 1)
        )

    def _is_followed(self, source: int, target: int) -> bool:
        if not self.has_pair(source, target):
            return False
        code = self._evidence[self._index[source, target]]
        stride = SAMPLED // self._spacing(code)
        checked = unpack_consistency(code[::stride, ::stride])
        return bool((checked.valid & (checked.error < RELIABLE)).mean() > LEAST_SHARE)

    def lookup_labels(self, frames: int | np.ndarray, xy: np.ndarray) -> np.ndarray:
        """Mask labels `(...)` uint8 at points `(..., 2)` of one frame, or each of its own;
        UNKNOWN everywhere without masks.
        """
        if self._masks is None:
            return np.full(xy.shape[:-1], UNKNOWN_LABEL, np.uint8)
        return np.asarray(self._masks[(frames, *self.locate_pixels(xy))])

    def locate_pixels(self, xy: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Rows and columns `(...)` of the pixels where points `(..., 2)` lie, or of the nearest."""
        height, width = self.size
        column, row = np.moveaxis(np.clip(xy, 0, (width - 1, height - 1)).astype(np.int64), -1, 0)
        return row, column


def sample_flow(flow: np.ndarray, xy: np.ndarray, spacing: int = 1) -> np.ndarray:
    """Bilinear flow at points, reading the 4 neighbours alone, so that memory maps stay on disk.

    Args:
        flow: (h, w, 2) int16 (see `decode_flow`) or float32 pixels.
        xy: (N, 2) raster pixels; beyond the outermost pixel centres the border value holds.
        spacing: pixels between the rows and columns of the flow.

    Returns:
        (N, 2) float32 pixels.
    """
    values = np.ascontiguousarray(flow).reshape(-1, 2)
    return _bilinear(values, xy, np.array(0), np.array(flow.shape[:2]), np.array(spacing))


def _bilinear(
    values: np.ndarray, xy: np.ndarray, start: np.ndarray, shape: np.ndarray, spacing: np.ndarray
) -> np.ndarray:
    """As `sample_flow`, of flows among `values` (P, 2) that lie where `PairMaps.located` says."""
    width, (last_row, last_column) = shape[1], (shape - 1).astype(np.float32)
    x, y = ((xy[..., axis] - 0.5).astype(np.float32) / np.float32(spacing) for axis in (0, 1))
    x, y = np.minimum(np.maximum(x, 0), last_column), np.minimum(np.maximum(y, 0), last_row)
    # In the last column and row what follows them has no weight, whatever it is.
    column, row = np.floor(x), np.floor(y)
    right, down = x - column, y - row
    index = start + row.astype(np.int64) * width + column.astype(np.int64)
    # One pixel is one machine word: gathering words is several times faster than gathering rows.
    packed = values.view(np.int32 if values.dtype == np.int16 else np.int64)[:, 0]

    def gather(at: np.ndarray) -> np.ndarray:
        """As complex numbers, of which both axes are weighted in one pass."""
        return as_complex(packed.take(at, mode="clip")[..., None].view(values.dtype))

    upper, lower = (
        gather(at) * (1 - right) + gather(at + 1) * right for at in (index, index + width)
    )
    found = (upper * (1 - down) + lower * down)[..., None].view(np.float32)
    # Decoding is a division by a power of two: it may as well come last.
    return decode_flow(found) if values.dtype == np.int16 else found
