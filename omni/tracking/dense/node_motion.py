"""The affine motion around tracked nodes, which tells whether two of them share a surface.

Shapes: Q nodes, G groups of K points, M times. Positions are in processing pixels.
"""

from dataclasses import dataclass

from torch import Tensor

from omni.geometry.coords import tolerance_scale
from omni.tracking.interface import TrackEstimate

__all__ = ["HIDDEN_WEIGHT", "NodeMotion"]

HIDDEN_WEIGHT = 0.1
"""Weight of a frame that hides a node. A frame that shows the node weighs 1 more."""

TEAR_PX = 1.0
"""Distance from the affine motion of one node beyond which another is on a different surface, at a
256 px short side."""

TEAR_GROWTH = 0.2
"""Growth of that distance per pixel between the nodes, which allows for deformation."""


@dataclass(frozen=True)
class NodeMotion:
    """Tracked nodes, whose Jacobians describe the motion around them.

    Attributes:
        xy: (Q, 2) positions of the nodes at the time of the query.
        tracks: Their tracks (Q, M).
        size: Processing size (h, w).
    """

    xy: Tensor
    tracks: TrackEstimate
    size: tuple[int, int]

    def move_points(self, xy: Tensor, nodes: Tensor) -> Tensor:
        """Return the paths (2, G, K, M) of points (G, K, 2) that move with nodes (G, K or 1).

        The coordinates come first, because arithmetic along a short last axis is slow.
        """
        offsets = xy - self.xy[nodes]
        dx, dy = offsets.movedim(-1, 0)[..., None]
        by_x, by_y = self.tracks.jacobian[nodes].permute(4, 3, 0, 1, 2).contiguous()
        paths = self.tracks.xy[nodes].movedim(-1, 0).contiguous()
        return paths.addcmul(by_x, dx).addcmul_(by_y, dy)

    def measure_tears(self, nodes: Tensor, neighbors: Tensor) -> Tensor:
        """Return how far (G, K, M) neighbors (G, K) are from the motion of nodes (G,).

        The unit is the tolerance of each pair, so a value above 1 indicates different surfaces.
        """
        xy = self.xy[neighbors]
        dx, dy = self.move_points(xy, nodes[:, None]) - self.tracks.xy[neighbors].movedim(-1, 0)
        separation = (xy - self.xy[nodes, None]).norm(dim=-1, keepdim=True)
        tolerance = TEAR_PX * tolerance_scale(self.size) + TEAR_GROWTH * separation
        return (dx * dx + dy * dy).sqrt_() / tolerance

    def find_joined(self, nodes: Tensor, neighbors: Tensor) -> Tensor:
        """Return a mask (G, K) of the neighbors that stay on the surface of their nodes (G,).

        The times at which both are visible count most, because a hidden position is a guess.
        """
        visibility = self.tracks.visibility
        weight = visibility[nodes, None] * visibility[neighbors] + HIDDEN_WEIGHT
        return (weight * self.measure_tears(nodes, neighbors)).sum(2) <= weight.sum(2)
