"""Turn the evidence about the positions of a query into their sigma and visibility.

The confidence follows from these two; see `distribution`.

Visibility is first decided without the model, by the tracker's support and the checks. The model
overrules that only where it is sure, because alone it hides much of any footage that is unlike its
training clips.

Shapes: N queries, F frames. Lengths are in processing pixels.
"""

from dataclasses import replace

import torch

from omni.correspondences.interface import UNKNOWN_SIGMA_PX
from omni.correspondences.sources import Trait, has_trait
from omni.correspondences.verdict import weigh_visibility
from omni.tracking.errors.evidence import Checks
from omni.tracking.errors.model import Prediction
from omni.tracking.interface import VISIBLE_PROBABILITY, TrackEstimate

__all__ = ["apply_checks", "judge_tracks"]

MIN_VISIBLE_CONFIDENCE = 0.03
"""Confidence below which the model hides a position. Above `VISIBLE_PROBABILITY`, it shows one."""

REAL_SIGMA_FACTOR = 1.15
"""Sigma on real footage where the model predicts 1 px, at a 256 px short side."""

REAL_SIGMA_EXPONENT = 0.93
"""Exponent of that prediction. Real surfaces change as generated ones do not, which adds most to
the smallest errors, and a real track that is in doubt has less often left its point."""

MIN_VISIBILITY = 1e-4
"""Least visibility that the model gives, because 0 marks what cannot be observed at all."""


def apply_checks(tracks: TrackEstimate, checks: Checks) -> TrackEstimate:
    """Return tracks (N, F) that are provisionally hidden or lost where a check objects."""
    source = tracks.source[..., 0]
    is_contradicted = checks.has_other_appearance
    factor = weigh_visibility(source, checks.is_off_object, is_contradicted)

    # A measurement that has reached another surface has lost the point.
    is_measured = ~has_trait(source, Trait.ASSUMED)
    return replace(
        tracks,
        visibility=factor * tracks.visibility,
        lost=tracks.lost | (is_contradicted & is_measured),
        mismatched=tracks.mismatched | (checks.is_missing & is_measured),
    )


def judge_tracks(
    prediction: Prediction, tracks: TrackEstimate, checks: Checks, scale: float
) -> TrackEstimate:
    """Return tracks (N, F) with the sigma and the visibility that omni reports.

    Args:
        prediction: Output of the error model for their positions, in row-major order.
        tracks: Result of `apply_checks`.
        checks: The results of these checks.
        scale: Result of `tolerance_scale`.
    """
    prediction = Prediction(*(values.view_as(tracks.sigma) for values in prediction))
    real_sigma = REAL_SIGMA_FACTOR * prediction.sigma**REAL_SIGMA_EXPONENT
    prediction = prediction._replace(sigma=real_sigma)
    is_contradicted = checks.has_other_appearance
    is_unreached = tracks.lost & ~is_contradicted & ~tracks.mismatched  # and thus without evidence
    sigma = scale * prediction.total_sigma.masked_fill(is_unreached, UNKNOWN_SIGMA_PX)
    confidence = prediction.total_confidence.clamp(min=MIN_VISIBILITY)

    # A check knows more than the model's features. And a guess is no reason to hide a point.
    is_refuted = tracks.lost | checks.is_off_object | is_contradicted
    # A match was chosen for its likeness, which therefore cannot tell it from a look-alike.
    may_show = ~is_refuted & ~has_trait(tracks.source[..., 0], Trait.MATCHED)
    visibility = torch.maximum(tracks.visibility, confidence * may_show)
    limit = prediction.confidence * (VISIBLE_PROBABILITY / MIN_VISIBLE_CONFIDENCE)
    visibility = visibility.minimum(
        limit.clamp(min=MIN_VISIBILITY).masked_fill(checks.is_excused, 1)
    )

    # The ellipse has the shape of the measured error, and is round where others outweigh that.
    measured_share = (tracks.sigma / sigma).clamp(max=1)
    return replace(
        tracks,
        visibility=visibility,
        sigma=sigma,
        aspect=tracks.aspect**measured_share,
        correlation=tracks.correlation * measured_share,
    )
