"""Rate how well the pixels near a motion boundary move with each of the nodes around them.

A pixel that moves with a node keeps its color along that node's affine motion. One color is weak
evidence, so the errors are averaged without crossing the edges of the image. Where they decide
nothing, as on plain surfaces, a pixel prefers a near node of its own color and object.

Source: Hosni et al., "Fast Cost-Volume Filtering for Visual Correspondence and Beyond", TPAMI 2013.

Shapes: Q nodes, F compared frames, S x S pixels around a node. Positions are in processing pixels,
and colors and costs in 8-bit gray levels. `_PX` constants apply at a 256 px short side.
"""

from collections.abc import Callable

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from omni.geometry.bilinear import sample_video
from omni.geometry.coords import locate_pixels, rescale, tolerance_scale
from omni.geometry.guided_filter import make_guided_filter
from omni.runtime.threads import chunk_slices, map_on_device
from omni.storage.store import Store
from omni.tracking.interface import TrackEstimate

__all__ = ["SurfaceCosts"]

FRAME_GAPS = (1, 3, 9)
"""Gaps, in both directions, to the compared frames. Short ones occlude the fewest pixels, and the
long one separates surfaces that move slowly."""

MAX_COLOR_ERROR = 20.0
"""Error beyond which a pixel is simply wrong or occluded."""

OCCLUDED_ERROR = 5.0
"""The same limit in the frames that hide the node, if there are frames in only one direction."""

HIDDEN_WEIGHT = 0.1
"""Weight of a frame that hides the node, to which one that shows it adds 1."""

FILTER_RADIUS_PX = 1.0
"""Radius of the guided filter."""

MIN_RADIUS_SAMPLES = 2
"""Number of pixels along that radius that are compared, if there are more."""

EDGE_CONTRAST = 5.0
"""Contrast above which it preserves an edge."""

DISTANCE_COST = 1.0
"""Cost of each pixel of distance from the node, at a 256 px short side."""

CONTRAST_COST = 0.1
"""Cost of each gray level by which a pixel differs from the node, up to twice `MAX_COLOR_ERROR`."""

LABEL_COST = 2.0
"""Cost of a node on another object. It is low, because masks are coarser than the pixels."""

BATCH_PIXELS = {"cpu": 2**16, "cuda": 2**22, "mps": 2**22}
"""Number of pixels that are rated at once, by device type."""


class SurfaceCosts:
    """Compares the pixels of one frame with the frames around it.

    Args:
        store: Preprocessed video.
        read_colors: Returns the uint8 RGB colors of the processed region in a frame, at any size.
        frame: Index of the frame.
        span: Frames to which its nodes can be tracked.
        device: Device of all tensors.

    Attributes:
        frames: (1 + F,) the frame itself, and then those with which it is compared.
        labels: (h, w) labels of its objects, which are 0 if there are none.
    """

    def __init__(
        self,
        store: Store,
        read_colors: Callable[[int], np.ndarray],
        frame: int,
        span: range,
        device: torch.device,
    ):
        ways = [[frame + step * gap for gap in FRAME_GAPS] for step in (-1, 1)]
        ways = [
            [t for t in way if t in span and store.shots[t] == store.shots[frame]] for way in ways
        ]
        # A single frame says little, unless the window has no more.
        ways = [way for way in ways if way and len(way) >= min(2, max(map(len, ways)))]
        self.frames = np.concatenate([[frame], *ways])
        self._counts = list(map(len, ways))
        self._video = torch.from_numpy(np.stack([read_colors(t) for t in self.frames])).to(device)
        brightness = store.frames[self.frames].mean((1, 2, 3)) + 1
        self._gains = (brightness[0] / brightness).tolist()
        self._size = store.size
        tracked = store.tracked_labels
        labels = np.zeros(store.size, np.uint8) if tracked is None else tracked[frame]
        self.labels = torch.tensor(labels).to(device)
        self._scale = tolerance_scale(store.size)

    def rate(self, nodes: TrackEstimate, offsets: Tensor) -> Tensor:
        """Return the costs (Q, S, S) of pixels on a grid of offsets (S, S, 2) from nodes.

        The tracks of the nodes must start with the times `frames`.
        """
        ticks = offsets[0, :, 0]
        radius = max(FILTER_RADIUS_PX * self._scale, 1.01 * float(ticks[1] - ticks[0]))
        step = max(1, int(radius / float(ticks[1] - ticks[0])) // MIN_RADIUS_SAMPLES)
        compared = slice(step // 2, None, step)
        box = ((ticks[compared] - ticks[:, None]).abs() <= radius).float()
        box /= box.sum(1, keepdim=True)
        # One matrix product then moves all offsets, and interleaves their x and y.
        points = torch.dstack([offsets, torch.ones_like(offsets[..., 0])]).movedim(2, 0)
        basis = points[:, None, ..., None] * torch.eye(2, device=box.device)[:, None, None]
        basis = basis.flatten(0, 1).contiguous()
        narrow = box[compared].contiguous()
        distance = offsets.norm(dim=-1) * (DISTANCE_COST / self._scale)

        def rate_batch(rows: slice) -> Tensor:
            part = nodes.subset(rows)
            colors = self._sample(part, 0, basis)
            guide = _to_gray(colors)
            cells = (slice(None), compared, compared)
            costs = self._compare(
                part, colors[cells].clone(), offsets[cells[1:]], basis[cells].contiguous()
            )
            enlarged = guide, lambda v: box @ v @ box.T
            smooth = make_guided_filter(
                guide[cells].contiguous(), lambda v: narrow @ v @ narrow.T, EDGE_CONTRAST, enlarged
            )
            # Only the better direction in time counts: the pixel may be occluded in the other.
            return smooth(costs).amin(0).add_(distance)

        size = max(1, step * BATCH_PIXELS[offsets.device.type] // len(ticks) ** 2)
        return torch.cat(
            list(map_on_device(rate_batch, chunk_slices(len(nodes), size), box.device))
        )

    def _compare(
        self, nodes: TrackEstimate, colors: Tensor, offsets: Tensor, basis: Tensor
    ) -> Tensor:
        """Return the unfiltered costs (directions, Q, S, S) of pixels with colors (Q, S, S, 3)."""
        origin = F.pad(basis[4:, :1, :1], (0, 0, 0, 0, 0, 0, 4, 0))  # the basis of no offset
        contrast = _to_gray((colors - self._sample(nodes, 0, origin)).abs_())
        excused = ~nodes.visible & (len(self._counts) == 1)
        errors = []
        limits = torch.where(excused, OCCLUDED_ERROR, MAX_COLOR_ERROR)
        for column in range(1, len(self.frames)):
            difference = colors.sub(self._sample(nodes, column, basis), alpha=self._gains[column])
            errors.append(_to_gray(difference.abs_()).minimum(limits[:, column, None, None]))
        costs = CONTRAST_COST * contrast.clamp_(max=2 * MAX_COLOR_ERROR)[None]
        if errors:
            weights = (nodes.visible[:, 1 : len(self.frames)].T + HIDDEN_WEIGHT)[..., None, None]
            ways = zip(
                *(v.split(self._counts) for v in (torch.stack(errors), weights)), strict=True
            )
            costs = costs + torch.stack([(e * w).sum(0) / w.sum(0) for e, w in ways])
        if self.labels.any():
            center = nodes.xy[:, :1]
            y, x = locate_pixels(center + offsets.diagonal().T, self._size)
            labels = self.labels[y].gather(2, x[:, None].expand(-1, len(offsets), -1))
            own = self.labels[locate_pixels(center, self._size)][..., None]
            costs.add_(own != labels, alpha=LABEL_COST)
        return costs

    def _sample(self, nodes: TrackEstimate, column: int, basis: Tensor) -> Tensor:
        """Return the colors (Q, S, S, 3) of one frame, to which nodes move a basis (6, S, S, 2)."""
        affine = torch.cat([nodes.jacobian[:, column].mT, nodes.xy[:, column, None]], 1)
        affine = rescale(affine, self._size, (self._video.shape[1], self._video.shape[2]))
        xy = torch.tensordot(affine.flatten(1), basis, 1)
        return sample_video(self._video, xy, torch.tensor(column, device=xy.device))


def _to_gray(colors: Tensor) -> Tensor:
    red, green, blue = colors.unbind(-1)
    return (red + green).add_(blue).div_(3)
