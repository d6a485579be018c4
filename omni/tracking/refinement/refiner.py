"""Align each query's patch along its track, from the processing size to the original size.

Every frame is compared with the query's own, so errors do not accumulate, and a result depends
neither on other queries nor on other frames. The posterior of a level is the prior of the next, so
a position keeps the result of the finest level that matches, or stays as it is if none does.

Shapes: N queries, F frames, n positions.
"""

from dataclasses import replace

import numpy as np
import torch
from torch import Tensor

from omni.geometry.coords import inside, rescale
from omni.geometry.covariance import covariance, decompose_covariance
from omni.tracking.interface import TrackEstimate
from omni.tracking.refinement.alignment import PatchAligner, PatchPose
from omni.tracking.refinement.original_frames import NUM_EXTRA_LEVELS, OriginalFrames

__all__ = ["Refiner"]

PATCH_RADIUS = 7
"""Number of samples on each side of a patch's center, one per pixel of its level."""

WINDOW_SIGMA = 5.0
"""Standard deviation of their weights, in samples."""

FINAL_STEPS = 2
"""Number of Gauss-Newton steps at the original size. The other levels take one each."""

TYPICAL_ERROR = 0.5
"""Error of most positions, in sigmas. Sigma is larger, because it also covers the heavy tails."""

MIN_PRIOR_PX = 0.05
"""Error, in processing pixels, that any track may have, because smaller motion escapes the flow."""

MODEL_SIGMA_PX = 0.04
"""Error that remains after a perfect match, in pixels of its level."""

CORRELATIONS = 0.92, 0.98
"""Range of correlations over which the result of a level fades in."""

BATCH_POSITIONS = {"cpu": 2**10, "cuda": 2**14, "mps": 2**14}
"""Number of positions that are aligned at once, by device type. Each takes about 40 kB."""


class Refiner:
    """Refines tracks in batches on one device.

    Attributes:
        frames: The original video, which must be loaded before `refine` is called.
    """

    def __init__(self, frames: OriginalFrames, device: torch.device):
        self.frames, self._device = frames, device
        self._aligner = PatchAligner(PATCH_RADIUS, WINDOW_SIGMA, device)

    def refine(
        self, starts: Tensor, origins: Tensor, frames: np.ndarray, tracks: TrackEstimate
    ) -> TrackEstimate:
        """Return tracks with new positions, Jacobians and error ellipses where they are visible.

        Args:
            starts: (N,) frames of the queries.
            origins: (N, 2) their positions in processing pixels.
            frames: (F,) integer frame indices.
            tracks: Tracks in these frames, on the same device as the queries.
        """
        region, targets = self.frames.region, torch.from_numpy(frames).to(starts)
        at_query = targets == starts[:, None]
        xy, jacobian = (
            origins[:, None].where(at_query[..., None], tracks.xy),
            tracks.jacobian.clone(),
        )
        ellipses = torch.stack([tracks.sigma / region.scale, tracks.aspect, tracks.correlation])
        # Frame by frame, a batch touches few pages of the video.
        cells = (tracks.visible & inside(xy, region.size) & ~at_query).T.nonzero()
        for batch in filter(len, cells.split(BATCH_POSITIONS[self._device.type])):
            column, row = batch.T
            origin, prior = (
                rescale(v, region.size, region.extent) for v in (origins[row], xy[row, column])
            )
            pose = prior, jacobian[row, column], covariance(*ellipses[:, row, column])
            inputs = [v.to(self._device) for v in (starts[row], origin, targets[column], *pose)]
            found = self._locate(inputs[0], inputs[1], inputs[2], PatchPose(*inputs[3:]))
            xy[row, column] += rescale(found.xy.to(xy) - prior, region.extent, region.size)
            jacobian[row, column] = found.jacobian.to(xy)
            ellipses[:, row, column] = decompose_covariance(found.covariance).to(xy)
        sigma, aspect, correlation = ellipses
        shape = {"aspect": aspect, "correlation": correlation}
        return replace(tracks, xy=xy, jacobian=jacobian, sigma=sigma * region.scale, **shape)

    def _locate(
        self, starts: Tensor, origins: Tensor, frames: Tensor, track: PatchPose
    ) -> PatchPose:
        """Find points (n, 2) of frames (n,) in other frames (n,), in original pixels."""
        read, identity = self.frames.read_tiles, torch.eye(2, device=self._device)
        floor = (MIN_PRIOR_PX / self.frames.region.scale) ** 2 * identity
        pose = replace(track, covariance=TYPICAL_ERROR**2 * track.covariance + floor)
        # Where a surface appears larger, it is read from a coarser level, which is as sharp.
        octaves = (track.jacobian.square().sum((1, 2)) / 2).log2() / 2
        octaves = octaves.round().clamp(-NUM_EXTRA_LEVELS, NUM_EXTRA_LEVELS).long()
        for level in range(self.frames.processing_level, -1, -1):
            source, target = level - octaves.clamp(max=0), level + octaves.clamp(min=0)
            aligner, spacing = self._aligner, 2.0**source
            found, correlation = aligner.align(
                aligner.cut(read(starts, source, origins, aligner.side + 5), origins, spacing),
                read(frames, target, pose.xy, 2 * aligner.side),  # room to turn, stretch and move
                replace(pose, jacobian=pose.jacobian * spacing[:, None, None]),
                steps=1 if level else FINAL_STEPS,
            )
            found.jacobian = found.jacobian / spacing[:, None, None]
            found.covariance += (MODEL_SIGMA_PX * 2.0 ** target[:, None, None]) ** 2 * identity
            pose = _fade(pose, found, correlation)
        # Alignment cannot make a track less certain than it was, except by moving it.
        limit = _trace(track.covariance) + (pose.xy - track.xy).square().sum(1)
        factor = (limit / _trace(pose.covariance)).clamp(max=TYPICAL_ERROR**-2)
        return replace(pose, covariance=pose.covariance * factor[:, None, None])


def _fade(prior: PatchPose, found: PatchPose, correlation: Tensor) -> PatchPose:
    """Move from the prior to the result of a level, as far as its correlation (n,) warrants."""
    low, high = CORRELATIONS
    trust, parts = ((correlation - low) / (high - low)).clamp(0, 1), []
    for old, new in zip(vars(prior).values(), vars(found).values(), strict=True):
        share = trust.view(-1, *[1] * (old.ndim - 1))
        parts.append(old.lerp(new, share).where(share > 0, old))  # a failed result may be NaN
    return PatchPose(*parts)


def _trace(matrices: Tensor) -> Tensor:
    return matrices[:, 0, 0] + matrices[:, 1, 1]
