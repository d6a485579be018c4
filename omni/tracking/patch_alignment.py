"""Align the patch of a query along its track, where the field has smoothed its motion away.

The field assumes that nearby points move alike. Diffusing particles do not, yet a faint one renders
well without its own motion, so the field is trusted and the track shrinks toward the common motion.
It then misses the query's patch by a small shift in every frame, which Lucas-Kanade steps remove.

They apply only if such shifts explain much of the mismatch, and if they point the way in which the
long tracks leave the field too. A patch that turns, deforms or is merely noisy keeps its track.

Source: Baker and Matthews, "Lucas-Kanade 20 Years On", 2004; the inverse compositional algorithm.

Shapes: N queries, M frames, P samples of a patch. Positions are in processing pixels, and colors in
8-bit gray levels. `_PX` constants apply at a 256 px short side.
"""

from copy import copy

import torch
from torch import Tensor

from omni.geometry.bilinear import sample_video
from omni.geometry.coords import tolerance_scale

__all__ = ["PatchAligner"]

PATCH_SIDE = 5
"""Number of samples along each side of a patch."""

PATCH_SPACING_PX = 2.0
"""Distance between them."""

MIN_GRADIENT = 0.5
"""Gradient, in gray levels per pixel, that damps the steps along an edge or without texture."""

MAX_SHIFT_PX = 3.0
"""Largest step along each axis, beyond which the linearization fails."""

NUM_STEPS = 2
"""Number of Gauss-Newton steps."""

EXPLAINED_FRACTIONS = (0.4, 0.5)
"""Fractions of the squared mismatch, explained by shifts, over which the alignment fades in."""

MIN_AGREEMENT = 0.5
"""Cosine between the shifts and the offsets of the long tracks above which they agree."""

MIN_MISMATCH = 0.5
"""Color error, in gray levels, that no shift is credited with, because frames are quantized."""


class PatchAligner:
    """The patches of queries (N, 2) in frames (N,) of a uint8 video (T, h, w, 3)."""

    def __init__(self, video: Tensor, frame: Tensor, xy: Tensor):
        self._video, self._scale = video, tolerance_scale((video.shape[1], video.shape[2]))
        spacing = PATCH_SPACING_PX * self._scale
        ticks = spacing * (torch.arange(PATCH_SIDE, device=xy.device) - PATCH_SIDE // 2)
        self._offsets = torch.cartesian_prod(ticks, ticks)
        self._template = self._sample(frame[:, None], xy[:, None])
        steps = self._scale * torch.eye(2, device=xy.device)
        around = self._sample(frame[:, None], xy[:, None] + torch.cat([steps, -steps]))
        self._gradient = (around[:, :2] - around[:, 2:]) / 2  # (N, 2, P) per scaled pixel
        xx, xy_, _, yy = (self._gradient @ self._gradient.mT).flatten(1).unbind(1)
        xx, yy = (value + MIN_GRADIENT**2 * len(self._offsets) for value in (xx, yy))
        adjugate = torch.stack([yy, -xy_, -xy_, xx], 1).view(-1, 2, 2)
        self._inverse = adjugate / (xx * yy - xy_ * xy_)[:, None, None]

    def judge(self, frames: Tensor, xy: Tensor, by_flow: Tensor, seen: Tensor) -> Tensor:
        """Return how far (N,), in [0, 1], the tracks should be aligned.

        Args:
            frames: (M,) frames in which to judge them.
            xy: (N, M, 2) the tracks.
            by_flow: (N, M, 2) the same according to the long tracks alone.
            seen: (N, M) mask of the visible positions.
        """
        rows, columns = cells = seen.nonzero(as_tuple=True)
        part, frames, start = copy(self), frames[columns, None], xy[cells][:, None]
        for name in ("_template", "_gradient", "_inverse"):  # one row for each visible position
            setattr(part, name, getattr(self, name)[rows])
        end = part.align(frames, start)
        errors = xy.new_zeros(*seen.shape, 2)
        residuals = part._sample(frames, torch.cat([start, end], 1)) - part._template
        errors[cells] = residuals.square().mean(-1) + MIN_MISMATCH**2
        before, after = errors.sum(1).T
        aligned = xy.index_put(cells, end[:, 0])
        explained, (low, high) = (before - after) / (before + 1e-6), EXPLAINED_FRACTIONS
        shifts, offsets = (
            ((path - xy) * seen[..., None]).flatten(1) for path in (aligned, by_flow)
        )
        agree = torch.cosine_similarity(shifts, offsets) > MIN_AGREEMENT
        return ((explained - low) / (high - low)).clamp(0, 1) * agree

    def align(self, frames: Tensor, xy: Tensor) -> Tensor:
        """Move positions (N, M, 2) in frames (M,) to where the patches match best."""
        for _ in range(NUM_STEPS):
            xy = xy - self._scale * self._solve(self._sample(frames, xy) - self._template)
        return xy

    def _solve(self, mismatch: Tensor) -> Tensor:
        """Return the shifts (N, M, 2), at a 256 px short side, that explain errors (N, M, P)."""
        return (mismatch @ self._gradient.mT @ self._inverse).clamp(-MAX_SHIFT_PX, MAX_SHIFT_PX)

    def _sample(self, frames: Tensor, xy: Tensor) -> Tensor:
        """Return the gray patches (N, M, P) around positions (N, M, 2), without their mean."""
        colors = sample_video(self._video, xy[:, :, None] + self._offsets, frames[..., None])
        red, green, blue = colors.unbind(-1)
        gray = (red + green + blue) / 3
        return gray - gray.mean(-1, keepdim=True)
