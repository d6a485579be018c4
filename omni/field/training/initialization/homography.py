"""Fit a temporally smooth sequence of homographies to a group of tracks.

Each homography maps a canonical point u to `b + A u / (1 + g . u)`. In this form, the translation
b, the linear part A and the perspective g can be regularized independently.

Shapes: T frames, N tracks. Points have shape (T, 2, N), so that operations run over contiguous
memory, and are in pixels at a 256 px short side.
"""

import math
from functools import lru_cache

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

_PERSPECTIVE = slice(6, 8)
"""Parameters that form the perspective g."""

ACCELERATION_PENALTY = np.array([45, 45, 0.02, 45, 45, 0.02, 2e7, 2e7])
"""Weights of the squared second differences of the parameters in time."""

VELOCITY_PENALTY = np.array([4.5, 4.5, 1e-4, 4.5, 4.5, 1e-4, 2e6, 2e6])
"""Weights of the squared first differences of the parameters in time."""

PERSPECTIVE_PENALTY = np.array([0, 0, 0, 0, 0, 0, 3e5, 3e5])
"""Weights of the squared parameters, which keep the motion of small groups affine."""

_PENALTIES = np.array([PERSPECTIVE_PENALTY, VELOCITY_PENALTY, ACCELERATION_PENALTY])
"""Those three by the order of their differences."""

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
    xy = as_input(xy, np.float64)
    weight = as_input(weight, np.float64)
    frame_weight = gaussian_filter1d(weight.sum(1), REFERENCE_SMOOTHING_FRAMES, mode="constant")
    parameters = np.zeros((len(xy), NUM_PARAMETERS))
    reference = int(frame_weight.argmax())
    parameters[:, _AFFINE] = _initialize_affine(xy, weight, reference).reshape(-1, 6)

    robust_weight = weight + 1e-9
    for _ in range(iterations):
        homographies = to_matrices(parameters)
        canonical = _average_on_plane(np.linalg.inv(homographies), xy, robust_weight)
        system = _linearize(parameters, homographies, canonical, xy, weight, robust_weight)
        parameters += _solve_step(system[..., :-1], system[..., -1], parameters)

    affine = parameters[:, _AFFINE].reshape(-1, 2, 3).copy()
    _limit_scales(affine)
    return np.column_stack([affine.reshape(len(xy), -1), parameters[:, _PERSPECTIVE]])


@kernel
def _initialize_affine(xy: np.ndarray, weight: np.ndarray, reference: int) -> np.ndarray:
    """Estimate affine transforms (T, 2, 3) frame by frame, outward from the frame `reference`.

    The canonical point of a track is its weighted mean position on the plane in the frames so far.
    """
    num_frames, _, count = xy.shape
    transforms = np.zeros((num_frames, 2, 3))
    canonical = np.empty((2, count))
    motion = np.empty((2, count))
    observed = np.empty((2, count))
    support = np.empty(count)
    shift = np.empty(2)
    weight_sum = weight[reference] + 1e-9
    for axis in range(2):
        centroid = (xy[reference, axis] * weight_sum).sum() / weight_sum.sum()
        transforms[reference, axis, axis] = 1
        transforms[reference, axis, 2] = centroid
        for n in range(count):
            canonical[axis, n] = xy[reference, axis, n] - centroid

    for step in range(reference + 1, num_frames + reference):
        t = step if step < num_frames else num_frames + reference - 1 - step
        m = transforms[t - 1 if t > reference else t + 1].copy()
        num_observed = 0
        for n in range(count):
            support[n] = weight[t, n] * min(weight_sum[n], 1)
            for axis in range(2):
                moved = m[axis, 0] * canonical[0, n] + m[axis, 1] * canonical[1, n] + m[axis, 2]
                motion[axis, n] = observed[axis, num_observed] = xy[t, axis, n] - moved
            num_observed += support[n] > MIN_SUPPORT
        if num_observed >= MIN_AFFINE_TRACKS:
            for axis in range(2):
                middle = num_observed // 2
                shift[axis] = np.partition(observed[axis, :num_observed], middle)[middle]
            m += _fit_affine_step(canonical, motion, support, shift)
        _limit_scale(m)
        for k in range(6):
            transforms[t, k // 3, k % 3] = m[k // 3, k % 3]

        determinant = m[0, 0] * m[1, 1] - m[0, 1] * m[1, 0]
        for n in range(count):
            x, y = (xy[t, 0, n] - m[0, 2]) / determinant, (xy[t, 1, n] - m[1, 2]) / determinant
            weight_sum[n] += weight[t, n]
            share = weight[t, n] / weight_sum[n]
            canonical[0, n] += share * (m[1, 1] * x - m[0, 1] * y - canonical[0, n])
            canonical[1, n] += share * (m[0, 0] * y - m[1, 0] * x - canonical[1, n])
    return transforms


@kernel
def _map_point(m: np.ndarray, x: float, y: float) -> tuple[float, float]:
    """Apply one homography (3, 3) as `apply_homographies` does."""
    divisor = max(m[2, 0] * x + m[2, 1] * y + m[2, 2], MIN_HOMOGENEOUS_SCALE)
    mapped_x = m[0, 0] * x + m[0, 1] * y + m[0, 2]
    return mapped_x / divisor, (m[1, 0] * x + m[1, 1] * y + m[1, 2]) / divisor


@kernel
def _average_on_plane(to_plane: np.ndarray, xy: np.ndarray, weight: np.ndarray) -> np.ndarray:
    """Return the weighted mean (2, N) of each track's positions, mapped by (T, 3, 3)."""
    canonical = np.empty(xy.shape[1:])
    for n in range(xy.shape[2]):
        sum_x = sum_y = total = 0.0
        for t in range(len(xy)):
            x, y = _map_point(to_plane[t], xy[t, 0, n], xy[t, 1, n])
            sum_x += weight[t, n] * x
            sum_y += weight[t, n] * y
            total += weight[t, n]
        canonical[0, n] = sum_x / total
        canonical[1, n] = sum_y / total
    return canonical


@kernel
def _linearize(
    parameters: np.ndarray,
    homographies: np.ndarray,
    canonical: np.ndarray,
    xy: np.ndarray,
    weight: np.ndarray,
    robust_weight: np.ndarray,
) -> np.ndarray:
    """Update `robust_weight` (T, N), and return the normal equations (T, 8, 9) of each frame."""
    system = np.zeros((len(xy), NUM_PARAMETERS, NUM_PARAMETERS + 1))
    for t in range(len(xy)):
        for n in range(xy.shape[2]):
            u, v = canonical[0, n], canonical[1, n]
            predicted = _map_point(homographies[t], u, v)
            residual = xy[t, 0, n] - predicted[0], xy[t, 1, n] - predicted[1]
            robust = weight[t, n] / (1 + residual[0] ** 2 + residual[1] ** 2) + 1e-9  # Cauchy, 1 px
            robust_weight[t, n] = robust
            divisor = max(1 + parameters[t, 6] * u + parameters[t, 7] * v, MIN_HOMOGENEOUS_SCALE)
            u, v = u / divisor, v / divisor
            for axis in range(2):
                # A coordinate depends on its own row of [A | b], and on the perspective.
                columns = 3 * axis, 3 * axis + 1, 3 * axis + 2, 6, 7, 8
                offset = parameters[t, 3 * axis + 2] - predicted[axis]
                row = u, v, 1.0, u * offset, v * offset, residual[axis]
                for i in range(5):
                    for j in range(6):
                        system[t, columns[i], columns[j]] += robust * row[i] * row[j]
    return system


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


@kernel
def _limit_scale(m: np.ndarray) -> None:
    """Clip in place the singular values of `m[:2, :2]`, so that a plane never collapses.

    The matrix is a scaled rotation plus a scaled reflection, whose scales add up to its larger
    singular value, and differ by its smaller one.
    """
    rotation = math.atan2(m[1, 0] - m[0, 1], m[0, 0] + m[1, 1])
    reflection = math.atan2(m[1, 0] + m[0, 1], m[0, 0] - m[1, 1])
    conformal = math.hypot(m[1, 0] - m[0, 1], m[0, 0] + m[1, 1]) / 2
    shear = math.hypot(m[1, 0] + m[0, 1], m[0, 0] - m[1, 1]) / 2
    if abs(conformal - shear) >= MIN_SCALE and conformal + shear <= MAX_SCALE:
        return
    largest = min(max(conformal + shear, MIN_SCALE), MAX_SCALE)
    smallest = math.copysign(
        min(max(abs(conformal - shear), MIN_SCALE), MAX_SCALE), conformal - shear
    )
    conformal, shear = (largest + smallest) / 2, (largest - smallest) / 2
    m[0, 0] = shear * math.cos(reflection) + conformal * math.cos(rotation)
    m[0, 1] = shear * math.sin(reflection) - conformal * math.sin(rotation)
    m[1, 0] = shear * math.sin(reflection) + conformal * math.sin(rotation)
    m[1, 1] = conformal * math.cos(rotation) - shear * math.cos(reflection)


@kernel
def _limit_scales(matrices: np.ndarray) -> None:
    for t in range(len(matrices)):
        _limit_scale(matrices[t])


def to_matrices(parameters: np.ndarray) -> np.ndarray:
    """Convert parameters (T, 8) to homographies (T, 3, 3)."""
    matrices = np.ones((len(parameters), 3, 3))
    matrices.reshape(-1, NUM_PARAMETERS + 1)[:, :-1] = parameters
    _limit_scales(matrices)
    # Over a common divisor, the numerator of `b + A u / (1 + g . u)` is `(A + b g^T) u + b`.
    matrices[:, :2, :2] += matrices[:, :2, 2:] * matrices[:, 2:, :2]
    return matrices


def _solve_step(hessian: np.ndarray, gradient: np.ndarray, parameters: np.ndarray) -> np.ndarray:
    """Add the penalties to the normal equations of all frames, and solve for the step (T, 8).

    Args:
        hessian: (T, 8, 8) Gauss-Newton matrix of each frame.
        gradient: (T, 8) right-hand side of each frame.
        parameters: (T, 8) current parameters.
    """
    # The matrix is banded, because the penalties couple frames that are at most two apart.
    num_frames = len(parameters)
    grams, penalty_diagonals = _make_penalties(num_frames)
    diagonals = np.zeros_like(penalty_diagonals)
    for offset in range(NUM_PARAMETERS):
        diagonals[offset, :, : NUM_PARAMETERS - offset] = hessian.diagonal(offset, axis1=1, axis2=2)
    diagonals[0] += DAMPING + 1e-9 * diagonals[0]
    diagonals += penalty_diagonals
    gradient = gradient - (grams @ parameters * _PENALTIES[:, None]).sum(0)

    step = solveh_banded(diagonals.reshape(len(diagonals), -1), gradient.ravel(), lower=True)
    return step.reshape(num_frames, NUM_PARAMETERS)


@lru_cache(4)
def _make_penalties(num_frames: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the Gram matrices (3, T, T) of the differences, and their penalties' diagonals."""
    differences = [np.diff(np.eye(num_frames), order, axis=0) for order in range(len(_PENALTIES))]
    grams = np.array([difference.T @ difference for difference in differences])
    diagonals = np.zeros((2 * NUM_PARAMETERS + 1, num_frames, NUM_PARAMETERS))
    for gap in range(min(len(_PENALTIES), num_frames)):
        diagonals[NUM_PARAMETERS * gap, : num_frames - gap] = (
            grams.diagonal(gap, 1, 2).T @ _PENALTIES
        )
    return grams, diagonals
