"""Let a frame decide between the long tracks and the field, where they lead to different places.

The field is judged by whole tracks, so it would also win in the few frames of a tap, which its
acceleration loss has smoothed away. There, the texture around the query is found where the long
tracks lead, and not where the field does.

Shapes: N points, M frames, P samples. Positions are in processing pixels.
"""

import torch
from torch import Tensor

from omni.correspondences.interface import AGREEMENT_RADIUS_PX
from omni.geometry.bilinear import sample_video
from omni.geometry.coords import tolerance_scale

__all__ = ["cut_patches", "find_refuted"]

SAMPLE_TICKS_PX = -4.5, -1.5, 1.5, 4.5
"""Offsets of the rows and columns of a patch from its center, at a 256 px short side."""

MAX_MATCH_ERROR = 0.5
"""Squared error up to which a patch matches, relative to its variance."""

MIN_ERROR_RATIO = 3.0
"""Factor by which its error at the field's position must be larger."""


def cut_patches(video: Tensor, xy: Tensor, frames: Tensor) -> Tensor:
    """Return the colors (N, P, 3) around positions (N, 2), in gray levels and without their mean.

    Args:
        video: (T, h, w, 3) uint8 frames.
        xy: (N, 2) positions.
        frames: (N,) their indices into `video`.
    """
    scale = tolerance_scale((video.shape[1], video.shape[2]))
    ticks = scale * xy.new_tensor(SAMPLE_TICKS_PX)
    colors = sample_video(video, xy[:, None] + torch.cartesian_prod(ticks, ticks), frames[:, None])
    return colors - colors.mean(1, keepdim=True)


def find_refuted(
    video: Tensor, patches: Tensor, frames: Tensor, tracks_xy: Tensor, field_xy: Tensor
) -> Tensor:
    """Return a mask (N, M) of the field's positions whose patches are on the long tracks instead.

    Args:
        video: (T, h, w, 3) uint8 frames.
        patches: (N, P, 3) result of `cut_patches` for the queries.
        frames: (M,) indices into `video`.
        tracks_xy: (N, M, 2) positions according to the long tracks.
        field_xy: (N, M, 2) positions according to the field.
    """
    radius = AGREEMENT_RADIUS_PX * tolerance_scale((video.shape[1], video.shape[2]))
    differs = (field_xy - tracks_xy).norm(dim=-1) >= radius
    rows, columns = differs.nonzero().unbind(1)

    def measure_error(xy: Tensor) -> Tensor:
        seen = cut_patches(video, xy[rows, columns], frames[columns])
        return (seen - patches[rows]).square().mean((1, 2))

    variance = patches.square().mean((1, 2))[rows]
    tracks_error = measure_error(tracks_xy)
    is_on_tracks = tracks_error < MAX_MATCH_ERROR * variance
    is_off_field = measure_error(field_xy) > MIN_ERROR_RATIO * tracks_error
    is_refuted = torch.zeros_like(differs)
    is_refuted[rows, columns] = is_on_tracks & is_off_field
    return is_refuted
