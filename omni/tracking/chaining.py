"""Trajectories before any learning: Gaussian integration of flows along chains.

A point's state in a frame is a Gaussian: mean position, one standard deviation, and a level of
cycle consistency. Every stored flow into a frame gives a candidate, one link after a known state;
candidates that agree are fused with the exact weights for correlated estimates. A sweep forward
and one backward in time start at the query; a recovery sweep from each end of the video then finds
points again that reappear from behind an occluder.

Letters: K candidates, N points, T frames. Raster pixels of the processing resolution.

Source: "Probabilistic Integration for Robust and Accurate Point Tracking" (ProTracker), with the
published correlation rule, which can be worse than its best source, replaced by the exact one.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Self

import numpy as np

from omni.geometry.coords import inside, length
from omni.runtime.progress import no_progress
from omni.storage.store import UNKNOWN_LABEL
from omni.tracking.flow_graph import FlowGraph, Followed
from omni.tracking.imported import ImportedTracks

__all__ = ["Chains", "fuse", "integrate"]

LOST, UNVERIFIED, LOOSE, STRICT = 0, 1, 2, 3
"""Levels of cycle consistency of a chain. LOST: there is no chain. UNVERIFIED: an adjacent link is
not cycle consistent, so that the point may have moved to another surface. LOOSE and STRICT: the
forward-backward error of every link lies within the loose and within the strict tolerance."""

STRICT_ERROR = 0.4
LOOSE_ERROR, LOOSE_SHARE = 3.0, 0.03
"""Tolerances of cycle consistency: largest forward-backward error of a link in pixels. The loose
one also grows with the length of the flow, by LOOSE_SHARE. The strict one must not: it is what
detects points that slide onto the other surface at a motion border."""

CORRELATION = 0.75
"""Correlation of candidates' errors: they share frames, texture and the same smoothness prior."""

DRIFT = 0.5
"""Correlation of a link's error with the chain's so far: drift has a direction, so that the error
of many short links exceeds the sum of their variances."""

LARGEST_STRETCH = 1.5
"""Largest factor by which a link's Jacobian scales the error so far; a larger one means that the
stencil crosses a motion border."""

GATE = 2.5
"""Candidates further from the best than this many joint standard deviations are not fused."""

SWEEPS = (1, 1), (-1, -1), (1, -1), (-1, 1)
"""The side of the query and the direction in time of each sweep: away from it, then back."""


@dataclass
class Chains:
    """Gaussian states of N points in T frames, and the evidence behind them.

    Attributes:
        xy: (T, N, 2) mean, pixels; all others are (T, N).
        sigma: standard deviation, pixels; inf where lost.
        level: uint8 level of cycle consistency.
        error: forward-backward error of the best link, pixels.
        num_fused: uint8 number of candidates fused.
        occluded: share of the links from strict states whose double cycle detects an occlusion.
        stretch: largest stretch of the best links along the chain; high at motion borders.
    """

    xy: np.ndarray
    sigma: np.ndarray
    level: np.ndarray
    error: np.ndarray
    num_fused: np.ndarray
    occluded: np.ndarray
    stretch: np.ndarray

    def split(self, count: int) -> tuple[Self, Self]:
        """The states of the first `count` points, and those of the others."""
        parts = (slice(count), slice(count, None))
        first, others = (type(self)(*(v[:, part] for v in vars(self).values())) for part in parts)
        return first, others

    @classmethod
    def start(cls, num_frames: int, frames: np.ndarray, xy: np.ndarray) -> Self:
        """All states lost except those of the queries: `frames` (N,), positions `xy` (N, 2)."""
        shape = (num_frames, len(xy))
        chains = cls(
            xy=np.broadcast_to(xy, (*shape, 2)).astype(np.float32),
            sigma=np.full(shape, np.inf, np.float32),
            level=np.zeros(shape, np.uint8),
            error=np.full(shape, np.inf, np.float32),
            num_fused=np.zeros(shape, np.uint8),
            occluded=np.zeros(shape, np.float32),
            stretch=np.ones(shape, np.float32),
        )
        query = frames, np.arange(len(xy))
        chains.sigma[query], chains.level[query], chains.error[query] = 0, STRICT, 0
        return chains


def integrate(
    links: FlowGraph,
    frames: np.ndarray,
    xy: np.ndarray,
    imported: ImportedTracks | None = None,
    share_done: Callable[[float], None] = no_progress,
) -> Chains:
    """Chain flows from the queries through the whole video.

    Memory is the result's plus a few arrays of N points per gap.

    Args:
        links: the stored flows.
        frames: (N,) query frame of each point.
        xy: (N, 2) query positions, pixels of the processing resolution.
        imported: another tracker's tracks, if any.
        share_done: is told each further share of the work (see `omni.runtime.progress.fractional_progress`).

    Returns:
        States of the N points in all T frames.
    """
    chains = Chains.start(links.num_frames, frames, xy)
    labels, outside = links.lookup_labels(frames, xy), np.zeros(chains.level.shape, bool)
    sweep = _Integration(chains, links, imported, frames, labels, np.zeros(len(xy), bool), outside)
    moves = [(side, step, t) for side, step in SWEEPS for t in range(links.num_frames)[::step]]
    # Frames on whose side no query lies take no time, and must not count as work.
    moves = [(side, step, t) for side, step, t in moves if ((t - frames) * side > 0).any()]
    for side, step, target in moves:
        wanted = ((target - frames) * side > 0) & (chains.level[target] < STRICT)
        sweep.advance(target, step, np.flatnonzero(wanted))
        links.release()
        share_done(1 / len(moves))
    return chains


@dataclass
class _Integration:
    """The states under way and the sources of candidates.

    Attributes:
        chains: states, updated in place.
        links: the stored flows.
        imported: another tracker's tracks, None without.
        frames: (N,) query frames.
        labels: (N,) mask label of each query, which its track must keep.
        covered: (N,) bool, points that most flows into some frame found occluded there.
        outside: (T, N) bool, from where adjacent flow leads a strict chain out of the picture, on
            its way from the query, until the point is found again.
    """

    chains: Chains
    links: FlowGraph
    imported: ImportedTracks | None
    frames: np.ndarray
    labels: np.ndarray
    covered: np.ndarray
    outside: np.ndarray

    def advance(self, target: int, step: int, rows: np.ndarray) -> None:
        """Fuse all candidates for points `rows` in frame `target`; adopt where the level rises."""
        chains, links = self.chains, self.links
        chains.occluded[target, rows] = 0
        sources = [target - step * gap for gap in links.gaps]
        sources = [source for source in sources if links.has_pair(source, target)]
        if not len(rows) or not (sources or self.imported):
            return
        found = [self._after_flows(sources, target, rows)] if sources else []
        if self.imported is not None:
            frames = self.frames[rows]
            told = self.imported.follow(frames, chains.xy[frames, rows], target)
            xy, sigma, seen = (each[None] for each in told)
            level = np.where(np.isfinite(sigma), np.where(seen, STRICT, LOOSE), LOST)
            found.append((xy, sigma, level, sigma, np.ones_like(sigma)))
        xy, sigma, level, error, stretch = map(np.concatenate, zip(*found, strict=True))
        # No link leads out of the frame, or to another masked object.
        label, expected = links.lookup_labels(target, xy), self.labels[rows]
        level *= (label == expected) | (label == UNKNOWN_LABEL) | (expected == UNKNOWN_LABEL)
        level *= inside(xy, links.size)
        self.covered[rows] |= chains.occluded[target, rows] > 0.5
        chosen = elected(xy, sigma, level, self.covered[rows])
        best_level = np.where(chosen, level, LOST).max(0)
        mean, deviation, num_fused, best = fuse(xy, np.where(chosen, sigma, np.inf))
        better = best_level > chains.level[target, rows]
        updated, best_link = rows[better], (best[better], np.flatnonzero(better))
        chains.xy[target, updated] = mean[better]
        chains.sigma[target, updated] = deviation[better]
        chains.level[target, updated] = best_level[better]
        chains.error[target, updated] = error[best_link]
        chains.num_fused[target, updated] = num_fused[better]
        chains.stretch[target, updated] = stretch[best_link]

    def _after_flows(self, sources: list[int], target: int, rows: np.ndarray) -> tuple:
        """Position (K, n, 2), sigma, level, forward-backward error and stretch (K, n) of points
        `rows` after one more link from each of K frames; notes how many find them occluded.
        """
        chains, states = self.chains, np.ix_(np.array(sources), rows)
        start, highest = chains.xy[states], chains.level[states]
        link = self.links.into(sources, target, start)
        loose = np.maximum(LOOSE_ERROR, LOOSE_SHARE * length(link.xy - start))
        # A longer flow that is not cycle consistent may end anywhere.
        otherwise = np.where(np.abs(states[0] - target) == 1, UNVERIFIED, LOST)
        level = np.where(link.error < loose, LOOSE, otherwise)
        level[link.error < STRICT_ERROR] = STRICT
        level = np.minimum(level, highest).astype(np.uint8)
        level[self._false_returns(sources[0], target, rows, link, level > LOST)] = LOST
        before = chains.sigma[states] * np.clip(link.stretch, 1, LARGEST_STRETCH)
        sigma = np.sqrt(before**2 + link.sigma**2 + 2 * DRIFT * before * link.sigma)
        stretch, strict = np.maximum(link.stretch, chains.stretch[states]), highest == STRICT
        chains.occluded[target, rows] = (link.occluded & strict).sum(0) / strict.sum(0).clip(1)
        return link.xy, sigma, level, link.error, stretch

    def _false_returns(
        self, nearest: int, target: int, rows: np.ndarray, link: Followed, usable: np.ndarray
    ) -> np.ndarray:
        """Links (K, n) bool that wrongly bring back points which have left; notes where they have.

        The far flow of a thing that leaves has no right place to end. It often takes the motion of
        the background, both ways, and closes its cycle. So a point comes back by a strict link
        only, and not to a place that adjacent flows show to have been in the picture all the while.

        Args:
            nearest: frame from which the first of the links come.
            target: frame to which all lead.
            rows: (n,) points.
            link: of these, from K frames.
            usable: (K, n) bool, the links that are worth following back.
        """
        outside, size, step = self.outside, self.links.size, target - nearest
        outward = abs(step) == 1 and (target - self.frames[rows[0]]) * step > 0
        if outward:
            level = self.chains.level[nearest, rows]
            # What is loose may have moved onto a thing that passed over it, and left with that.
            leaves = (level == STRICT) & ~inside(link.xy[0], size)
            outside[target, rows] = leaves | (outside[nearest, rows] & (level == LOST))
        false = outside[target, rows] & (link.error >= STRICT_ERROR)
        k, n = np.nonzero(outward & outside[target, rows] & usable & ~false)
        xy, frame = link.xy[k, n], target
        while len(k):
            # Nearer to the border, the flow that led out may be the one that erred.
            within = inside(xy - LOOSE_ERROR, size) & inside(xy + LOOSE_ERROR, size)
            has_just_left = ~outside[frame - step, rows[n]]
            false[k, n] = within & has_just_left
            k, n, xy = (each[within & ~has_just_left] for each in (k, n, xy))
            xy, frame = self.links.advect(frame, frame - step, xy)[0], frame - step
        return false


def elected(
    xy: np.ndarray, sigma: np.ndarray, level: np.ndarray, covered: np.ndarray
) -> np.ndarray:
    """The candidates that are fused: the most consistent ones; where these are strict, only those
    of the largest group that agrees.

    What repeats, as the bars of a fence do, is found one period away over a long gap, and looks as
    consistent as can be. Flows over shorter gaps outvote it. Where nothing is strict they may have
    slipped themselves, and there is no vote.

    Args:
        xy: (K, N, 2) candidates.
        sigma: (K, N) standard deviations.
        level: (K, N) of cycle consistency.
        covered: (N,) bool, points that something has hidden: what is loose may lie on that, and
            does not vote.

    Returns:
        (K, N) bool.
    """
    highest = level.max(0)
    voting = level >= np.where(covered, STRICT, LOOSE)
    agree = length(xy[:, None] - xy) <= GATE * np.hypot(sigma[:, None], sigma)
    agree &= voting[:, None] & voting
    votes = agree.sum(1)
    leading = np.where(votes == votes.max(0), level, LOST)
    first = np.where(leading == leading.max(0), sigma, np.inf).argmin(0)
    group = agree[first, :, np.arange(xy.shape[1])].T | (highest < STRICT)
    # Never across levels: a loose estimate may already lie on the occluder.
    return group & (level > LOST) & (level == np.where(group, level, LOST).max(0))


def fuse(
    xy: np.ndarray, sigma: np.ndarray, correlation: float = CORRELATION
) -> tuple[np.ndarray, np.ndarray, np.ndarray, np.ndarray]:
    """Best linear unbiased fusion of equally correlated estimates that agree with the best one.

    With `C = D[(1-p) I + p 11^T] D`, `a = 1/s`, `S1 = sum a`, `S2 = sum a^2`,
    `b = p / (1 + (K-1) p)`: weights `a_k (a_k - b S1)`, variance `(1-p) / (S2 - b S1^2)`.
    Candidates whose exact weight would be negative are left out, which keeps the variance at most
    that of the best candidate.

    Args:
        xy: (K, N, 2) candidates.
        sigma: (K, N) standard deviations; inf for candidates that do not exist.
        correlation: p between any two candidates.

    Returns:
        (N, 2) mean, (N,) sigma, (N,) number of candidates fused, (N,) index of the best; where no
        candidate exists the first one's position with sigma inf.
    """
    points = np.arange(xy.shape[1])
    best = sigma.argmin(0)
    top, top_sigma = xy[best, points], sigma[best, points]
    distance = length(xy - top)
    finite = np.isfinite(sigma)
    safe = np.where(finite, np.maximum(sigma, 1e-3), 1.0)
    used = finite & (distance <= GATE * np.hypot(safe, np.where(finite, top_sigma, 0)))
    for _ in range(len(xy)):
        a = used / safe
        count = np.maximum(used.sum(0), 1)
        b = correlation / (1 + (count - 1) * correlation)
        weight = a * (a - b * a.sum(0))
        negative = used & (weight < 0)
        if not negative.any():
            break
        used &= ~negative
    total = weight.sum(0)
    variance = (1 - correlation) / np.maximum((a**2).sum(0) - b * a.sum(0) ** 2, 1e-12)
    exists = finite.any(0) & (total > 0)
    mean = (weight[..., None] * xy).sum(0) / np.where(exists, total, 1)[:, None]
    deviation = np.minimum(np.sqrt(variance), top_sigma)
    return (
        np.where(exists[:, None], mean, top).astype(np.float32),
        np.where(exists, deviation, top_sigma).astype(np.float32),
        used.sum(0).astype(np.uint8),
        best,
    )
