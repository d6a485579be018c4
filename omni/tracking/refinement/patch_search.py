"""Find patches of the original frames in other frames, from the processing size to the full size.

The posterior of a level is the prior of the next, so a position keeps the result of the finest
level that matches, or stays as it is if none does.

Shapes: N patches. Positions are in original pixels from the corner of the processed region.
"""

from dataclasses import replace

import numpy as np
import torch
from torch import Tensor

from omni.tracking.refinement.alignment import PatchAligner, PatchPose
from omni.tracking.refinement.alignment_kernel import align_patches
from omni.tracking.refinement.original_frames import NUM_EXTRA_LEVELS, OriginalFrames

__all__ = ["CORRELATIONS", "PatchSearch"]

PATCH_RADIUS = 7
"""Number of samples on each side of a patch's center, one per pixel of its level, or per processing
pixel if the video is enlarged."""

WINDOW_SIGMA = 5.0
"""Standard deviation of their weights, in samples."""

MIN_STEPS, MIN_FINAL_STEPS = 4, 2
"""Gauss-Newton steps in all, and at the original size. The other levels take one each."""

MODEL_SIGMA_PX = 0.04
"""Error that remains after a perfect match, in pixels of its level."""

CORRELATIONS = 0.92, 0.98
"""Range of correlations over which the result of a level fades in."""


class PatchSearch:
    """Aligns patches of a loaded video on one device."""

    def __init__(self, video: OriginalFrames, device: torch.device):
        self._video, self._device = video, device
        self._aligner = PatchAligner(PATCH_RADIUS, WINDOW_SIGMA, device, excludes_spots=True)
        self._align = self._align_compiled if device.type == "cpu" else self._align_tensors

    def locate(self, frames: Tensor, origins: Tensor, prior: PatchPose) -> tuple[PatchPose, Tensor]:
        """Find points of some frames in others. The arguments may be on any one device.

        Args:
            frames: (N, 2) frame of each point, and that in which it is sought.
            origins: (N, 2) positions in the former.
            prior: Expected poses in the latter.

        Returns:
            The posterior, and the highest correlation (N,) of any level.
        """
        device, home = self._device, origins.device
        frames, origins, pose = frames.to(device), origins.to(device), prior.to(device)
        identity, best = torch.eye(2, device=device), torch.zeros_like(origins[:, 0])
        # Where a surface appears larger, it is read from a coarser level, which is as sharp.
        octaves = ((pose.jacobian.square().sum((1, 2)) / 2).log2() / 2).nan_to_num().round()
        octaves = torch.stack([-octaves, octaves], 1).clamp(0, NUM_EXTRA_LEVELS).long()
        for level in range(top := self._video.processing_level, -1, -1):
            source, target = (2.0 ** (level + octaves)).T[..., None, None]
            spacing = source / max(1, self._video.region.scale)
            found, correlation = self._align(
                frames,
                level + octaves,
                torch.dstack([spacing * identity, origins]),
                replace(pose, jacobian=pose.jacobian * spacing),
                1 if level else max(MIN_FINAL_STEPS, MIN_STEPS - top),
            )
            found.jacobian = found.jacobian / spacing
            found.covariance += (MODEL_SIGMA_PX * target) ** 2 * identity
            pose, best = _fade(pose, found, correlation), best.fmax(correlation)
        return pose.to(home), best.to(home)

    def _align_tensors(
        self, frames: Tensor, levels: Tensor, cuts: Tensor, prior: PatchPose, steps: int
    ) -> tuple[PatchPose, Tensor]:
        """Align on one pair of levels (N, 2), given the affine maps (N, 2, 3) of the templates."""
        aligner, read = self._aligner, self._video.read_tiles
        source = read(frames[:, 0], levels[:, 0], cuts[..., 2], aligner.side + 5)
        target = read(frames[:, 1], levels[:, 1], prior.xy, 2 * aligner.side)  # room to move
        return aligner.align(aligner.cut(source, cuts[..., 2], cuts[:, 0, 0]), target, prior, steps)

    def _align_compiled(
        self, frames: Tensor, levels: Tensor, cuts: Tensor, prior: PatchPose, steps: int
    ) -> tuple[PatchPose, Tensor]:
        """Do the same on a CPU."""
        transforms = torch.stack([cuts, torch.dstack([prior.jacobian, prior.xy])], 1).contiguous()
        covariance = np.array(prior.covariance.numpy(), order="C")
        images = self._video.locate_levels(frames.numpy(), levels.numpy())
        settings = self._aligner.kernel_settings
        correlation = align_patches(*images, transforms.numpy(), covariance, steps, settings)
        xy, jacobian = transforms[:, 1, :, 2], transforms[:, 1, :, :2]
        return PatchPose(xy, jacobian, torch.from_numpy(covariance)), torch.from_numpy(correlation)


def _fade(prior: PatchPose, found: PatchPose, correlation: Tensor) -> PatchPose:
    """Move from the prior to the result of a level, as far as its correlation (N,) warrants."""
    low, high = CORRELATIONS
    trust, parts = ((correlation - low) / (high - low)).clamp(0, 1), []
    for old, new in zip(vars(prior).values(), vars(found).values(), strict=True):
        share = trust.view(-1, *[1] * (old.ndim - 1))
        parts.append(old.lerp(new, share).where(share > 0, old))  # a failed result may be NaN
    return PatchPose(*parts)
