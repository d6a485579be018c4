"""Turn the evidence against the positions of a query into their visibility, sigma and `lost`.

A check only reports what it has found. `judge_estimate` alone decides what follows from that.

Shapes: N queries, F frames. Lengths are in processing pixels.
"""

from dataclasses import dataclass, replace
from typing import Self

import torch
from torch import Tensor

from omni.correspondences.sources import Trait, has_trait
from omni.correspondences.verdict import weigh_visibility
from omni.tracking.interface import TrackEstimate

__all__ = ["Evidence", "judge_estimate"]


@dataclass
class Evidence:
    """Results of the checks on the positions of tracks.

    Attributes:
        ambiguity: (N, F) sigma that covers the motions which the images cannot tell apart.
        is_off_object: (N, F) mask of the positions that the masks put off their query's object.
        is_contradicted: (N, F) mask of the positions whose colors contradict their query.
        is_missing: (N, F) mask of those at which the original frames lack its detail.
    """

    ambiguity: Tensor
    is_off_object: Tensor
    is_contradicted: Tensor
    is_missing: Tensor

    @classmethod
    def make_empty(cls, tracks: TrackEstimate) -> Self:
        """Create the evidence of checks that have found nothing against some tracks."""
        return cls(
            ambiguity=torch.zeros_like(tracks.sigma),
            is_off_object=torch.zeros_like(tracks.lost),
            is_contradicted=torch.zeros_like(tracks.lost),
            is_missing=torch.zeros_like(tracks.lost),
        )


def judge_estimate(tracks: TrackEstimate, evidence: Evidence) -> TrackEstimate:
    """Return tracks (N, F) that are hidden, lost or less precise where the evidence says so."""
    source = tracks.source[..., 0]
    is_contradicted = evidence.is_contradicted | evidence.is_missing
    factor = weigh_visibility(source, evidence.is_off_object, is_contradicted)

    # A measurement that has reached another surface has lost the point.
    is_measured = ~has_trait(source, Trait.ASSUMED)
    return replace(
        tracks.raise_sigma(evidence.ambiguity),
        visibility=factor * tracks.visibility,
        lost=tracks.lost | (is_contradicted & is_measured),
        mismatched=tracks.mismatched | (evidence.is_missing & is_measured),
    )
