"""Describe homographies by position, rotation, scale, shear and perspective, to average them.

Averaging matrix entries instead would shrink the image wherever it rotates.
"""

import numpy as np

__all__ = ["compose_path", "decompose_path"]


def decompose_path(matrices: np.ndarray, pivot: np.ndarray) -> np.ndarray:
    """Convert (T, 3, 3) homographies to parameters that vary linearly in a steady camera motion.

    `pivot` (2,) is the center of rotation and scaling, in the input coordinates of the matrices.

    Returns:
        (T, 8) parameters: position (2), log scale, angle, shear (2) and perspective (2).
    """
    centered = matrices @ _make_translation(pivot)
    centered = centered / centered[:, 2:, 2:]
    position = centered[:, :2, 2]
    perspective = centered[:, 2, :2]
    a, b, c, d = (centered[:, :2, :2] - position[..., None] * perspective[:, None]).reshape(-1, 4).T
    # In complex notation, the linear part is z -> similarity * (z + shear * conj(z)).
    similarity = (a + d + 1j * (c - b)) / 2
    shear = (a - d + 1j * (c + b)) / 2 / similarity
    log_scale = np.log(np.abs(similarity))
    angle = np.unwrap(np.angle(similarity))
    return np.column_stack([position, log_scale, angle, shear.real, shear.imag, perspective])


def compose_path(parameters: np.ndarray, pivot: np.ndarray) -> np.ndarray:
    """Invert `decompose_path`."""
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
