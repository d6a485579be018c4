"""Keep the shape of paint from jumping where the tracks under it contradict each other.

Shapes: T frames, R x C nodes, N tracked nodes.
"""

import numpy as np
from scipy.sparse import diags_array, eye_array
from scipy.sparse.linalg import spsolve

from omni.apps.shared.camera.motion_models import constrains_model
from omni.geometry.coords import length

__all__ = ["steady_shape"]

EXACT_SCATTER = 0.03
"""Scatter of the tracks about their mesh, relative to its radius, that leaves a shape as it is."""

SHAPE_STEP = 0.06
"""Typical change per frame of the logarithm of a surface's size, and of its shear."""

MAX_SHAPE_STEP = 0.1
"""Change that suggests a tracking error, unless the tracks agree on it."""


def steady_shape(
    mesh: np.ndarray, nodes: np.ndarray, tracks: np.ndarray, weight: np.ndarray, frame: int
) -> tuple[np.ndarray, np.ndarray]:
    """Smooth the size and shear of a mesh over time, as far as its tracks scatter.

    Args:
        mesh: (T, R, C, 2) positions of the nodes.
        nodes: (R, C, 2) positions in the painted frame.
        tracks: (T, R, C, 2) tracked positions.
        weight: (T, R, C) reliability of the tracks; zero only for nodes without a track.
        frame: Index of the painted frame.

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
