"""Digital image correlation (DIC): locate image subsets to about 0.01 px.

This is the patch alignment that refines tracks, with larger patches and more steps. Images are
interpolated by cubic splines, because bilinear interpolation is biased by hundredths of a pixel.

Shapes: N subsets, H x W image size.
"""

import math

import numpy as np
import torch
from scipy.ndimage import map_coordinates, spline_filter
from torch import Tensor

from omni.runtime.threads import chunk_slices
from omni.tracking import PatchAligner, PatchPose, Sampler

__all__ = ["SubsetMatcher"]

MAX_ROUNDS = 7
"""Limit on the rounds of alignment. Each round restarts, so that no prior biases the result."""

STEPS_PER_ROUND = 2
"""Number of Gauss-Newton steps in a round of alignment."""

CONVERGENCE_PX = 0.02
"""Motion in a round below which a subset has converged."""

MAX_SHIFT_PX = 3.0
"""A subset that moves farther from its initial position counts as lost."""

MIN_INSIDE_FRACTION = 0.5
"""Fraction of a subset that must lie inside the image. Less constrains its center poorly."""

BORDER_TOLERANCE_PX = 0.25
"""Distance by which a sample may lie beyond the outermost pixel centers, to allow for noise."""

SUBSETS_PER_BATCH = 256
"""Batch size that bounds memory use."""


class SubsetMatcher:
    """Matcher that locates square subsets of a reference image in other images.

    `reference` is (H, W) grayscale. The subsets lie inside it, have an odd `side` in pixels, and
    their centers `points` (N, 2) are at pixel centers.
    """

    def __init__(self, reference: np.ndarray, points: np.ndarray, side: int):
        self._reference = _interpolate(reference)
        self._points = torch.tensor(points).float()
        self._aligner = PatchAligner(side // 2, math.inf, torch.device("cpu"))

    def find(
        self, image: np.ndarray, start: np.ndarray, gradient: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Refine the positions of the subsets in a deformed (H, W) grayscale image.

        The search begins at `start` (N, 2), in pixels, with the deformation `gradient` (N, 2, 2).

        Returns:
            Positions (N, 2) and their zero-mean normalized cross-correlation (N,). Only the part of
            a subset inside the image is compared. A subset that is lost, or of which less than half
            is inside, keeps its start position and has correlation 0.
        """
        sample = _interpolate(image)
        zncc = torch.zeros(len(start))
        covariance = MAX_SHIFT_PX**2 * torch.eye(2).expand(len(start), 2, 2)
        pose = PatchPose(torch.tensor(start).float(), torch.tensor(gradient).float(), covariance)
        for batch in chunk_slices(len(start), SUBSETS_PER_BATCH):
            rows = torch.arange(len(start))[batch]
            centers = self._points[rows]
            templates = self._aligner.cut(self._reference, centers, torch.ones(len(rows)))
            for _ in range(MAX_ROUNDS):
                prior = pose.subset(rows)
                found, zncc[rows] = self._aligner.align(templates, sample, prior, STEPS_PER_ROUND)
                pose.xy[rows] = found.xy
                pose.jacobian[rows] = found.jacobian
                moving = (found.xy - prior.xy).norm(dim=1) > CONVERGENCE_PX
                if not moving.any():
                    break
                rows = rows[moving]
                templates = templates[moving]
            samples = torch.dstack([pose.jacobian[batch], pose.xy[batch]]) @ self._aligner.offsets
            zncc[batch] *= _is_inside(samples, image.shape).mean(1) >= MIN_INSIDE_FRACTION
        xy = pose.xy.numpy()
        kept = (np.hypot(*(xy - start).T) < MAX_SHIFT_PX) & (zncc.numpy() > 0)
        return np.where(kept[:, None], xy, start), np.where(kept, zncc.numpy(), 0)


def _interpolate(image: np.ndarray) -> Sampler:
    """Return a sampler of the cubic spline through an (H, W) image."""
    spline = spline_filter(image.astype(np.float64), mode="mirror").astype(np.float32)

    def sample(transform: Tensor, offsets: Tensor) -> tuple[Tensor, Tensor]:
        xy = (transform @ offsets).nan_to_num()
        indices = xy.numpy().swapaxes(0, 1)[::-1] - np.float32(0.5)
        values = map_coordinates(spline, indices, np.float32, mode="mirror", prefilter=False)
        return torch.from_numpy(values), _is_inside(xy, image.shape)

    return sample


def _is_inside(xy: Tensor, size: tuple[int, ...]) -> Tensor:
    """Return 1 (N, P) for the positions (N, 2, P) between the outer pixel centers, or else 0."""
    half = torch.tensor(size[::-1])[:, None] / 2
    x, y = ((xy - half).abs() <= half - 0.5 + BORDER_TOLERANCE_PX).unbind(1)
    return (x & y).float()
