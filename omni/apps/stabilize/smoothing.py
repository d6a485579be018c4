"""Smooth a camera path, so that shake is removed and intended motion stays."""

import numpy as np

from omni.apps.shared.camera.motion_models import compose_path, decompose_path

__all__ = ["smooth_path"]


def smooth_path(
    matrices: np.ndarray, times: np.ndarray, sigma: float, pivot: np.ndarray
) -> np.ndarray:
    """Smooth (T, 3, 3) homographies by local linear regression (Cleveland, 1979).

    A steady pan, roll or zoom is preserved up to the first and last frame. The Gaussian weights
    have a `sigma` in the unit of the ascending `times` (T,). See `decompose_path` for the `pivot`.
    """
    parameters = decompose_path(matrices, pivot)
    smooth = np.empty_like(parameters)
    for t, time in enumerate(times):
        near = np.abs(times - time) <= 4 * sigma
        offsets = times[near] - time
        # Square root of the Gaussian weight, because least squares squares it.
        root = np.exp(-0.25 * (offsets / sigma) ** 2)[:, None]
        design = np.stack([np.ones_like(offsets), offsets], -1)
        # The intercept of the fitted line is its value at this frame's time.
        smooth[t] = np.linalg.lstsq(root * design, root * parameters[near], rcond=None)[0][0]
    return compose_path(smooth, pivot)
