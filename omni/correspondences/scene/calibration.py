"""Recover the directions in which a camera looks, by assuming an ordinary lens.

The reconstruction is projective, so it does not tell a turn of the camera from a step. With a known
focal length, the plane at infinity is the one whose homographies are rotations.

Source: Hartley and Zisserman, "Multiple View Geometry in Computer Vision", 2004, chapter 19.
"""

import numpy as np
from scipy.optimize import least_squares

from omni.correspondences.scene.bundle_adjustment import to_normalized
from omni.correspondences.scene.reconstruction import Reconstruction

__all__ = ["measure_view_changes"]

FOCAL_LENGTH = 1.0
"""Assumed focal length relative to the long side of the frame: a field of view of 53 degrees."""


def measure_view_changes(scene: Reconstruction, path: np.ndarray) -> np.ndarray:
    """Return by how much the line of sight to a moving point turns relative to the scene.

    Args:
        scene: Cameras of T frames.
        path: (T, 2) positions of the point, in processing pixels.

    Returns:
        (T, T, 2) sines of the angles from each frame to each other, along x and y of the latter.
    """
    focal_length = FOCAL_LENGTH * max(scene.size) / min(scene.size)
    cameras = scene.cameras / np.array([[focal_length], [focal_length], [1]])

    def compute_rotations(plane: np.ndarray) -> np.ndarray:
        homographies = cameras @ np.vstack([np.eye(3), plane])
        relative = homographies @ np.linalg.pinv(homographies[len(cameras) // 2])
        return np.sqrt(3) * relative / np.linalg.norm(relative, axis=(1, 2), keepdims=True)

    def measure_distortion(plane: np.ndarray) -> np.ndarray:
        rotations = compute_rotations(plane)
        return np.ravel(rotations @ rotations.swapaxes(1, 2) - np.eye(3))

    rotations = compute_rotations(least_squares(measure_distortion, np.zeros(3)).x)
    rays = np.insert(to_normalized(path, scene.size), 2, focal_length, axis=1)
    in_scene = np.einsum("tij,tj->ti", np.linalg.pinv(rotations), rays)
    turned = np.einsum("tij,sj->sti", rotations, in_scene)
    return (_normalize(rays) - _normalize(turned))[..., :2]


def _normalize(rays: np.ndarray) -> np.ndarray:
    return rays / np.linalg.norm(rays, axis=-1, keepdims=True)
