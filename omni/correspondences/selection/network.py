"""The network that scores a point's candidates in every frame.

A shared encoder embeds each candidate's features. The embedding is then combined with those of
candidates at nearby positions, and with those of the same candidate in other frames. Finally, each
candidate is scored in the context of all others. For the selected position, the network also
predicts the visibility, the confidence P(visible and error < 6 px), and log sigma.

The network accepts any number of candidates in any order, as long as the point's own chain comes
first. Its weights, `network.safetensors`, are trained on synthetic clips by
`scripts/train_selection.py`.

A candidate is one hypothesis for a point's whole track. A flow chain is a track made by composing
optical flows from frame to frame. A frame weight measures how much motion a frame adds, so that
pauses count little.

Shapes: N points, T frames, K candidates, F features, C message channels, R pooling radii.
"""

import math
from functools import cache
from pathlib import Path
from typing import Self

import numpy as np
import torch
import torch.nn.functional as F
from safetensors.torch import load_file
from torch import Tensor, nn

from omni.correspondences.interface import OWN, Selection
from omni.correspondences.selection.candidates import Candidates
from omni.correspondences.selection.error_model import ErrorModel
from omni.geometry.coords import length
from omni.geometry.robust import gaussian
from omni.runtime.seeding import PrivateGenerator

__all__ = ["SELECTOR_WEIGHTS_PATH", "SelectionNetwork", "load_default_network"]

AVERAGING_RADIUS_PX = 4.0
"""Radius within which candidates are averaged with the best one, at a 256 px short side. The mean
of two distinct tracks would lie on neither."""

POOLING_SIGMAS_PX = (1.0, 3.0, 10.0)
"""Standard deviations of the Gaussian pooling windows, at a 256 px short side."""

CPU_BATCH_POSITIONS = 2**9
"""Points times frames per batch on a CPU, small enough to fit in its cache."""

GPU_BATCH_POSITIONS = 2**15
"""Points times frames per batch on a GPU, large enough to amortize about fifty kernel launches."""

MESSAGE_CHANNELS = 16
"""Width of the messages passed between candidates and between frames."""

KERNEL_SIZE = 5
"""Number of taps of the temporal convolutions."""

DILATIONS = (1, 4)
"""Dilation of each temporal convolution, in frames."""

SELECTOR_WEIGHTS_PATH = Path(__file__).with_name("network.safetensors")

SIGMA_RANGE_PX = 0.05, 128.0
"""Limits of the predicted standard deviation, at a 256 px short side."""


class SelectionNetwork(nn.Module):
    """Scores candidates from their own features, nearby candidates and other frames.

    A track that has left its surface stays wrong. The network therefore predicts a non-negative
    hazard per frame and uses the survival `exp(-sum(hazard))` since the query as a feature.

    Args:
        num_features: Number of input features per candidate.
        width: Width of the hidden layers.

    Attributes:
        error_model: Predicts the error ellipses of the final tracks. It is calibrated for these
            particular weights and is stored with them.
    """

    mean: Tensor
    std: Tensor

    def __init__(self, num_features: int, width: int):
        super().__init__()
        self.register_buffer("mean", torch.zeros(num_features))
        self.register_buffer("std", torch.ones(num_features))
        self.encoder = nn.Sequential(
            nn.Linear(num_features, width), nn.SiLU(), nn.Linear(width, width), nn.SiLU()
        )
        self.message_proj, self.message_gate = (
            nn.Linear(width, MESSAGE_CHANNELS),
            nn.Linear(width, 1),
        )
        self.neighbor_proj = nn.Linear(len(POOLING_SIGMAS_PX) * (MESSAGE_CHANNELS + 1), width)
        self.track_proj, self.hazard_proj = (
            nn.Linear(width, MESSAGE_CHANNELS),
            nn.Linear(width, MESSAGE_CHANNELS),
        )
        self.temporal_convs = nn.ModuleList(
            nn.Conv1d(
                MESSAGE_CHANNELS,
                MESSAGE_CHANNELS,
                KERNEL_SIZE,
                padding=KERNEL_SIZE // 2 * dilation,
                dilation=dilation,
            )
            for dilation in DILATIONS
        )
        self.temporal_proj = nn.Linear((2 + len(DILATIONS)) * MESSAGE_CHANNELS, width)
        self.score_self, self.score_context = nn.Linear(width, width), nn.Linear(3 * width, width)
        self.score = nn.Linear(width, 1)
        self.head = nn.Sequential(nn.Linear(4 * width, width), nn.SiLU(), nn.Linear(width, 3))
        self.error_model = ErrorModel(width)

    @classmethod
    def load(cls, path: Path) -> Self:
        """Load a `.safetensors` file into a frozen network on the CPU."""
        state = load_file(path)
        width, num_features = state["encoder.0.weight"].shape
        with PrivateGenerator():
            network = cls(num_features, width)
        network.load_state_dict(state)
        return network.eval().requires_grad_(False)

    def forward(
        self, features: Tensor, valid: Tensor, xy: Tensor, frames: Tensor, weights: Tensor
    ) -> tuple[Tensor, Tensor]:
        """Score the candidates and predict the quality of the selected position.

        Args:
            features: (N, T, K, F) candidate features.
            valid: (N, K) mask of the candidates that exist; the first always does.
            xy: (N, T, K, 2) positions in pixels at a 256 px short side, with any origin.
            frames: (N,) query frames.
            weights: (N, T) frame weights for temporal sums and means.

        Returns:
            (N, T, K) scores, which are -inf for invalid candidates, and (N, T, 3) predictions: the
            confidence logit, the visibility logit, and log sigma at a 256 px short side.
        """
        # Fold the feature normalization into the first layer.
        first: nn.Linear = self.encoder[0]  # type: ignore[assignment]
        weight = first.weight / self.std
        embedding = self.encoder[1:](F.linear(features, weight, first.bias - weight @ self.mean))
        embedding = embedding + F.silu(
            self.neighbor_proj(self._pool_candidates(embedding, valid, xy))
        )
        embedding = embedding + F.silu(
            self.temporal_proj(self._pool_frames(embedding, frames, weights))
        )
        mask = valid[:, None, :, None].to(embedding.dtype)
        mean = (embedding * mask).sum(2) / mask.sum(2)
        maximum = (embedding + mask.log()).amax(2)
        context = torch.cat([mean, maximum, embedding[:, :, OWN]], dim=-1)
        hidden = F.silu(self.score_self(embedding) + self.score_context(context)[:, :, None])
        score = self.score(hidden)[..., 0].masked_fill(~valid[:, None], -torch.inf)
        selected = torch.einsum("ntk,ntkh->nth", score.softmax(-1), embedding)
        return score, self.head(torch.cat([selected, context], dim=-1))

    @torch.inference_mode()
    def select(self, candidates: Candidates, features: Tensor) -> Selection:
        """Select a position for every point and frame, given candidate features (N, T, K, F).

        The position is the softmax-weighted mean of the candidates near the best one.
        """
        xy, frames, scale = candidates.xy, candidates.frames, candidates.scale
        batch_size = max(
            1,
            (CPU_BATCH_POSITIONS if self.mean.device.type == "cpu" else GPU_BATCH_POSITIONS)
            // xy.shape[1],
        )
        # Only differences matter, and centering preserves their float32 precision.
        offset = (xy - xy[:, :, [OWN]]) / np.float32(scale)
        inputs = features, candidates.valid, offset, frames, candidates.weights
        tensors = [torch.as_tensor(array).to(self.mean.device) for array in inputs]
        parts = map(self, *(tensor.split(batch_size) for tensor in tensors))
        score, predicted = (torch.cat(part).cpu() for part in zip(*parts, strict=True))
        # The network is not trained on the query frame, where the point's own chain is exact.
        score[np.arange(len(score)), frames, OWN] = 1e3
        source = candidates.source[score.topk(min(2, score.shape[-1]), -1).indices.numpy()]
        weight = score.softmax(-1).numpy()
        best = np.take_along_axis(xy, weight.argmax(-1)[..., None, None], axis=2)
        weight = weight * (length(xy - best) < AVERAGING_RADIUS_PX * scale)
        mean = np.einsum("ntk,ntkd->ntd", weight, xy) / weight.sum(-1, keepdims=True)
        confidence, visibility = predicted[..., :2].sigmoid().movedim(-1, 0).numpy()
        log_sigma = predicted[..., 2]
        sigma = log_sigma.clamp(*map(math.log, SIGMA_RANGE_PX)).exp().numpy() * scale
        return Selection(mean, confidence, visibility, sigma, source.astype(np.uint8))

    def _pool_candidates(self, embedding: Tensor, valid: Tensor, xy: Tensor) -> Tensor:
        """Pool messages from nearby candidates into (N, T, K, R * (C + 1)) features.

        Each radius contributes the weighted mean message and its fraction of the total weight.
        """
        weight = self.message_gate(embedding)[..., 0].sigmoid() * valid[:, None]
        messages = torch.cat(
            [F.silu(self.message_proj(embedding)), torch.ones_like(embedding[..., :1])], -1
        )
        messages = messages * weight[..., None]
        total = weight.sum(-1)[..., None, None] + 1e-3
        x, y = (coordinate[..., None] - coordinate[..., None, :] for coordinate in xy.unbind(-1))
        squared_distance = x.square() + y.square()
        outputs = []
        for radius in POOLING_SIGMAS_PX:
            pooled = gaussian(squared_distance, radius) @ messages
            support = pooled[..., -1:]
            outputs += [pooled[..., :-1] / (support + 1e-3), support / total]
        return torch.cat(outputs, -1)

    def _pool_frames(self, embedding: Tensor, frames: Tensor, weights: Tensor) -> Tensor:
        """Pool each candidate over time into (N, T, K, (len(DILATIONS) + 2) * C) features.

        These are the temporal convolutions, the mean over the track, and the survival.
        """
        reduced, hazard = (
            F.silu(self.track_proj(embedding)),
            F.softplus(self.hazard_proj(embedding)),
        )
        # As a channels-last image of T rows and K columns, the tensor needs no transposed copy.
        image = reduced.permute(0, 3, 1, 2)
        local = [
            F.conv2d(
                image,
                conv.get_parameter("weight")[..., None],
                conv.get_parameter("bias"),
                padding=(KERNEL_SIZE // 2 * dilation, 0),
                dilation=(dilation, 1),
            ).permute(0, 2, 3, 1)
            for conv, dilation in zip(self.temporal_convs, DILATIONS, strict=True)
        ]
        weights = weights[..., None, None]
        mean = (reduced * weights).sum(1, keepdim=True) / weights.sum(1, keepdim=True)
        return torch.cat(
            [*local, mean.expand_as(reduced), compute_survival(hazard * weights, frames)], -1
        )


def compute_survival(hazard: Tensor, frames: Tensor) -> Tensor:
    """Compute `exp(-sum(hazard))` from the query, exclusive, to each earlier and later frame.

    Args:
        hazard: (N, T, ...) non-negative hazard per frame.
        frames: (N,) query frames.

    Returns:
        (N, T, ...) survival probabilities, which are 1 in the query frame.
    """
    inclusive = hazard.cumsum(1)
    points = torch.arange(len(frames), device=frames.device)
    before = torch.arange(hazard.shape[1], device=frames.device) < frames[:, None]
    before = before.reshape(before.shape + (1,) * (hazard.ndim - 2)).to(hazard.dtype)
    # Backward in time, the sum includes the frame's own hazard instead of the query's.
    total = inclusive - inclusive[points, frames][:, None]
    total = total + before * (hazard[points, frames][:, None] - hazard)
    return torch.exp(-total.abs().clamp(max=60))


@cache
def load_default_network(device: torch.device | str = "cpu") -> SelectionNetwork:
    """Load the selection network that ships with the package, once per device."""
    return SelectionNetwork.load(SELECTOR_WEIGHTS_PATH).to(device)
