"""Rate how well the pixels near a motion boundary move with each of the nodes around them.

A node is a tracked point of the lattice from which dense tracks are interpolated.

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
from omni.tracking.dense.node_motion import HIDDEN_WEIGHT
from omni.tracking.interface import TrackEstimate

__all__ = ["SurfaceCosts"]

FRAME_GAPS = (1, 3, 9)
"""Gaps, in both directions, to the compared frames. Short ones occlude the fewest pixels, and the
long one separates surfaces that move slowly."""

MAX_COLOR_ERROR = 20.0
"""Error beyond which a pixel is simply wrong or occluded."""

OCCLUDED_ERROR = 5.0
"""Limit on the error in frames that hide the node, if there are frames in only one direction."""

FILTER_RADIUS_PX = 1.0
"""Radius of the guided filter."""

MIN_RADIUS_SAMPLES = 2
"""Number of pixels along the filter's radius that are compared, if there are more."""

EDGE_CONTRAST = 5.0
"""Contrast above which the guided filter preserves an edge."""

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
        frames: (1 + F,) the frame itself, and then the frames with which it is compared.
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
        self._size = store.size
        self._scale = tolerance_scale(store.size)

        directions = _choose_compared_frames(frame, span, store.shots)
        self.frames = np.concatenate([[frame], *directions])
        self._frames_per_direction = [len(frames) for frames in directions]
        self._video = torch.from_numpy(np.stack([read_colors(t) for t in self.frames])).to(device)

        # The gains compensate for changes of exposure.
        brightness = store.frames[self.frames].mean((1, 2, 3)) + 1
        self._gains = (brightness[0] / brightness).tolist()

        tracked = store.tracked_labels
        labels = np.zeros(store.size, np.uint8) if tracked is None else tracked[frame]
        self.labels = torch.tensor(labels).to(device)

    def rate(self, nodes: TrackEstimate, offsets: Tensor) -> Tensor:
        """Return the costs (Q, S, S) of pixels on a grid of offsets (S, S, 2) from nodes.

        The tracks of the nodes must start with the times `frames`.
        """
        ticks = offsets[0, :, 0]
        spacing = float(ticks[1] - ticks[0])
        radius = max(FILTER_RADIUS_PX * self._scale, 1.01 * spacing)  # includes adjacent pixels

        # Only every `step`-th pixel is compared, and the guided filter upsamples the costs.
        step = max(1, int(radius / spacing) // MIN_RADIUS_SAMPLES)
        coarse = slice(step // 2, None, step)

        # Box filters along one axis, as matrices from the coarse pixels to all or the coarse ones.
        box = ((ticks[coarse] - ticks[:, None]).abs() <= radius).float()
        box /= box.sum(1, keepdim=True)
        coarse_box = box[coarse].contiguous()

        basis = _make_affine_basis(offsets)
        distance_cost = offsets.norm(dim=-1) * (DISTANCE_COST / self._scale)

        def rate_batch(rows: slice) -> Tensor:
            batch = nodes.subset(rows)
            colors = self._sample(batch, column=0, basis=basis)
            guide = _to_gray(colors)
            costs = self._compare(
                batch,
                colors[:, coarse, coarse].clone(),
                offsets[coarse, coarse],
                basis[:, coarse, coarse].contiguous(),
            )
            smooth = make_guided_filter(
                guide=guide[:, coarse, coarse].contiguous(),
                average=lambda images: coarse_box @ images @ coarse_box.T,
                contrast=EDGE_CONTRAST,
                enlarged=(guide, lambda images: box @ images @ box.T),
            )
            # Only the better direction in time counts: the pixel may be occluded in the other.
            return smooth(costs).amin(0).add_(distance_cost)

        batch_size = max(1, step * BATCH_PIXELS[offsets.device.type] // len(ticks) ** 2)
        batches = chunk_slices(len(nodes), batch_size)
        return torch.cat(list(map_on_device(rate_batch, batches, offsets.device)))

    def _compare(
        self, nodes: TrackEstimate, colors: Tensor, offsets: Tensor, basis: Tensor
    ) -> Tensor:
        """Return the unfiltered costs (directions, Q, S, S) of pixels with colors (Q, S, S, 3)."""
        # The basis of a zero offset keeps only the last two entries, which are the translation.
        center_basis = F.pad(basis[4:, :1, :1], (0, 0, 0, 0, 0, 0, 4, 0))
        node_colors = self._sample(nodes, column=0, basis=center_basis)
        contrast = _to_gray((colors - node_colors).abs_())
        costs = CONTRAST_COST * contrast.clamp_(max=2 * MAX_COLOR_ERROR)[None]

        if len(self.frames) > 1:
            costs = costs + self._measure_color_errors(nodes, colors, basis)
        if self.labels.any():
            costs.add_(self._is_on_other_object(nodes, offsets), alpha=LABEL_COST)
        return costs

    def _measure_color_errors(self, nodes: TrackEstimate, colors: Tensor, basis: Tensor) -> Tensor:
        """Return the mean color errors (directions, Q, S, S) of pixels that move with the nodes."""
        has_one_direction = len(self._frames_per_direction) == 1
        limits = torch.where(~nodes.visible & has_one_direction, OCCLUDED_ERROR, MAX_COLOR_ERROR)
        errors = []
        for column in range(1, len(self.frames)):
            difference = colors.sub(self._sample(nodes, column, basis), alpha=self._gains[column])
            errors.append(_to_gray(difference.abs_()).minimum(limits[:, column, None, None]))

        weights = (nodes.visible[:, 1 : len(self.frames)].T + HIDDEN_WEIGHT)[..., None, None]
        directions = zip(
            torch.stack(errors).split(self._frames_per_direction),
            weights.split(self._frames_per_direction),
            strict=True,
        )
        return torch.stack(
            [(error * weight).sum(0) / weight.sum(0) for error, weight in directions]
        )

    def _is_on_other_object(self, nodes: TrackEstimate, offsets: Tensor) -> Tensor:
        """Return the mask (Q, S, S) of the pixels whose label differs from their node's label."""
        center = nodes.xy[:, :1]
        # The diagonal of the grid contains each of its x and y coordinates.
        y, x = locate_pixels(center + offsets.diagonal().T, self._size)
        pixel_labels = self.labels[y].gather(2, x[:, None].expand(-1, len(offsets), -1))
        node_labels = self.labels[locate_pixels(center, self._size)][..., None]
        return node_labels != pixel_labels

    def _sample(self, nodes: TrackEstimate, column: int, basis: Tensor) -> Tensor:
        """Return the colors (Q, S, S, 3) in `frames[column]` of pixels that move with the nodes.

        `basis` is the result of `_make_affine_basis` for the offsets of the pixels.
        """
        affine = torch.cat([nodes.jacobian[:, column].mT, nodes.xy[:, column, None]], 1)
        affine = rescale(affine, self._size, (self._video.shape[1], self._video.shape[2]))
        xy = torch.tensordot(affine.flatten(1), basis, 1)
        return sample_video(self._video, xy, torch.tensor(column, device=xy.device))


def _choose_compared_frames(frame: int, span: range, shots: np.ndarray) -> list[list[int]]:
    """List the frames of the same window and shot to compare, for each usable direction in time."""
    directions = []
    for step in (-1, 1):
        targets = [frame + step * gap for gap in FRAME_GAPS]
        directions.append([t for t in targets if t in span and shots[t] == shots[frame]])

    # A single frame says little, unless the window has no more.
    min_count = 2 if any(len(frames) > 1 for frames in directions) else 1
    return [frames for frames in directions if len(frames) >= min_count]


def _make_affine_basis(offsets: Tensor) -> Tensor:
    """Return the basis (6, S, S, 2) of the affine maps of offsets (S, S, 2).

    One matrix product with a flattened (3, 2) map then moves all offsets, with x and y interleaved.
    """
    homogeneous = torch.dstack([offsets, torch.ones_like(offsets[..., 0])]).movedim(2, 0)
    basis = homogeneous[:, None, ..., None] * torch.eye(2, device=offsets.device)[:, None, None]
    return basis.flatten(0, 1).contiguous()


def _to_gray(colors: Tensor) -> Tensor:
    red, green, blue = colors.unbind(-1)
    return (red + green).add_(blue).div_(3)
