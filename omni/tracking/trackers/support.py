"""Rate how well the long tracks support that a query is visible at its interpolated position.

It is visible if its neighbors are confident and agree, and the witnesses of the position lead back
to the query. If only some of its neighbors are seen, as at an outline, its own color decides.

Shapes: N queries, K neighbors, W witnesses, M frames. Positions are in processing pixels.
"""

from dataclasses import dataclass

import torch
from torch import Tensor

from omni.geometry.bilinear import sample_video
from omni.tracking.trackers.neighbors import Neighbors
from omni.tracking.trackers.table import TrackTable, WindowPositions

__all__ = ["Support"]


@dataclass(frozen=True)
class Support:
    """The rule of the provisional visibility. Lengths apply at a 256 px short side.

    Attributes:
        consensus_radius_px: Distance beyond which a confident proposal speaks against the
            visibility of a position.
        consensus_floor: Added to each confidence in the consensus, which is then defined even if no
            neighbor is seen.
        witness_scale_px: Distance over which the weight of a witness falls by a factor of e.
        return_radius_px: Change of a witness's offset since the query at which it no longer leads
            back there.
        return_radius_growth: Growth of the return radius per pixel of the witness's distance, to
            allow for deformation.
        return_weight: Weight of the witnesses in the visibility. The rest is the confidence of the
            inliers.
        matching_error: Color error, in noise levels, at which a position half matches its query.
        match_vote: Support that a matching color adds, in standard deviations of the confidences of
            the inliers.
        mismatch_vote: Support that another color adds, in the same unit. It is small, because light
            and pose change.
    """

    consensus_radius_px: float = 7.0
    consensus_floor: float = 0.02
    witness_scale_px: float = 2.0
    return_radius_px: float = 4.0
    return_radius_growth: float = 0.5
    return_weight: float = 0.3
    matching_error: float = 0.7
    match_vote: float = 1.6
    mismatch_vote: float = -0.4

    def measure_consensus(
        self, scale: float, residual: Tensor, weight: Tensor, confidence: Tensor, slack: Tensor
    ) -> Tensor:
        """Rate from 0 to 1 how well the confident proposals agree with the positions (N, M).

        Args:
            scale: Result of `tolerance_scale`.
            residual: (2, K, N, M) offsets of the proposals from the positions.
            weight: (K, N, 1) weights of the neighbors.
            confidence: (K, N, M) confidences of the neighbors.
            slack: (N, M) further distance that is tolerated.
        """
        dx, dy = residual
        radius = self.consensus_radius_px * scale + slack
        agreement = 1 / (1 + ((dx * dx + dy * dy) / radius**2).square_())
        votes = weight * (confidence + self.consensus_floor)
        return ((votes * agreement).sum(0) / votes.sum(0)).sqrt_()

    def rate_colors(
        self, table: TrackTable, queries: Neighbors, xy: Tensor, columns: Tensor
    ) -> Tensor:
        """Return the votes (N, M) of the colors at positions (2, N, M) for their visibility."""
        difference = sample_video(table.video, xy.movedim(0, -1), columns) - queries.color[:, None]
        red, green, blue = difference.abs_().unbind(-1)
        error = (red + green + blue) / (3 * self.matching_error * table.noise[columns])
        return self.mismatch_vote + (self.match_vote - self.mismatch_vote) / (1 + error.square_())

    def check_return(
        self,
        table: TrackTable,
        witnesses: Tensor,
        queries: Neighbors,
        xy: Tensor,
        columns: Tensor,
        home: WindowPositions,
        slack: Tensor,
    ) -> Tensor:
        """Return the weighted fraction (N, M) of the witnesses (W, N, M) that lead back.

        A witness leads back if its offset from the point `xy` (2, N, M) was about the same in the
        query's frame. One on an occluder usually had another. A change by `slack` (N, M) is
        tolerated.
        """
        # The offsets of the witnesses from the point.
        x, y = table.xy.flatten(1)
        entries = len(table.span) * witnesses + columns
        dx, dy = x.take(entries) - xy[0], y.take(entries) - xy[1]
        distance = (dx * dx + dy * dy).sqrt_() / table.scale

        # The change of these offsets since the query.
        home_x, home_y = home.xy.flatten(1)
        home_entries = len(home.span) * witnesses + queries.frame[:, None] - home.span.start
        old_dx = home_x.take(home_entries) - queries.xy[:, :1]
        old_dy = home_y.take(home_entries) - queries.xy[:, 1:]
        if queries.is_replaced.any():
            entries = len(table.span) * witnesses + queries.entry_frame[:, None] - table.span.start
            is_replaced = queries.is_replaced[:, None]
            old_dx = torch.where(is_replaced, x.take(entries) - queries.entry_xy[:, :1], old_dx)
            old_dy = torch.where(is_replaced, y.take(entries) - queries.entry_xy[:, 1:], old_dy)
        dx, dy = dx - old_dx, dy - old_dy

        radius = (
            table.scale * (self.return_radius_px + self.return_radius_growth * distance) + slack
        )
        leads_back = 1 / (1 + ((dx * dx + dy * dy) / radius.square()).square())
        weight = (distance / -self.witness_scale_px).softmax(0)
        return (weight * leads_back).sum(0)

    def measure(
        self,
        inliers: Tensor,
        confidence: Tensor,
        mean_confidence: Tensor,
        returning: Tensor,
        color_votes: Tensor,
    ) -> Tensor:
        """Return the evidence (N, M), from 0 to 1, that queries are visible at their positions.

        Args:
            inliers: (K, N, M) weights of the neighbors.
            confidence: (K, N, M) confidences of the neighbors.
            mean_confidence: (N, M) their weighted mean.
            returning: (N, M) fractions of the witnesses that lead back to the queries.
            color_votes: (N, M) votes of the colors at the positions.
        """
        support = torch.lerp(mean_confidence, returning, self.return_weight)

        # The color matters only where some neighbors are seen and others are not.
        confidence_std = (inliers * (confidence - mean_confidence).square_()).sum(0).sqrt_()
        return support.addcmul_(confidence_std, color_votes).clamp_(0, 1)
