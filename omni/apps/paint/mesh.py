"""Fit a smoothly deforming mesh to a grid of tracks.

A global transform is refined from coarse to fine with robustly averaged residuals, as in Lee et
al., "Scattered Data Interpolation with Multilevel B-Splines", 1997. The mesh thereby follows bends
and creases, which are continuous, but not the tracks that slide away with a reflection or occluder.

Shapes: T frames, R x C nodes. Positions are in processing pixels.
"""

from functools import partial

import cv2
import numpy as np
from scipy.ndimage import gaussian_filter1d, grey_closing
from scipy.sparse import diags_array, eye_array
from scipy.sparse.linalg import spsolve

from omni.apps.shared.camera.motion_models import MotionModel, constrains_model, fit_transform
from omni.geometry.coords import length, transform_points
from omni.geometry.robust import geman_mcclure

__all__ = ["blur", "fit_global_motion", "fit_planar_motion", "refine_mesh", "steady_shape"]

MAX_FIT_POINTS = 400
"""Approximate number of tracks from which a global transform is estimated."""

MIN_DEPTH_RATIO = 0.1
"""Smallest ratio between the divisors of a homography, which keeps its horizon off the mesh."""

NUM_PLANE_ITERATIONS = 8
"""Number of reweighting steps of a planar fit."""

PLANE_SIGMA_FRAMES = 8.0
"""Gaussian sigma of the time over which a track's distance from the plane is averaged."""

FADE_SIGMA_FRAMES = 2.0
"""Gaussian sigma of the time over which a track enters or leaves a planar fit."""

MIN_RESIDUAL_PX = 0.1
"""Lower bound of the typical residual of a global transform."""

LEVEL_SIGMAS_CELLS = (8, 4, 4, 2, 2, 2, 1.5, 1.5, 1.2, 1.2, 1.2, 1.2)
"""Gaussian sigma with which the residuals are averaged in each refinement step."""

NUM_COARSE_LEVELS = 5
"""Number of those steps after which outliers are identified."""

OUTLIER_FACTOR = 2.5
"""Scale of the robust loss, relative to the typical residual around a track."""

OUTLIER_SIGMA_CELLS = 2.0
"""Smallest Gaussian sigma over which that residual is averaged."""

DAMPING_WEIGHT = 0.05
"""Weight of leaving a node in place, relative to a neighborhood of fully reliable tracks."""

ISLAND_WIDTH_CELLS = 13
"""Width up to which a region of outliers between inliers is taken for a reflection or window."""

WEIGHT_SIGMA_FRAMES = 1.0
"""Gaussian smoothing of the residuals that set the weights over time, which prevents jitter."""

EXACT_SCATTER = 0.03
"""Scatter of the tracks about their mesh, relative to its radius, that leaves a shape as it is."""

SHAPE_STEP = 0.06
"""Typical change per frame of the logarithm of a surface's size, and of its shear."""

MAX_SHAPE_STEP = 0.1
"""Change that suggests a tracking error, unless the tracks agree on it."""


def blur(values: np.ndarray, sigma: float) -> np.ndarray:
    """Apply a Gaussian filter to an image that is zero beyond its border."""
    return cv2.GaussianBlur(values, (0, 0), sigma, borderType=cv2.BORDER_CONSTANT)


def fit_global_motion(nodes: np.ndarray, tracks: np.ndarray, weight: np.ndarray) -> np.ndarray:
    """Move a mesh by one robust affine transform per frame, or a simpler one for a line or a dot.

    The `nodes` (R, C, 2) of the painted frame have `tracks` (T, R, C, 2), whose reliability is
    `weight` (T, R, C): zero only for nodes without a track. Returns their positions (T, R, C, 2).
    """
    index = _sample_tracks(weight)
    source = nodes[index].astype(float)
    mesh = np.empty_like(tracks)
    models: list[MotionModel] = ["affine", "similarity", "translation"]
    model = next(name for name in models if constrains_model(source, name))
    sigma = np.full(len(source), MIN_RESIDUAL_PX)
    for t in range(len(tracks)):
        matrix = fit_transform(source, tracks[t][index], sigma, weight[t][index], model, np.eye(3))
        mesh[t] = transform_points(matrix, nodes)
    return mesh


def fit_planar_motion(nodes: np.ndarray, tracks: np.ndarray, weight: np.ndarray) -> np.ndarray:
    """Move a mesh by one homography per frame; see `fit_global_motion`.

    Each track is judged over many frames. On a surface that is not flat, independent robust fits
    would jump from one face to another.
    """
    mesh = fit_global_motion(nodes, tracks, weight)
    index = _sample_tracks(weight)
    if not constrains_model(nodes[index], "perspective"):
        return mesh
    centered = nodes.astype(float) - nodes.mean((0, 1))
    basis = np.dstack([centered / np.abs(centered).max(), np.ones(nodes.shape[:2])])
    rows, columns = index
    targets = tracks[:, rows, columns]
    weight = weight[:, rows, columns]
    # The geometric mean fades a track out before it is lost.
    weight = np.exp(gaussian_filter1d(np.log(weight + 1e-12), FADE_SIGMA_FRAMES, axis=0))
    tilts = np.zeros((len(tracks), 2))
    smooth = partial(gaussian_filter1d, sigma=PLANE_SIGMA_FRAMES, axis=0)
    for _ in range(NUM_PLANE_ITERATIONS):
        distance = length(mesh[:, rows, columns] - targets)
        typical = np.quantile(distance, 0.5, 1, weights=weight, method="inverted_cdf")
        distance /= np.maximum(typical, MIN_RESIDUAL_PX)[:, None]
        lasting = np.sqrt(smooth(weight * distance**2) / smooth(weight))
        robust = weight * geman_mcclure(lasting, OUTLIER_FACTOR)
        # A passing occluder drags every track for a while, so gross errors also count per frame.
        robust *= geman_mcclure(distance, 2 * OUTLIER_FACTOR)
        for t in range(len(mesh)):
            previous = mesh[t], tilts[t]
            mesh[t], tilts[t] = _step_homography(basis, index, targets[t], robust[t], *previous)
    return mesh


def _step_homography(
    basis: np.ndarray,
    index: tuple[np.ndarray, ...],
    target: np.ndarray,
    weight: np.ndarray,
    mesh: np.ndarray,
    tilt: np.ndarray,
) -> tuple[np.ndarray, np.ndarray]:
    """Take a Gauss-Newton step on a homography whose last row is `(*tilt, 1)`.

    It maps the centered homogeneous nodes `basis` (R, C, 3) to `mesh` (R, C, 2). The N nodes
    `index` have a `target` (N, 2) and a `weight` (N,). Returns the new mesh and tilt.
    """
    root = np.sqrt(weight)[:, None]
    design = root * basis[index] / (1 + basis[index][:, :2] @ tilt)[:, None]
    by_tilt = np.vstack([-axis[:, None] * design[:, :2] for axis in mesh[index].T])
    jacobian = np.hstack([np.kron(np.eye(2), design), by_tilt])
    tilt = tilt + np.linalg.lstsq(jacobian, (root * (target - mesh[index])).T.ravel())[0][-2:]
    # Limiting the tilt is continuous over time, unlike falling back to an affine transform.
    limit = (1 - MIN_DEPTH_RATIO) / (1 + MIN_DEPTH_RATIO)
    tilt /= max(1, np.abs(basis[..., :2] @ tilt).max() / limit)
    divided = basis / (1 + basis[..., :2] @ tilt)[..., None]
    return divided @ np.linalg.lstsq(root * divided[index], root * target)[0], tilt


def _sample_tracks(weight: np.ndarray) -> tuple[np.ndarray, ...]:
    """Return the rows and columns of at most `MAX_FIT_POINTS` tracked nodes."""
    tracked = np.random.default_rng(0).permutation(np.argwhere(weight[0] > 0))
    return tuple(tracked[:MAX_FIT_POINTS].T)


def refine_mesh(
    mesh: np.ndarray, tracks: np.ndarray, weight: np.ndarray, tolerance: float
) -> np.ndarray:
    """Deform a mesh (T, R, C, 2) toward the tracks; see `fit_global_motion`.

    `tolerance` is the smallest scale of the robust loss, in pixels.
    """

    def descend_levels(weight: np.ndarray, sigmas: tuple[float, ...]) -> np.ndarray:
        """Add the robustly averaged residuals to the mesh, once for each Gaussian sigma."""
        moved = mesh.copy()
        tracked = (weight[0] > 0).astype(np.float32)
        for sigma in sigmas:
            residual = tracks - moved
            distance = length(residual)
            distance = np.maximum(distance, gaussian_filter1d(distance, WEIGHT_SIGMA_FRAMES, 0))
            damping = DAMPING_WEIGHT * blur(tracked, sigma) / sigma**2 + 1e-3
            radius = max(sigma, OUTLIER_SIGMA_CELLS)
            for t in range(len(mesh)):
                # The harmonic mean is small where a fair share of tracks agrees with the mesh.
                closeness = blur(weight[t] / (distance[t] + tolerance / OUTLIER_FACTOR), radius)
                relative = distance[t] * closeness / (blur(weight[t], radius) + 1e-12)
                robust = weight[t] * geman_mcclure(relative, OUTLIER_FACTOR)
                total = blur(robust, sigma) + damping
                moved[t] += blur(robust[..., None] * residual[t], sigma) / total[..., None]
        return moved

    coarse = descend_levels(weight, LEVEL_SIGMAS_CELLS[:NUM_COARSE_LEVELS])
    error = np.average(length(tracks - coarse), 0, weight + 1e-12)
    agreement = (weight[0] > 0) * geman_mcclure(error, tolerance)
    # Outliers at the border may be a limb or another face, so only enclosed ones are discarded.
    width = ISLAND_WIDTH_CELLS
    around = grey_closing(np.pad(agreement, width), (width, width))[width:-width, width:-width]
    weight = weight * (1 + agreement - around) ** 4
    return descend_levels(weight, LEVEL_SIGMAS_CELLS)


def steady_shape(
    mesh: np.ndarray, nodes: np.ndarray, tracks: np.ndarray, weight: np.ndarray, frame: int
) -> tuple[np.ndarray, np.ndarray]:
    """Smooth the size and shear of a mesh (T, R, C, 2) over time, as far as its tracks scatter.

    This keeps paint from jumping where the tracks under it contradict each other. `frame` is the
    index of the painted frame; see `fit_global_motion` for the rest.

    Returns:
        The new mesh, and a mask (T,) of the frames in which the old one jumped.

    Source: Whittaker, On a New Method of Graduation, 1923.
    """
    tracked = weight[0] > 0
    if len(mesh) < 2 or not constrains_model(nodes[tracked], "affine"):
        return mesh, np.zeros(len(mesh), bool)
    offsets = (nodes - nodes[tracked].mean(0)) @ (1, 1j)
    basis = np.dstack([offsets, offsets.conj()])
    # In complex notation, a linear map is z -> similarity * z + skew * conj(z).
    similarity, skew = np.linalg.lstsq(basis[tracked], (mesh[:, tracked] @ (1, 1j)).T)[0]
    similarity = np.where(np.abs(similarity) > 1e-6, similarity, 1e-6)
    shear = skew / similarity
    shape = np.stack([np.log(np.abs(similarity)), shear.real, shear.imag], 1)

    distance = length(tracks - mesh)[:, tracked]
    radius = np.abs(offsets[tracked]).mean() * np.abs(similarity)
    scatter = np.quantile(distance, 0.75, 1, weights=weight[:, tracked], method="inverted_cdf")
    noise = np.maximum(scatter / radius - EXACT_SCATTER, 0).clip(max=10)
    noise[frame] = 0
    difference = (eye_array(len(mesh), k=1) - eye_array(len(mesh))).tocsr()[:-1]
    penalty = diags_array((noise / SHAPE_STEP) ** 2) @ difference.T @ difference
    log_scale, real, imaginary = spsolve((eye_array(len(mesh)) + penalty).tocsc(), shape).T

    smooth = np.exp(log_scale) * similarity / np.abs(similarity)
    change = np.stack([smooth - similarity, smooth * (real + 1j * imaginary) - skew], 1)
    shift = np.einsum("rck,tk->trc", basis, change)
    steps = np.pad(np.linalg.norm(np.diff(shape, axis=0), axis=1), 1)
    jumps = (np.maximum(steps[:-1], steps[1:]) > MAX_SHAPE_STEP) & (noise > 0)
    return mesh + np.stack([shift.real, shift.imag], -1).astype(mesh.dtype), jumps
