"""Forward-backward (cycle) consistency checks for optical flow.

The checks run on batches of B frame pairs on any torch device; see `omni.preprocess.flow.tensors`.
"""

from torch import Tensor

from omni.geometry.coords import inside
from omni.preprocess.flow.tensors import centers_like, length, sample
from omni.storage.codec import Consistency
from omni.storage.store import UNKNOWN_LABEL

__all__ = ["check_consistency"]

_MIN_OCCLUSION_ERROR_RATIO = 1.5
"""Minimum cycle error of an occluded pixel, as a multiple of the reliability threshold."""


def check_consistency(
    forward: Tensor,
    backward: Tensor,
    size: tuple[int, int],
    threshold: float,
    labels: tuple[Tensor, Tensor] | None = None,
    spacing: int = 1,
) -> Consistency[Tensor]:
    """Run the cycle and double-cycle tests on each vector of a batch of flows.

    The cycle error is a point's displacement after i -> j -> i. The double-cycle error is the
    distance between the end points of i -> j and i -> j -> i -> j. It stays small for a point that
    is occluded in j, because the occluder's own flow is consistent.

    Source: Wang et al., Tracking Everything Everywhere All at Once, ICCV 2023, supplement.

    Args:
        forward: `(B, 2, r, c)` flow from frames i to j, in pixels.
        backward: `(B, 2, r, c)` flow from frames j to i.
        size: Frame size (h, w).
        threshold: Maximum cycle error of a reliable correspondence, in pixels.
        labels: Optional `(B, 1, h, w)` float32 object labels of frames i and j.
        spacing: Pixels between the vectors, of which the first is that of the top-left pixel.

    Returns:
        `(B, r, c)` maps of the cycle error, occlusion and validity. A vector is valid if it ends
        inside the frame, and connects equal labels or an unknown label.
    """
    nodes = centers_like(forward)
    round_trip = forward + sample(backward, nodes + forward / spacing)
    second_trip = round_trip + sample(forward, nodes + round_trip / spacing)
    error = length(round_trip)[:, 0]
    double_cycle_error = length(second_trip - forward)[:, 0]
    end = (nodes - 0.5) * spacing + 0.5 + forward
    valid = inside(end.movedim(1, -1), size)
    occluded = (
        (error > _MIN_OCCLUSION_ERROR_RATIO * threshold) & (double_cycle_error < threshold) & valid
    )
    if labels is not None:
        source = labels[0][:, 0, ::spacing, ::spacing]
        target = sample(labels[1], end, "nearest")[:, 0]
        valid &= (target == source) | (target == UNKNOWN_LABEL) | (source == UNKNOWN_LABEL)
    return Consistency(error, occluded, valid)
