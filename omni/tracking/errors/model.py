"""The model that predicts the error of a position from its features.

An error has three parts, whose squares add up:

1. That of the tracker, which a perceptron predicts from the evidence.
2. A share of the distance from each other answer. The perceptron chooses the shares without seeing
   these distances, so that they hold for videos far longer than its training clips.
3. That of a *guess* in a plain area or along a bare line, which no evidence can reveal, because all
   sources share it. Only texture at the query reduces that part. If the perceptron could, it would
   learn from incidental traits in which of the training clips the guess happens to be right.

Shapes: C features, K positions. Lengths apply at a 256 px short side.
"""

from collections.abc import Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple, Self

import numpy as np
import torch
from torch import Tensor, nn

from omni.runtime.seeding import PrivateGenerator

__all__ = [
    "RIVAL_FEATURES",
    "TEXTURE_FEATURES",
    "WEIGHTS_PATH",
    "ErrorModel",
    "Prediction",
    "load_error_model",
]

WEIGHTS_PATH = Path(__file__).with_name("weights.npz")
"""The shipped weights: the arrays of `ErrorModel.state_dict`, and the `names` of the features."""

HIDDEN_UNITS = 64, 32
"""Widths of the hidden layers."""

TEXTURE_FEATURES = "texture", "aligned_texture"
"""The features that can show that a motion is measured."""

RIVAL_FEATURES = "flow_distance", "part_distance"
"""The logarithms of the distances from the other answers."""

DECISIVE_TEXTURE = 1.0
"""Aligned texture at which the shares of these distances have fallen to 1/e. It decides between the
answers also where real objects deform more than generated ones."""

ASSUMED_FACTOR = 0.1
"""Factor on those shares where a mask has assigned the query to a static surface or a rigid object.
The other answers are then mostly a shadow and a passer-by."""

SLIDE_SHARE = 0.4
"""Least share of the distance from a part, for a query on a bare line such as a thin leg."""

MAX_SLIDE_PER_MOTION = 2.0
"""Limit on that distance, relative to the track's own motion. A line that rests is scenery."""


class Prediction(NamedTuple):
    """The predicted errors of positions (K,).

    Attributes:
        sigma: Sigma of the tracker's error.
        visibility: Probability that the point is visible, if the error is small.
        guess_sigma: Sigma of the other two parts, which say nothing against the visibility.
    """

    sigma: Tensor
    visibility: Tensor
    guess_sigma: Tensor

    @property
    def total_sigma(self) -> Tensor:
        """Sigma of all parts."""
        return self.sigma.hypot(self.guess_sigma)


class ErrorModel(nn.Module):
    """A perceptron with two hidden layers, and the rates at which texture removes a guess.

    Args:
        names: The features of `list_features`.

    Attributes:
        names: The features.
        low: (C,) least value of each in training. Beyond these limits, a network would guess.
        high: (C,) largest value of each.
        is_input: (C,) mask of those that the perceptron sees.
    """

    low: Tensor
    high: Tensor
    is_input: Tensor

    def __init__(self, names: Sequence[str]):
        super().__init__()
        self.names = list(names)
        self.register_buffer("low", torch.zeros(len(names)))
        self.register_buffer("high", torch.ones(len(names)))
        self.register_buffer("is_input", torch.tensor([n not in RIVAL_FEATURES for n in names]))
        self.log_rates = nn.Parameter(torch.zeros(len(TEXTURE_FEATURES)))
        first, second = HIDDEN_UNITS
        self.layers = nn.Sequential(
            nn.Linear(len(names), first),
            nn.ReLU(inplace=True),
            nn.Linear(first, second),
            nn.ReLU(inplace=True),
            nn.Linear(second, 2 + len(RIVAL_FEATURES)),
        )

    def forward(self, features: Tensor, noise: Tensor | None = None) -> Prediction:
        """Judge features (K, C). Training adds `noise` (K, C) to them, relative to their ranges."""
        inputs = (features - self.low).div_(self.high - self.low).clamp_(0, 1).sub_(0.5)
        inputs = inputs if noise is None else inputs + noise
        log_factor, logit, *share_logits = self.layers(inputs * (4.0 * self.is_input)).T
        select = partial(self.select, features)
        sigma = (select("provisional_sigma") + log_factor).exp()

        by_flow, by_part = (
            (2 * logits - 3).sigmoid() * select(name).exp()
            for logits, name in zip(share_logits, RIVAL_FEATURES, strict=True)
        )
        is_open = (select("aligned_texture") / -DECISIVE_TEXTURE).exp() * (1 - select("is_sighted"))
        if noise is None:  # the perceptron would make up for these in the training clips
            by_part = by_part.maximum(self._predict_slide_sigma(features))
            is_open *= ASSUMED_FACTOR ** select("is_assumed")
        squares = is_open.square() * (by_flow.square() + by_part.square())
        squares = squares + self.predict_guess_sigma(features).square()
        return Prediction(sigma, logit.sigmoid(), (squares + 1e-12).sqrt())

    def predict_guess_sigma(self, features: Tensor) -> Tensor:
        """Return the sigma (K,) of the guess in a plain area, given features (K, C)."""
        texture = torch.stack([self.select(features, name) for name in TEXTURE_FEATURES])
        return self.select(features, "guess_sigma") * (-self.log_rates.exp() @ texture).exp()

    def _predict_slide_sigma(self, features: Tensor) -> Tensor:
        """Return the sigma (K,) of the guess along a bare line, given features (K, C)."""
        select = partial(self.select, features)
        limit = MAX_SLIDE_PER_MOTION * select("camera_distance").exp()
        return SLIDE_SHARE * select("bareness") * select("part_distance").exp().minimum(limit)

    def select(self, features: Tensor, name: str) -> Tensor:
        """Return one (K,) of the features (K, C)."""
        return features[:, self.names.index(name)]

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
        with PrivateGenerator():  # random weights would advance the user's generator
            model = cls(arrays.pop("names").tolist())
        model.load_state_dict({k: torch.from_numpy(v) for k, v in arrays.items()}, assign=True)
        return model.requires_grad_(False)


@cache
def load_error_model(device: torch.device) -> ErrorModel:
    """Return the shipped model on a device."""
    return ErrorModel.load(WEIGHTS_PATH).to(device)
