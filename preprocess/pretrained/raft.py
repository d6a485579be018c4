"""RAFT: torchvision's network, split so that every frame is encoded once.

Shapes: B image pairs, C channels, H x W image size, h x w feature map size (1/8 resolution).
"""

from copy import copy
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from omni.runtime.isolation import without_cudnn
from omni.runtime.seeding import PrivateGenerator

__all__ = ["MIN_SIDE_PX", "FlowNetwork"]

MIN_SIDE_PX = 128
"""Smallest image side that supports a four-level correlation pyramid at 1/8 resolution."""

_FEATURE_STRIDE_PX = 8
"""Image pixels per cell of the feature maps, along each axis."""


class FlowNetwork(nn.Module):
    """Inference wrapper for torchvision's `raft_small` or `raft_large`.

    Source: Teed and Deng, RAFT, ECCV 2020.

    Args:
        state: State dict with torchvision's parameter names.
        variant: Architecture, `large` or `small`.

    Raises:
        RuntimeError: `state` does not match the architecture.
    """

    def __init__(self, state: dict[str, Tensor], variant: str):
        from torchvision.models import optical_flow  # takes seconds to import

        super().__init__()
        with PrivateGenerator():
            self.raft = getattr(optical_flow, f"raft_{variant}")(weights=None)
        self.raft.load_state_dict(state)
        self._hidden_channels = self.raft.update_block.hidden_state_size

    def encode(self, images: Tensor) -> Tensor:
        """Compute the matching features (B, C, h, w) of images (B, 3, H, W) in [-1, 1]."""
        return self.raft.feature_encoder(images).float()

    def encode_context(self, images: Tensor) -> Tensor:
        """Compute the context features (B, C, h, w), which only the source images need."""
        return self.raft.context_encoder(images).float()

    def forward(
        self, features1: Tensor, features2: Tensor, context: Tensor, flow: Tensor, updates: int
    ) -> Tensor:
        """Estimate flow (B, 2, H, W) in image pixels.

        Args:
            features1: (B, C, h, w) matching features of the source images.
            features2: (B, C, h, w) matching features of the target images.
            context: (B, C, h, w) context features of the source images.
            flow: (B, 2, h, w) initial flow in feature map pixels.
            updates: Number of recurrent updates, at least 1.
        """
        from torchvision.models.optical_flow.raft import make_coords_grid

        raft = self.raft
        update = self.raft.update_block
        pyramid = copy(raft.corr_block)  # each thread has its own
        with torch.autocast(context.device.type, enabled=False):  # subpixel peaks need float32
            pyramid.build_pyramid(features1, features2)
        hidden = torch.tanh(context[:, : self._hidden_channels])
        context = F.relu(context[:, self._hidden_channels :])
        origin = make_coords_grid(len(context), *context.shape[2:], device=context.device)
        hidden = _to_channels_last(hidden)
        cells = [_ConditionedGru(gru, context) for gru in update.recurrent_block.children()]
        for _ in range(updates):
            # This samples one image per pair and cell, and cuDNN rejects more than 65,535.
            with without_cudnn():
                correlation = pyramid.index_pyramid(origin + flow)
            motion = update.motion_encoder(_to_channels_last(flow), _to_channels_last(correlation))
            for cell in cells:
                hidden = cell.step(hidden, motion)
            flow = flow + update.flow_head(hidden).float()
        del pyramid  # the refinement needs its memory
        stride = _FEATURE_STRIDE_PX
        if raft.mask_predictor is None:
            return stride * F.interpolate(
                flow, scale_factor=stride, mode="bilinear", align_corners=True
            )
        return _upsample_convex(flow, raft.mask_predictor(hidden).float().contiguous(), stride)


class _ConditionedGru:
    """A convolutional GRU whose context term is computed once instead of at every update.

    Args:
        gru: torchvision's `ConvGRU`; its input channels are hidden state, context and motion.
        context: (B, C, h, w) context features.
    """

    def __init__(self, gru: Any, context: Tensor):
        self._padding = gru.convz.padding
        start = gru.convz.out_channels
        stop = start + context.shape[1]
        self._gates = []
        for conv in (gru.convz, gru.convr, gru.convq):
            weight = torch.cat([conv.weight[:, :start], conv.weight[:, stop:]], dim=1)
            offset = F.conv2d(context, conv.weight[:, start:stop], conv.bias, padding=self._padding)
            self._gates.append((_to_channels_last(weight), _to_channels_last(offset)))

    def step(self, hidden: Tensor, motion: Tensor) -> Tensor:
        """Compute the next hidden state (B, C, h, w) from motion features."""
        inputs = torch.cat([hidden, motion], dim=1)
        update = self._apply_gate(0, inputs).sigmoid()
        reset = self._apply_gate(1, inputs).sigmoid()
        candidate = self._apply_gate(2, torch.cat([reset * hidden, motion], dim=1)).tanh()
        return hidden + update * (candidate - hidden)

    def _apply_gate(self, index: int, inputs: Tensor) -> Tensor:
        weight, offset = self._gates[index]
        return F.conv2d(inputs, weight, padding=self._padding) + offset


def _to_channels_last(tensor: Tensor) -> Tensor:
    """Convert to the memory layout that convolutions use without reordering."""
    return tensor.contiguous(memory_format=torch.channels_last)


def _upsample_convex(flow: Tensor, logits: Tensor, factor: int) -> Tensor:
    """Upsample flow by convex combinations of each 3 x 3 neighborhood.

    Source: Teed and Deng, RAFT, ECCV 2020, section 3.3.

    Args:
        flow: `(B, 2, H, W)` flow in low-resolution pixels.
        logits: `(B, 9 * factor**2, H, W)` unnormalized weights of the neighbors.
        factor: Upsampling factor.

    Returns:
        `(B, 2, factor * H, factor * W)` flow in high-resolution pixels.
    """
    weight = logits.unflatten(1, (9, factor, factor)).softmax(1)
    neighbors = F.unfold(factor * flow, 3, padding=1)
    neighbors = neighbors.unflatten(1, (2, 9)).unflatten(-1, flow.shape[-2:])
    with torch.autocast(flow.device.type, enabled=False):  # half precision would round the flow
        upsampled = torch.einsum("bkijhw,bckhw->bchiwj", weight, neighbors)
    return upsampled.flatten(4, 5).flatten(2, 3)
