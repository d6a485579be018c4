"""Gather what the steps of a query have found out about its positions, as the model's features.

No feature depends on the other queries or on the other requested times. None describes the whole
frame, as its noise does, because the model would recognize a training clip by it.

Shapes: N queries, F frames. Lengths are in processing pixels.
"""

from dataclasses import dataclass
from typing import Self

import torch
from torch import Tensor

from omni.correspondences.sources import Trait, has_trait
from omni.geometry.records import ArrayRecord
from omni.tracking.errors.appearance import PatchComparison
from omni.tracking.extrapolation import Extrapolation
from omni.tracking.interface import SourceEvidence, TrackEstimate
from omni.tracking.refinement.refiner import AlignmentEvidence

__all__ = ["Checks", "Evidence", "list_features"]


@dataclass
class Checks(ArrayRecord):
    """Results of the checks on the positions of tracks.

    Attributes:
        ambiguity: (N, F) distance between the motions which the images cannot tell apart.
        camera_distance: (N, F) distance from where the motion of the camera takes the query.
        is_off_object: (N, F) mask of the positions that the masks put off their query's object.
        is_contradicted: (N, F) mask of the positions whose colors contradict their query.
        is_missing: (N, F) mask of those at which the original frames lack its detail.
    """

    ambiguity: Tensor
    camera_distance: Tensor
    is_off_object: Tensor
    is_contradicted: Tensor
    is_missing: Tensor

    @classmethod
    def make_empty(cls, tracks: TrackEstimate) -> Self:
        """Create the results of checks that have found nothing against some tracks."""
        passed = (torch.zeros_like(tracks.lost) for _ in range(3))
        return cls(torch.zeros_like(tracks.sigma), torch.zeros_like(tracks.sigma), *passed)


@dataclass
class Evidence(ArrayRecord):
    """All that is known about the positions (N, F) of tracks, except for their patches.

    Attributes:
        tracks: The tracks, with their provisional visibility and sigma.
        query_xy: (N, 2) positions of the queries.
        query_patch: (N, P, 3) colors around them; see `omni.tracking.errors.appearance`.
        elapsed: (N, F) frames since the query.
        texture: The texture at the queries.
        sources: What the long tracks and the field say.
        alignment: What the alignment in the original frames says.
        checks: What the checks say.
    """

    tracks: TrackEstimate
    query_xy: Tensor
    query_patch: Tensor
    elapsed: Tensor
    texture: Extrapolation
    sources: SourceEvidence
    alignment: AlignmentEvidence
    checks: Checks


def list_features(
    evidence: Evidence, patches: PatchComparison, size: tuple[int, int], scale: float
) -> dict[str, Tensor]:
    """Return the model's features (N, F) or (N, 1) by name.

    Args:
        evidence: What the steps have found.
        patches: Comparison of the positions with their queries.
        size: Processing size (h, w).
        scale: Result of `tolerance_scale` for it.
    """
    tracks, sources, checks = evidence.tracks, evidence.sources, evidence.checks
    alignment, texture = evidence.alignment, evidence.texture
    x, y = tracks.xy.unbind(-1)
    start_x, start_y = evidence.query_xy.T[..., None]
    height, width = size
    outside = torch.maximum((x - width / 2).abs() - width / 2, (y - height / 2).abs() - height / 2)
    source = tracks.source[..., 0]
    travel = (x - start_x).hypot(y - start_y)

    # Where no texture measures motion, the guess may as well be rest or the camera's motion.
    is_on_object = texture.label[:, None] > 0
    unexplained = texture.plainness[:, None] * ~is_on_object * checks.camera_distance
    extrapolated = texture.hull_distance[:, None].clamp(max=1) * travel
    baseline = tracks.sigma.hypot(unexplained.hypot(extrapolated) / 2)

    def length(values: Tensor) -> Tensor:
        return _log(values / scale)

    return {
        # The estimate so far.
        "baseline_sigma": length(baseline),
        "unexplained_motion": length(unexplained),
        "extrapolated_motion": length(extrapolated),
        "provisional_sigma": length(tracks.sigma),
        "provisional_visibility": _logit(tracks.visibility),
        "is_lost": tracks.lost,
        "elapsed": _log(evidence.elapsed),
        "travel": length(travel),
        "distance_outside": (outside / scale).clamp(min=0).log1p(),
        "is_independent": has_trait(source, Trait.INDEPENDENT),
        # The long tracks around the query.
        "chain_confidence": _logit(sources.chain_confidence),
        "chain_visibility": _logit(sources.chain_visibility),
        "chain_sigma": length(sources.chain_sigma),
        "link_sigma": length(sources.link_sigma),
        "inlier_scatter": length(sources.inlier_scatter),
        "rejected_share": _logit(sources.rejected_share),
        "returning_share": _logit(sources.returning_share),
        "neighbor_distance": length(sources.neighbor_distance),
        "speed": length(sources.speed),
        "acceleration": length(sources.acceleration),
        # The field.
        "field_distance": length(sources.field_distance),
        "field_visibility": _logit(sources.field_visibility),
        "field_error": _log(sources.field_error),
        # The alignment in the original frames.
        "alignment_correlation": _logit(alignment.correlation),
        "alignment_gain": _logit(alignment.gain),
        "alignment_shift": length(alignment.shift),
        # The patches in the processed frames.
        "color_change": patches.color_change.log1p(),
        "hue_change": patches.hue_change.log1p(),
        "core_correlation": patches.core_correlation,
        "patch_correlation": patches.patch_correlation,
        "change_at_query": patches.change_at_query.log1p(),
        # The texture at the query.
        "plainness": texture.plainness[:, None],
        "fine_cornerness": _log(texture.cornerness[:, :1]),
        "coarse_cornerness": _log(texture.cornerness[:, 1:]),
        "is_on_object": is_on_object,
        # The checks.
        "ambiguity": length(checks.ambiguity),
        "camera_distance": length(checks.camera_distance),
        "is_off_object": checks.is_off_object,
        "is_contradicted": checks.is_contradicted | checks.is_missing,
    }


def _log(values: Tensor) -> Tensor:
    """Compress a magnitude, of which less than a few hundredths counts as none."""
    return (values + 0.02).log_()


def _logit(share: Tensor) -> Tensor:
    """Stretch both ends of the range from 0 to 1, up to a hundredth from them."""
    return (0.98 * share.clamp(0, 1) + 0.01).logit_()
