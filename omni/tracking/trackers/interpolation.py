"""Interpolate the long tracks at any query, without optical flow.

In each frame, an affine fit to the proposals of its `neighbors`, around their weighted mode, gives
the position, and `support` says whether it is visible. A point of a static surface is visible
wherever its mask is, in any light.

Shapes: N queries, L long tracks, K neighbors, T frames of the window, M requested frames. Positions
are in processing pixels. `_PX` constants apply at a 256 px short side.
"""

from functools import partial
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.long_tracks import add_link_variances
from omni.correspondences.sources import CAMERA, Trait, has_trait
from omni.tracking.interface import SourceEvidence
from omni.tracking.trackers.fusion import Estimate
from omni.tracking.trackers.neighbors import Neighbors
from omni.tracking.trackers.proposals import combine_jacobians, fit_affine, propose, weight_inliers
from omni.tracking.trackers.support import Support
from omni.tracking.trackers.table import SURFACE_OFFSET, TrackTable, WindowPositions
from omni.tracking.trackers.witnesses import WitnessGrid

__all__ = ["Interpolation", "TrackInterpolator"]

LOST_VOTE = 0.1
"""Vote of a track with a confidence of 0, which a few re-detected ones must outweigh. The fourth
root of the confidence is added, because a doubtful track is nearly as good as a sure one."""

MODE_RADIUS_PX = 5.0
"""Distance within which proposals support each other."""


class Interpolation(NamedTuple):
    """Interpolated tracks in M frames.

    Attributes:
        estimate: Positions, with the mean variance of the long tracks that give them.
        jacobian: (N, M, 2, 2) derivatives of the positions by the query.
        scatter: (3, N, M) second moments xx, yy and xy of the proposals around the position.
        link_variance: (N, M) variance that re-detections have added since the query.
        source: (N, M) source of the position of the most influential long track.
        evidence: Evidence about the positions from the long tracks.
    """

    estimate: Estimate
    jacobian: Tensor
    scatter: Tensor
    link_variance: Tensor
    source: Tensor
    evidence: SourceEvidence

    @property
    def is_linked(self) -> Tensor:
        """(N, M) mask of the positions that a re-detection links to their query."""
        return self.link_variance > 0


class TrackInterpolator:
    """Tracks any point through a window by the long tracks of its `table`."""

    def __init__(self, table: TrackTable):
        self.table = table
        self.support = Support()
        self._witnesses = WitnessGrid(table)

    def interpolate(
        self, queries: Neighbors, frames: np.ndarray, home: WindowPositions
    ) -> Interpolation:
        """Track queries to frames of this window.

        Args:
            queries: Result of `NeighborSearch.find` or `hand_over_neighbors`.
            frames: (M,) frames, counted from the start of the video.
            home: Result of `TrackTable.locate_tracks` for the window of the queries.
        """
        table = self.table
        rule = self.support
        columns = torch.from_numpy(frames - table.span.start).to(queries.xy.device)
        at_query = columns + table.span.start == queries.frame[:, None]
        index = queries.index.T
        is_whole_window = np.array_equal(frames, np.arange(table.span.start, table.span.stop))
        gather = partial(_gather, rows=index, columns=None if is_whole_window else columns)

        # Each neighbor proposes a path (2, K, N, M), and votes for it (K, N, M).
        local = queries.local.permute(2, 1, 0)[..., None]
        jacobians = gather(table.jacobian)
        paths = propose(gather(table.xy), jacobians, local)
        confidence = gather(table.confidence)
        weight = queries.weight.T[..., None]
        votes = weight * (LOST_VOTE + confidence.sqrt().sqrt())

        # Position (2, N, M) and its Jacobian.
        inliers = weight_inliers(paths / (MODE_RADIUS_PX * table.scale), votes)
        offset = queries.offset.permute(2, 1, 0)[..., None]
        xy, slope = fit_affine(paths, inliers, offset / table.scale)
        xy = torch.where(at_query, queries.xy.T[..., None], xy)
        jacobian = combine_jacobians(jacobians.mul_(inliers), queries.axes, slope / table.scale)

        # The source and the re-detections come from the most influential neighbor.
        leader = inliers.max(0).indices
        leader_rows = index.gather(0, leader.T).T
        source = table.source[leader_rows, columns]
        link_variance_at_query = queries.link_variance.gather(1, leader)
        link_variance = add_link_variances(
            link_variance_at_query, table.link_variance[leader_rows, columns]
        )

        # Visibility. Tracks that were re-detected one by one disagree by the errors of the matches.
        slack = link_variance.sqrt().clamp(max=rule.consensus_radius_px * table.scale)
        witnesses = self._witnesses.find(xy, columns)
        returning = rule.check_return(table, witnesses, queries, xy, columns, home, slack)
        color_votes = rule.rate_colors(table, queries, xy, columns)
        mean_confidence = (inliers * confidence).sum(0)
        support = rule.measure(inliers, confidence, mean_confidence, returning, color_votes)
        residual = paths - xy[:, None]
        support *= rule.measure_consensus(table.scale, residual, weight, confidence, slack)
        if table.static is not None:
            # A point next to the surface may follow its tracks, but the mask does not show it.
            is_stationary = has_trait(source, Trait.STATIONARY)
            source = source.masked_fill(is_stationary & ~queries.is_static[:, None], CAMERA)
            is_shown = table.look_up_labels(columns, xy.movedim(0, -1)) > SURFACE_OFFSET
            has_own_color = color_votes > 0
            by_mask = (support * has_own_color).masked_fill(is_shown, 1)
            support = by_mask.where(is_stationary & queries.is_static[:, None], support)
        support = support.masked_fill(at_query, 1)

        # Uncertainty.
        scatter = _measure_scatter(residual, votes)
        sigma = (gather(table.sigma).square_() - queries.inherited.T[..., None]).abs_().sqrt_()
        sigma = (inliers * sigma).sum(0)
        squared_distance = residual.square_().sum(0)
        is_rejected = squared_distance > (MODE_RADIUS_PX * table.scale) ** 2
        speed, acceleration = table.differentiate(leader_rows, columns)
        evidence = SourceEvidence.from_known(
            chain_confidence=mean_confidence,
            chain_visibility=(inliers * gather(table.visibility)).sum(0),
            chain_sigma=sigma,
            link_sigma=link_variance.sqrt(),
            inlier_scatter=(inliers * squared_distance).sum(0).sqrt_(),
            rejected_share=(votes * is_rejected).sum(0) / votes.sum(0),
            returning_share=returning,
            speed=speed,
            acceleration=acceleration,
        )

        return Interpolation(
            estimate=Estimate(xy.movedim(0, -1), sigma.square(), support),
            jacobian=jacobian,
            scatter=scatter,
            link_variance=link_variance,
            source=source,
            evidence=evidence,
        )


def _gather(table: Tensor, rows: Tensor, columns: Tensor | None) -> Tensor:
    """Copy rows (K, N) and columns (M,) of a table (..., L, T) to a tensor (..., K, N, M).

    If `columns` is None, all columns are copied.
    """
    if columns is None:
        values = table.index_select(-2, rows.flatten())
    elif rows.numel() < table.shape[-2]:  # rows come first only if that shrinks the table
        values = table.index_select(-2, rows.flatten()).index_select(-1, columns)
    else:
        values = table.index_select(-1, columns).index_select(-2, rows.flatten())
    return values.unflatten(-2, rows.shape)


def _measure_scatter(residual: Tensor, votes: Tensor) -> Tensor:
    """Return the moments xx, yy and xy (3, N, M) of residuals (2, K, N, M) with votes (K, N, M)."""
    dx, dy = residual
    weight = votes / votes.sum(0)
    return torch.stack([(weight * product).sum(0) for product in (dx * dx, dy * dy, dx * dy)])
