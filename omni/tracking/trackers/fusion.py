"""Combine the sources of a track: the long tracks and, after a fit, the field.

Long tracks are accurate on textured surfaces that enough of them lie on. The field also knows thin
structures, textureless planes and occluded points, but only of surfaces that it renders well.

- Where both agree, they are averaged. The better the rendering, the more weight the field has in
  the visibility.
- Where they differ, the field wins if it renders the track well and confident long tracks rarely
  disagree with it. If it nearly wins, the point is less likely to be visible. It never contests a
  confident position of another tracker, a plausible re-detection, or a part whose long tracks it
  has failed to fit.
- On a plain, static surface the field has no weight, because it renders a shadow best by moving it.
  Nor has it any where a rigid object carries the point, because it could only repeat that guess.
- It also yields to confident long tracks that rest in a large plain area, which any motion renders
  well.

Shapes: N points, M frames. Positions are in processing pixels.
"""

from dataclasses import dataclass
from typing import NamedTuple

import torch
from torch import Tensor

from omni.correspondences.interface import AGREEMENT_RADIUS_PX
from omni.correspondences.sources import Trait, has_trait
from omni.tracking.trackers.local_motion import MIN_SEEN_CONFIDENCE

__all__ = ["Estimate", "Fused", "Fusion"]


class Estimate(NamedTuple):
    """Tracks according to one source.

    Attributes:
        xy: (N, M, 2) positions.
        variance: (N, M) variances of the positions, per axis.
        support: (N, M) evidence in [0, 1] that the point is visible there.
    """

    xy: Tensor
    variance: Tensor
    support: Tensor


class Fused(NamedTuple):
    """Tracks according to all sources.

    Attributes:
        xy: (N, M, 2) positions.
        visibility: (N, M) provisional probability that the point is visible.
        field_weight: (N, M) weight of the field in the positions.
        sigma: (N, M) provisional sigma, which limits how far the alignment searches.
    """

    xy: Tensor
    visibility: Tensor
    field_weight: Tensor
    sigma: Tensor


@dataclass(frozen=True)
class Fusion:
    """The rule that combines the sources. Lengths apply at a 256 px short side.

    Attributes:
        scale: Processing pixels per pixel of these lengths; see `tolerance_scale`.
        agreement_px: Distance within which the sources are averaged.
        well_rendered: Rendering error, in noise levels, at which the field has half of the weight
            in the visibility where the sources agree.
        max_error: Sum of the rendering error and the disagreement up to which the field wins where
            the sources differ.
        max_objection: Support that the long tracks lose where the field only just fails to win.
        visible_support: Support at which a point is as likely visible as not.
        support_softness: Scale of the logistic function that turns support into a probability.
        min_term_px: Length that is added to the terms of sigma, none of which can vouch for a
            position alone.
        sigma_coefficients: Factor of the provisional sigma, its exponents of the long tracks'
            sigma, of their scatter and of the elapsed time, and the log of its factor when hidden.
    """

    scale: float
    agreement_px: float = AGREEMENT_RADIUS_PX
    well_rendered: float = 0.7
    max_error: float = 1.3
    max_objection: float = 0.3
    visible_support: float = 0.5
    support_softness: float = 0.12
    min_term_px: float = 0.02
    sigma_coefficients: tuple[float, ...] = (1.44, 0.39, 0.68, 0.05, 0.5)

    def measure_disagreement(self, tracks: Estimate, field_xy: Tensor) -> Tensor:
        """Return the fraction (N,) of well-supported positions that the field (N, M, 2) misses."""
        far = (field_xy - tracks.xy).norm(dim=-1) >= self.agreement_px * self.scale
        # The high power leaves only the frames in which the long tracks are nearly certain.
        return (far * tracks.support**4).sum(1) / (tracks.support.sum(1) + 1e-6)

    def combine(
        self,
        tracks: Estimate,
        field: Estimate,
        error: Tensor,
        disagreement: Tensor,
        source: Tensor,
        is_field_doubtful: Tensor,
        scatter: Tensor,
        elapsed: Tensor,
    ) -> Fused:
        """Combine the estimates of the long tracks and of the field.

        Args:
            tracks: Estimate of the long tracks.
            field: Estimate of the field.
            error: (N, 1) rendering error along the field's tracks, in noise levels.
            disagreement: (N, 1) result of `measure_disagreement`.
            source: (N, M) origins of the long tracks' positions, as indices into `SOURCES`.
            is_field_doubtful: (N, M) mask of the positions at which a good rendering does not vouch
                for the field.
            scatter: (N, M) mean squared distance of the long tracks' proposals from their estimate.
            elapsed: (N, M) number of frames since the query.
        """
        distance = (field.xy - tracks.xy).norm(dim=-1) / self.scale
        is_confident = tracks.support > self.visible_support
        uses_field = ~has_trait(source, Trait.ASSUMED)
        uses_field &= ~(is_field_doubtful & is_confident)
        agree = uses_field & (distance < self.agreement_px)

        # Decide which source wins if they differ.
        contested = uses_field & ~(has_trait(source, Trait.INDEPENDENT) & is_confident)
        contested &= ~(has_trait(source, Trait.MATCHED) & (tracks.support > MIN_SEEN_CONFIDENCE))
        field_cost = error + disagreement
        field_wins = contested & (field_cost < self.max_error)
        field_loses = contested & (field_cost >= self.max_error)

        # Position: sources that agree are weighted by the inverse of their sigmas.
        tracks_sigma = tracks.variance.sqrt()
        averaging_weight = tracks_sigma / (tracks_sigma + field.variance.sqrt() + 1e-9)
        field_weight = torch.where(agree, averaging_weight, field_wins) * (elapsed > 0)
        xy = tracks.xy.lerp(field.xy, field_weight[..., None])

        # Visibility: a field that loses narrowly still casts doubt on the long tracks.
        rendering_quality = 1 / (1 + (error / self.well_rendered) ** 2)
        support_weight = torch.where(agree, rendering_quality, field_wins)
        support = tracks.support.lerp(field.support, support_weight)
        objection = self.max_objection * (self.max_error / field_cost) ** 2
        objection = objection.where(field_loses & ~agree, 0)
        visibility = self._to_probability(support - objection)

        # Sigma: beyond `agreement_px`, one source has failed, which says no more about the other.
        lengths = torch.stack([tracks_sigma, scatter.sqrt()]) / self.scale
        seen_by_field = field_wins & (visibility > 0.5)
        lengths = torch.where(seen_by_field, lengths.clamp(max=self.agreement_px), lengths)
        return Fused(
            xy, visibility, field_weight, self._predict_sigma(lengths, elapsed, visibility)
        )

    def without_field(self, tracks: Estimate, scatter: Tensor, elapsed: Tensor) -> Fused:
        """Rate the estimate of the long tracks alone; see `combine` for the arguments."""
        visibility = self._to_probability(tracks.support)
        lengths = torch.stack([tracks.variance, scatter]).sqrt() / self.scale
        sigma = self._predict_sigma(lengths, elapsed, visibility)
        return Fused(tracks.xy, visibility, torch.zeros_like(visibility), sigma)

    def _to_probability(self, support: Tensor) -> Tensor:
        return ((support - self.visible_support) / self.support_softness).sigmoid()

    def _predict_sigma(self, lengths: Tensor, elapsed: Tensor, visibility: Tensor) -> Tensor:
        """Return `Fused.sigma`, given the long tracks' sigma and their scatter (2, N, M)."""
        factor, *exponents = self.sigma_coefficients
        terms = [*(lengths + self.min_term_px).log(), elapsed.clamp(min=1).log(), 1 - visibility]
        weighted = [exponent * term for exponent, term in zip(exponents, terms, strict=True)]
        return factor * self.scale * torch.stack(weighted).sum(0).exp()
