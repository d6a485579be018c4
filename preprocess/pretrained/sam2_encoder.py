"""SAM 2's image encoder, without the work that is the same for every image or is never used.

It gives the results of `get_image_features` in transformers, from the same layers.

Source: Ryali et al., "Hiera: A Hierarchical Vision Transformer without the Bells-and-Whistles",
ICML 2023.

Shapes: S x S network input size, C channels.
"""

import math
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor

__all__ = ["ImageEncoder"]


class ImageEncoder:
    """The backbone and the feature pyramid of a `Sam2VideoModel`, which must be on its device.

    Attributes:
        positions: (pixels, 1, C) positional encoding of the coarsest level.
    """

    @torch.inference_mode()
    def __init__(self, network: Any):
        self._backbone, neck = network.vision_encoder.backbone, network.vision_encoder.neck
        finest, _, coarsest = network.backbone_feature_sizes
        self._offsets = self._backbone._get_pos_embed(finest)[0].contiguous()
        shape = torch.Size([1, network.hidden_dim, *coarsest])
        encoding = neck.position_encoding(shape, self._offsets.device, torch.float32)
        self.positions: Tensor = encoding.flatten(2).permute(2, 0, 1)
        self._laterals = list(reversed(neck.convs))
        self._narrowing = network.mask_decoder.conv_s0, network.mask_decoder.conv_s1

    def __call__(self, pixels: Tensor) -> list[Tensor]:
        """Return the features (pixels, 1, C) at strides 4, 8 and 16 of an input (1, 3, S, S)."""
        tokens, levels = self._offsets + self._backbone.patch_embed(pixels)[0], list[Tensor]()
        for index, block in enumerate(self._backbone.blocks):
            # Without its padding, the small last stage would be rounded differently.
            is_last = index > self._backbone.stage_ends[-2]
            tokens = block(tokens[None])[0] if is_last else _apply_block(block, tokens)
            if index in self._backbone.stage_ends:
                levels.append(self._laterals[len(levels)](tokens[None].permute(0, 3, 1, 2)))
        *fine, coarse, top = levels
        levels = [narrow(level) for narrow, level in zip(self._narrowing, fine, strict=True)]
        levels.append(coarse + F.interpolate(top, scale_factor=2.0))
        return [level.flatten(2).permute(2, 0, 1) for level in levels]


def _apply_block(block: Any, tokens: Tensor) -> Tensor:
    """Transform tokens (rows, columns, C). The first block of a stage halves their resolution."""
    attention, normalized = block.attn, block.layer_norm1(tokens)
    weights, biases = attention.qkv.weight.chunk(3), attention.qkv.bias.chunk(3)
    query, key, value = (
        F.linear(normalized, *layer) for layer in zip(weights, biases, strict=True)
    )
    if block.query_stride:
        tokens, query = _pool(block.proj(normalized)), _pool(query)
    side, heads = block.window_size or len(key), attention.num_attention_heads
    # The windows are padded with zeros, whose projections are the biases.
    attended = F.scaled_dot_product_attention(
        _split_windows(query, biases[0], side * len(query) // len(key), heads),
        _split_windows(key, biases[1], side, heads),
        _split_windows(value, biases[2], side, heads),
    )
    tokens = tokens + attention.proj(_join_windows(attended, len(query)))
    return tokens.add_(block.mlp(block.layer_norm2(tokens)))


def _pool(tokens: Tensor) -> Tensor:
    rows = tokens[::2].maximum(tokens[1::2])
    return rows[:, ::2].maximum(rows[:, 1::2])


def _split_windows(tokens: Tensor, fill: Tensor, side: int, heads: int) -> Tensor:
    """Pad a square of tokens with `fill`, and cut it into (windows, heads, side^2, C / heads)."""
    if padding := -len(tokens) % side:
        tokens = F.pad(tokens, (0, 0, 0, padding, 0, padding))
        tokens[-padding:] = tokens[:, -padding:] = fill
    count = len(tokens) // side
    windows = tokens.view(count, side, count, side, -1).transpose(1, 2)
    return windows.reshape(count * count, side * side, heads, -1).transpose(1, 2)


def _join_windows(windows: Tensor, size: int) -> Tensor:
    """Undo `_split_windows` for a square of `size` tokens on each side."""
    count, side = math.isqrt(len(windows)), math.isqrt(windows.shape[2])
    tokens = windows.transpose(1, 2).reshape(count, count, side, side, -1).transpose(1, 2)
    return tokens.reshape(count * side, count * side, -1)[:size, :size]
