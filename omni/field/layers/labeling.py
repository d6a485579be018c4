"""Estimate which layer is visible at each pixel, and the depth order of the layers.

The labels only initialize the opacity, which the photometric loss then optimizes.

Shapes: T frames, L layers, N tracks, h x w processing pixels.
"""

from dataclasses import dataclass

import cv2
import numpy as np
import torch
from scipy.ndimage import gaussian_filter1d
from scipy.spatial import cKDTree

from omni.field.model.layer_motion import LayerBijections
from omni.geometry.coords import inside, make_coarse_grid, remap_image, tolerance_scale

__all__ = ["LayerTracks", "estimate_depth_order", "label_pixels"]

COMPARED_GAPS = (1, 2, 4)
"""Frame gaps at which the motion of a layer is checked against the images."""

GRID_SPACING_PX = 8
"""Spacing of the points at which the motion is evaluated exactly."""

MAX_COLOR_ERROR = 30
"""Value at which color differences are truncated, in gray levels."""

DISTANCE_COST = 0.4
"""Cost in gray levels per pixel of distance to a layer's nearest tracks."""

MAX_DISTANCE_PX = 32.0
"""Distance from its tracks up to which a layer is examined."""

OTHER_OBJECT_COST = 4.0
"""Cost in gray levels of giving a pixel to a layer of another segmented object."""

OCCLUSION_COLOR_CHANGE = 15
"""Change of color, in gray levels, that confirms the occlusion of a track."""

ORDER_SIGMA_FRAMES = 8.0
"""Gaussian sigma of the overlapping time windows in which the depth order is estimated."""

GLOBAL_ORDER_WEIGHT = 1.0
"""Weight of the mean evidence of all frames in each window, which keeps the order stable."""


@dataclass(frozen=True)
class LayerTracks:
    """Tracks that are assigned to layers.

    Attributes:
        xy: (T, N, 2) float32 positions in processing pixels.
        weight: (T, N) weights in [0, 1]; 0 where a track is occluded or unreliable.
        layer: (N,) layer indices.
    """

    xy: np.ndarray
    weight: np.ndarray
    layer: np.ndarray


def label_pixels(
    t: int,
    frames: np.ndarray,
    bijections: LayerBijections,
    tracks: LayerTracks,
    other_object: np.ndarray,
) -> np.ndarray:
    """Give each pixel of a frame to the nearby layer whose motion preserves its color best.

    Args:
        t: Frame index.
        frames: (T, h, w, 3) uint8 frames.
        bijections: Motion of the layers in all frames, on the CPU.
        tracks: Tracks of the layers.
        other_object: (L, h, w) mask of the pixels that lie on another object than the layer.

    Returns:
        (h, w) uint8 layer indices. Pixels far from all tracks get the last layer.
    """
    num_layers, height, width = other_object.shape
    labels = np.full((height, width), num_layers - 1, np.uint8)
    lowest, scale = np.full((height, width), np.inf, np.float32), tolerance_scale((height, width))
    for layer in range(num_layers):
        points = tracks.xy[t, (tracks.layer == layer) & (tracks.weight[t] > 0.1)]
        if len(points) < 3:
            continue
        margin = MAX_DISTANCE_PX * scale
        bounds = np.clip([points.min(0) - margin, points.max(0) + margin], 0, (width, height))
        (left, top), (right, bottom) = bounds.astype(int)
        box = np.s_[top:bottom, left:right]
        grid, upsample = make_coarse_grid((bottom - top, right - left), GRID_SPACING_PX)
        grid += (left, top)
        distance = np.mean(cKDTree(points).query(grid, 3)[0], -1).astype(np.float32) / scale
        # A pixel that is about to be occluded still matches the earlier frames, and vice versa.
        errors = []
        for targets in _list_compared_frames(t, len(frames)):
            maps = map(upsample, _move_grid(bijections, layer, grid, t, targets))
            warped = [remap_image(frames[s], xy) for s, xy in zip(targets, maps, strict=True)]
            errors.append(_compute_color_error(frames[t][box], warped))
        cost = np.min(errors, 0) + DISTANCE_COST * upsample(distance)
        cost += np.float32(OTHER_OBJECT_COST) * other_object[layer][box]
        np.putmask(labels[box], cost < lowest[box], layer)
        np.minimum(lowest[box], cost, out=lowest[box])
    return labels


def _list_compared_frames(t: int, num_frames: int) -> list[list[int]]:
    """List the earlier and the later frames to compare with; avoid a side with a single frame."""
    sides = [
        [t + sign * gap for gap in COMPARED_GAPS if 0 <= t + sign * gap < num_frames]
        for sign in (-1, 1)
    ]
    return [side for side in sides if len(side) >= min(2, max(map(len, sides)))]


def _move_grid(
    bijections: LayerBijections, layer: int, grid: np.ndarray, source: int, targets: list[int]
) -> np.ndarray:
    """Move points (R, C, 2) with a layer from one frame to K others, giving (K, R, C, 2)."""
    xy = torch.from_numpy(grid).view(1, -1, 2)
    index = torch.full(xy.shape[:2], layer)
    uv = bijections.at(torch.tensor([source])).to_canonical(index, xy)
    moved = bijections.at(torch.tensor(targets)).from_canonical(index, uv)
    return moved.view(-1, *grid.shape).numpy()


def _compute_color_error(image: np.ndarray, others: list[np.ndarray]) -> np.ndarray:
    """Return the blurred, truncated mean difference (h, w) of uint8 images, in gray levels."""
    total = np.zeros(image.shape[:2], np.float32)
    for other in others:
        difference = cv2.cvtColor(cv2.absdiff(image, other), cv2.COLOR_RGB2GRAY)
        total += np.minimum(difference, MAX_COLOR_ERROR)
    return cv2.GaussianBlur(total / len(others), (5, 5), 1.0)


def estimate_depth_order(
    frames: np.ndarray, labels: np.ndarray, tracks: LayerTracks, num_layers: int
) -> np.ndarray:
    """Order the layers so that as few observed occlusions as possible are contradicted.

    Args:
        frames: (T, h, w, 3) uint8 frames.
        labels: (T, h, w) visible layer of each pixel.
        tracks: Tracks that move exactly with their layers, also while they are occluded.
        num_layers: Number of layers L. The last one is always at the back.

    Returns:
        (T, L) rank of each layer in each frame, with 0 in front.
    """
    counts = _count_occlusions(frames, labels, tracks, num_layers)[:, :-1, :-1]
    mean = counts.mean(0)
    overall = _improve_order(np.argsort(mean.sum(1) / (mean.sum(0) + 1e-2)).tolist(), mean)
    local = gaussian_filter1d(counts, ORDER_SIGMA_FRAMES, axis=0) + GLOBAL_ORDER_WEIGHT * mean
    return np.argsort([[*_improve_order(overall, window), num_layers - 1] for window in local])


def _count_occlusions(
    frames: np.ndarray, labels: np.ndarray, tracks: LayerTracks, num_layers: int
) -> np.ndarray:
    """Estimate the area (T, L, L) of layer i that layer j occludes in each frame, in pixels."""
    height, width = labels.shape[1:]
    column, row = np.moveaxis(tracks.xy.clip(0, (width - 1, height - 1)).astype(int), -1, 0)
    times, in_frame = np.arange(len(frames))[:, None], inside(tracks.xy, (height, width))
    front, color = labels[times, row, column], frames[times, row, column].astype(np.float32)
    on_layer = in_frame & (front == tracks.layer)
    weight = (tracks.weight * on_layer + 1e-6)[..., None]
    change = np.abs(color - (color * weight).sum(0) / weight.sum(0)).mean(-1)
    occluded = in_frame & ~on_layer & (change > OCCLUSION_COLOR_CHANGE) & (tracks.weight < 0.05)
    t, track = np.nonzero(occluded)
    counts = np.zeros((len(frames), num_layers, num_layers))
    np.add.at(counts, (t, tracks.layer[track], front[t, track]), 1)
    # Tracks are denser on some layers than on others.
    area = sum(np.bincount(image.ravel(), minlength=num_layers) for image in labels)
    observations = np.bincount(tracks.layer, on_layer.sum(0), num_layers)
    return counts * (area / np.maximum(observations, 50))[:, None]


def _improve_order(order: list[int], occluded_by: np.ndarray) -> list[int]:
    """Reinsert each layer where it contradicts the occlusions (L, L) least, in three sweeps."""
    order, advantage = list(order), occluded_by.T - occluded_by
    for layer in 3 * order:
        current = order.index(layer)
        order.remove(layer)
        cost = np.cumsum([0, *advantage[layer, order]])
        order.insert(int(cost.argmin()) if cost.min() < cost[current] else current, layer)
    return order
