"""The network that predicts an error ellipse for every position of a smoothed track.

The selection network's sigma is isotropic and is predicted before averaging and smoothing. Real
errors are directional: points slide along edges and lag behind their motion. A small network
refines sigma from the final track's motion and the local texture.

An axis at angle a is encoded as the complex number `exp(2ia)`, which is the same for opposite
directions. The network sees only the magnitudes of these numbers and outputs a weighted sum of
them, so the ellipse rotates with the image. `scripts/train_uncertainty.py` calibrates it for the
weights of the selection network, with which it is stored.

Shapes: N points, T frames. Lengths in features are in pixels at a 256 px short side.
"""

import numpy as np
import torch
from scipy.ndimage import uniform_filter1d
from torch import Tensor, nn

from omni.correspondences.appearance import measure_alignment
from omni.correspondences.interface import MIN_SIGMA_PX
from omni.geometry.coords import REFERENCE_SIDE_PX, as_complex

__all__ = ["ErrorModel", "compute_error_features"]

NUM_SCALARS = 33
"""Number of rotation-invariant features."""

NUM_AXES = 18
"""Number of oriented features, each with a real and an imaginary part."""

MIN_LENGTH_PX = 0.01
"""Length below which the direction of a vector is faded out."""

MAX_MAGNITUDE = 50.0
"""Value at which lengths, frame gaps and color errors are clamped."""

CORRECTION_RANGE_PX = 1.0
"""Input sigma above which the size correction fades out. A small patch says little about larger
errors, and corrections learned from synthetic clips would be too optimistic for real video."""

WINDOW_FRAMES = 33
"""Length of the moving average of the features."""


def compute_error_features(
    xy: np.ndarray, raw: np.ndarray, quality: np.ndarray, frames: np.ndarray, video: np.ndarray
) -> Tensor:
    """Compute the input of `ErrorModel`.

    Each feature appears three times: per frame, averaged since the query, and as a moving average.

    Args:
        xy: (N, T, 2) smoothed tracks in processing pixels.
        raw: (N, T, 2) selected positions before smoothing.
        quality: (3, N, T) confidence, visibility and sigma; see `Selection.quality`.
        frames: (N,) query frames.
        video: (T, h, w, 3) uint8 frames.

    Returns:
        (N, T, NUM_SCALARS + 2 * NUM_AXES) float32 features. The first is the log of the input
        sigma.
    """
    scale, query = min(video.shape[1:3]) / REFERENCE_SIDE_PX, (np.arange(len(xy)), frames, None)
    confidence, visibility, sigma = quality
    gap = (np.arange(xy.shape[1]) - frames[:, None]).astype(np.float32)
    shift, edge, texture, color_error = measure_alignment(video, xy, frames)
    velocity = np.gradient(xy, axis=1)
    motion = np.stack([xy - raw, velocity, np.gradient(velocity, axis=1), xy - xy[query]]) / scale
    vectors = np.stack([*as_complex(motion), shift])
    axes = np.stack([*(vectors**2 / (abs(vectors) ** 2 + MIN_LENGTH_PX**2)), edge])
    # The offsets keep the logarithms finite. Changing them requires retraining.
    magnitudes = np.minimum(
        [1 - confidence, 1 - visibility, *abs(vectors), abs(gap) + 1, color_error + 0.2],
        MAX_MAGNITUDE,
    )
    values = np.vstack(
        [np.log([sigma / scale, texture, *(magnitudes + 0.005)]), axes.real, axes.imag]
    )
    # In both directions, the sums exclude the query frame.
    cumulative = values.cumsum(-1)
    sums = np.where(gap > 0, cumulative - values[:, *query], cumulative - values)
    mean_since_query = (sums - sums[:, *query]) / np.where(gap == 0, 1, gap)
    weight = (confidence + 0.02) * (gap != 0)
    moving_mean = uniform_filter1d(values * weight, WINDOW_FRAMES) / uniform_filter1d(
        weight, WINDOW_FRAMES
    )
    return (
        torch.from_numpy(np.stack([values, mean_since_query, moving_mean], 1))
        .flatten(0, 1)
        .movedim(0, -1)
    )


class ErrorModel(nn.Sequential):
    """MLP with two hidden layers of `width` units that predicts error ellipses."""

    def __init__(self, width: int):
        super().__init__(
            nn.BatchNorm1d(NUM_SCALARS + NUM_AXES, momentum=None, affine=False),
            *(
                nn.Linear(NUM_SCALARS + NUM_AXES, width),
                nn.SiLU(),
                nn.Linear(width, width),
                nn.SiLU(),
            ),
            nn.Linear(width, 1 + NUM_AXES),
        )

    def forward(self, input: Tensor) -> Tensor:
        """Map the output of `compute_error_features` to (..., 3) sigma, aspect and correlation.

        Sigma is in pixels at a 256 px short side; see `omni.geometry.covariance`.
        """
        scalars, real, imaginary = input.flatten(0, -2).split([NUM_SCALARS, NUM_AXES, NUM_AXES], 1)
        output = super().forward(torch.cat([scalars, torch.hypot(real, imaginary)], 1))
        a, b = ((output[:, 1:] * part).mean(1) for part in (real, imaginary))
        # The covariance is proportional to [[c + a, b], [b, c - a]], whose determinant is 1.
        c = (1 + a * a + b * b).sqrt()
        input_sigma = scalars[:, 0].exp()
        sigma = (
            input_sigma * (output[:, 0] / (1 + (input_sigma / CORRECTION_RANGE_PX) ** 2)).exp()
            + MIN_SIGMA_PX
        )
        ellipses = sigma, ((c + a) / (c - a)).sqrt(), b / (1 + b * b).sqrt()
        return torch.stack(ellipses, 1).unflatten(0, input.shape[:-1])
