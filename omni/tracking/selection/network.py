"""The selection network: it scores all candidates of a point in every frame.

Its input are the features of each candidate (see `omni.tracking.selection.features`). Every
candidate is encoded by the same layers. Then it hears the others: codes are averaged over the
candidates at nearby positions, each with a weight that the network gives it, and how much of that
weight lies near is the support for a position. Then it sees the other frames of its track, above
all those between the query and this one. At last it is scored in view of all. For the position
selected the network predicts P(visible), the confidence P(visible and within 6 px), and log sigma. The
scores are of single frames; `omni.tracking.fusion.smoothed_path` joins the positions selected to
tracks.

All this is invariant to the order of candidates but for the first, the point's own chain, and so
any number of them is possible. The weights are data, `network.safetensors` beside this file,
trained on generated clips by `scripts/train_selection.py`.

Letters: N points, T frames, K candidates, F features, H width, C channels, R pooling radii.
"""

import math
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Self

import numpy as np
import torch
import torch.nn.functional as F
from safetensors.torch import load_file
from scipy.ndimage import median_filter
from torch import Tensor, nn

from omni.core.records import ArrayRecord
from omni.geometry.coords import length
from omni.geometry.robust import gaussian
from omni.tracking.selection.candidates import OWN, Candidates
from omni.tracking.uncertainty import ErrorModel

__all__ = ["SELECTOR_WEIGHTS_PATH", "Selection", "SelectionNetwork", "trained_network"]

AVERAGING_RADIUS = 4.0
"""Pixels, at a short side of 256, within which candidates are averaged with the best one: the mean
of two different tracks lies on neither of them."""

POOL_RADII = (1.0, 3.0, 10.0)
"""Standard deviations of the Gaussian windows of pooling, pixels at a short side of 256."""

TRUST_THRESHOLD = 0.3
"""Least P(visible and within 6 px) of a point called visible. For AJ J / (1 + J) is best, 0.4 at a
Jaccard index J of 0.67; below it even surfaces of real rooms are less often called hidden."""

SURE = 0.8
"""P(visible) above which a point is called visible wherever it is: sigma says how exact that is."""

FLICKER = 3
"""Frames of the median filter on both: no flag changes for a single frame."""

ROWS, ROWS_OF_GPU = 2**9, 2**15
"""Points times frames that go through the network at once: a CPU's cache holds few, and a GPU
launches some fifty operations for each batch."""

CHANNELS = 16
"""C, in which candidates tell each other, and other frames, what they found."""

WINDOW, SPACINGS = 5, (1, 4)
"""Frames that one convolution along time reads, and the frames between them."""

SELECTOR_WEIGHTS_PATH = Path(__file__).with_name("network.safetensors")


@dataclass
class Selection(ArrayRecord):
    """The selected positions of N points in T frames and their predicted confidence.

    Attributes:
        xy: (N, T, 2) float32 processing pixels.
        confidence: (N, T) probability that the point is visible and the position within 6 px.
        visibility: (N, T) probability that the point is visible.
        sigma: (N, T) standard deviation per axis before smoothing, processing pixels.
        source: (N, T, 2) uint8 numbers of the best and the second best candidate's SOURCES.
    """

    xy: np.ndarray
    confidence: np.ndarray
    visibility: np.ndarray
    sigma: np.ndarray
    source: np.ndarray

    @property
    def quality(self) -> np.ndarray:
        """(3, N, T) confidence, visibility and sigma."""
        return np.stack([self.confidence, self.visibility, self.sigma])

    @property
    def visible(self) -> np.ndarray:
        """(N, T) bool, as users see it: the median over three frames of confidence exceeds
        TRUST_THRESHOLD, or that of visibility SURE.
        """
        both = np.stack([self.confidence, self.visibility])
        confidence, visibility = median_filter(both, (1, 1, FLICKER), mode="nearest")
        return (confidence > TRUST_THRESHOLD) | (visibility > SURE)

    def update(self, rows: np.ndarray, where: np.ndarray, other: "Selection") -> None:
        """Take over what another selection of some points, `rows` (n,), says `where` (n, T)."""
        point, frame = np.nonzero(where)
        for name, values in vars(self).items():
            values[rows[point], frame] = getattr(other, name)[point, frame]


class SelectionNetwork(nn.Module):
    """Scores candidates from their features, their neighbours' and those of other frames.

    A track that has left its surface stays wrong. So the code of a candidate in a frame is combined
    with its survival there: as the transmittance along a ray, it is `exp(-sum b)` of breaks b >= 0
    that are found in the frames from the query to this one.

    Args:
        count: F.
        width: H.

    Attributes:
        errors: judges the finished tracks. It is trained on those of these very weights, and so it
            is kept with them.
    """

    mean: Tensor
    std: Tensor

    def __init__(self, count: int, width: int):
        super().__init__()
        self.register_buffer("mean", torch.zeros(count))
        self.register_buffer("std", torch.ones(count))
        self.encode = nn.Sequential(
            nn.Linear(count, width), nn.SiLU(), nn.Linear(width, width), nn.SiLU()
        )
        self.tell, self.weigh = nn.Linear(width, CHANNELS), nn.Linear(width, 1)
        self.hear = nn.Linear(len(POOL_RADII) * (CHANNELS + 1), width)
        self.reduce, self.breaks = nn.Linear(width, CHANNELS), nn.Linear(width, CHANNELS)
        self.around = nn.ModuleList(
            nn.Conv1d(CHANNELS, CHANNELS, WINDOW, padding=WINDOW // 2 * spacing, dilation=spacing)
            for spacing in SPACINGS
        )
        self.recall = nn.Linear((2 + len(SPACINGS)) * CHANNELS, width)
        self.score_self, self.score_context = nn.Linear(width, width), nn.Linear(3 * width, width)
        self.score = nn.Linear(width, 1)
        self.head = nn.Sequential(nn.Linear(4 * width, width), nn.SiLU(), nn.Linear(width, 3))
        self.errors = ErrorModel(width)

    @classmethod
    def load(cls, path: Path) -> Self:
        """The network of a `.safetensors` file of weights, on the CPU."""
        state = load_file(path)
        width, count = state["encode.0.weight"].shape
        network = cls(count, width)
        network.load_state_dict(state)
        return network.eval().requires_grad_(False)

    def forward(
        self, values: Tensor, valid: Tensor, xy: Tensor, frames: Tensor, weights: Tensor
    ) -> tuple[Tensor, Tensor]:
        """Score candidates and predict the confidence of the position selected.

        Args:
            values: (N, T, K, F) features.
            valid: (N, K) bool; the first candidate is always valid.
            xy: (N, T, K, 2) positions, pixels at a short side of 256, from any origin.
            frames: (N,) query frames.
            weights: (N, T) of the frames, in means and sums over time.

        Returns:
            (N, T, K) scores, -inf where not valid, and (N, T, 3): logits of confidence and of
            visibility, and log sigma in pixels at a short side of 256.
        """
        # Normalising the features is part of the first layer.
        first: nn.Linear = self.encode[0]  # type: ignore[assignment]
        weight = first.weight / self.std
        code = self.encode[1:](F.linear(values, weight, first.bias - weight @ self.mean))
        code = code + F.silu(self.hear(self._neighbourhood(code, valid, xy)))
        code = code + F.silu(self.recall(self._other_frames(code, frames, weights)))
        known = valid[:, None, :, None]
        mean = (code * known).sum(2) / known.sum(2)
        maximum = code.masked_fill(~known, -torch.inf).amax(2)
        context = torch.cat([mean, maximum, code[:, :, OWN]], dim=-1)
        hidden = F.silu(self.score_self(code) + self.score_context(context)[:, :, None])
        score = self.score(hidden)[..., 0].masked_fill(~valid[:, None], -torch.inf)
        selected = torch.einsum("ntk,ntkh->nth", score.softmax(-1), code)
        return score, self.head(torch.cat([selected, context], dim=-1))

    @torch.inference_mode()
    def select(self, candidates: Candidates, values: Tensor) -> Selection:
        """Select a position for every point and frame, by features (N, T, K, F).

        It is the mean, by softmax score, of the best candidate and those within AVERAGING_RADIUS.
        """
        xy, frames, scale = candidates.xy, candidates.frames, candidates.scale
        at_once = max(1, (ROWS if self.mean.device.type == "cpu" else ROWS_OF_GPU) // xy.shape[1])
        # Only differences matter, and single precision has fewer digits for them far from 0.
        offset = (xy - xy[:, :, [OWN]]) / np.float32(scale)
        inputs = values, candidates.valid, offset, frames, candidates.weights
        batches = zip(*(torch.as_tensor(each).split(at_once) for each in inputs), strict=True)
        parts = [self(*(each.to(self.mean.device) for each in batch)) for batch in batches]
        score, predicted = (torch.cat(part).cpu() for part in zip(*parts, strict=True))
        # In its query frame, which is no part of the training, a point is where it was asked for.
        score[np.arange(len(score)), frames, OWN] = 1e3
        source = candidates.source[score.topk(min(2, score.shape[-1]), -1).indices.numpy()]
        weight = score.softmax(-1).numpy()
        best = np.take_along_axis(xy, weight.argmax(-1)[..., None, None], axis=2)
        weight = weight * (length(xy - best) < AVERAGING_RADIUS * scale)
        mean = np.einsum("ntk,ntkd->ntd", weight, xy) / weight.sum(-1, keepdims=True)
        confidence, visibility = predicted[..., :2].sigmoid().movedim(-1, 0).numpy()
        sigma = predicted[..., 2].clamp(math.log(0.05), math.log(128.0)).exp().numpy() * scale
        return Selection(mean, confidence, visibility, sigma, source.astype(np.uint8))

    def _neighbourhood(self, code: Tensor, valid: Tensor, xy: Tensor) -> Tensor:
        """(N, T, K, R (C + 1)): the weighted mean of what the candidates around each one tell, and
        their share of all weight, for every radius.
        """
        weight = self.weigh(code)[..., 0].sigmoid() * valid[:, None]
        told = torch.cat([F.silu(self.tell(code)), torch.ones_like(code[..., :1])], -1)
        told = told * weight[..., None]
        total = weight.sum(-1)[..., None, None] + 1e-3
        x, y = (along[..., None] - along[..., None, :] for along in xy.unbind(-1))
        squared = x.square() + y.square()
        found = []
        for radius in POOL_RADII:
            near = gaussian(squared, radius) @ told
            support = near[..., -1:]
            found += [near[..., :-1] / (support + 1e-3), support / total]
        return torch.cat(found, -1)

    def _other_frames(self, code: Tensor, frames: Tensor, weights: Tensor) -> Tensor:
        """(N, T, K, (2 + spacings) C): a candidate's track around each frame, its mean, and its
        survival until then.
        """
        reduced, breaks = F.silu(self.reduce(code)), F.softplus(self.breaks(code))
        tracks = reduced.permute(0, 2, 3, 1).flatten(0, 1)
        around = torch.cat([convolve(tracks) for convolve in self.around], dim=1)
        around = around.unflatten(0, (len(code), -1)).permute(0, 3, 1, 2)
        weights = weights[..., None, None]
        mean = (reduced * weights).sum(1, keepdim=True) / weights.sum(1, keepdim=True)
        return torch.cat([around, mean.expand_as(reduced), survival(breaks * weights, frames)], -1)


def survival(breaks: Tensor, frames: Tensor) -> Tensor:
    """`exp(-sum b)` over the frames from the query's neighbour to each frame, both ways.

    Args:
        breaks: (N, T, ...) b >= 0.
        frames: (N,) query frames.

    Returns:
        as `breaks`; 1 in the query frame.
    """
    until = breaks.cumsum(1)
    before = until - breaks
    points = torch.arange(len(frames), device=frames.device)
    after = torch.arange(breaks.shape[1], device=frames.device) >= frames[:, None]
    after = after.reshape(after.shape + (1,) * (breaks.ndim - 2))
    forth, back = until - until[points, frames][:, None], before[points, frames][:, None] - before
    return torch.exp(-torch.where(after, forth, back).clamp(0, 60))


@cache
def trained_network(device: torch.device | str = "cpu") -> SelectionNetwork:
    """The shipped network for `candidate_features`."""
    return SelectionNetwork.load(SELECTOR_WEIGHTS_PATH).to(device)
