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
from omni.geometry.coords import inside
from omni.geometry.gaps import NO_FRAME, bridge_gaps, find_known_neighbors
from omni.runtime.kernels import inline_kernel, kernel
from omni.runtime.progress import no_progress
from omni.storage.store import UNKNOWN_LABEL

__all__ = [
    "CONFIDENCE_BY_LEVEL",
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

CONFIDENCE_BY_LEVEL = np.array([0, 0.05, 0.55, 1], np.float32)
"""Confidence of a position at each consistency level, from `LOST` to `STRICT`."""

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

RELEASE_INTERVAL_FRAMES = 64
"""Number of frames whose flows stay in memory. Mapping them again takes longer than a sweep."""

OUTWARD_SWEEPS = (1, 1), (-1, -1)
"""(side of the query, direction in time) of the sweeps that lead away from the query."""

RETURN_SWEEPS = (1, -1), (-1, 1)
"""The sweeps that lead from the ends of the video back to the query."""


@dataclass
class Chains:
    """Gaussian states of N points in T frames.

    Attributes:
        xy: (T, N, 2) mean positions.
        sigma: (T, N) standard deviations in pixels; inf where the point is lost.
        level: (T, N) uint8 consistency levels, from `LOST` to `STRICT`.
    """

    xy: np.ndarray
    sigma: np.ndarray
    level: np.ndarray

    @classmethod
    def start(cls, num_frames: int, frames: np.ndarray, xy: np.ndarray) -> Self:
        """Create chains that are lost everywhere except at `xy` (N, 2) in `frames` (N,)."""
        shape = (num_frames, len(xy))
        chains = cls(
            xy=np.broadcast_to(xy, (*shape, 2)).astype(np.float32, "C"),
            sigma=np.full(shape, np.inf, np.float32),
            level=np.zeros(shape, np.uint8),
        )
        query = frames, np.arange(len(xy))
        chains.sigma[query] = 0
        chains.level[query] = STRICT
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
    builder = _ChainBuilder(
        chains,
        flow_graph,
        frames,
        labels=flow_graph.lookup_labels(frames, xy),
        was_occluded=np.zeros(len(xy), bool),
        outside=np.zeros(chains.level.shape, bool),
    )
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
    first = frames.min(initial=flow_graph.num_frames)
    last = frames.max(initial=0)
    schedule = [
        (side, step, t) for side, step, t in schedule if (t > first if side > 0 else t < last)
    ]

    for side, step, target in schedule:
        pending = ((target - frames) * side > 0) & (chains.level[target] < STRICT)
        advance(target, step, np.flatnonzero(pending))
        if (target + 1) % RELEASE_INTERVAL_FRAMES == 0:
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
    known = (level > UNVERIFIED) | _find_unverified_ends(level)
    xy = bridge_gaps(measured, known)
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
        chains = self.chains
        flow_graph = self.flow_graph
        sources = [target - step * gap for gap in flow_graph.gaps]
        sources = [source for source in sources if flow_graph.has_pair(source, target)]
        if not len(rows) or not sources:
            return

        states = np.array(sources)[:, None] * len(self.frames) + rows  # flat indices into (T, N)
        start = chains.xy.reshape(-1, 2).take(states, axis=0)
        sigma = chains.sigma.take(states)
        level = chains.level.take(states)
        link = flow_graph.advect_from_many(sources, target, start)

        # A point counts as occluded if most of its links from strict states find it so.
        strict = level == STRICT
        occluded_votes = (link.occluded & strict).sum(0)
        self.was_occluded[rows] |= 2 * occluded_votes > strict.sum(0)

        # Turn `sigma` and `level` (K, N) of the source states into those of the proposals.
        nearest = sources[0]  # the gaps ascend
        is_adjacent = abs(nearest - target) == 1
        _extend_states(
            start, link.xy, link.error, link.sigma, link.stretch, is_adjacent, sigma, level
        )
        spurious = self._find_false_reentries(nearest, target, rows, link, usable=level > LOST)
        level[spurious] = LOST

        # Discard links that end on another masked object or outside the frame (`LOST` is 0).
        label = flow_graph.lookup_labels(target, link.xy)
        expected = self.labels[rows]
        level *= (label == expected) | (label == UNKNOWN_LABEL) | (expected == UNKNOWN_LABEL)
        level *= inside(link.xy, flow_graph.size)

        _update_states(
            link.xy,
            sigma,
            level,
            self.was_occluded,
            rows,
            chains.xy[target],
            chains.sigma[target],
            chains.level[target],
        )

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
        outside = self.outside
        size = self.flow_graph.size
        step = target - nearest
        # Only adjacent flow that leads away from the query updates `outside`. In one sweep, the
        # target is on the same side of all queries, so the first point stands for all.
        outward = abs(step) == 1 and (target - self.frames[rows[0]]) * step > 0
        if outward:
            level = self.chains.level[nearest, rows]
            # A loose chain may have been dragged out of the image by a passing occluder.
            leaves = (level == STRICT) & ~inside(link.xy[0], size)
            outside[target, rows] = leaves | (outside[nearest, rows] & (level == LOST))

        has_left = outside[target, rows]
        spurious = has_left & (link.error >= STRICT_TOLERANCE_PX)
        if not outward:
            return spurious

        # Trace the end of each remaining link back to the frame in which its point left. If it
        # stays inside the image all the way, it belongs to another point.
        proposal, point = np.nonzero(has_left & usable & ~spurious)
        xy = link.xy[proposal, point]
        frame = target
        while len(point):
            # Near the border, the error may instead be in the flow that left the image.
            within = inside(xy - LOOSE_TOLERANCE_PX, size) & inside(xy + LOOSE_TOLERANCE_PX, size)
            has_just_left = ~outside[frame - step, rows[point]]
            spurious[proposal, point] = within & has_just_left

            undecided = within & ~has_just_left
            proposal = proposal[undecided]
            point = point[undecided]
            xy, _ = self.flow_graph.advect(frame, frame - step, xy[undecided])
            frame -= step
        return spurious


@kernel
def _extend_states(
    start: np.ndarray,
    end: np.ndarray,
    error: np.ndarray,
    link_sigma: np.ndarray,
    stretch: np.ndarray,
    is_adjacent: bool,
    sigma: np.ndarray,
    level: np.ndarray,
) -> None:
    """Extend `sigma` and `level` (K, N) in place by links from `start` to `end` (K, N, 2).

    A chain has the level of its worst link. `error`, `link_sigma` and `stretch` are those of
    `FlowLinks`, and `is_adjacent` tells whether the first source frame is next to the target.
    """
    for k in range(start.shape[0]):
        for n in range(start.shape[1]):
            dx = end[k, n, 0] - start[k, n, 0]
            dy = end[k, n, 1] - start[k, n, 1]
            tolerance = LOOSE_TOLERANCE_FRACTION * np.sqrt(dx * dx + dy * dy)
            if error[k, n] >= max(LOOSE_TOLERANCE_PX, tolerance):
                # Inconsistent flow over a longer gap can end anywhere.
                level[k, n] = min(level[k, n], UNVERIFIED if is_adjacent and k == 0 else LOST)
            elif error[k, n] >= STRICT_TOLERANCE_PX:
                level[k, n] = min(level[k, n], LOOSE)
            prior = sigma[k, n] * min(max(stretch[k, n], 1), MAX_STRETCH)
            added = link_sigma[k, n]
            sigma[k, n] = np.sqrt(prior**2 + added**2 + 2 * DRIFT_CORRELATION * prior * added)


@kernel
def _update_states(
    xy: np.ndarray,
    sigma: np.ndarray,
    level: np.ndarray,
    was_occluded: np.ndarray,
    rows: np.ndarray,
    state_xy: np.ndarray,
    state_sigma: np.ndarray,
    state_level: np.ndarray,
) -> None:
    """Replace the states `rows` (N,) of one frame whose proposals (K, N) have a higher level."""
    for n, row in enumerate(rows):
        highest = vote_inliers(xy[:, n], sigma[:, n], level[:, n], was_occluded[row])
        if highest > state_level[row]:
            merged = merge_proposals(xy[:, n], sigma[:, n], PROPOSAL_CORRELATION)
            state_xy[row, 0], state_xy[row, 1], state_sigma[row] = merged
            state_level[row] = highest


@kernel
def vote_inliers(xy: np.ndarray, sigma: np.ndarray, level: np.ndarray, was_occluded: bool) -> int:
    """Choose which proposals of a point to merge, and return their consistency level.

    On repetitive texture such as a fence, long-range flow can be off by one period and still be
    cycle consistent. If any proposal is strict, the largest group of agreeing proposals therefore
    wins. Otherwise the short-range flows may have slipped too, and there is no vote. Of the
    remaining proposals, only those with the highest consistency level are kept.

    Args:
        xy: (K, 2) proposal positions.
        sigma: (K,) standard deviations, which are set to inf for outliers.
        level: (K,) consistency levels, which are set to `LOST` outside the winning group.
        was_occluded: Whether the point has been occluded. Its loose proposals may then lie on the
            occluder and do not vote.
    """
    count = len(sigma)
    min_level = STRICT if was_occluded else LOOSE
    winner = 0
    best_rank = 0
    any_strict = False
    for k in range(count):
        if level[k] >= min_level:
            votes = 0
            any_strict = any_strict or level[k] == STRICT
            for other in range(count):
                votes += (level[other] >= min_level) & _agree(xy, sigma, k, other)
            rank = (STRICT + 1) * votes + level[k]  # the level only breaks ties between votes
            if rank > best_rank or (rank == best_rank and sigma[k] < sigma[winner]):
                winner = k
                best_rank = rank

    highest = LOST
    for k in range(count):
        if any_strict and not ((level[k] >= min_level) & _agree(xy, sigma, winner, k)):
            level[k] = LOST
        highest = max(highest, level[k])

    for k in range(count):
        if level[k] < highest:  # a loose estimate may already lie on the occluder
            sigma[k] = np.inf
    return highest


@kernel
def merge_proposals(
    xy: np.ndarray, sigma: np.ndarray, correlation: float
) -> tuple[float, float, float]:
    """Compute the best linear unbiased estimate from a point's equally correlated proposals.

    For `count` proposals with `a = 1 / sigma`:

        threshold = sum(a) * correlation / (1 + (count - 1) * correlation)
        weight = a * (a - threshold)
        variance = (1 - correlation) / sum(weight)

    Proposals that are far from the best one or would get a negative weight are excluded. The
    variance never exceeds that of the best proposal.

    Args:
        xy: (K, 2) proposal positions.
        sigma: (K,) standard deviations, at least one of which is finite. They are inf for missing
            proposals, and are set to inf for excluded ones.
        correlation: Correlation between the errors of any two proposals.

    Returns:
        The mean x and y, and their sigma.
    """
    best = 0
    for k in range(len(sigma)):
        best = k if sigma[k] < sigma[best] else best

    # Excluding a proposal changes the threshold, so repeat until none drops out.
    threshold = 0.0
    count = 0
    previous_count = -1
    while count != previous_count:
        previous_count = count
        count = 0
        total = 0.0
        for k in range(len(sigma)):
            a = 1 / max(sigma[k], 1e-3)
            if a > threshold and _agree(xy, sigma, best, k):
                total += a
                count += 1
            else:
                sigma[k] = np.inf
        threshold = total * correlation / (1 + (count - 1) * correlation)

    x, y = 0.0, 0.0
    total = 0.0
    for k in range(len(sigma)):
        a = 1 / max(sigma[k], 1e-3)
        weight = a * (a - threshold)
        x += weight * xy[k, 0]
        y += weight * xy[k, 1]
        total += weight
    return x / total, y / total, min(np.sqrt((1 - correlation) / total), sigma[best])


@inline_kernel
def _agree(xy: np.ndarray, sigma: np.ndarray, first: int, second: int) -> bool:
    """Return whether two proposals lie within `GATE_SIGMAS` of each other."""
    dx = xy[first, 0] - xy[second, 0]
    dy = xy[first, 1] - xy[second, 1]
    return dx * dx + dy * dy <= GATE_SIGMAS**2 * (sigma[first] ** 2 + sigma[second] ** 2)
