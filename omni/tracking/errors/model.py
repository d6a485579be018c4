"""The network that predicts the error of a position from its features.

Shapes: C features, K positions.
"""

from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Self

import numpy as np
import torch
from torch import Tensor, nn

__all__ = ["WEIGHTS_PATH", "ErrorModel", "load_error_model"]

WEIGHTS_PATH = Path(__file__).with_name("weights.npz")
"""The shipped weights: the arrays of `ErrorModel.state_dict`, and the `names` of the features."""

HIDDEN_UNITS = 64, 32
"""Widths of the hidden layers."""


class ErrorModel(nn.Module):
    """A perceptron with two hidden layers.

    Args:
        names: The features that it reads, of which the first is the log of a sigma that it scales.

    Attributes:
        names: The features.
        low: (C,) least value of each in training. Beyond these limits, a network would guess.
        high: (C,) largest value of each.
    """

    low: Tensor
    high: Tensor

    def __init__(self, names: Sequence[str]):
        super().__init__()
        self.names = list(names)
        self.register_buffer("low", torch.zeros(len(names)))
        self.register_buffer("high", torch.ones(len(names)))
        first, second = HIDDEN_UNITS
        self.layers = nn.Sequential(
            nn.Linear(len(names), first),
            nn.ReLU(inplace=True),
            nn.Linear(first, second),
            nn.ReLU(inplace=True),
            nn.Linear(second, 2),
        )

    def forward(self, features: Tensor) -> tuple[Tensor, Tensor]:
        """Return the log of sigma (K,) at a 256 px short side, and the logit of the confidence."""
        inputs = (features - self.low).div_(self.high - self.low).clamp_(0, 1).sub_(0.5).mul_(4)
        log_factor, logit = self.layers(inputs).T
        return features[:, 0] + log_factor, logit

    def stack(self, features: Mapping[str, Tensor]) -> Tensor:
        """Arrange the result of `list_features` as the input (K, C), in row-major order."""
        columns = torch.broadcast_tensors(*(features[name].float() for name in self.names))
        return torch.stack(columns).flatten(1).T

    def save(self, path: Path) -> None:
        """Write the weights as plain arrays."""
        arrays = {name: values.numpy() for name, values in self.state_dict().items()}
        np.savez(path, allow_pickle=False, names=self.names, **arrays)

    @classmethod
    def load(cls, path: Path) -> Self:
        """Read the file that `save` has written."""
        with np.load(path) as file:
            arrays = dict(file)
        with torch.device("meta"):  # random weights would advance the user's generator
            model = cls(arrays.pop("names").tolist())
        model.load_state_dict({k: torch.from_numpy(v) for k, v in arrays.items()}, assign=True)
        return model.requires_grad_(False)


@cache
def load_error_model(device: torch.device) -> ErrorModel:
    """Return the shipped model on a device."""
    return ErrorModel.load(WEIGHTS_PATH).to(device)
