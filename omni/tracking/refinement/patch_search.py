"""Find patches of the original frames in other frames, from the processing size to the full size.

The posterior of a level is the prior of the next, so a position keeps the result of the finest
level that matches, or stays as it is if none does.

Shapes: N patches. Positions are in original pixels from the corner of the processed region.
"""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import lru_cache, partial

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.tracking.original_frames import NUM_EXTRA_LEVELS, OriginalFrames
from omni.tracking.refinement.alignment import PatchAligner, PatchPose, Sampler
from omni.tracking.refinement.alignment_kernel import PATCH_RADIUS, align_patches, make_workspace

__all__ = ["MIN_CORRELATION", "PatchSearch"]

WINDOW_SIGMA = 5.0
"""Standard deviation of the weights of a patch, in samples. There is one sample per pixel of its
level, or per processing pixel if the video is enlarged."""

MIN_STEPS = 4
"""Gauss-Newton steps on all levels together. Each level but the finest takes one."""

MIN_FINAL_STEPS = 2
"""Gauss-Newton steps on the finest level, which has the original size."""

CONVERGENCE_SAMPLES = 0.01
"""Shift of a step after which no more are taken."""

MODEL_SIGMA_PX = 0.04
"""Error that remains after a perfect match, in pixels of its level."""

MIN_CORRELATION = 0.92
"""Correlation above which the result of a level begins to replace its prior."""

FULL_CORRELATION = 0.98
"""Correlation from which the result of a level replaces its prior entirely."""

MIN_DEVICE_FRAMES = 8
"""Number of frames that are kept on a GPU, however large they are."""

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
        frame_pixels = math.prod(video.region.extent)
        self._max_frames = max(MIN_DEVICE_FRAMES, MAX_DEVICE_PIXELS // frame_pixels)
        self._upload = lru_cache(self._max_frames)(partial(_upload_luma, video, device))

    def locate(self, frames: Tensor, origins: Tensor, prior: PatchPose) -> tuple[PatchPose, Tensor]:
        """Find points of some frames in others. The arguments may be on any one device.

        Consecutive rows with the same point share a template, which is cut once per level.

        Args:
            frames: (N, 2) source frame of each point, and the target frame in which it is sought.
            origins: (N, 2) positions in the source frames.
            prior: Expected poses in the target frames.

        Returns:
            The posterior, and the highest correlation (N,) of any level.
        """
        device = self._device
        used = np.flatnonzero(np.bincount(frames.cpu().numpy().ravel())).tolist()
        if len(used) > (self._video.max_held if device.type == "cpu" else self._max_frames):
            return self._locate_in_halves(frames, origins, prior)

        pose, correlation = self._search(
            used, frames.to(device), origins.to(device), prior.to(device)
        )
        return pose.to(origins.device), correlation.to(origins.device)

    def _locate_in_halves(
        self, frames: Tensor, origins: Tensor, prior: PatchPose
    ) -> tuple[PatchPose, Tensor]:
        """Split a call of `locate` whose frames cannot be held together."""
        source_frames = frames[:, 0]
        halves = source_frames.argsort(stable=True).chunk(2)
        results = [self.locate(frames[rows], origins[rows], prior.subset(rows)) for rows in halves]
        poses, correlations = zip(*results, strict=True)
        order = torch.cat(halves).argsort()
        return PatchPose.concatenate(poses).subset(order), torch.cat(correlations)[order]

    def _search(
        self, used: list[int], frames: Tensor, origins: Tensor, pose: PatchPose
    ) -> tuple[PatchPose, Tensor]:
        """Run `locate` on the device, given the distinct frames `used` in ascending order."""
        octaves = _choose_octaves(pose.jacobian)
        template_keys = torch.column_stack([origins, frames[:, 0], octaves[:, 0]])
        is_new = F.pad(template_keys.diff(dim=0).any(1), (1, 0), value=True)
        prepare = self._prepare_kernel if self._device.type == "cpu" else self._prepare_tensors
        with prepare(used, frames, octaves, is_new) as align:
            return self._search_levels(align, origins, octaves, pose)

    def _search_levels(
        self, align: _Align, origins: Tensor, octaves: Tensor, pose: PatchPose
    ) -> tuple[PatchPose, Tensor]:
        """Align a prepared batch on each level, from the coarsest."""
        coarsest = self._video.processing_level
        identity = torch.eye(2, device=self._device)
        best_correlation = torch.zeros_like(origins[:, 0])
        for level in range(coarsest, -1, -1):
            source_pixel_size, target_pixel_size = (2.0 ** (level + octaves)).T[..., None, None]
            spacing = source_pixel_size / max(1, self._video.region.scale)
            template_maps = torch.dstack([spacing * identity, origins])
            steps = 1 if level else max(MIN_FINAL_STEPS, MIN_STEPS - coarsest)

            # The Jacobians of an aligner are per sample instead of per pixel.
            prior = replace(pose, jacobian=pose.jacobian * spacing)
            posterior, correlation = align(level, template_maps, prior, steps)
            posterior.jacobian = posterior.jacobian / spacing
            posterior.covariance += (MODEL_SIGMA_PX * target_pixel_size) ** 2 * identity

            pose = _fade(pose, posterior, correlation)
            best_correlation = best_correlation.fmax(correlation)
        return pose, best_correlation

    @contextmanager
    def _prepare_tensors(
        self, used: list[int], frames: Tensor, octaves: Tensor, is_new: Tensor
    ) -> Iterator[_Align]:
        """Copy the frames of a batch to the device, and yield a function that aligns the batch.

        Args:
            used: The distinct values of `frames`, in ascending order.
            frames: (N, 2) source and target frames.
            octaves: (N, 2) result of `_choose_octaves`.
            is_new: (N,) mask of the rows that do not share the template of the previous row.
        """
        video = torch.stack([self._upload(frame) for frame in used])
        frame_starts = video.shape[1] * torch.searchsorted(frames.new_tensor(used), frames)
        layout = frames.new_tensor(self._video.layout)
        make_sampler = partial(_make_sampler, video, self._video.unit)
        new_rows = is_new.nonzero()[:, 0]
        template_index = is_new.cumsum(0) - 1

        def align(
            level: int, template_maps: Tensor, prior: PatchPose, steps: int
        ) -> tuple[PatchPose, Tensor]:
            images = layout[level + octaves]
            images[..., 0] += frame_starts  # the first index of each image, now within `video`
            sources, targets = images.unbind(1)

            maps = template_maps[new_rows]
            sample_source = make_sampler(sources[new_rows])
            sample_target = make_sampler(targets)
            templates = self._aligner.cut(sample_source, xy=maps[..., 2], spacing=maps[:, 0, 0])
            return self._aligner.align(templates[template_index], sample_target, prior, steps)

        yield align

    @contextmanager
    def _prepare_kernel(
        self, used: list[int], frames: Tensor, octaves: Tensor, is_new: Tensor
    ) -> Iterator[_Align]:
        """Replace `_prepare_tensors` on a CPU, where a kernel reads the frames in place."""
        workspace = make_workspace(self._aligner, self._video.unit)

        def align(
            level: int, template_maps: Tensor, prior: PatchPose, steps: int
        ) -> tuple[PatchPose, Tensor]:
            images = self._video.layout.take(level + octaves.numpy(), axis=0)
            images[..., 0] += frame_starts  # the first index of each image, now within `video`
            prior_maps = torch.dstack([prior.jacobian, prior.xy])

            # The kernel writes its results into these three tensors.
            transforms = torch.stack([template_maps, prior_maps], 1).contiguous()
            covariance = prior.covariance.contiguous().clone()
            correlation = template_maps.new_empty(len(template_maps))
            align_patches(
                video.reshape(-1),
                images,
                transforms.numpy(),
                covariance.numpy(),
                is_new.numpy(),
                steps,
                workspace,
                correlation.numpy(),
            )
            maps = transforms[:, 1]
            posterior = PatchPose(xy=maps[..., 2], jacobian=maps[..., :2], covariance=covariance)
            return posterior, correlation

        with self._video.hold(used) as (video, rows):
            frame_starts = video.shape[1] * rows[np.searchsorted(used, frames.numpy())]
            yield align


def _choose_octaves(jacobian: Tensor) -> Tensor:
    """Return by how many levels (N, 2) to coarsen source and target, given Jacobians (N, 2, 2).

    The frame in which a surface appears larger is read from a coarser level, which is as sharp.
    """
    squared_scale = jacobian.square().sum((1, 2)) / 2
    growth = (squared_scale.log2() / 2).nan_to_num().round()
    return torch.stack([-growth, growth], 1).clamp(0, NUM_EXTRA_LEVELS).long()


def _upload_luma(video: OriginalFrames, device: torch.device, frame: int) -> Tensor:
    """Copy the levels of a frame to a device. PyTorch cannot index uint16, so it becomes int16."""
    first, height, width, _ = video.layout[-1]
    stop = first + (height + 1) * width + 1  # interpolation reads one more row and column
    with video.hold([frame]) as (packed, (row,)):
        luma = packed[row, :stop].astype(np.int16 if packed.itemsize > 1 else np.uint8)
    return torch.from_numpy(luma).to(device)


def _make_sampler(video: Tensor, unit: float, images: Tensor) -> Sampler:
    """Return a sampler of N images (N, 4) in a video; see `OriginalFrames.layout`."""
    first, height, width, level = images[..., None].unbind(1)
    last = torch.stack([width, height], 1) - 1.0
    scale = 0.5 ** level[..., None]
    corners = torch.stack([first, first + width])
    corners = torch.stack([corners, corners + 1])

    def sample(transform: Tensor, offsets: Tensor) -> tuple[Tensor, Tensor]:
        # The position is added separately: a GPU may round the factors of a matrix product.
        xy = (transform[..., :2] @ offsets[:2]).add_(transform[..., 2:] - 0.5).mul_(scale)
        xy = xy.nan_to_num_().clamp_(min=0).minimum(last)
        column, row = xy.long().unbind(1)
        x_fraction, y_fraction = xy.frac().unbind(1)

        codes = video.flatten()[corners + column.addcmul(row, width)]
        # The bit mask restores the uint16 values that `_upload_luma` has cast.
        left, right = (codes.int() & 0xFFFF if codes.dtype == torch.int16 else codes).float()
        upper, lower = left.lerp(right, x_fraction)
        values = upper.lerp(lower, y_fraction).mul_(unit)

        border_distance = xy.minimum(last - xy).amin(1)
        inside = border_distance.mul_(2).clamp_(max=1)
        return values, inside

    return sample


def _fade(prior: PatchPose, posterior: PatchPose, correlation: Tensor) -> PatchPose:
    """Move from the prior to the result of a level, as far as its correlation (N,) warrants."""
    weights = ((correlation - MIN_CORRELATION) / (FULL_CORRELATION - MIN_CORRELATION)).clamp(0, 1)

    def blend(old: Tensor, new: Tensor, weight: Tensor) -> Tensor:
        return old.lerp(new, weight).where(weight > 0, old)  # a failed result may be NaN

    return PatchPose(
        xy=blend(prior.xy, posterior.xy, weights[:, None]),
        jacobian=blend(prior.jacobian, posterior.jacobian, weights[:, None, None]),
        covariance=blend(prior.covariance, posterior.covariance, weights[:, None, None]),
    )
