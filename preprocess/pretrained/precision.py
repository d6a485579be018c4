"""Choose the number format and the layout in which a network runs fastest on its device.

The networks spend most of their time in matrix products. A CPU with instructions for bfloat16
computes them several times as fast as in float32, and any other would emulate them.
"""

from contextlib import AbstractContextManager
from typing import Any

import torch
from torch import Tensor, nn

__all__ = ["choose_attention", "prepare_network", "reduce_precision"]

_CPU_ATTENTION = "omni_bfloat16"
"""Name under which transformers knows `_attend`."""

_BLOCK_SCORES = 1 << 19
"""Number of attention scores that are computed at once, so that they stay in a core's cache."""


def has_bfloat16() -> bool:
    """Return whether the CPU has instructions for bfloat16 that PyTorch uses."""
    capabilities = torch.cpu.get_capabilities()
    return bool(capabilities.get("avx512_bf16") or capabilities.get("amx_bf16"))


def _uses_bfloat16(device: torch.device) -> bool:
    return device.type == "cpu" and has_bfloat16()


def reduce_precision(
    device: torch.device, cuda_dtype: torch.dtype = torch.float16
) -> AbstractContextManager[object]:
    """Return the context in which a network of `prepare_network` must run."""
    if device.type == "cuda":
        return torch.autocast("cuda", cuda_dtype)
    return torch.autocast("cpu", torch.bfloat16, enabled=_uses_bfloat16(device))


def prepare_network(network: nn.Module, device: torch.device) -> Any:
    """Move a float32 network to a device, for inference within `reduce_precision`."""
    uses_bfloat16 = _uses_bfloat16(device)
    for layer in network.modules():
        if uses_bfloat16 and isinstance(layer, nn.Linear | nn.Conv2d | nn.ConvTranspose2d):
            layer.bfloat16()  # autocast would convert the weights in every call
        elif isinstance(layer, nn.Linear):
            # In column-major order, products with narrow inputs are up to 1.7 times as fast.
            layer.weight.data = layer.weight.data.T.contiguous().T
    return network.eval().requires_grad_(False).to(device)


def choose_attention(device: torch.device) -> str:
    """Return the `attn_implementation` for a model of transformers on a device."""
    if not _uses_bfloat16(device):
        return "sdpa"
    from transformers import AttentionInterface

    AttentionInterface.register(_CPU_ATTENTION, _attend)
    return _CPU_ATTENTION


def _attend(
    module: nn.Module,
    query: Tensor,
    key: Tensor,
    value: Tensor,
    attention_mask: None,
    scaling: float,
    **_: object,
) -> tuple[Tensor, None]:
    """Attend by plain products, because PyTorch's fused kernel needs AMX to gain from bfloat16.

    The inputs are (B, heads, tokens, channels), and the result is (B, tokens, heads, channels).
    """
    assert attention_mask is None
    heads = query.shape[1]
    query, key, value = (tokens.flatten(0, 1) for tokens in (query * scaling, key, value))
    count = max(1, _BLOCK_SCORES // (query.shape[1] * key.shape[1]))
    blocks = zip(query.split(count), key.split(count), value.split(count), strict=True)
    result = torch.cat([(q @ k.mT).softmax(-1) @ v for q, k, v in blocks])
    return result.unflatten(0, (-1, heads)).transpose(1, 2).contiguous(), None
