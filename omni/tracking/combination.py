"""Combine the tracks from optical flow with those from the field.

Shapes: N points, T frames. Positions are in processing pixels.
"""

import numpy as np

from omni.core.region import Region
from omni.field.motion import WELL_RENDERED_ERROR, FieldTracks
from omni.geometry.coords import length, tolerance_scale
from omni.tracking.objects import AGREEMENT_RADIUS_PX
from omni.tracking.selection.candidates import FIELD
from omni.tracking.selection.network import Selection

__all__ = ["combine_with_field"]


def combine_with_field(flow: Selection, field: FieldTracks, region: Region) -> None:
    """Update tracks from optical flow in place with the field's tracks of the same queries."""
    xy, scale = region.to_processing(field.xy), tolerance_scale(region.size)
    agree = length(xy - flow.xy) < AGREEMENT_RADIUS_PX * scale
    combined = Selection(
        xy=np.where(agree[..., None], (xy + flow.xy) / 2, xy),
        confidence=(flow.confidence + field.visibility) / 2,
        visibility=(flow.visibility + field.visibility) / 2,
        sigma=np.where(agree, flow.sigma, field.sigma * region.scale),
        source=np.dstack([np.full_like(flow.source[..., 0], FIELD), flow.source[..., 0]]),
    )
    flow.update(np.arange(len(xy)), field.error < WELL_RENDERED_ERROR, combined)
