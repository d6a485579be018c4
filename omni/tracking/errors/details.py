"""Apply the color check in the original frames, to the details that the processed ones lack.

Optical flow misses a marker that is smaller than a few processing pixels, and its track stays on
the background. The processed frames do not show that either.

Shapes: N queries, F frames, P samples. Colors are RGB in gray levels. A sample is a pixel of the
pyramid level on which the query stands out most.
"""

import numpy as np
import torch
from torch import Tensor

from omni.correspondences.contradiction import (
    ColorCheck,
    find_vanished_details,
    make_patch_offsets,
    measure_detail,
)
from omni.geometry.coords import inside, rescale
from omni.runtime.threads import chunk_slices
from omni.tracking.interface import TrackEstimate
from omni.tracking.original_frames import OriginalFrames

__all__ = ["check_details"]

BATCH_POSITIONS = 2**11
"""Number of positions that are compared at once."""


def check_details(
    video: OriginalFrames,
    colors: ColorCheck,
    query_frames: Tensor,
    query_xy: Tensor,
    frames: np.ndarray,
    tracks: TrackEstimate,
) -> Tensor:
    """Return a mask (N, F) of the positions from which the detail of their query has vanished.

    Args:
        video: Loaded frames.
        colors: The check of the processed frames, whose noise levels apply.
        query_frames: (N,) frames of the queries.
        query_xy: (N, 2) their positions in processing pixels.
        frames: (F,) frames of the tracks.
        tracks: Refined tracks, whose visible and unverified positions are tested.
    """
    region = video.region
    starts = query_frames.cpu().numpy()
    origins = rescale(query_xy, region.size, region.extent).cpu().numpy()
    noise = colors.measure_noise(query_frames).cpu()

    patch_offsets = make_patch_offsets()
    all_levels = range(video.processing_level + 1)
    samples = [video.sample_colors(starts, level, origins, patch_offsets) for level in all_levels]
    pyramid = torch.from_numpy(np.stack(samples))
    prominence, best = torch.stack([measure_detail(patch, noise) for patch in pyramid]).max(0)
    patches = pyramid[best, torch.arange(len(best))]
    levels = best.numpy()
    has_detail = (prominence.numpy() > 1) & (levels < video.processing_level)

    xy = rescale(tracks.xy, region.size, region.extent).cpu().numpy()
    jacobian = tracks.jacobian.cpu().numpy()
    tested = (tracks.visible & tracks.unverified).cpu().numpy() & inside(xy, region.extent)
    tested &= has_detail[:, None] & (frames != starts[:, None])
    tested_columns, tested_rows = tested.T.nonzero()  # by frame, so that a batch reads few frames

    has_vanished = np.zeros_like(tested)
    for batch in chunk_slices(len(tested_rows), BATCH_POSITIONS):
        rows = tested_rows[batch]
        cells = rows, tested_columns[batch]
        offsets = patch_offsets @ jacobian[cells].swapaxes(1, 2)
        seen = video.sample_colors(frames[cells[1]], levels[rows], xy[cells], offsets)
        found = find_vanished_details(patches[rows], torch.from_numpy(seen), noise[rows])
        has_vanished[cells] = found.numpy()
    return torch.from_numpy(has_vanished).to(tracks.xy.device)
