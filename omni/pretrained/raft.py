"""RAFT: torchvision's network, split so that every frame is encoded once.

Letters: B pairs, h x w feature resolution (an eighth of the images), C channels.
"""

from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn
from torchvision.models import optical_flow
from torchvision.models.optical_flow._utils import make_coords_grid, upsample_flow

__all__ = ["MIN_SIDE_PX", "FlowNetwork"]

MIN_SIDE_PX = 128
"""pixels: four levels of correlation at 1/8 resolution"""


class FlowNetwork(nn.Module):
    """torchvision's `raft_small` or `raft_large`, for inference.

    Source: Teed and Deng, RAFT, ECCV 2020.

    Args:
        state: torchvision's parameters by name.
        variant: `large` or `small`, the architecture they are of.

    Raises:
        Exception: of any kind, when these are the parameters of something else.
    """

    def __init__(self, state: dict[str, Tensor], variant: str):
        super().__init__()
        self.raft = getattr(optical_flow, f"raft_{variant}")(weights=None)
        self.raft.load_state_dict(state)
        self._hidden = self.raft.update_block.hidden_state_size

    def encode(self, images: Tensor) -> tuple[Tensor, Tensor]:
        """Features and context (B, C, h, w) of images (B, 3, H, W) in [-1, 1]."""
        return self.raft.feature_encoder(images), self.raft.context_encoder(images)

    def forward(
        self,
        features1: Tensor,
        features2: Tensor,
        context: Tensor,
        flow_init: Tensor | None = None,
        updates: int = 12,
    ) -> Tensor:
        """Flow (B, 2, H, W) of B pairs, in pixels.

        Args:
            features1: (B, C, h, w) of the first images.
            features2: (B, C, h, w) of the second images.
            context: (B, C, h, w) of the first images.
            flow_init: (B, 2, h, w) initial flow in pixels of the feature resolution, None for
                zero.
            updates: number of recurrent updates, at least 1.
        """
        raft, update = self.raft, self.raft.update_block
        raft.corr_block.corr_pyramid = []  # else the last call's stays in memory beside the new one
        with torch.autocast(context.device.type, enabled=False):  # sub-pixel peaks need all bits
            raft.corr_block.build_pyramid(features1.float(), features2.float())
        context = context.float()
        hidden, context = torch.tanh(context[:, : self._hidden]), F.relu(context[:, self._hidden :])
        flow = torch.zeros_like(context[:, :2]) if flow_init is None else flow_init
        origin = make_coords_grid(len(context), *context.shape[-2:]).to(context.device)
        hidden = _to_channels_last(hidden)
        cells = [_ConditionedGru(gru, context) for gru in update.recurrent_block.children()]
        for _ in range(updates):
            correlation = raft.corr_block.index_pyramid(origin + flow)
            motion = update.motion_encoder(_to_channels_last(flow), _to_channels_last(correlation))
            for cell in cells:
                hidden = cell.step(hidden, motion)
            flow = flow + update.flow_head(hidden).float()
        if raft.mask_predictor is None:
            return upsample_flow(flow)
        return upsample_flow(flow, raft.mask_predictor(hidden).float().contiguous())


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
