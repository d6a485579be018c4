"""Hard example mining: draw training examples more often the larger their recent error is.

An example is a long track or an image tile. Errors have no unit: the caller divides them by the
error that counts as hardest.

Shapes: T frames, M examples per frame, N draws per frame.

Source: OmniMotion, section 5.3. Its error maps are recomputed periodically; here they are moving
averages of the errors that training computes anyway.
"""

import torch
from torch import Tensor

__all__ = ["HardMiner"]

MIN_ERROR = 0.03
"""Lower bound on the mined error, so that well-fitted examples are still drawn."""

MAX_ERROR = 1.0
"""Upper bound on the mined error, so that examples that cannot be fitted do not dominate."""

UPDATE_RATE = 0.4
"""Weight of a new error in the moving average."""


class HardMiner:
    """Sampler of the examples of every frame.

    Args:
        prior: (T, M) non-negative weights of the examples.
        fraction: Fraction of the draws that also weigh the examples by their error.

    Attributes:
        error: (T, M) moving average of each example's error, from `MIN_ERROR` to `MAX_ERROR`.
    """

    def __init__(self, prior: Tensor, fraction: float):
        self._prior = prior + 1e-9
        self._fraction = fraction
        self.error = torch.full_like(self._prior, MAX_ERROR / 2)

    def draw(self, count: int, generator: torch.Generator) -> Tensor:
        """Draw `count` indices (T, N) per frame, in ascending order."""
        prior = self._prior
        hard = prior * self.error
        # The mean error scales the prior to the same total as the hard weights.
        mean_error = hard.sum(1, keepdim=True) / prior.sum(1, keepdim=True)
        cumulative = torch.lerp(prior * mean_error, hard, self._fraction).cumsum(1)

        # Stratified samples have a lower variance, and read memory in order.
        offset = torch.rand(len(prior), count, generator=generator, device=prior.device)
        quantile = (offset + torch.arange(count, device=prior.device)) / count
        index = torch.searchsorted(cumulative, quantile * cumulative[:, -1:])
        return index.clamp(max=prior.shape[1] - 1)

    def record(self, index: Tensor, error: Tensor, valid: Tensor) -> None:
        """Update the examples `index` (T, N) with their errors (T, N), where `valid` is set."""
        # A diverging training step can yield NaN, which would corrupt the sampling probabilities.
        error = error.nan_to_num(MAX_ERROR).clamp(MIN_ERROR, MAX_ERROR)

        valid = valid.float()
        count = torch.zeros_like(self.error).scatter_add_(1, index, valid)
        total = torch.zeros_like(self.error).scatter_add_(1, index, valid * error)
        mean_error = total / count.clamp(min=1)
        was_drawn = count.clamp(max=1)
        self.error.lerp_(mean_error, UPDATE_RATE * was_drawn)

    def restore(self, error: Tensor) -> None:
        """Load untrusted errors; raise `ValueError` if their shape or range is wrong."""
        in_range = (error > MIN_ERROR / 2) & (error < 2 * MAX_ERROR)
        if error.shape != self.error.shape or not in_range.all():
            raise ValueError("hard mining errors have the wrong shape or range")
        self.error.copy_(error)
