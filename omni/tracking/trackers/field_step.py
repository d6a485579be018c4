"""Combine the tracks from optical flow with those from the field.

Flow is accurate on textured surfaces as long as it does not lose them. The field also knows thin
structures, textureless planes and occluded points, but only of surfaces that it renders well.

- Where both agree, they are averaged. The better the rendering, the more the visibility is that
  of the field.
- Where they disagree, the field wins if it renders the track well and confident flow does not
  contradict it, or if both find the point occluded and the rendering is at least fair. It never
  replaces a confident position of another tracker.

Shapes: N points, T frames. Positions are in processing pixels.
"""

from dataclasses import dataclass

import numpy as np

from omni.correspondences.interface import (
    AGREEMENT_RADIUS_PX,
    FIELD,
    IMPORTED,
    MIN_SIGMA_PX,
    FrameQueries,
    Selection,
    estimate_inlier_probability,
)
from omni.field.motion import WELL_RENDERED_ERROR, FieldTracks, MotionField
from omni.geometry.coords import length, tolerance_scale
from omni.geometry.region import Region

__all__ = ["FieldStep", "combine_with_field"]

FAIRLY_RENDERED_ERROR = 1.5
"""Rendering error, in noise levels, up to which the field places occluded points."""


@dataclass(frozen=True)
class FieldStep:
    """Refines tracks by the fitted field; see `omni.correspondences.interface.Step`.

    Attributes:
        field: Fitted field.
        region: Processed region of the video.
    """

    field: MotionField
    region: Region

    def refine(self, queries: FrameQueries, tracks: Selection) -> None:
        """Combine `tracks` in place with the field's tracks of the same queries."""
        points = self.region.make_queries(0, queries.xy)
        points[:, 0] = queries.frames
        corner = np.array(self.region.corner[::-1])  # rounding can leave the region
        points[:, 1:] = points[:, 1:].clip(corner, corner + self.region.extent)
        combine_with_field(tracks, self.field.track(points), self.region)


def combine_with_field(flow: Selection, field: FieldTracks, region: Region) -> None:
    """Update tracks from optical flow in place with the field's tracks of the same queries.

    Args:
        flow: Tracks from optical flow.
        field: Tracks from the field in every frame, in video pixels.
        region: Processed region of the video.
    """
    xy, sigma = region.to_processing(field.xy), field.sigma * region.scale + MIN_SIGMA_PX
    distance, radius = length(xy - flow.xy), AGREEMENT_RADIUS_PX * tolerance_scale(region.size)
    close = distance < radius
    # The high power leaves only the frames in which flow is nearly certain.
    contradiction = (~close * flow.confidence**4).sum(1) / (flow.confidence.sum(1) + 1e-6)
    trusted = field.error + contradiction[:, None] < WELL_RENDERED_ERROR
    occluded = np.maximum(flow.visibility, field.visibility) < 0.5
    wins = trusted | (occluded & (field.error < FAIRLY_RENDERED_ERROR))
    wins &= (flow.source[..., 0] != IMPORTED) | (flow.confidence < 0.5)
    position_weight = np.where(close, flow.sigma / (flow.sigma + sigma), 1)
    weight = np.where(close, 1 / (1 + (field.error / WELL_RENDERED_ERROR) ** 2), 1)
    # The field has learned its motion from flow, so it inherits the uncertainty of flow.
    inlier = estimate_inlier_probability(np.hypot(sigma, flow.sigma), region.size)
    combined = Selection(
        xy=flow.xy + position_weight[..., None] * (xy - flow.xy),
        confidence=flow.confidence + weight * (field.visibility * inlier - flow.confidence),
        visibility=flow.visibility + weight * (field.visibility - flow.visibility),
        sigma=flow.sigma + position_weight * (sigma - flow.sigma),
        source=np.dstack([np.full_like(flow.source[..., 0], FIELD), flow.source[..., 0]]),
    )
    flow.update(np.arange(len(xy)), (close | wins) & np.isfinite(field.depth), combined)
    # Beyond the radius, one of them has failed, which says no more about the other.
    flow.disagreement[:] = np.fmin(distance, radius) * np.isfinite(field.depth)
