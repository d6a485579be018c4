"""Multiply large float32 matrices."""

import torch
import torch.nn.functional as F
from torch import Tensor

__all__ = ["multiply"]


def multiply(first: Tensor, second: Tensor) -> Tensor:
    """Return `first @ second` for matrices (N, K) and (K, M).

    A CPU uses oneDNN, because PyTorch's default, MKL, takes twice as long on AMD's processors.
    """
    has_onednn = first.device.type == "cpu" and torch.backends.mkldnn.is_available()
    if not (has_onednn and first.numel() and second.numel()):
        return first @ second
    return F.linear(first.contiguous().to_mkldnn(), second.T.contiguous().to_mkldnn()).to_dense()
