"""Gather what the steps of a query have found out about its positions, as the model's features.

No feature depends on the other queries or on the other requested times. None describes the whole
frame, as its noise does, because the model would recognize a training clip by it. Nor is the time
since the query one: the sigmas grow with it wherever the error does.

Shapes: N queries, F frames. Lengths are in processing pixels.
"""

from dataclasses import dataclass
from typing import Self

import torch
from torch import Tensor

from omni.correspondences.interface import MIN_SIGMA_PX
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
        is_excused: (N, F) mask of those whose appearance must not speak against them, as where
            another tracker confirms them.
    """

    ambiguity: Tensor
    camera_distance: Tensor
    is_off_object: Tensor
    is_contradicted: Tensor
    is_missing: Tensor
    is_excused: Tensor

    @property
    def has_other_appearance(self) -> Tensor:
        """(N, F) mask of the positions whose colors or detail contradict their query."""
        return self.is_contradicted | self.is_missing

    @classmethod
    def make_empty(cls, tracks: TrackEstimate) -> Self:
        """Create the results of checks that have found nothing against some tracks."""
        passed = (torch.zeros_like(tracks.lost) for _ in range(4))
        return cls(torch.zeros_like(tracks.sigma), torch.zeros_like(tracks.sigma), *passed)


@dataclass
class Evidence(ArrayRecord):
    """All that is known about the positions (N, F) of tracks, except for their patches.

    Attributes:
        tracks: The tracks, with their provisional visibility and sigma.
        query_xy: (N, 2) positions of the queries.
        query_patch: (N, P, 3) colors around them; see `omni.tracking.errors.appearance`.
        has_silhouette: (N,) mask of the queries on small objects.
        texture: The texture at the queries.
        sources: Evidence from the long tracks and the field.
        alignment: Evidence from the alignment in the original frames.
        checks: Results of the checks.
    """

    tracks: TrackEstimate
    query_xy: Tensor
    query_patch: Tensor
    has_silhouette: Tensor
    texture: Extrapolation
    sources: SourceEvidence
    alignment: AlignmentEvidence
    checks: Checks


def list_features(
    evidence: Evidence, patches: PatchComparison, size: tuple[int, int], scale: float
) -> dict[str, Tensor]:
    """Return the model's features (N, F) or (N, 1) by name.

    Args:
        evidence: Results of the steps of the query.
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

    is_on_object = texture.label[:, None] > 0
    cornerness = texture.cornerness[:, None]
    aligned_cornerness = cornerness * alignment.gain

    # Where no texture bounds the motion, the point may as well rest, which must be within 2 sigma.
    surrounding = texture.plainness * (texture.label == 0) * texture.isolation.square()
    unbounded = torch.maximum(2 * texture.hull_distance, surrounding).clamp(max=1)
    guess = torch.maximum(checks.ambiguity, unbounded[:, None] * travel / 2)
    is_independent = has_trait(source, Trait.INDEPENDENT) | evidence.has_silhouette[:, None]

    def length(values: Tensor) -> Tensor:
        return _log(values / scale)

    return {
        # The guess in a plain area, and the texture that makes it a measurement. The soft outline
        # of a shadow has corners too, but they align poorly.
        "guess_sigma": guess * ~is_independent / scale,
        "texture": aligned_cornerness.where(texture.shows_shadows[:, None], cornerness),
        "aligned_texture": aligned_cornerness,
        # The estimate so far.
        "provisional_sigma": (tracks.sigma.clamp(min=MIN_SIGMA_PX) / scale).log_(),
        "provisional_visibility": _logit(tracks.visibility),
        "is_lost": tracks.lost,
        "travel": length(travel),
        "distance_outside": (outside / scale).clamp(min=0).log1p(),
        "has_silhouette": evidence.has_silhouette[:, None],
        "is_sighted": has_trait(source, Trait.LOCAL),
        "is_assumed": has_trait(source, Trait.ASSUMED),
        # The long tracks around the query.
        "chain_confidence": _logit(sources.chain_confidence),
        "chain_visibility": _logit(sources.chain_visibility),
        "chain_sigma": length(sources.chain_sigma),
        "link_sigma": length(sources.link_sigma),
        "inlier_scatter": length(sources.inlier_scatter),
        "rejected_share": _logit(sources.rejected_share),
        "returning_share": _logit(sources.returning_share),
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
        "core_change": patches.core_change.log1p(),
        "hue_change": patches.hue_change.log1p(),
        "brightness_change": _log(patches.brightness_change),
        "patch_correlation": patches.correlation,
        # The texture at the query.
        "plainness": texture.plainness[:, None],
        "cornerness": _log(cornerness),
        "is_on_object": is_on_object,
        # The checks.
        "ambiguity": length(checks.ambiguity),
        "camera_distance": length(checks.camera_distance),
        "is_off_object": checks.is_off_object,
        "is_contradicted": checks.has_other_appearance,
    }


def _log(values: Tensor) -> Tensor:
    """Compress a magnitude, of which less than a few hundredths counts as none."""
    return (values + 0.02).log_()


def _logit(share: Tensor) -> Tensor:
    """Stretch both ends of the range from 0 to 1, up to a hundredth from them."""
    return (0.98 * share.clamp(0, 1) + 0.01).logit_()
