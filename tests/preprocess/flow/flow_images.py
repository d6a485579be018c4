"""Synthetic images with known motion, and a stand-in for a flow network."""

import cv2
import numpy as np
import torch

from omni.preprocess.flow.tensors import download, upload


def make_texture(size, seed=0):
    """Generate a smooth, random `(h, w, 3)` uint8 texture that spans the full intensity range."""
    noise = np.random.default_rng(seed).uniform(0, 255, (*size, 3)).astype(np.float32)
    smooth = cv2.GaussianBlur(noise, (0, 0), 1.5)
    return cv2.normalize(smooth, None, 0, 255, cv2.NORM_MINMAX).astype(np.uint8)


def translate(image, dx, dy):
    matrix = np.float32([[1, 0, dx], [0, 1, dy]])
    size = image.shape[1::-1]
    return cv2.warpAffine(image, matrix, size, borderMode=cv2.BORDER_REFLECT)


def make_faint_cells(gain):
    """Return two images of cells over static dust, the cells' (rows, columns), and their motion."""
    rng, (rows, columns) = np.random.default_rng(0), np.indices((128, 128))
    background = cv2.GaussianBlur(110 - 150.0 * (rng.random(rows.shape) < 0.002), (0, 0), 1)
    centers = np.array([(32, 32), (96, 32), (32, 96), (96, 96)])
    motion = np.array([(2, 0), (0, 2), (0, -2), (-2, 0)])

    def render(cells):
        gray = background + rng.normal(0, 1, rows.shape)
        gray += sum(20 * np.exp(-((columns - x) ** 2 + (rows - y) ** 2) / 60) for x, y in cells)
        return (
            (110 + gain * (gray - 110))
            .clip(0, 255)
            .round()
            .astype(np.uint8)[..., None]
            .repeat(3, -1)
        )

    return (render(centers), render(centers + motion)), (centers[:, 1], centers[:, 0]), motion


def compute_reference_cost(source: np.ndarray, target: np.ndarray) -> np.ndarray:
    """Compute the matching cost between two feature images from its definition, in gray levels."""
    difference = np.abs(np.subtract(source, target, dtype=np.float32))
    color, gradient = difference[..., :2].mean(-1), difference[..., 2:].mean(-1)
    return 0.5 * np.minimum(color, 24) + np.minimum(gradient, 8)


class FixedNetwork:
    """Stand-in for RAFT that predicts a fixed flow and records its inputs."""

    name, resolution, pair_bytes = "raft-fixed", 480, 1

    def __init__(self, *flow, device="cpu"):
        self.flow, self.inputs, self.device = np.float32(flow), [], torch.device(device)

    def predict(self, sources, targets, flow_init, keys):
        pairs = list(zip(*map(download, (sources, targets, flow_init)), strict=True))
        self.inputs += pairs
        return upload([self.search(*pair) for pair in pairs], self.device)

    def clear_cache(self):
        return 0

    def search(self, first, second, flow_init):
        return np.broadcast_to(self.flow, flow_init.shape)
