"""Decide the visibility and the sigma of each position. The confidence follows from them.

The tracker's support gives a provisional visibility, and the checks refute positions. The model
overrules the rest only where it is sure, because alone it hides much of any footage that is unlike
its training clips.

Shapes: N queries, F frames. Lengths are in processing pixels.
"""

import math
from collections.abc import Mapping
from dataclasses import replace

from torch import Tensor

from omni.correspondences.interface import UNKNOWN_SIGMA_PX
from omni.correspondences.sources import Trait, has_trait
from omni.correspondences.verdict import weigh_visibility
from omni.geometry.coords import tolerance_scale
from omni.tracking.errors.distribution import compute_confidence
from omni.tracking.errors.evidence import Evidence, list_features
from omni.tracking.errors.model import ErrorModel, Prediction
from omni.tracking.extrapolation import MAX_CORNERNESS
from omni.tracking.interface import VISIBLE_PROBABILITY, TrackEstimate

__all__ = ["judge_tracks"]

MIN_VISIBLE_CONFIDENCE = 0.03
"""Confidence below which the model hides a position. Above `VISIBLE_PROBABILITY`, it shows one."""

REAL_SIGMA_FACTOR = 1.15
"""Sigma on real footage where the model predicts 1 px, at a 256 px short side."""

REAL_SIGMA_EXPONENT = 0.93
"""Exponent of that prediction. Real surfaces change as generated ones do not, which adds most to
the smallest errors, and a real track that is in doubt has less often left its point."""

MIN_VISIBILITY = 1e-4
"""Least visibility that the model gives, because 0 marks what cannot be observed at all."""


def judge_tracks(model: ErrorModel, evidence: Evidence, size: tuple[int, int]) -> TrackEstimate:
    """Return the tracks (N, F) of some evidence with the sigma and visibility that omni reports.

    Args:
        model: The error model.
        evidence: Results of the steps of the query.
        size: Processing size (h, w).
    """
    tracks, checks = evidence.tracks, evidence.checks
    source = tracks.source[..., 0]
    scale = tolerance_scale(size)
    features = list_features(evidence, size)
    outputs = model(model.stack(features))
    prediction = Prediction(*(values.view_as(tracks.sigma) for values in outputs))
    own_sigma = _adapt_to_real_footage(prediction.sigma, features, source)
    sigma = own_sigma.hypot(prediction.guess_sigma).hypot(evidence.rivals.layer / (2 * scale))
    confidence = compute_confidence(prediction.visibility, sigma)

    # A check knows more than the model's features. A measurement that has reached another surface
    # has lost the point, whereas an assumed position is only covered.
    is_contradicted = evidence.has_other_appearance
    is_measured = ~has_trait(source, Trait.ASSUMED)
    visibility = tracks.visibility * weigh_visibility(source, checks.is_off_object, is_contradicted)
    is_refuted = tracks.lost | checks.is_off_object | is_contradicted

    # A match was chosen for its likeness, which therefore cannot tell it from a look-alike.
    may_show = ~is_refuted & ~has_trait(source, Trait.MATCHED)
    visibility = visibility.maximum(confidence.clamp(min=MIN_VISIBILITY) * may_show)
    # A guess is no reason to hide a point.
    limit = compute_confidence(prediction.visibility, own_sigma)
    limit = (limit * (VISIBLE_PROBABILITY / MIN_VISIBLE_CONFIDENCE)).clamp(min=MIN_VISIBILITY)
    visibility = visibility.minimum(limit.masked_fill(checks.is_excused, 1))

    # Nothing is known about a frame that the tracker has not reached.
    is_unreached = tracks.lost & ~tracks.mismatched
    sigma = scale * sigma.masked_fill(is_unreached, UNKNOWN_SIGMA_PX)

    # The ellipse has the shape of the measured error, and is round where others outweigh that.
    measured_share = (tracks.sigma / sigma).clamp(max=1)
    return replace(
        tracks,
        visibility=visibility,
        lost=tracks.lost | (is_contradicted & is_measured),
        mismatched=tracks.mismatched | (checks.is_missing & is_measured),
        sigma=sigma,
        aspect=tracks.aspect**measured_share,
        correlation=tracks.correlation * measured_share,
    )


def _adapt_to_real_footage(sigma: Tensor, features: Mapping[str, Tensor], source: Tensor) -> Tensor:
    """Return the tracker's sigma (N, F), given the model's, its features and the sources."""
    # A whole surface or object errs as its model does, however the tracks beside it scatter. And a
    # static surface that rests in the image can hardly be off.
    limit = features["chain_sigma"].where(has_trait(source, Trait.ASSUMED), math.inf)
    limit = limit.minimum(features["travel"].where(has_trait(source, Trait.STATIONARY), math.inf))
    sigma = sigma.minimum(limit.exp())

    # An aligned corner or a silhouette has measured its own error, which the model widens too much.
    certainty = (features["aligned_texture"] / MAX_CORNERNESS).maximum(features["is_sighted"])
    excess = (sigma / features["provisional_sigma"].exp()).clamp(min=1)
    return REAL_SIGMA_FACTOR * (sigma / excess**certainty) ** REAL_SIGMA_EXPONENT
