"""Estimate cameras and static points by projective bundle adjustment.

The model is projective, so focal length and zoom need not be known. Frame t shows the point `X =
(x, y, 1, p)` at `P_t X`, where (x, y) lies on a reference plane and p is the parallax relative to
that plane.

Source: R. Hartley and A. Zisserman, "Multiple View Geometry in Computer Vision", 2004: plane plus
parallax (13.3) and bundle adjustment (A6.3).

Shapes: N points, T frames. Normalized coordinates have their origin at the image center and the
short side as their unit. `_PX` constants apply at a 256 px short side.
"""

from dataclasses import dataclass
from typing import Self

import numpy as np
import torch

from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import REFERENCE_SIDE_PX, length
from omni.geometry.frame_weights import sample_weighted_frames
from omni.runtime.threads import torch_threads

__all__ = [
    "MIN_DEPTH",
    "PARALLAX",
    "estimate_structure",
    "make_affine_cameras",
    "project",
    "to_normalized",
    "to_pixels",
    "triangulate",
]

NUM_JOINT_CAMERAS = 24
"""Number of cameras optimized jointly with the points. The others are resectioned afterward."""

BUNDLE_ITERATIONS = 12
"""Gauss-Newton iterations of bundle adjustment."""

REFINEMENT_ITERATIONS = 10
"""Gauss-Newton iterations for triangulating a point or resectioning a camera."""

ROBUST_SCALE_RANGE_PX = 16.0, 1.0
"""Scale of the robust loss in the first and last iteration. It rejects moving and lost points."""

PARALLAX_PRIOR_PRECISION = 0.1
"""Precision of the Gaussian prior on a point's parallax. Parallaxes are scaled to unit variance."""

MAX_PARALLAX = 20.0
"""Largest absolute parallax."""

MIN_DEPTH = 0.05
"""Smallest projective depth in front of a camera. The reference plane is at about 1."""

PLANAR_INLIER_FRACTION = 0.85
"""The scene counts as planar if homographies explain this fraction of the observations to within
one pixel, as with a static or rotating camera or a distant scene."""

DOMINANT_FRACTION = 2 / 3
"""Fraction of planar inliers that is enough if the other observations are far off. They then lie on
moving objects, because depth varies continuously."""

SMALL_PARALLAX_PX = 4.0
"""Error of a homography up to which an observation is not far off."""

SMALL_PARALLAX_FRACTION = 0.08
"""Fraction of the observations within `SMALL_PARALLAX_PX` that may be outliers of a plane."""

MAX_PLANAR_POINTS = 500
"""Number of points that are enough to fit the homographies of a planar scene."""

MAX_INITIAL_RESIDUAL = 0.1
"""Limit on the norm of a chain's residuals, in short sides, when parallax is initialized. It bounds
the influence of lost chains."""

MIN_FORWARD_GAIN = 0.02
"""Additional fraction of inliers from which the camera is taken to travel forward or backward."""

CAMERA_DAMPING = 3e-3
"""Damping of camera updates, relative to the mean diagonal of their normal equations. It is needed
because the scale of a projective camera is unconstrained."""

PARALLAX = 3
"""Index of the parallax in a point (x, y, 1, p), and of the camera column that multiplies it."""

FREE_COORDINATES = [0, 1, PARALLAX]
"""Indices of the point coordinates that are optimized."""


def estimate_structure(
    observed: np.ndarray, weight: np.ndarray, motion: GlobalAffineMotion, frame_weights: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Estimate cameras (T, 3, 4) and points (N, 4) from normalized observations (N, T, 2).

    An object that moves in front of a static background also looks like parallax, so a planar model
    is preferred unless it fits poorly. Parallax is initialized by a rank-1 factorization of the
    residuals of the global affine motion, once for a camera that travels sideways and once for one
    that travels forward.

    Args:
        observed: (N, T, 2) observations in normalized coordinates.
        weight: (N, T) their inverse variances, or 0 where a point is not observed.
        motion: Global affine motion, which initializes the cameras.
        frame_weights: (T,) motion that each frame adds.

    Returns:
        The cameras and the points. A planar scene keeps at most `MAX_PLANAR_POINTS` points.
    """
    size = motion.size
    known = weight > 0
    cameras = make_affine_cameras(motion)
    points = np.zeros((len(observed), 4))
    points[:, 2] = 1
    plane = to_normalized(motion.stabilize(to_pixels(observed, size)), size)
    points[:, :2] = np.nanmedian(np.where(known[..., None], plane, np.nan), axis=1)

    joint = sample_weighted_frames(frame_weights, NUM_JOINT_CAMERAS)
    sample = np.random.default_rng(0).permutation(len(points))[:MAX_PLANAR_POINTS]
    planar_cameras, planar_points = _bundle_adjust(
        points[sample], cameras, observed[sample], weight[sample], joint
    )
    error = length(observed[sample] - project(planar_cameras, planar_points)) * REFERENCE_SIDE_PX
    if _is_planar(error, known[sample] * frame_weights):
        return planar_cameras, planar_points

    def count_inliers(structure: tuple[np.ndarray, np.ndarray]) -> float:
        error = length(observed - project(*structure)) * REFERENCE_SIDE_PX
        return np.average(error < 1, weights=known * frame_weights)

    # Bundle adjustment cannot turn one direction of travel into the other.
    residual = _measure_initial_residuals(points, cameras, observed, known)
    sideways, forward = (
        _bundle_adjust(*start(points, cameras, residual), observed, weight, joint)
        for start in (_start_sideways, _start_forward)
    )
    is_forward = count_inliers(forward) > count_inliers(sideways) + MIN_FORWARD_GAIN
    return forward if is_forward else sideways


def _measure_initial_residuals(
    points: np.ndarray, cameras: np.ndarray, observed: np.ndarray, known: np.ndarray
) -> np.ndarray:
    """Return the residuals (N, T, 2) of the affine cameras, limited for each point."""
    residual = np.where(known[..., None], observed - project(cameras, points), 0)
    norm = length(residual.reshape(len(points), -1))
    return residual * np.minimum(1, MAX_INITIAL_RESIDUAL / np.maximum(norm, 1e-9))[:, None, None]


def _start_sideways(
    points: np.ndarray, cameras: np.ndarray, residual: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return points and cameras whose parallax shifts all points in the same direction."""
    factors = np.linalg.svd(residual.reshape(len(points), -1), full_matrices=False)
    points = points.copy()
    points[:, PARALLAX] = factors.U[:, 0] * factors.S[0]
    cameras = cameras.copy()
    cameras[:, :2, PARALLAX] = factors.Vh[0].reshape(len(cameras), 2)
    return points, cameras


def _start_forward(
    points: np.ndarray, cameras: np.ndarray, residual: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return points and cameras whose parallax shifts the points away from the image's center."""
    distance = np.hypot(length(points[:, :2]), MAX_INITIAL_RESIDUAL)  # never 0
    outward = np.einsum("nti,ni->nt", residual, points[:, :2] / distance[:, None])
    factors = np.linalg.svd(outward, full_matrices=False)
    points = points.copy()
    points[:, PARALLAX] = factors.U[:, 0] * factors.S[0] / distance
    cameras = cameras.copy()
    cameras[:, 2, PARALLAX] = -factors.Vh[0]
    return points, cameras


def _is_planar(error: np.ndarray, weight: np.ndarray) -> bool:
    """Return whether the errors (N, T) of homographies, in pixels, leave no sign of parallax."""
    inliers = np.average(error < 1, weights=weight)
    near = np.average(error < SMALL_PARALLAX_PX, weights=weight)
    is_isolated = inliers > max(DOMINANT_FRACTION, (1 - SMALL_PARALLAX_FRACTION) * near)
    return bool(inliers > PLANAR_INLIER_FRACTION or is_isolated)


def triangulate(
    points: np.ndarray, cameras: np.ndarray, observed: np.ndarray, weight: np.ndarray
) -> np.ndarray:
    """Refine points (N, 4) to fit normalized observations (N, T, 2) by fixed cameras (T, 3, 4).

    `weight` (N, T) holds inverse variances. The initial parallax is the mean of its prior.
    """
    prior = points[:, PARALLAX].copy()
    for robust_scale in np.geomspace(*ROBUST_SCALE_RANGE_PX, REFINEMENT_ITERATIONS):
        residuals = _ReprojectionErrors.compute(points, cameras, observed, weight, robust_scale)
        jacobian = residuals.point_jacobian(cameras)
        normal, rhs = residuals.point_normal_equations(jacobian, points[:, PARALLAX] - prior)
        step = np.linalg.solve(normal, rhs[..., None])[..., 0]
        points = _update_points(points, step)
    return points


def make_affine_cameras(motion: GlobalAffineMotion) -> np.ndarray:
    """Convert global affine motion to (T, 3, 4) cameras without parallax."""
    count = len(motion.maps)
    size = motion.size
    basis = np.array([[0.0, 0], [1, 0], [0, 1]])  # three points determine an affine map
    corners = to_pixels(basis[:, None].repeat(count, axis=1), size)
    origin, right, down = to_normalized(motion.restore(corners, np.arange(count)), size)
    cameras = np.zeros((count, 3, 4))
    cameras[:, :2, :3] = np.stack([right - origin, down - origin, origin], -1)
    cameras[:, 2, 2] = 1
    return cameras


@dataclass(frozen=True)
class _ReprojectionErrors:
    """Robustly weighted reprojection errors of N points in T frames.

    Attributes:
        projected: (N, T, 2) projections in normalized coordinates.
        factor: (N, T, 1) square root of the weight, divided by the projective depth. It scales
            derivatives of homogeneous coordinates to the units of `value`.
        value: (N, T, 2) observed minus projected positions, in robustly weighted standard
            deviations.
    """

    projected: np.ndarray
    factor: np.ndarray
    value: np.ndarray

    @classmethod
    def compute(
        cls,
        points: np.ndarray,
        cameras: np.ndarray,
        observed: np.ndarray,
        weight: np.ndarray,
        robust_scale: float,
    ) -> Self:
        """Compute reprojection errors with Geman-McClure weights.

        Args:
            points: (N, 4) scene points.
            cameras: (T, 3, 4) projection matrices.
            observed: (N, T, 2) observations in normalized coordinates.
            weight: (N, T) inverse variances of the observations, in 1/px^2 at a 256 px short side.
            robust_scale: Scale of the robust loss, in pixels at a 256 px short side.
        """
        homogeneous = _project_homogeneous(cameras, points)
        projected = homogeneous[..., :2] / homogeneous[..., 2:]
        error = length(observed - projected) * REFERENCE_SIDE_PX / robust_scale
        sqrt_weight = (np.sqrt(weight) * REFERENCE_SIDE_PX / (1 + error**2))[..., None]
        return cls(
            projected=projected,
            factor=sqrt_weight / homogeneous[..., 2:],
            value=sqrt_weight * (observed - projected),
        )

    def point_jacobian(self, cameras: np.ndarray) -> np.ndarray:
        """Compute the weighted Jacobian (N, T, 2, 3) with respect to x, y and parallax."""
        jacobian = np.empty((*self.projected.shape, 3))
        factor = self.factor[..., 0]
        for axis in range(2):  # broadcasting over such short axes is much slower
            for k, column in enumerate(FREE_COORDINATES):
                depth_derivative = cameras[:, 2, column]
                derivative = cameras[:, axis, column] - self.projected[..., axis] * depth_derivative
                jacobian[..., axis, k] = derivative * factor
        return jacobian

    def camera_jacobian(self, points: np.ndarray) -> np.ndarray:
        """Compute the weighted Jacobian (N, T, 2, 12) with respect to the camera matrix."""
        jacobian = np.zeros((*self.projected.shape, 12))
        row = points[:, None] * self.factor
        # The camera's first row affects only x, its second only y, and its third the depth.
        jacobian[..., 0, :4] = row
        jacobian[..., 1, 4:8] = row
        jacobian[..., 8:] = -self.projected[..., None] * row[..., None, :]
        return jacobian

    def point_normal_equations(
        self, jacobian: np.ndarray, prior_residual: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Build each point's normal matrix (N, 3, 3) and right-hand side (N, 3).

        `prior_residual` (N,) is the current parallax minus its prior mean.
        """
        jacobian = jacobian.reshape(len(self.projected), -1, 3).transpose(0, 2, 1)
        prior = np.diag([1e-6, 1e-6, PARALLAX_PRIOR_PRECISION])
        normal = jacobian @ jacobian.transpose(0, 2, 1) + prior
        rhs = (jacobian @ self.value.reshape(len(self.projected), -1, 1))[..., 0]
        rhs[:, 2] -= PARALLAX_PRIOR_PRECISION * prior_residual
        return normal, rhs

    def camera_normal_equations(self, jacobian: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Build each camera's damped normal matrix (T, 12, 12) and right-hand side (T, 12)."""
        jacobian = jacobian.transpose(1, 3, 0, 2).reshape(jacobian.shape[1], 12, -1)
        normal = jacobian @ jacobian.transpose(0, 2, 1)
        damping = CAMERA_DAMPING * np.trace(normal, axis1=1, axis2=2) / 12 + 1e-3
        values = self.value.transpose(1, 0, 2).reshape(len(jacobian), -1, 1)
        rhs = (jacobian @ values)[..., 0]
        return normal + damping[:, None, None] * np.eye(12), rhs


def _bundle_adjust(
    points: np.ndarray,
    cameras: np.ndarray,
    observed: np.ndarray,
    weight: np.ndarray,
    joint: np.ndarray,
) -> tuple[np.ndarray, np.ndarray]:
    """Refine cameras (T, 3, 4) and points (N, 4) to fit normalized observations (N, T, 2).

    Only the cameras `joint` are optimized with the points. The other cameras are interpolated and
    then refined with the points fixed.
    """
    active = cameras[joint]
    for robust_scale in np.geomspace(*ROBUST_SCALE_RANGE_PX, BUNDLE_ITERATIONS):
        # Rescale parallax to the unit variance that its prior assumes. The cameras compensate.
        deviation = max(float(np.std(points[:, PARALLAX])), 1e-9)
        scale = np.array([1, 1, 1, deviation])
        points = points / scale
        active = active * scale
        residuals = _ReprojectionErrors.compute(
            points, active, observed[:, joint], weight[:, joint], robust_scale
        )
        points, active = _schur_step(points, active, residuals)
    cameras = cameras.copy()
    cameras[joint] = active

    others = np.setdiff1d(np.arange(len(cameras)), joint)
    for start in range(0, len(others), NUM_JOINT_CAMERAS):
        batch = others[start : start + NUM_JOINT_CAMERAS]
        index = np.searchsorted(joint, batch)
        before = joint[index - 1]
        after = joint[index]
        fraction = ((batch - before) / (after - before))[:, None, None]
        interpolated = (1 - fraction) * cameras[before] + fraction * cameras[after]
        cameras[batch] = _resection(points, interpolated, observed[:, batch], weight[:, batch])
    return cameras, points


def _resection(
    points: np.ndarray, cameras: np.ndarray, observed: np.ndarray, weight: np.ndarray
) -> np.ndarray:
    """Refine cameras (T, 3, 4) to fit normalized observations (N, T, 2) of fixed points (N, 4)."""
    for robust_scale in np.geomspace(*ROBUST_SCALE_RANGE_PX, REFINEMENT_ITERATIONS):
        residuals = _ReprojectionErrors.compute(points, cameras, observed, weight, robust_scale)
        normal, rhs = residuals.camera_normal_equations(residuals.camera_jacobian(points))
        cameras = _update_cameras(cameras, np.linalg.solve(normal, rhs[..., None]))
    return cameras


def _schur_step(
    points: np.ndarray, cameras: np.ndarray, residuals: _ReprojectionErrors
) -> tuple[np.ndarray, np.ndarray]:
    """Take one joint Gauss-Newton step on points (N, 4) and cameras (T, 3, 4).

    The Schur complement eliminates the points, which leaves a small system for the cameras.
    """
    point_jacobian = residuals.point_jacobian(cameras)
    camera_jacobian = residuals.camera_jacobian(points)
    point_normal, point_rhs = residuals.point_normal_equations(point_jacobian, points[:, PARALLAX])
    camera_normal, camera_rhs = residuals.camera_normal_equations(camera_jacobian)

    coupling: np.ndarray = np.empty((len(points), 3, len(cameras), 12))
    np.matmul(point_jacobian.swapaxes(2, 3), camera_jacobian, out=coupling.swapaxes(1, 2))
    coupling = coupling.reshape(len(points), 3, -1)
    gain = np.linalg.inv(point_normal) @ coupling

    # Rounding depends on the thread count and on memory alignment. Torch controls both, which makes
    # the result bitwise reproducible.
    gain_matrix = torch.tensor(gain.reshape(-1, camera_rhs.size))
    coupling_matrix = torch.tensor(coupling.reshape(-1, camera_rhs.size))
    reduced_rhs = torch.tensor(camera_rhs.ravel() - np.einsum("nkc,nk->c", gain, point_rhs))
    with torch_threads(1):
        camera_matrix = torch.block_diag(*torch.from_numpy(camera_normal))
        reduced = camera_matrix - gain_matrix.T @ coupling_matrix
        camera_step = torch.linalg.solve(reduced, reduced_rhs).numpy()

    remaining_rhs = point_rhs - coupling @ camera_step
    point_step = np.linalg.solve(point_normal, remaining_rhs[..., None])[..., 0]
    return _update_points(points, point_step), _update_cameras(cameras, camera_step)


def _update_points(points: np.ndarray, step: np.ndarray) -> np.ndarray:
    """Add a step (N, 3) in x, y and parallax to points (N, 4)."""
    x, y, parallax = (points[:, FREE_COORDINATES] + step).T
    return np.stack([x, y, points[:, 2], parallax.clip(-MAX_PARALLAX, MAX_PARALLAX)], -1)


def _update_cameras(cameras: np.ndarray, step: np.ndarray) -> np.ndarray:
    """Add a step to cameras (T, 3, 4) and normalize their scale."""
    cameras = cameras + step.reshape(cameras.shape)
    # sqrt(3) is the norm of the identity camera, so depths stay near 1.
    return cameras * (np.sqrt(3) / np.linalg.norm(cameras, axis=(1, 2), keepdims=True))


def _project_homogeneous(cameras: np.ndarray, points: np.ndarray) -> np.ndarray:
    """Project points (..., 4) to homogeneous coordinates (..., T, 3) with positive depth."""
    homogeneous = (points @ cameras.reshape(-1, 4).T).reshape(*points.shape[:-1], len(cameras), 3)
    homogeneous[..., 2] = np.maximum(homogeneous[..., 2], MIN_DEPTH)
    return homogeneous


def project(cameras: np.ndarray, points: np.ndarray) -> np.ndarray:
    """Project points (..., 4) to normalized coordinates (..., T, 2)."""
    homogeneous = _project_homogeneous(cameras, points)
    return homogeneous[..., :2] / homogeneous[..., 2:]


def to_normalized(xy: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Convert pixels (..., 2) to offsets from the image center in units of the short side."""
    return (xy.astype(np.float64) - np.divide(size[::-1], 2)) / min(size)


def to_pixels(normalized: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Convert normalized coordinates (..., 2) back to pixels."""
    return normalized * min(size) + np.divide(size[::-1], 2)
