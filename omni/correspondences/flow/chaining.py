"""Chain optical flow over several frame gaps into tracks with Gaussian uncertainty.

A point's state in a frame is a mean position, an isotropic standard deviation and a level of cycle
consistency. Each stored flow into that frame extends a known state by one link and yields a
proposal. Proposals that agree are merged as correlated estimates. Two sweeps run outward from the
query; two more run back from the ends of the video to recover points after an occlusion.
`sweep_chains` also runs the baselines, which have a simpler rule for choosing among proposals.

Shapes: K proposals, N points, T frames. Positions are in processing pixels.

Source: "ProTracker: Probabilistic Integration for Robust and Accurate Point Tracking". Its merging
rule can be worse than the best input, so generalized least squares is used instead.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Self

import numpy as np

from omni.correspondences.flow.graph import FlowGraph, FlowLinks
from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import inside, length
from omni.geometry.gaps import NO_FRAME, bridge_gaps, find_known_neighbors
from omni.runtime.progress import no_progress
from omni.storage.store import UNKNOWN_LABEL

__all__ = [
    "LOOSE",
    "LOST",
    "OUTWARD_SWEEPS",
    "STRICT",
    "UNVERIFIED",
    "Chains",
    "chain_flows",
    "complete_chains",
    "sweep_chains",
]

LOST = 0
"""Consistency level: no chain reaches this frame."""

UNVERIFIED = 1
"""Consistency level: a link between adjacent frames failed the cycle test, so the point may have
moved to another surface."""

LOOSE = 2
"""Consistency level: every link is within the loose tolerance."""

STRICT = 3
"""Consistency level: every link is within the strict tolerance."""

STRICT_TOLERANCE_PX = 0.4
"""Maximum forward-backward error of a strict link. It must not grow with the flow magnitude,
because it detects points that slide across a motion boundary."""

LOOSE_TOLERANCE_PX = 3.0
"""Maximum forward-backward error of a loose link with small motion."""

LOOSE_TOLERANCE_FRACTION = 0.03
"""Maximum forward-backward error of a loose link with large motion, relative to that motion."""

PROPOSAL_CORRELATION = 0.75
"""Correlation of proposals' errors: they share frames, texture and the same smoothness prior."""

DRIFT_CORRELATION = 0.5
"""Correlation between a link's error and the accumulated error. Drift is directional, so the
variance of a chain exceeds the sum of its links' variances."""

MAX_STRETCH = 1.5
"""Maximum factor by which a link's Jacobian amplifies the accumulated error. Larger values only
arise where the finite differences cross a motion boundary."""

GATE_SIGMAS = 2.5
"""Proposals further from the best than this many joint standard deviations are not merged."""

OUTWARD_SWEEPS = (1, 1), (-1, -1)
"""(side of the query, direction in time) of the sweeps that lead away from the query."""

RETURN_SWEEPS = (1, -1), (-1, 1)
"""The sweeps that lead from the ends of the video back to the query."""


@dataclass
class Chains:
    """Gaussian states of N points in T frames, with statistics of the links that produced them.

    Attributes:
        xy: (T, N, 2) mean positions.
        sigma: (T, N) standard deviations in pixels; inf where the point is lost.
        level: (T, N) uint8 consistency levels, from `LOST` to `STRICT`.
        error: (T, N) forward-backward error of the best link, in pixels.
        num_merged: (T, N) uint8 number of merged proposals.
        occluded: (T, N) fraction of the links from strict states that detect an occlusion.
        stretch: (T, N) largest `FlowLinks.stretch` along the chain; high at motion boundaries.
    """

    xy: np.ndarray
    sigma: np.ndarray
    level: np.ndarray
    error: np.ndarray
    num_merged: np.ndarray
    occluded: np.ndarray
    stretch: np.ndarray

    def split(self, count: int) -> tuple[Self, Self]:
        """Split into the chains of the first `count` points and those of the remaining points."""
        parts = (slice(count), slice(count, None))
        first, others = (type(self)(*(v[:, part] for v in vars(self).values())) for part in parts)
        return first, others

    @classmethod
    def start(cls, num_frames: int, frames: np.ndarray, xy: np.ndarray) -> Self:
        """Create chains that are lost everywhere except at `xy` (N, 2) in `frames` (N,)."""
        shape = (num_frames, len(xy))
        chains = cls(
            xy=np.broadcast_to(xy, (*shape, 2)).astype(np.float32),
            sigma=np.full(shape, np.inf, np.float32),
            level=np.zeros(shape, np.uint8),
            error=np.full(shape, np.inf, np.float32),
            num_merged=np.zeros(shape, np.uint8),
            occluded=np.zeros(shape, np.float32),
            stretch=np.ones(shape, np.float32),
        )
        query = frames, np.arange(len(xy))
        chains.sigma[query], chains.level[query], chains.error[query] = 0, STRICT, 0
        return chains


def chain_flows(
    flow_graph: FlowGraph,
    frames: np.ndarray,
    xy: np.ndarray,
    report_fraction: Callable[[float], None] = no_progress,
) -> Chains:
    """Chain flows from the queries through the whole video.

    Args:
        flow_graph: The stored flows.
        frames: (N,) query frames.
        xy: (N, 2) query positions in processing pixels.
        report_fraction: Called with the fraction of the work finished since the previous call.

    Returns:
        The states of all points in all frames.
    """
    chains = Chains.start(flow_graph.num_frames, frames, xy)
    labels, outside = flow_graph.lookup_labels(frames, xy), np.zeros(chains.level.shape, bool)
    builder = _ChainBuilder(chains, flow_graph, frames, labels, np.zeros(len(xy), bool), outside)
    sweeps = OUTWARD_SWEEPS + RETURN_SWEEPS
    sweep_chains(chains, flow_graph, frames, builder.advance, sweeps, report_fraction)
    return chains


def sweep_chains(
    chains: Chains,
    flow_graph: FlowGraph,
    frames: np.ndarray,
    advance: Callable[[int, int, np.ndarray], None],
    sweeps: Sequence[tuple[int, int]],
    report_fraction: Callable[[float], None] = no_progress,
) -> None:
    """Extend chains frame by frame.

    Args:
        chains: States of the points, which `advance` updates.
        flow_graph: The stored flows.
        frames: (N,) query frames.
        advance: Called with a frame, the direction of the sweep, and the indices of the points
            that are not yet strict in that frame.
        sweeps: Side of the query and direction in time of each sweep, both 1 or -1.
        report_fraction: Called with the fraction of the work finished since the previous call.
    """
    schedule = [
        (side, step, t) for side, step in sweeps for t in range(flow_graph.num_frames)[::step]
    ]
    # Drop the steps that concern no query, so that they do not count as progress.
    schedule = [(side, step, t) for side, step, t in schedule if ((t - frames) * side > 0).any()]
    for side, step, target in schedule:
        pending = ((target - frames) * side > 0) & (chains.level[target] < STRICT)
        advance(target, step, np.flatnonzero(pending))
        flow_graph.release()
        report_fraction(1 / len(schedule))


def complete_chains(chains: Chains, camera: GlobalAffineMotion) -> np.ndarray:
    """Fill the gaps of flow chains, in stabilized coordinates so that camera shake is preserved.

    Args:
        chains: Flow chains of N points.
        camera: Global motion of the video.

    Returns:
        (N, T, 2) positions in every frame.
    """
    level = chains.level.T
    measured = camera.stabilize(chains.xy.transpose(1, 0, 2))
    xy = bridge_gaps(measured, (level > UNVERIFIED) | _find_unverified_ends(level))
    return camera.restore(xy, np.arange(xy.shape[1]))


def _find_unverified_ends(level: np.ndarray) -> np.ndarray:
    """Return an (N, T) mask of unverified states before the first or after the last verified one.

    Between verified states, interpolation is better: an unverified chain moves with the occluder.
    """
    before, after = find_known_neighbors(level > UNVERIFIED)
    return (level == UNVERIFIED) & ((before < 0) | (after == NO_FRAME))


@dataclass
class _ChainBuilder:
    """Working state of `chain_flows`.

    Attributes:
        chains: States of the points, updated in place.
        flow_graph: The stored flows.
        frames: (N,) query frames.
        labels: (N,) mask label of each query, which its track must keep.
        was_occluded: (N,) mask of the points that most links found occluded in some frame.
        outside: (T, N) mask of the frames between a strict chain's exit from the image and its
            recovery.
    """

    chains: Chains
    flow_graph: FlowGraph
    frames: np.ndarray
    labels: np.ndarray
    was_occluded: np.ndarray
    outside: np.ndarray

    def advance(self, target: int, step: int, rows: np.ndarray) -> None:
        """Merge the proposals of points `rows` in frame `target`, sweeping in direction `step`.

        A state is replaced only if its consistency level improves.
        """
        chains, flow_graph = self.chains, self.flow_graph
        chains.occluded[target, rows] = 0
        sources = [target - step * gap for gap in flow_graph.gaps]
        sources = [source for source in sources if flow_graph.has_pair(source, target)]
        if not len(rows) or not sources:
            return
        xy, sigma, level, error, stretch = self._extend_chains(sources, target, rows)
        # Discard links that end on another masked object or outside the frame.
        label, expected = flow_graph.lookup_labels(target, xy), self.labels[rows]
        level *= (label == expected) | (label == UNKNOWN_LABEL) | (expected == UNKNOWN_LABEL)
        level *= inside(xy, flow_graph.size)
        self.was_occluded[rows] |= chains.occluded[target, rows] > 0.5
        inliers = vote_inliers(xy, sigma, level, self.was_occluded[rows])
        best_level = np.where(inliers, level, LOST).max(0)
        mean, deviation, num_merged, best = merge_proposals(xy, np.where(inliers, sigma, np.inf))
        better = best_level > chains.level[target, rows]
        updated, best_link = rows[better], (best[better], np.flatnonzero(better))
        chains.xy[target, updated] = mean[better]
        chains.sigma[target, updated] = deviation[better]
        chains.level[target, updated] = best_level[better]
        chains.error[target, updated] = error[best_link]
        chains.num_merged[target, updated] = num_merged[better]
        chains.stretch[target, updated] = stretch[best_link]

    def _extend_chains(self, sources: list[int], target: int, rows: np.ndarray) -> tuple:
        """Extend the chains of points `rows` from each of K source frames to frame `target`.

        Also records the fraction of links that detect an occlusion in `chains.occluded`.

        Returns:
            (K, N, 2) positions, and the (K, N) sigma, level, forward-backward error and stretch.
        """
        chains, states = self.chains, np.ix_(np.array(sources), rows)
        start, source_level = chains.xy[states], chains.level[states]
        link = self.flow_graph.advect_from_many(sources, target, start)
        tolerance = np.maximum(
            LOOSE_TOLERANCE_PX, LOOSE_TOLERANCE_FRACTION * length(link.xy - start)
        )
        # Inconsistent flow over a longer gap can end anywhere, so only adjacent flow is kept.
        fallback_level = np.where(np.abs(states[0] - target) == 1, UNVERIFIED, LOST)
        level = np.where(link.error < tolerance, LOOSE, fallback_level)
        level[link.error < STRICT_TOLERANCE_PX] = STRICT
        level = np.minimum(level, source_level).astype(np.uint8)
        level[self._find_false_reentries(sources[0], target, rows, link, level > LOST)] = LOST
        prior_sigma = chains.sigma[states] * np.clip(link.stretch, 1, MAX_STRETCH)
        sigma = np.sqrt(
            prior_sigma**2 + link.sigma**2 + 2 * DRIFT_CORRELATION * prior_sigma * link.sigma
        )
        stretch, strict = np.maximum(link.stretch, chains.stretch[states]), source_level == STRICT
        chains.occluded[target, rows] = (link.occluded & strict).sum(0) / strict.sum(0).clip(1)
        return link.xy, sigma, level, link.error, stretch

    def _find_false_reentries(
        self, nearest: int, target: int, rows: np.ndarray, link: FlowLinks, usable: np.ndarray
    ) -> np.ndarray:
        """Find links that wrongly bring back points that have left the image; update `outside`.

        Long-range flow of a departing object has no valid target. It often takes on the
        background's motion in both directions and passes the cycle test. A point may therefore
        re-enter only by a strict link, and not at a position that adjacent flow shows to have been
        inside the image all along.

        Args:
            nearest: Source frame of the first link.
            target: Target frame of all links.
            rows: (N,) indices of the points.
            link: Links of these points from K source frames.
            usable: (K, N) mask of the links that have not been discarded yet.

        Returns:
            (K, N) mask of the links to discard.
        """
        outside, size, step = self.outside, self.flow_graph.size, target - nearest
        outward = abs(step) == 1 and (target - self.frames[rows[0]]) * step > 0
        if outward:
            level = self.chains.level[nearest, rows]
            # A loose chain may have been dragged out of the image by a passing occluder.
            leaves = (level == STRICT) & ~inside(link.xy[0], size)
            outside[target, rows] = leaves | (outside[nearest, rows] & (level == LOST))
        spurious = outside[target, rows] & (link.error >= STRICT_TOLERANCE_PX)
        k, n = np.nonzero(outward & outside[target, rows] & usable & ~spurious)
        xy, frame = link.xy[k, n], target
        while len(k):
            # Near the border, the error may instead be in the flow that left the image.
            within = inside(xy - LOOSE_TOLERANCE_PX, size) & inside(xy + LOOSE_TOLERANCE_PX, size)
            has_just_left = ~outside[frame - step, rows[n]]
            spurious[k, n] = within & has_just_left
            k, n, xy = (array[within & ~has_just_left] for array in (k, n, xy))
            xy, frame = self.flow_graph.advect(frame, frame - step, xy)[0], frame - step
        return spurious


def vote_inliers(
    xy: np.ndarray, sigma: np.ndarray, level: np.ndarray, was_occluded: np.ndarray
) -> np.ndarray:
    """Choose which proposals to merge.

    On repetitive texture such as a fence, long-range flow can be off by one period and still be
    cycle consistent. If any proposal is strict, the largest group of agreeing proposals therefore
    wins. Otherwise the short-range flows may have slipped too, and there is no vote. Of the
    remaining proposals, only those with the highest consistency level are kept.

    Args:
        xy: (K, N, 2) proposal positions.
        sigma: (K, N) standard deviations.
        level: (K, N) consistency levels.
        was_occluded: (N,) mask of the points that have been occluded. Their loose proposals may
            lie on the occluder and do not vote.

    Returns:
        (K, N) mask of the proposals to merge.
    """
    highest = level.max(0)
    voting = level >= np.where(was_occluded, STRICT, LOOSE)
    agree = length(xy[:, None] - xy) <= GATE_SIGMAS * np.hypot(sigma[:, None], sigma)
    agree &= voting[:, None] & voting
    votes = agree.sum(1)
    leading = np.where(votes == votes.max(0), level, LOST)
    winner = np.where(leading == leading.max(0), sigma, np.inf).argmin(0)
    group = agree[winner, :, np.arange(xy.shape[1])].T | (highest < STRICT)
    # Never mix levels: a loose estimate may already lie on the occluder.
    return group & (level > LOST) & (level == np.where(group, level, LOST).max(0))


def merge_proposals(
    xy: np.ndarray, sigma: np.ndarray, correlation: float = PROPOSAL_CORRELATION
) -> tuple[np.ndarray, np.ndarray, np.ndarray, np.ndarray]:
    """Compute the best linear unbiased estimate from equally correlated proposals.

    With correlation p, `a = 1 / sigma` and `b = p / (1 + (K - 1) p)`, the weights are `a_k (a_k - b
    sum(a))` and the variance is `(1 - p) / (sum(a^2) - b sum(a)^2)`. Proposals that are far from
    the best one or would get a negative weight are excluded. The variance never exceeds that of the
    best proposal.

    Args:
        xy: (K, N, 2) proposal positions.
        sigma: (K, N) standard deviations; inf marks a missing proposal.
        correlation: Correlation between the errors of any two proposals.

    Returns:
        The (N, 2) mean, (N,) sigma, (N,) number of merged proposals and (N,) index of the best
        proposal. A point without proposals gets the first position and an infinite sigma.
    """
    points = np.arange(xy.shape[1])
    best = sigma.argmin(0)
    best_xy, best_sigma = xy[best, points], sigma[best, points]
    distance = length(xy - best_xy)
    finite = np.isfinite(sigma)
    safe_sigma = np.where(finite, np.maximum(sigma, 1e-3), 1.0)
    used = finite & (
        distance <= GATE_SIGMAS * np.hypot(safe_sigma, np.where(finite, best_sigma, 0))
    )
    for _ in range(len(xy)):
        a = used / safe_sigma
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
    deviation = np.minimum(np.sqrt(variance), best_sigma)
    return (
        np.where(exists[:, None], mean, best_xy).astype(np.float32),
        np.where(exists, deviation, best_sigma).astype(np.float32),
        used.sum(0).astype(np.uint8),
        best,
    )
