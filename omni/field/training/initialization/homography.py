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

NUM_PARAMETERS = 8
"""Length of the parameter vector (a11, a12, b1, a21, a22, b2, g1, g2) of a homography."""

_AFFINE = slice(0, 6)
"""Parameters that form the 2 x 3 matrix [A | b], row by row."""

_TRANSLATION = [2, 5]
"""Parameters that form the translation b."""

_PERSPECTIVE = slice(6, 8)
"""Parameters that form the perspective g."""

ACCELERATION_PENALTY = np.array([45, 45, 0.02, 45, 45, 0.02, 2e7, 2e7])
"""Weights of the squared second differences of the parameters in time."""

VELOCITY_PENALTY = np.array([4.5, 4.5, 1e-4, 4.5, 4.5, 1e-4, 2e6, 2e6])
"""Weights of the squared first differences of the parameters in time."""

PERSPECTIVE_PENALTY = np.array([0, 0, 0, 0, 0, 0, 3e5, 3e5])
"""Weights of the squared parameters, which keep the motion of small groups affine."""

DAMPING = 1e-4 * ACCELERATION_PENALTY
"""Levenberg damping, which keeps the normal equations regular without any tracks."""

AFFINE_RIDGE = (20.0, 20.0, 1e-4)
"""Ridge penalty on the change of an affine transform between adjacent frames."""

CAUCHY_SCALES_PX = (3.0, 1.5, 1.0)
"""Decreasing scales of the robust weights in the affine initialization."""

MIN_SCALE = 0.25
"""Lower bound on the singular values of the linear part."""

MAX_SCALE = 4.0
"""Upper bound on the singular values of the linear part."""

REFERENCE_SMOOTHING_FRAMES = 1.5
"""Sigma of the Gaussian that smooths the weights of the frames before the best one is chosen."""

MIN_SUPPORT = 0.02
"""Weight above which a track counts as observed in the affine initialization."""

MIN_AFFINE_TRACKS = 3
"""Number of observed tracks below which a frame keeps the affine transform of its neighbor."""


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
    affine = _initialize_affine(xy, weight)
    parameters = np.zeros((len(xy), NUM_PARAMETERS))
    parameters[:, _AFFINE] = affine.reshape(len(xy), -1)

    robust_weight = weight + 1e-9
    for _ in range(iterations):
        homographies = to_matrices(parameters)
        on_plane = apply_homographies(np.linalg.inv(homographies), xy)
        canonical = np.einsum("tcn,tn->cn", on_plane, robust_weight) / robust_weight.sum(0)

        predicted = apply_homographies(homographies, canonical)
        residual = xy - predicted
        robust_weight = weight / (1 + np.square(residual).sum(1)) + 1e-9  # Cauchy, at 1 px

        jacobian = _compute_jacobian(parameters, canonical, predicted)
        weighted_jacobian = jacobian * np.tile(robust_weight, 2)[:, None]
        gradient = (weighted_jacobian @ residual.reshape(len(xy), -1, 1))[..., 0]
        hessian = weighted_jacobian @ jacobian.mT
        parameters += _solve_step(hessian, gradient, parameters)

    affine = parameters[:, _AFFINE].reshape(-1, 2, 3)
    affine[..., :2] = _limit_scale(affine[..., :2])
    return np.column_stack([affine.reshape(len(xy), -1), parameters[:, _PERSPECTIVE]])


def _initialize_affine(xy: np.ndarray, weight: np.ndarray) -> np.ndarray:
    """Estimate affine transforms (T, 2, 3) frame by frame, outward from the best-observed frame.

    The canonical point of a track is its weighted mean position on the plane in the frames so far.
    """
    frame_weight = gaussian_filter1d(weight.sum(1), REFERENCE_SMOOTHING_FRAMES, mode="constant")
    reference = int(frame_weight.argmax())
    weight_sum = weight[reference] + 1e-9
    centroid = np.average(xy[reference], axis=1, weights=weight_sum)
    position_sum = (xy[reference] - centroid[:, None]) * weight_sum
    transforms = np.tile(np.eye(2, 3), (len(xy), 1, 1))
    transforms[reference, :, 2] = centroid

    for t in [*range(reference + 1, len(xy)), *reversed(range(reference))]:
        neighbor = t - 1 if t > reference else t + 1
        transform = transforms[neighbor].copy()
        # These views follow the in-place changes of the transform.
        linear = transform[:, :2]
        translation = transform[:, 2:]

        support = weight[t] * np.minimum(weight_sum, 1)
        is_observed = support > MIN_SUPPORT
        count = np.count_nonzero(is_observed)
        if count >= MIN_AFFINE_TRACKS:
            canonical = position_sum / weight_sum
            motion = xy[t] - linear @ canonical - translation
            median_motion = np.partition(motion[:, is_observed], count // 2)[:, count // 2]
            transform += _fit_affine_step(
                as_input(canonical, np.float64),
                as_input(motion, np.float64),
                as_input(support, np.float64),
                as_input(median_motion, np.float64),
            )
        if _has_extreme_scale(linear):
            linear[:] = _limit_scale(linear)
        transforms[t] = transform

        position_sum += weight[t] * (_invert_2x2(linear) @ (xy[t] - translation))
        weight_sum = weight_sum + weight[t]
    return transforms


def _has_extreme_scale(linear: np.ndarray) -> bool:
    """Return whether a singular value of a matrix (2, 2) is out of bounds, without an SVD."""
    (a, b), (c, d) = linear.tolist()
    conformal = math.hypot(a + d, b - c) / 2
    shear = math.hypot(a - d, b + c) / 2
    smallest = abs(conformal - shear)
    largest = conformal + shear
    return smallest < MIN_SCALE or largest > MAX_SCALE


def _invert_2x2(linear: np.ndarray) -> np.ndarray:
    (a, b), (c, d) = linear.tolist()
    return np.array([[d, -b], [-c, a]]) / (a * d - b * c)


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
            x, y = points[0, n], points[1, n]
            motion_x, motion_y = motion[0, n], motion[1, n]
            row = x, y, 1.0, motion_x, motion_y
            dx = motion_x - (step[0, 0] * x + step[0, 1] * y + step[0, 2])
            dy = motion_y - (step[1, 0] * x + step[1, 1] * y + step[1, 2])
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
    return left * scales.clip(MIN_SCALE, MAX_SCALE)[..., None, :] @ right


def to_matrices(parameters: np.ndarray) -> np.ndarray:
    """Convert parameters (T, 8) to homographies (T, 3, 3)."""
    matrices = np.column_stack([parameters, np.ones(len(parameters))]).reshape(-1, 3, 3)
    linear = matrices[:, :2, :2]
    translation = matrices[:, :2, 2:]
    perspective = matrices[:, 2:, :2]
    # Over a common divisor, the numerator of `b + A u / (1 + g . u)` is `(A + b g^T) u + b`.
    linear[:] = _limit_scale(linear) + translation * perspective
    return matrices


def _compute_jacobian(
    parameters: np.ndarray, canonical: np.ndarray, predicted: np.ndarray
) -> np.ndarray:
    """Differentiate the predicted positions (T, 2, N) by the parameters, giving (T, 8, 2N)."""
    divisor = np.maximum(1 + parameters[:, _PERSPECTIVE] @ canonical, MIN_HOMOGENEOUS_SCALE)
    scaled = canonical / divisor[:, None]
    translation = parameters[:, _TRANSLATION, None]

    jacobian = np.zeros((len(parameters), NUM_PARAMETERS, *canonical.shape))
    jacobian[:, 0:2, 0] = scaled  # x by a11 and a12
    jacobian[:, 2, 0] = 1  # x by b1
    jacobian[:, 3:5, 1] = scaled  # y by a21 and a22
    jacobian[:, 5, 1] = 1  # y by b2
    jacobian[:, _PERSPECTIVE] = scaled[:, :, None] * (translation - predicted)[:, None]
    return jacobian.reshape(len(parameters), NUM_PARAMETERS, -1)


def _solve_step(hessian: np.ndarray, gradient: np.ndarray, parameters: np.ndarray) -> np.ndarray:
    """Add the penalties to the normal equations of all frames, and solve for the step (T, 8).

    Args:
        hessian: (T, 8, 8) Gauss-Newton matrix of each frame.
        gradient: (T, 8) right-hand side of each frame.
        parameters: (T, 8) current parameters.
    """
    # The matrix is banded, because the penalties couple frames that are at most two apart.
    num_frames = len(parameters)
    diagonals = np.zeros((2 * NUM_PARAMETERS + 1, num_frames, NUM_PARAMETERS))
    for offset in range(NUM_PARAMETERS):
        diagonals[offset, :, : NUM_PARAMETERS - offset] = hessian.diagonal(offset, axis1=1, axis2=2)
    diagonals[0] += DAMPING + 1e-9 * diagonals[0]

    for order, penalty in enumerate([PERSPECTIVE_PENALTY, VELOCITY_PENALTY, ACCELERATION_PENALTY]):
        difference = np.diff(np.eye(num_frames), order, axis=0)
        gram = difference.T @ difference
        gradient = gradient - gram @ parameters * penalty
        for gap in range(min(order + 1, num_frames)):
            coupling = np.outer(gram.diagonal(gap), penalty)
            diagonals[NUM_PARAMETERS * gap, : num_frames - gap] += coupling

    step = solveh_banded(diagonals.reshape(len(diagonals), -1), gradient.ravel(), lower=True)
    return step.reshape(num_frames, NUM_PARAMETERS)
