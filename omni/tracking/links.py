"""Stored flows as links between frames: follow points from one frame to another.

Raster pixels of the processing resolution. The forward-backward error of a link is computed at the
point itself, which is more exact than a look-up in a stored error map. Letters: n points.
"""

from itertools import pairwise

import numpy as np

from omni.maths import SPACING, as_complex, decode_flow, length, unpack_evidence
from omni.store import UNKNOWN, Store

__all__ = ["Links", "sample_flow"]

STENCIL = 1.5
"""Half width in pixels over which a flow's Jacobian is measured: wider than its rounding."""

RELIABLE, LEAST_SHARE, SAMPLED = 1.5, 1 / 6, 4
"""Forward-backward error in pixels, and the share of pixels below it, from which two frames are
connected by their flow; every SAMPLED-th row and column is looked at."""

SETTLED = 4
"""Frames from which a group of connected ones is long."""

SPREAD = 8.0
"""Sum of squared forward-backward errors by which the certainty of composed flows falls, pixels."""

_STENCIL = np.float32(STENCIL) * np.array([(1, 0), (0, 1), (-1, 0), (0, -1)], np.float32)


class Links:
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
        self.size, self.num_frames, self._evidence = store.size, len(self._shots), store.evidence
        within = np.flatnonzero(((pairs >= 0) & (pairs < self.num_frames)).all(1)).tolist()
        self._index = {tuple(pairs[k].tolist()): k for k in within}
        self.gaps = sorted({abs(target - source) for source, target in self._index})
        self._masks = None if store.masks is None else store.masks[frames]
        self._sigma = {int(gap): line for gap, line in store.meta("evidence")["sigma"].items()}

    def stored(self, source: int, target: int) -> bool:
        """Whether the store has the flow and its reverse, for the forward-backward error."""
        return (source, target) in self._index and (target, source) in self._index

    def fields(self, source: int, target: int) -> tuple[np.ndarray, np.ndarray]:
        """Forward and backward flow of a stored pair, each as `sample_flow` takes it."""
        forward, backward = self._index[source, target], self._index[target, source]
        return self._flow[forward], self._flow[backward]

    def follow(self, source: int, target: int, xy: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Positions in frame `target` of points `(n, 2)` of frame `source`.

        Returns:
            positions `(n, 2)` and forward-backward errors `(n,)` in pixels.
        """
        forward, backward = self.fields(source, target)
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
            stored = [frame for frame in ahead if self.stored(source, frame)]
            if not stored:
                return xy, np.zeros(len(xy), np.float32)
            xy, error = self.follow(source, stored[-1], xy)
            squared, source = squared + error**2, stored[-1]
        return xy, np.exp(-squared / SPREAD)

    def stretch(self, source: int, target: int, xy: np.ndarray) -> np.ndarray:
        """Rms factor `(n,)` by which the flow's Jacobian J scales an error at points `(n, 2)`.

        `|J| / sqrt(2)` (Frobenius) keeps the trace of `J S J^T` for an isotropic covariance S: the
        scalar approximation of its propagation. 1 for rotations, high at motion borders.
        """
        forward, _ = self.fields(source, target)
        ends = np.concatenate([xy + offset for offset in _STENCIL])
        motion = sample_flow(forward, ends, self._spacing(forward))
        ahead, behind = motion.reshape(2, 2, -1, 2)
        jacobian = (ahead - behind) / np.float32(2 * STENCIL) + np.eye(2, dtype=np.float32)[:, None]
        return length(length(jacobian).T) / np.float32(np.sqrt(2))

    def occluded(self, source: int, target: int, xy: np.ndarray) -> np.ndarray:
        """`(n,)` bool: the double cycle detects that points are occluded in frame `target`."""
        row, column = self.pixels(xy)
        code = self._evidence[self._index[source, target]]
        spacing = self._spacing(code)
        return unpack_evidence(code[row // spacing, column // spacing]).occluded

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
        return 1 if field.shape[:2] == self.size else SPACING

    def _leads_over(self, first: int, second: int) -> bool:
        """Whether a flow leads from `first` or before to `second` or after."""
        return any(
            self._is_followed(target - gap, target)
            for gap in self.gaps
            for target in range(second, min(first + gap, self.num_frames - 1) + 1)
        )

    def _is_followed(self, source: int, target: int) -> bool:
        if not self.stored(source, target):
            return False
        code = self._evidence[self._index[source, target]]
        stride = SAMPLED // self._spacing(code)
        checked = unpack_evidence(code[::stride, ::stride])
        return bool((checked.valid & (checked.error < RELIABLE)).mean() > LEAST_SHARE)

    def sigma(self, gap: int, error: np.ndarray) -> np.ndarray:
        """Standard deviation in pixels of a link, by its gap and its forward-backward error."""
        floor, slope = self._sigma[gap]
        return floor + slope * error

    def labels(self, frames: int | np.ndarray, xy: np.ndarray) -> np.ndarray:
        """Mask labels `(...)` uint8 at points `(..., 2)` of one frame, or each of its own;
        UNKNOWN everywhere without masks.
        """
        if self._masks is None:
            return np.full(xy.shape[:-1], UNKNOWN, np.uint8)
        return np.asarray(self._masks[(frames, *self.pixels(xy))])

    def pixels(self, xy: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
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
    height, width = flow.shape[:2]
    place = (np.ascontiguousarray(xy.T, np.float32) - np.float32(0.5)) / np.float32(spacing)
    x, y = place[0].clip(0, width - 1), place[1].clip(0, height - 1)
    column = np.minimum(x.astype(np.int32), max(width - 2, 0))
    row = np.minimum(y.astype(np.int32), max(height - 2, 0))
    right, down = (x - column).astype(np.float32), (y - row).astype(np.float32)
    index = row.astype(np.int64) * width + column
    # One pixel is one machine word: gathering words is several times faster than gathering rows.
    packed = np.ascontiguousarray(flow).view(np.int32 if flow.dtype == np.int16 else np.int64)
    across, along = min(width - 1, 1), min(height - 1, 1) * width

    def gather(offset: int) -> np.ndarray:
        """As complex numbers, of which both axes are weighted in one pass."""
        pixels = packed.take(index + offset, mode="clip").view(flow.dtype)
        return as_complex(pixels.reshape(-1, 2))

    upper, lower = (gather(at) * (1 - right) + gather(at + across) * right for at in (0, along))
    found = (upper * (1 - down) + lower * down).view(np.float32).reshape(-1, 2)
    # Decoding is a division by a power of two: it may as well come last.
    return decode_flow(found) if flow.dtype == np.int16 else found
