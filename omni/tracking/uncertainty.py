"""The error ellipse of every position of a finished track.

The selection's sigma tells good positions from bad ones, but it is judged before they are averaged
and smoothed, and it has no direction. Points slide along edges and lag along their motion. So a
last small network corrects it by how the finished track moves and what it lies on.

An axis at the angle a is the complex number `exp(2ia)`, the same for both of its directions. The
network sees only the lengths of such numbers, and the ellipse is a weighted sum of them: it turns
with the picture, and has no liking for x or y. Trained by `scripts/train_uncertainty.py`.

Letters: N points, T frames. Lengths in features are pixels at a short side of 256.
"""

import numpy as np
import torch
from scipy.ndimage import uniform_filter1d
from torch import Tensor, nn

from omni.geometry.coords import REFERENCE_SIDE_PX, as_complex
from omni.tracking.appearance import alignment

__all__ = ["LEAST_SIGMA", "ErrorModel", "error_features"]

LEAST_SIGMA = 0.002
"""Pixels: that of a query, and of what rests in frames without any noise."""

SCALARS, AXES = 33, 18
"""Features that have no direction, and those that have one."""

SHORTEST, LONGEST = 0.01, 50.0
"""Pixels below which a vector has no direction, and beyond which its length tells no more."""

REACH = 1.0
"""Pixels of the selection's sigma beyond which its size is hardly corrected. A small patch tells
little of larger errors, and what generated clips teach of them is too hopeful for real ones."""

WINDOW = 33
"""Frames around each one over which features are averaged."""


def error_features(
    xy: np.ndarray, raw: np.ndarray, told: np.ndarray, frames: np.ndarray, video: np.ndarray
) -> Tensor:
    """What tells of errors: in each frame, in the mean since the query, and in that around it.

    Args:
        xy: (N, T, 2) finished tracks, processing pixels.
        raw: (N, T, 2) the positions selected, before smoothing.
        told: (3, N, T) their `Selection.quality`.
        frames: (N,) query frames.
        video: (T, h, w, 3) uint8.

    Returns:
        (N, T, SCALARS + 2 AXES) float32, first of all the logarithm of the selection's sigma.
    """
    scale, query = min(video.shape[1:3]) / REFERENCE_SIDE_PX, (np.arange(len(xy)), frames, None)
    gap = (np.arange(xy.shape[1]) - frames[:, None]).astype(np.float32)
    step, edge, texture, unlike = alignment(video, xy, frames)
    speed = np.gradient(xy, axis=1)
    motion = np.stack([xy - raw, speed, np.gradient(speed, axis=1), xy - xy[query]]) / scale
    vectors = np.stack([*as_complex(motion), step])
    axes = np.stack([*(vectors**2 / (abs(vectors) ** 2 + SHORTEST**2)), edge])
    # What is added keeps logarithms finite; the weights were trained with these very numbers.
    sizes = np.minimum([*(1 - told[:2]), *abs(vectors), abs(gap) + 1, unlike + 0.2], LONGEST)
    values = np.vstack([np.log([told[2] / scale, texture, *(sizes + 0.005)]), axes.real, axes.imag])
    # Sums since the query leave out its own frame, both ways.
    until = values.cumsum(-1)
    passed = np.where(gap > 0, until - values[:, *query], until - values)
    since = (passed - passed[:, *query]) / np.where(gap == 0, 1, gap)
    weight = (told[0] + 0.02) * (gap != 0)
    around = uniform_filter1d(values * weight, WINDOW) / uniform_filter1d(weight, WINDOW)
    return torch.from_numpy(np.stack([values, since, around], 1)).flatten(0, 1).movedim(0, -1)


class ErrorModel(nn.Sequential):
    """Ellipses from `error_features`, by two hidden layers of `width` units."""

    def __init__(self, width: int):
        super().__init__(
            nn.BatchNorm1d(SCALARS + AXES, momentum=None, affine=False),
            *(nn.Linear(SCALARS + AXES, width), nn.SiLU(), nn.Linear(width, width), nn.SiLU()),
            nn.Linear(width, 1 + AXES),
        )

    def forward(self, input: Tensor) -> Tensor:
        """Sigma, aspect and correlation `(..., 3)` of features `(..., SCALARS + 2 AXES)`; see
        `omni.geometry.covariance`. Sigma is in pixels at a short side of 256.
        """
        scalars, real, imaginary = input.flatten(0, -2).split([SCALARS, AXES, AXES], 1)
        found = super().forward(torch.cat([scalars, torch.hypot(real, imaginary)], 1))
        a, b = ((found[:, 1:] * part).mean(1) for part in (real, imaginary))
        # The covariance is proportional to [[c + a, b], [b, c - a]], whose determinant is 1.
        c = (1 + a * a + b * b).sqrt()
        told = scalars[:, 0].exp()
        sigma = told * (found[:, 0] / (1 + (told / REACH) ** 2)).exp() + LEAST_SIGMA
        ellipses = sigma, ((c + a) / (c - a)).sqrt(), b / (1 + b * b).sqrt()
        return torch.stack(ellipses, 1).unflatten(0, input.shape[:-1])
