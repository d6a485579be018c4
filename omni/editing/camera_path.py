"""Smooth and interpolate homographies by position, rotation, scale, shear and perspective.

Averaging matrix entries instead would shrink the image wherever it rotates.
"""

import numpy as np

from omni.geometry.splines import piecewise_linear

__all__ = ["interpolate_path", "smooth_path"]


def smooth_path(
    matrices: np.ndarray, times: np.ndarray, sigma: float, pivot: np.ndarray
) -> np.ndarray:
    """Smooth a camera path by local linear regression (Cleveland, 1979) with Gaussian weights.

    A steady pan, roll or zoom is preserved up to the first and last frame.

    Args:
        matrices: (T, 3, 3) homographies.
        times: (T,) ascending times.
        sigma: Standard deviation of the weights, in the unit of `times`.
        pivot: (2,) center of rotation and scaling, in the input coordinates of the matrices.

    Returns:
        (T, 3, 3) homographies.
    """
    parameters = _decompose(matrices, pivot)
    smooth = np.empty_like(parameters)
    for t, time in enumerate(times):
        near = np.abs(times - time) <= 4 * sigma
        offsets = times[near] - time
        # Square root of the Gaussian weight, because least squares squares it.
        root = np.exp(-0.25 * (offsets / sigma) ** 2)[:, None]
        design = np.stack([np.ones_like(offsets), offsets], -1)
        # The intercept of the fitted line is its value at this frame's time.
        smooth[t] = np.linalg.lstsq(root * design, root * parameters[near], rcond=None)[0][0]
    return _compose(smooth, pivot)


def interpolate_path(
    matrices: np.ndarray, known: np.ndarray, times: np.ndarray, pivot: np.ndarray
) -> np.ndarray:
    """Interpolate (K, 3, 3) homographies from (K,) known times to (T,) times; see `smooth_path`."""
    return _compose(piecewise_linear(times, known, _decompose(matrices, pivot)), pivot)


def _decompose(matrices: np.ndarray, pivot: np.ndarray) -> np.ndarray:
    """Return (T, 8) parameters: position (2), log scale, angle, shear (2) and perspective (2)."""
    centered = matrices @ _make_translation(pivot)
    centered = centered / centered[:, 2:, 2:]
    position, perspective = centered[:, :2, 2], centered[:, 2, :2]
    a, b, c, d = (centered[:, :2, :2] - position[..., None] * perspective[:, None]).reshape(-1, 4).T
    # In complex notation, the linear part is z -> similarity * (z + shear * conj(z)).
    similarity = (a + d + 1j * (c - b)) / 2
    shear = (a - d + 1j * (c + b)) / 2 / similarity
    log_scale, angle = np.log(np.abs(similarity)), np.unwrap(np.angle(similarity))
    return np.column_stack([position, log_scale, angle, shear.real, shear.imag, perspective])


def _compose(parameters: np.ndarray, pivot: np.ndarray) -> np.ndarray:
    """Invert `_decompose`."""
    log_scale, angle, shear_real, shear_imag = parameters[:, 2:6].T
    similarity = np.exp(log_scale + 1j * angle)
    shear = shear_real + 1j * shear_imag
    columns = similarity[:, None] * np.stack([1 + shear, 1j * (1 - shear)], -1)
    matrices = np.tile(np.eye(3), (len(parameters), 1, 1))
    matrices[:, :, :2] = np.stack([columns.real, columns.imag, parameters[:, 6:]], 1)
    matrices[:, :2] += parameters[:, :2, None] * matrices[:, 2:]
    return matrices @ _make_translation(-pivot)


def _make_translation(offset: np.ndarray) -> np.ndarray:
    return np.array([[1, 0, offset[0]], [0, 1, offset[1]], [0, 0, 1]], np.float64)
