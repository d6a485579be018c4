"""Find patches of the original frames in other frames, from the processing size to the full size.

The posterior of a level is the prior of the next, so a position keeps the result of the finest
level that matches, or stays as it is if none does.

Shapes: N patches. Positions are in original pixels from the corner of the processed region.
"""

import math
from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache, partial

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.tracking.original_frames import NUM_EXTRA_LEVELS, OriginalFrames
from omni.tracking.refinement.alignment import PatchAligner, PatchPose, Sampler
from omni.tracking.refinement.alignment_kernel import PATCH_RADIUS, align_patches, make_workspace

__all__ = ["CORRELATIONS", "PatchSearch"]

WINDOW_SIGMA = 5.0
"""Standard deviation of the weights of a patch, in samples. There is one sample per pixel of its
level, or per processing pixel if the video is enlarged."""

MIN_STEPS, MIN_FINAL_STEPS = 4, 2
"""Gauss-Newton steps in all, and at the original size. The other levels take one each."""

CONVERGENCE_SAMPLES = 0.01
"""Shift of a step after which no more are taken."""

MODEL_SIGMA_PX = 0.04
"""Error that remains after a perfect match, in pixels of its level."""

CORRELATIONS = 0.92, 0.98
"""Range of correlations over which the result of a level fades in."""

MAX_DEVICE_PIXELS = 2**26
"""Area of the frames that are kept on a GPU: 32 of 1080p. Each pixel takes up to 6 bytes."""

_Align = Callable[[int, Tensor, PatchPose, int], tuple[PatchPose, Tensor]]
"""Aligns a batch, given the level, the affine maps (N, 2, 3) of the templates, their prior, and the
number of steps; see `PatchAligner.align`."""


class PatchSearch:
    """Aligns patches of a loaded video on one device."""

    def __init__(self, video: OriginalFrames, device: torch.device):
        self._video = video
        self._device = device
        self._aligner = PatchAligner(
            PATCH_RADIUS, WINDOW_SIGMA, device, excludes_spots=True, tolerance=CONVERGENCE_SAMPLES
        )
        self._max_frames = max(8, MAX_DEVICE_PIXELS // math.prod(video.region.extent))
        self._upload = lru_cache(self._max_frames)(partial(_upload_luma, video, device))

    def locate(self, frames: Tensor, origins: Tensor, prior: PatchPose) -> tuple[PatchPose, Tensor]:
        """Find points of some frames in others. The arguments may be on any one device.

        Consecutive rows with the same point share a template, which is cut once per level.

        Args:
            frames: (N, 2) frame of each point, and that in which it is sought.
            origins: (N, 2) positions in the former.
            prior: Expected poses in the latter.

        Returns:
            The posterior, and the highest correlation (N,) of any level.
        """
        device = self._device
        home = origins.device
        used = np.flatnonzero(np.bincount(frames.cpu().numpy().ravel())).tolist()
        if len(used) > self._max_frames and device.type != "cpu":
            halves = frames[:, 0].argsort(stable=True).chunk(2)
            poses, scores = zip(
                *(self.locate(frames[k], origins[k], prior.subset(k)) for k in halves), strict=True
            )
            order = torch.cat(halves).argsort()
            return PatchPose.concatenate(poses).subset(order), torch.cat(scores)[order]
        frames = frames.to(device)
        origins = origins.to(device)
        pose = prior.to(device)
        identity = torch.eye(2, device=device)
        best = torch.zeros_like(origins[:, 0])
        # Where a surface appears larger, it is read from a coarser level, which is as sharp.
        octaves = ((pose.jacobian.square().sum((1, 2)) / 2).log2() / 2).nan_to_num().round()
        octaves = torch.stack([-octaves, octaves], 1).clamp(0, NUM_EXTRA_LEVELS).long()
        points = torch.column_stack([origins, frames[:, 0], octaves[:, 0]])
        is_new = F.pad(points.diff(dim=0).any(1), (1, 0), value=True)
        prepare = self._prepare_kernel if self._device.type == "cpu" else self._prepare_tensors
        align = prepare(used, frames, octaves, is_new)
        for level in range(top := self._video.processing_level, -1, -1):
            source, target = (2.0 ** (level + octaves)).T[..., None, None]
            spacing = source / max(1, self._video.region.scale)
            found, correlation = align(
                level,
                torch.dstack([spacing * identity, origins]),
                replace(pose, jacobian=pose.jacobian * spacing),
                1 if level else max(MIN_FINAL_STEPS, MIN_STEPS - top),
            )
            found.jacobian = found.jacobian / spacing
            found.covariance += (MODEL_SIGMA_PX * target) ** 2 * identity
            pose = _fade(pose, found, correlation)
            best = best.fmax(correlation)
        return pose.to(home), best.to(home)

    def _prepare_tensors(
        self, used: list[int], frames: Tensor, octaves: Tensor, is_new: Tensor
    ) -> _Align:
        """Gather the `used` frames of pairs (N, 2), to be read `octaves` (N, 2) levels coarser."""
        video = torch.stack(list(map(self._upload, used)))
        aligner = self._aligner
        firsts = video.shape[1] * torch.searchsorted(frames.new_tensor(used), frames)
        new = is_new.nonzero()[:, 0]
        shared = is_new.cumsum(0) - 1
        read = partial(_make_sampler, video, self._video.unit)
        layout = frames.new_tensor(self._video.layout)

        def align(
            level: int, cuts: Tensor, prior: PatchPose, steps: int
        ) -> tuple[PatchPose, Tensor]:
            images = layout[level + octaves]
            cuts = cuts[new]
            images[..., 0] += firsts
            templates = aligner.cut(read(images[new, 0]), cuts[..., 2], cuts[:, 0, 0])
            return aligner.align(templates[shared], read(images[:, 1]), prior, steps)

        return align

    def _prepare_kernel(
        self, used: list[int], frames: Tensor, octaves: Tensor, is_new: Tensor
    ) -> _Align:
        """Do the same on a CPU, where the frames are read in place."""
        video = self._video.access(used)
        work = make_workspace(self._aligner, self._video.unit)

        def align(
            level: int, cuts: Tensor, prior: PatchPose, steps: int
        ) -> tuple[PatchPose, Tensor]:
            images = self._video.layout.take(level + octaves.numpy(), 0)
            images[..., 0] += video.shape[1] * frames.numpy()
            poses = torch.stack([cuts, torch.dstack([prior.jacobian, prior.xy])], 1).contiguous()
            covariance = prior.covariance.contiguous().clone()
            correlation = cuts.new_empty(len(cuts))
            arrays = images, poses.numpy(), covariance.numpy(), is_new.numpy()
            align_patches(video.reshape(-1), *arrays, steps, work, correlation.numpy())
            return PatchPose(poses[:, 1, :, 2], poses[:, 1, :, :2], covariance), correlation

        return align


def _upload_luma(video: OriginalFrames, device: torch.device, frame: int) -> Tensor:
    """Copy the levels of a frame to a device. PyTorch cannot index uint16, so it becomes int16."""
    first, height, width, _ = video.layout[-1]
    luma = video.access([frame])[frame, : first + (height + 1) * width + 1]
    return torch.from_numpy(luma.astype(np.int16 if luma.itemsize > 1 else np.uint8)).to(device)


def _make_sampler(video: Tensor, unit: float, images: Tensor) -> Sampler:
    """Return a sampler of N images (N, 4) in a video; see `OriginalFrames.layout`."""
    first, height, width, level = images[..., None].unbind(1)
    last = torch.stack([width, height], 1) - 1.0
    scale = 0.5 ** level[..., None]
    corners = torch.stack([first, first + width])
    corners = torch.stack([corners, corners + 1])

    def sample(transform: Tensor, offsets: Tensor) -> tuple[Tensor, Tensor]:
        # The position is added apart, because a GPU may round the factors of a matrix product.
        xy = (transform[..., :2] @ offsets[:2]).add_(transform[..., 2:] - 0.5).mul_(scale)
        xy = xy.nan_to_num_().clamp_(min=0).minimum(last)
        column, row = xy.long().unbind(1)
        x, y = xy.frac().unbind(1)
        codes = video.flatten()[corners + column.addcmul(row, width)]
        left, right = (codes.int() & 0xFFFF if codes.dtype == torch.int16 else codes).float()
        upper, lower = left.lerp(right, x)
        return upper.lerp(lower, y).mul_(unit), xy.minimum(last - xy).amin(1).mul_(2).clamp_(max=1)

    return sample


def _fade(prior: PatchPose, found: PatchPose, correlation: Tensor) -> PatchPose:
    """Move from the prior to the result of a level, as far as its correlation (N,) warrants."""
    low, high = CORRELATIONS
    trust = ((correlation - low) / (high - low)).clamp(0, 1)
    parts = []
    for old, new in zip(vars(prior).values(), vars(found).values(), strict=True):
        share = trust.view(-1, *[1] * (old.ndim - 1))
        parts.append(old.lerp(new, share).where(share > 0, old))  # a failed result may be NaN
    return PatchPose(*parts)
