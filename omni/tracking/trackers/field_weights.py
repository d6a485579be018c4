"""Combine interpolated long tracks with the field's own tracks of the same queries.

Long tracks are accurate on textured surfaces that enough of them lie on. The field also knows thin
structures, textureless planes and occluded points, but only of surfaces that it renders well.

- Where both agree, they are averaged. The better the rendering, the more the visibility is that
  of the field.
- Where they disagree, the field wins if it renders the track well and confident long tracks do not
  contradict it, or if both find the point occluded and the rendering is at least fair. It never
  replaces a confident position of another tracker.

Shapes: N points, M frames. Positions are in processing pixels.
"""

import torch
from torch import Tensor

from omni.correspondences.interface import AGREEMENT_RADIUS_PX, IMPORTED
from omni.field.motion import WELL_RENDERED_ERROR
from omni.field.reader import WindowTracks
from omni.tracking.interpolation import Interpolation

__all__ = ["measure_contradiction", "weight_field"]

FAIRLY_RENDERED_ERROR = 1.5
"""Rendering error, in noise levels, up to which the field places occluded points."""


def measure_contradiction(tracks: Interpolation, field_xy: Tensor, scale: float) -> Tensor:
    """Return the fraction (N,) of the well-supported positions that the field (N, M, 2) misses."""
    far = (field_xy - tracks.xy).norm(dim=-1) >= AGREEMENT_RADIUS_PX * scale
    # The high power leaves only the frames in which the long tracks are nearly certain.
    return (far * tracks.support**4).sum(1) / (tracks.support.sum(1) + 1e-6)


def weight_field(
    tracks: Interpolation,
    field: WindowTracks,
    sigma: Tensor,
    error: Tensor,
    contradiction: Tensor,
    scale: float,
) -> tuple[Tensor, Tensor]:
    """Return the weights (N, M) of the field's positions and of its visibility, in [0, 1].

    Args:
        tracks: Interpolated long tracks.
        field: The field's tracks in the same frames.
        sigma: (N, M) their standard deviations, at a 256 px short side.
        error: (N,) their rendering error, in noise levels.
        contradiction: (N,) result of `measure_contradiction`.
        scale: Result of `tolerance_scale`.
    """
    close = (field.xy - tracks.xy).norm(dim=-1) < AGREEMENT_RADIUS_PX * scale
    trusted = (error + contradiction < WELL_RENDERED_ERROR)[:, None]
    occluded = torch.maximum(tracks.support, field.visibility) < 0.5
    wins = trusted | (occluded & (error[:, None] < FAIRLY_RENDERED_ERROR))
    wins = (wins & ((tracks.source != IMPORTED) | (tracks.support < 0.5))).float()
    position = tracks.sigma / (tracks.sigma + scale * sigma)
    visibility = 1 / (1 + (error[:, None] / WELL_RENDERED_ERROR) ** 2)
    return torch.where(close, position, wins), torch.where(close, visibility, wins)
