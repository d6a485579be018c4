"""Variational refinement of optical flow with a piecewise smoothness prior.

The energy follows Brox et al., "High Accuracy Optical Flow Estimation Based on a Theory for
Warping", ECCV 2004, and Sun, Roth and Black, "Secrets of Optical Flow Estimation and Their
Principles", CVPR 2010. The data and smoothness penalties are both non-convex, so occluded pixels
have little influence and motion boundaries stay sharp. Each warping step solves a reweighted
least-squares problem by conjugate gradients.

Arrays of shape `(2, n)` hold the x and y components of the n = h * w pixels in row-major order. A
pixel's right and lower neighbors are at index offsets (`step`) 1 and w, so all operations run over
contiguous memory.
"""

import cv2
import numpy as np

from omni.preprocess.flow.frame import Frame
from omni.preprocess.flow.solver import NormalEquations
from omni.preprocess.flow.warp import pixel_grid, sample
from omni.runtime.kernels import as_input, kernel

__all__ = [
    "fit_affine_flow",
    "fit_affine_motion",
    "refine_flow",
    "select_affine_samples",
]

NUM_WARPS = 2
"""Number of warps that give subpixel accuracy."""

CG_ITERATIONS = 10
"""Conjugate gradient iterations per warp."""

SMOOTHNESS_WEIGHT = 2.5
"""Weight at full resolution. It decreases with the image scale, as the noise does."""

SMOOTHNESS_EPSILON_PX = 0.008
"""Flow difference between neighbors below which the smoothness penalty is quadratic."""

MOTION_BOUNDARY_PX = 0.17
"""Flow difference across an image edge above which the smoothness penalty levels off."""

EDGE_GRAY_LEVELS = 12.0
"""Color difference that counts as a full edge. Motion boundaries cost more away from edges."""

DATA_EPSILON_GRAY_LEVELS = 0.25
"""Photometric residual below which the data penalty is quadratic."""

OUTLIER_GRAY_LEVELS = 3.0
"""Photometric residual above which the data penalty levels off, times `Frame.noise_factor`."""

GRADIENT_SATURATION = 6.0
"""Gradient, in gray levels per pixel, above which the data term is normalized (Zimmer et al.,
"Optic Flow in Harmony", IJCV 2011).
"""

ILLUMINATION_SIGMA_PX = 2.0
"""Standard deviation of the blur that estimates local illumination, times that factor."""

ILLUMINATION_FRACTION = 0.88
"""Fraction of the estimated illumination that is subtracted."""

EXPOSURE_WINDOW_PX = 31
"""Size of the window whose mean brightness change is removed. On a shaded wall, even a small
exposure change would look like motion along the shading.
"""

DAMPING_WEIGHT = 0.01
"""Penalty on the update, which keeps the flow unchanged where the images do not constrain it."""

DERIVATIVE = np.array([[1, -8, 0, 8, -1]], np.float32) / 12
"""Taps of the image derivatives."""

_AFFINE_SAMPLES_PER_SIDE = 16
"""Number of samples along the short side for the global affine fit."""

_ONE = np.float32(1)
"""One in single precision, since a literal would promote a kernel's arithmetic to double."""


def refine_flow(
    source: Frame, target: Frame, flow: np.ndarray, warps: int = NUM_WARPS
) -> np.ndarray:
    """Refine a flow that is already accurate to one or two pixels.

    Args:
        source: Source frame of the flow.
        target: Target frame of the same size.
        flow: `(h, w, 2)` float32 flow in pixels, at the frames' resolution or a lower one.
        warps: Number of times that the data term is linearized.

    Returns:
        The refined flow, with the same shape and units.
    """
    height, width = flow.shape[:2]
    first = list(cv2.split(source.opponent_colors((width, height))))
    colors = target.opponent_colors((width, height))
    noise_factor = source.noise_factor
    textures = [_extract_texture(channel, noise_factor) for channel in first]
    edges = _compute_edge_strength(first)
    # Penalize only non-affine motion, so that camera zoom and roll extend into textureless areas.
    affine_flow = fit_affine_flow(flow)
    weight = SMOOTHNESS_WEIGHT * source.contrast * width / source.size[0]
    for _ in range(warps):
        tensor = _compute_motion_tensor(textures, colors, flow, noise_factor)
        local_flow = np.stack(cv2.split(flow - affine_flow)).reshape(2, -1)
        neighbor_weights = {
            step: weight * _compute_diffusivity(local_flow, step, edge)
            for step, edge in edges.items()
        }
        neighbor_weights[1][width - 1 :: width] = 0  # do not connect the ends of rows
        system = NormalEquations(
            tensor[:2] + DAMPING_WEIGHT, tensor[2], neighbor_weights, (height, width)
        )
        update = system.solve(-system.add_laplacian(local_flow, tensor[3:5]), CG_ITERATIONS)
        flow = flow + cv2.merge(list(update.reshape(2, height, width)))
    return flow


def fit_affine_flow(flow: np.ndarray) -> np.ndarray:
    """Return the dominant affine motion of a flow `(h, w, 2)`, as another such flow."""
    size = flow.shape[0], flow.shape[1]
    matrix = fit_affine_motion(flow[select_affine_samples(size)], size)
    return cv2.transform(pixel_grid(size), matrix) - pixel_grid(size)


def select_affine_samples(size: tuple[int, int]) -> tuple[slice, slice]:
    """Return the rows and columns of a flow of `size` (h, w) that `fit_affine_motion` needs."""
    stride = max(1, min(size) // _AFFINE_SAMPLES_PER_SIDE)
    return slice(stride // 2, None, stride), slice(stride // 2, None, stride)


def fit_affine_motion(samples: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Fit an affine motion to `(r, c, 2)` samples of a flow of `size`, by least median of squares.

    Returns:
        The `(2, 3)` matrix that maps (column, row, 1) to the target; the identity if none fits.
    """
    start = pixel_grid(size)[select_affine_samples(size)].reshape(-1, 2)
    matrix = None
    if len(start) >= 3:
        matrix, _ = cv2.estimateAffine2D(start, start + samples.reshape(-1, 2), method=cv2.LMEDS)
    return np.eye(2, 3) if matrix is None else matrix


def _extract_texture(channel: np.ndarray, noise_factor: float) -> np.ndarray:
    """Subtract most of the low-frequency illumination from an `(h, w)` image channel."""
    return cv2.scaleAdd(
        cv2.GaussianBlur(channel, (0, 0), ILLUMINATION_SIGMA_PX * noise_factor),
        -ILLUMINATION_FRACTION,
        channel,
    )


def _compute_edge_strength(colors: list[np.ndarray]) -> dict[int, np.ndarray]:
    """Compute the edge strength, 0.1 to 1, between neighboring pixels, keyed by index offset."""
    # Chroma differences are smaller than luma differences, but indicate object boundaries better.
    flat = np.stack(colors).reshape(3, -1) * np.array([[1], [2], [2]], np.float32)
    steps = 1, colors[0].shape[1]
    return {
        step: np.minimum(np.sqrt(_squared_differences(flat, step)) / EDGE_GRAY_LEVELS + 0.1, 1)
        for step in steps
    }


def _squared_differences(values: np.ndarray, step: int) -> np.ndarray:
    """Compute the `(n - step,)` squared distances between columns of `values` `step` apart."""
    difference = values[:, step:] - values[:, :-step]
    return np.einsum("cn,cn->n", difference, difference)


@kernel
def _compute_diffusivity(flow: np.ndarray, step: int, edge: np.ndarray) -> np.ndarray:
    """Compute the `(n - step,)` robust smoothness weights between neighbors in a `(2, n)` flow."""
    weights = np.empty_like(edge)
    for i in range(len(edge)):
        j = np.uint64(i + step)
        u = flow[0, j] - flow[0, i]
        v = flow[1, j] - flow[1, i]
        change = np.sqrt(u * u + v * v + np.float32(SMOOTHNESS_EPSILON_PX**2))
        weights[i] = _ONE / (change * (_ONE + change * edge[i] / np.float32(MOTION_BOUNDARY_PX)))
    return weights


def _compute_motion_tensor(
    textures: list[np.ndarray], colors: np.ndarray, flow: np.ndarray, noise_factor: float
) -> np.ndarray:
    """Linearize the data term around the current flow.

    Args:
        textures: `(h, w)` source channels, after `_extract_texture`.
        colors: `(h, w, 3)` target channels, unwarped and with their illumination.
        flow: Current `(h, w, 2)` flow in pixels.
        noise_factor: Scale of the noise-dependent parameters, 1 for a clean image.

    Returns:
        `(5, n)` robustly weighted derivative products xx, yy, xy, xt and yt. They are zero where
        the flow leaves the frame.
    """
    height, width = flow.shape[:2]
    tensor = np.zeros((6, height, width), np.float32)
    channels = cv2.split(sample(colors, flow, cv2.INTER_CUBIC))
    for texture, channel in zip(textures, channels, strict=True):
        warped = _extract_texture(channel, noise_factor)
        texture_sum = warped + texture
        t = warped - texture
        t -= cv2.blur(t, (EXPOSURE_WINDOW_PX, EXPOSURE_WINDOW_PX))
        x = cv2.filter2D(texture_sum, -1, DERIVATIVE / 2, borderType=cv2.BORDER_REPLICATE)
        y = cv2.filter2D(texture_sum, -1, DERIVATIVE.T / 2, borderType=cv2.BORDER_REPLICATE)
        for total, first, second in zip(
            tensor, (x, y, x, x, y, t), (x, y, y, t, t, t), strict=True
        ):
            cv2.accumulateProduct(first, second, total)
    weight = 1 / (1 + cv2.blur(tensor[0] + tensor[1], (3, 3)) / GRADIENT_SATURATION**2)
    residual = cv2.blur(tensor[5] * weight, (5, 5))
    rows = as_input(flow).reshape(height, -1)
    _weigh_products(tensor, weight, residual, rows, OUTLIER_GRAY_LEVELS * noise_factor)
    return tensor[:5].reshape(5, -1)


@kernel
def _weigh_products(
    tensor: np.ndarray, weight: np.ndarray, residual: np.ndarray, flow: np.ndarray, outlier: float
) -> None:
    """Multiply `weight` (h, w) by the robust weights of a flow (h, 2 w), and `tensor` by that."""
    height, width = weight.shape
    right = np.float32(width - 1)
    bottom = np.float32(height - 1)
    zero = np.float32(0)
    epsilon = np.float32(DATA_EPSILON_GRAY_LEVELS**2)
    saturation = np.float32(outlier * outlier)
    for y in range(height):
        for x in range(width):
            u = flow[y, np.uint64(2 * x)] + np.float32(np.int32(x))
            v = flow[y, np.uint64(2 * x + 1)] + np.float32(y)
            is_inside = (u >= zero) & (u <= right) & (v >= zero) & (v <= bottom)
            penalty = np.sqrt(residual[y, x] + epsilon) * (_ONE + residual[y, x] / saturation)
            weight[y, x] = np.float32(is_inside) * weight[y, x] / penalty
        for k in range(5):
            for x in range(width):
                tensor[k, y, x] *= weight[y, x]
