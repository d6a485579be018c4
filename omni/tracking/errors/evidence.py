"""Gather what the steps of a query have found out about its positions, as the model's features.

No feature depends on the other queries or on the other requested times. None describes the whole
frame, as its noise does, because the model would recognize a training clip by it. Nor is the time
since the query one: the sigmas grow with it wherever the error does.

Shapes: N queries, F frames. Lengths are in processing pixels.
"""

import math
from dataclasses import dataclass
from typing import Self

import torch
from torch import Tensor

from omni.correspondences.interface import MIN_SIGMA_PX
from omni.correspondences.sources import Trait, has_trait
from omni.geometry.coords import tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.tracking.errors.patches import PatchComparison
from omni.tracking.errors.rivals import Departures, RivalDistances
from omni.tracking.extrapolation import Extrapolation
from omni.tracking.interface import SourceEvidence, TrackEstimate
from omni.tracking.refinement.refiner import AlignmentEvidence

__all__ = ["Checks", "Evidence", "list_features"]

LINE_RATIOS = 6, 16
"""Ratios of a query's contrast across and along a ridge, between which that becomes a bare line."""


@dataclass
class Checks(ArrayRecord):
    """Results of the checks on the positions (N, F) of tracks.

    Attributes:
        ambiguity: Distance between the motions which the images cannot tell apart.
        is_off_object: Mask of the positions that the masks put off their query's object.
        is_missing: Mask of those at which the original frames lack its detail.
        is_excused: Mask of those whose appearance must not speak against them, as where another
            tracker confirms them.
    """

    ambiguity: Tensor
    is_off_object: Tensor
    is_missing: Tensor
    is_excused: Tensor

    @classmethod
    def make_empty(cls, tracks: TrackEstimate) -> Self:
        """Create the results of checks that have found nothing against some tracks."""
        return cls(
            torch.zeros_like(tracks.sigma), *(torch.zeros_like(tracks.lost) for _ in range(3))
        )


@dataclass
class Evidence(ArrayRecord):
    """All that is known about the positions (N, F) of tracks.

    Attributes:
        tracks: The tracks, with their provisional visibility and sigma.
        query_xy: (N, 2) positions of the queries.
        has_silhouette: (N,) mask of the queries on small objects.
        texture: The texture at the queries.
        departures: How the other answers leave the queries.
        rivals: Distances from these answers.
        sources: Evidence from the long tracks and the field.
        alignment: Evidence from the alignment in the original frames.
        patches: Comparison with the queries in the processed frames.
        checks: Results of the other checks.
    """

    tracks: TrackEstimate
    query_xy: Tensor
    has_silhouette: Tensor
    texture: Extrapolation
    departures: Departures
    rivals: RivalDistances
    sources: SourceEvidence
    alignment: AlignmentEvidence
    patches: PatchComparison
    checks: Checks

    @property
    def has_other_appearance(self) -> Tensor:
        """(N, F) mask of the positions whose colors or detail contradict their query."""
        return self.patches.is_contradicted | self.checks.is_missing


def list_features(evidence: Evidence, size: tuple[int, int]) -> dict[str, Tensor]:
    """Return the model's features (N, F) or (N, 1) by name, at the processing `size` (h, w)."""
    tracks, sources, checks = evidence.tracks, evidence.sources, evidence.checks
    alignment, texture, patches = evidence.alignment, evidence.texture, evidence.patches
    departures, rivals = evidence.departures, evidence.rivals
    scale = tolerance_scale(size)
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
    # A flat region moves with its outline, which may be that of a shadow on resting ground.
    guess = guess.maximum(texture.shows_shadows[:, None] * rivals.camera / 2)
    is_independent = has_trait(source, Trait.INDEPENDENT) | evidence.has_silhouette[:, None]

    low, high = map(math.log, LINE_RATIOS)
    bareness = (patches.ridge.log1p() - patches.along_ridge.log1p() - low) / (high - low)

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
        "brightness_change": _log(patches.brightening.abs()),
        "brightening": (10 * patches.brightening).asinh(),
        "surround_change": patches.surround_change.log1p(),
        "local_change": patches.local_change,
        "patch_correlation": patches.correlation,
        "ridge_change": patches.ridge_change,
        # The texture at the query.
        "plainness": texture.plainness[:, None],
        "cornerness": _log(cornerness),
        "ridge": patches.ridge.log1p(),
        "along_ridge": patches.along_ridge.log1p(),
        "bareness": bareness.clamp(0, 1) * ~is_independent,
        "prominence": patches.prominence.asinh(),
        "is_on_object": is_on_object,
        # The other answers.
        "flow_distance": length(rivals.flow),
        "flow_support": departures.flow_support[:, None],
        "camera_distance": length(rivals.camera),
        "part_distance": length(rivals.part),
        "outline_distance": (departures.outline_distance[:, None] / scale).asinh(),
        # The checks.
        "ambiguity": length(checks.ambiguity),
        "is_off_object": checks.is_off_object,
        "is_contradicted": evidence.has_other_appearance,
    }


def _log(values: Tensor) -> Tensor:
    """Compress a magnitude, of which less than a few hundredths counts as none."""
    return (values + 0.02).log_()


def _logit(share: Tensor) -> Tensor:
    """Stretch both ends of the range from 0 to 1, up to a hundredth from them."""
    return (0.98 * share.clamp(0, 1) + 0.01).logit_()
