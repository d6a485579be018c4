"""SAM 2's memory encoder, memory attention and mask decoder on a batch of objects.

The video model of transformers runs these modules for one object at a time, and its helpers index
wrongly in larger batches. The functions here connect the same modules in the same way, for the
configuration of SAM 2.1, and never read a value on the host.

Shapes: L objects, S x S network input size, N = (S / 16)^2 coarse pixels, C feature channels,
D memory channels. `levels` are the (pixels, 1, channels) image features at strides 4, 8 and 16.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import torch
import torch.nn.functional as F
from torch import Tensor

__all__ = ["Memory", "encode_masks", "find_objects", "to_maps"]

MEMORY_FRAMES = 16
"""Number of frames, including the current one, over which the ages of pointers are encoded."""

HIDDEN_LOGIT = -1024.0
"""Mask logit of an object that is hidden."""

POINTER_WAVELENGTH = 10000
"""Base of the sinusoidal encoding of a pointer's age."""


class Memory(NamedTuple):
    """SAM 2's encoded memory of one object in one frame.

    Attributes:
        features: (N, D) bfloat16 features of the image and the mask.
        positions: (N, D) positional encoding.
        pointer: (C,) summary of the object.
    """

    features: Tensor
    positions: Tensor
    pointer: Tensor


def encode_masks(network: Any, levels: Sequence[Tensor], masks: Tensor) -> list[Memory]:
    """Return the memories of given bool masks (L, S, S)."""
    masks = masks[:, None].float()
    image = to_maps(network, levels, len(masks))
    pointers = _decode(network, image, network.mask_downsample(masks))[2]
    visible = masks.flatten(1).any(1)
    pointers = torch.where(visible[:, None], pointers, network.no_object_pointer)
    return _remember(network, image[-1], masks, visible, pointers)


def find_objects(
    network: Any,
    levels: Sequence[Tensor],
    positions: Tensor,
    memories: Sequence[Sequence[Memory]],
    num_anchors: int,
    remember: bool = True,
) -> tuple[Tensor, list[Memory]]:
    """Segment objects in an image by their memories.

    Args:
        network: A `Sam2VideoModel`.
        levels: Features of the image.
        positions: (N, 1, C) positional encoding of the coarsest level.
        memories: For each object, its anchors and then its recent memories. They are presented as
            the frames just before this one.
        num_anchors: Number of anchors, which are memories of trusted masks. All objects have the
            same number of them, and of recent memories.
        remember: Whether to encode new memories.

    Returns:
        (L, S / 4, S / 4) float32 mask logits, and the L new memories if they were requested.
    """
    *fine, coarse = to_maps(network, levels, len(memories))
    tokens, encoding, num_pointer_tokens = _gather_tokens(network, memories, num_anchors)
    attended = network.memory_attention(
        levels[-1].expand(-1, len(memories), -1), tokens, positions, encoding, num_pointer_tokens
    )
    conditioned = attended.reshape(len(memories), -1, coarse.shape[1]).mT.view(coarse.shape)
    logits, visible, pointers = _decode(network, [*fine, conditioned])
    if not remember:
        return logits, []
    masks = F.interpolate(logits[:, None], network.image_size, mode="bilinear").sigmoid()
    return logits, _remember(network, coarse, masks, visible, pointers)


def to_maps(network: Any, levels: Sequence[Tensor], count: int) -> list[Tensor]:
    """View each level as `count` equal (channels, rows, columns) maps."""
    return [
        level.permute(1, 2, 0).unflatten(2, size).expand(count, -1, -1, -1)
        for level, size in zip(levels, network.backbone_feature_sizes, strict=True)
    ]


def _gather_tokens(
    network: Any, memories: Sequence[Sequence[Memory]], num_anchors: int
) -> tuple[Tensor, Tensor, int]:
    """Return the tokens (M, L, D), their encoding (M, 1, D), and how many are object pointers."""
    by_frame = list(zip(*memories, strict=True))
    aged = [(k, len(by_frame) - k) for k in range(len(by_frame))]
    anchors = aged[:num_anchors]
    recent = aged[num_anchors:]
    # Anchors have the last temporal encoding, whatever their age.
    slots = [(k, -1) for k, _ in anchors]
    slots += [(k, age - 1) for k, age in recent if age < network.num_maskmem]
    tokens = [torch.stack([memory.features for memory in by_frame[k]], 1).float() for k, _ in slots]
    temporal = network.memory_temporal_positional_encoding
    encoding = [by_frame[k][0].positions[:, None] + temporal[slot] for k, slot in slots]

    past = anchors + recent[::-1]
    pointers = torch.stack([torch.stack([m.pointer for m in by_frame[k]]) for k, _ in past])
    half = pointers.shape[-1] // 2
    periods = POINTER_WAVELENGTH ** (2 * (torch.arange(half, device=pointers.device) // 2) / half)
    ages = torch.tensor([age for _, age in past]).to(pointers.device, non_blocking=True)
    angles = (ages / (MEMORY_FRAMES - 1))[:, None] / periods
    ages = network.temporal_positional_encoding_projection_layer(
        torch.cat([angles.sin(), angles.cos()], -1)
    )
    pieces = pointers.unflatten(2, (-1, network.mem_dim)).transpose(1, 2)  # C / D tokens each
    tokens.append(pieces.flatten(0, 1).float())
    encoding.append(ages[:, None, None].expand(-1, pieces.shape[1], -1, -1).flatten(0, 1).float())
    return torch.cat(tokens), torch.cat(encoding), len(tokens[-1])


def _decode(
    network: Any, image: Sequence[Tensor], prompt: Tensor | None = None
) -> tuple[Tensor, Tensor, Tensor]:
    """Return each object's best logits (L, S / 4, S / 4), visibility (L,) and pointer (L, C)."""
    *fine, coarse = image
    rows = torch.arange(len(coarse), device=coarse.device)
    sparse, dense = network.prompt_encoder(
        input_points=torch.zeros(len(rows), 1, 1, 2, device=rows.device),
        input_labels=rows.new_full((len(rows), 1, 1), -1),  # the label of a missing point
        input_boxes=None,
        input_masks=prompt,
    )
    encoding = network.get_image_wide_positional_embeddings()
    logits, quality, tokens, presence = network.mask_decoder(
        image_embeddings=coarse,
        image_positional_embeddings=encoding.repeat(len(rows), 1, 1, 1),
        sparse_prompt_embeddings=sparse,
        dense_prompt_embeddings=dense,
        multimask_output=True,
        high_resolution_features=fine,
    )
    best = quality[:, 0].argmax(1)
    visible = presence.flatten() > 0
    logits = logits[rows, 0, best].float().masked_fill(~visible[:, None, None], HIDDEN_LOGIT)
    pointers = network.object_pointer_proj(tokens[rows, 0, best]).float()
    pointers = torch.where(visible[:, None], pointers, network.no_object_pointer)
    # The choices above would pass a failure of half precision off as a hidden object.
    failed = ~(presence.flatten().isfinite() & quality[:, 0].isfinite().all(1))[:, None]
    logits = logits.masked_fill(failed[:, None], torch.nan)
    return logits, visible, pointers.masked_fill(failed, torch.nan)


def _remember(
    network: Any, image: Tensor, masks: Tensor, visible: Tensor, pointers: Tensor
) -> list[Memory]:
    """Encode masks (L, 1, S, S) in [0, 1] together with the coarsest maps of their image."""
    config = network.config
    scaled = masks * config.sigmoid_scale_for_mem_enc + config.sigmoid_bias_for_mem_enc
    features, positions = (maps.flatten(2).mT for maps in network.memory_encoder(image, scaled))
    features = features + ~visible[:, None, None] * network.occlusion_spatial_embedding_parameter
    shared = positions[0].to(torch.float32, copy=True)
    return [
        Memory(values.bfloat16(), shared, pointer)
        for values, pointer in zip(features, pointers, strict=True)
    ]
