"""Fit a temporally smooth sequence of homographies to a group of tracks.

Each homography maps a canonical point u to `b + A u / (1 + g . u)`. In this form, the translation
b, the linear part A and the perspective g can be regularized independently.

Shapes: T frames, N tracks. Points have shape (T, 2, N), so that operations run over contiguous
memory, and are in pixels at a 256 px short side.
"""

import math

import numpy as np
from scipy.linalg import solveh_banded
from scipy.ndimage import gaussian_filter1d

from omni.runtime.kernels import as_input, kernel

__all__ = ["MIN_HOMOGENEOUS_SCALE", "apply_homographies", "fit_homographies", "to_matrices"]

MIN_HOMOGENEOUS_SCALE = 0.02
"""Lower bound on the divisor of a homography. Points beyond a plane's horizon are not mirrored."""

ACCELERATION_PENALTY = np.array([45, 45, 0.02, 45, 45, 0.02, 2e7, 2e7])
"""Weights of the squared second differences in time of (a11, a12, b1, a21, a22, b2, g1, g2)."""

VELOCITY_PENALTY = np.array([4.5, 4.5, 1e-4, 4.5, 4.5, 1e-4, 2e6, 2e6])
"""Weights of the squared first differences of the same parameters."""

PERSPECTIVE_PENALTY = np.array([0, 0, 0, 0, 0, 0, 3e5, 3e5])
"""Weights of the squared parameters, which keep the motion of small groups affine."""

DAMPING = 1e-4 * ACCELERATION_PENALTY
"""Levenberg damping, which keeps the normal equations regular without any tracks."""

AFFINE_RIDGE = (20.0, 20.0, 1e-4)
"""Ridge penalty on the change of an affine transform between adjacent frames."""

CAUCHY_SCALES_PX = (3.0, 1.5, 1.0)
"""Decreasing scales of the robust weights in the affine initialization."""

SCALE_RANGE = (0.25, 4.0)
"""Bounds on the singular values of the linear part."""


def apply_homographies(homographies: np.ndarray, points: np.ndarray) -> np.ndarray:
    """Apply homographies (T, 3, 3) to points (T, 2, N) or (2, N), giving (T, 2, N)."""
    homographies = homographies.astype(points.dtype)
    mapped = homographies[..., :2] @ points + homographies[..., 2:]
    return mapped[:, :2] / np.maximum(mapped[:, 2:], MIN_HOMOGENEOUS_SCALE)


def fit_homographies(xy: np.ndarray, weight: np.ndarray, iterations: int) -> np.ndarray:
    """Robustly estimate the motion of a plane, alternating between its points and its transforms.

    Args:
        xy: (T, 2, N) track positions.
        weight: (T, N) weights in [0, 1]; 0 where a track is occluded.
        iterations: Number of Gauss-Newton steps after the affine initialization.

    Returns:
        (T, 8) parameters (a11, a12, b1, a21, a22, b2, g1, g2) of the transforms from the canonical
        plane to each frame. That plane is the frame with the most weight, with its origin at the
        centroid of the tracks.
    """
    xy = xy.astype(np.float64)
    robust = weight + 1e-9
    parameters = np.pad(_chain_affine(xy, weight).reshape(-1, 6), ((0, 0), (0, 2)))
    for _ in range(iterations):
        homographies = to_matrices(parameters)
        back = apply_homographies(np.linalg.inv(homographies), xy)
        canonical = np.einsum("tcn,tn->cn", back, robust) / robust.sum(0)
        predicted = apply_homographies(homographies, canonical)
        residual = xy - predicted
        robust = weight / (1 + np.square(residual).sum(1)) + 1e-9
        jacobian = _compute_jacobian(parameters, canonical, predicted)
        weighted = jacobian * np.tile(robust, 2)[:, None]
        gradient = (weighted @ residual.reshape(len(xy), -1, 1))[..., 0]
        parameters += _solve_step(weighted @ jacobian.mT, gradient, parameters)
    affine = parameters[:, :6].reshape(-1, 2, 3)
    affine[..., :2] = _limit_scale(affine[..., :2])
    return np.column_stack([affine.reshape(-1, 6), parameters[:, 6:]])


def _chain_affine(xy: np.ndarray, weight: np.ndarray) -> np.ndarray:
    """Estimate affine transforms (T, 2, 3) frame by frame, outward from the best-observed one."""
    reference = int(gaussian_filter1d(weight.sum(1), 1.5, mode="constant").argmax())
    total = weight[reference] + 1e-9
    transforms = np.tile(np.eye(2, 3), (len(xy), 1, 1))
    transforms[reference, :, 2] = np.average(xy[reference], 1, total)
    summed = (xy[reference] - transforms[reference, :, 2:]) * total
    for t in [*range(reference + 1, len(xy)), *range(reference - 1, -1, -1)]:
        transform = transforms[t - 1 if t > reference else t + 1].copy()
        support = weight[t] * np.minimum(total, 1)
        if (count := np.count_nonzero(usable := support > 0.02)) >= 3:
            canonical = summed / total
            motion = xy[t] - transform[:, :2] @ canonical - transform[:, 2:]
            median = np.partition(motion[:, usable], count // 2)[:, count // 2]
            transform += _fit_affine_step(
                *(as_input(v, np.float64) for v in (canonical, motion, support, median))
            )
        (a, b), (c, d) = transform[:, :2].tolist()
        conformal = math.hypot(a + d, b - c) / 2
        shear = math.hypot(a - d, b + c) / 2
        if abs(conformal - shear) < SCALE_RANGE[0] or conformal + shear > SCALE_RANGE[1]:
            (a, b), (c, d) = transform[:, :2] = _limit_scale(transform[:, :2])  # singular values
        inverse = np.array([[d, -b], [-c, a]]) / (a * d - b * c)
        summed += weight[t] * (inverse @ (xy[t] - transform[:, 2:]))
        transforms[t] = transform
        total = total + weight[t]
    return transforms


@kernel
def _fit_affine_step(
    points: np.ndarray, motion: np.ndarray, support: np.ndarray, shift: np.ndarray
) -> np.ndarray:
    """Robustly fit an affine map (2, 3) from points (2, N) to their motion, from a shift (2,)."""
    step = np.zeros((2, 3))
    step[0, 2] = shift[0]
    step[1, 2] = shift[1]
    for scale in CAUCHY_SCALES_PX:
        system = np.zeros((3, 5))  # the normal equations, with one right-hand side per axis
        for n in range(len(support)):
            row = points[0, n], points[1, n], 1.0, motion[0, n], motion[1, n]
            dx = row[3] - (step[0, 0] * row[0] + step[0, 1] * row[1] + step[0, 2])
            dy = row[4] - (step[1, 0] * row[0] + step[1, 1] * row[1] + step[1, 2])
            robust = support[n] / (1 + (dx * dx + dy * dy) / (scale * scale))
            for i in range(3):
                for j in range(5):
                    system[i, j] += robust * row[i] * row[j]
        for i in range(3):  # Gauss-Jordan elimination, since LAPACK takes seconds to compile
            system[i, i] += AFFINE_RIDGE[i]
            for other in range(3):
                factor = system[other, i] / system[i, i] * (other != i)
                for j in range(5):
                    system[other, j] -= factor * system[i, j]
        for i in range(3):
            step[0, i] = system[i, 3] / system[i, i]
            step[1, i] = system[i, 4] / system[i, i]
    return step


def _limit_scale(linear: np.ndarray) -> np.ndarray:
    """Clip the singular values of matrices (..., 2, 2), so that a plane never collapses."""
    left, scales, right = np.linalg.svd(linear)
    return left * scales.clip(*SCALE_RANGE)[..., None, :] @ right


def to_matrices(parameters: np.ndarray) -> np.ndarray:
    """Convert parameters (T, 8) to homographies (T, 3, 3)."""
    matrices = np.column_stack([parameters, np.ones(len(parameters))]).reshape(-1, 3, 3)
    perspective = matrices[:, :2, 2:] * matrices[:, 2:, :2]
    matrices[:, :2, :2] = _limit_scale(matrices[:, :2, :2]) + perspective
    return matrices


def _compute_jacobian(
    parameters: np.ndarray, canonical: np.ndarray, predicted: np.ndarray
) -> np.ndarray:
    """Differentiate the predicted positions (T, 2, N) by the parameters, giving (T, 8, 2N)."""
    divisor = np.maximum(1 + parameters[:, 6:] @ canonical, MIN_HOMOGENEOUS_SCALE)
    scaled = canonical / divisor[:, None]
    jacobian = np.zeros((len(parameters), 8, *canonical.shape))
    jacobian[:, 0:2, 0] = jacobian[:, 3:5, 1] = scaled
    jacobian[:, 2, 0] = jacobian[:, 5, 1] = 1
    jacobian[:, 6:] = scaled[:, :, None] * (parameters[:, [2, 5], None] - predicted)[:, None]
    return jacobian.reshape(len(parameters), 8, -1)


def _solve_step(hessian: np.ndarray, gradient: np.ndarray, parameters: np.ndarray) -> np.ndarray:
    """Solve the banded normal equations of per-frame blocks (T, 8, 8) and the penalties."""
    count = len(parameters)
    bands = np.zeros((2 * 8 + 1, count, 8))
    for offset in range(8):
        bands[offset, :, : 8 - offset] = hessian.diagonal(offset, 1, 2)
    bands[0] += DAMPING + 1e-9 * bands[0]
    for order, penalty in enumerate([PERSPECTIVE_PENALTY, VELOCITY_PENALTY, ACCELERATION_PENALTY]):
        difference = np.diff(np.eye(count), order, axis=0)
        gram = difference.T @ difference
        gradient = gradient - gram @ parameters * penalty
        for gap in range(min(order + 1, count)):
            bands[8 * gap, : count - gap] += np.outer(gram.diagonal(gap), penalty)
    step = solveh_banded(bands.reshape(len(bands), -1), gradient.ravel(), lower=True)
    return step.reshape(count, 8)
