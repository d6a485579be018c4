"""Relate masked objects to the surfaces of the field: their depth order and canonical images.

An object is located by the depth that its pixels show, so the masks need not be those of the fit.
Label 0 stands for the background. Positions are in original pixels.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass

import numpy as np
import torch

from omni.apps.shared.regions import list_labels
from omni.field import MotionField
from omni.geometry.coords import make_coarse_grid, remap_image
from omni.geometry.labels import find_bounding_box
from omni.geometry.region import Region

__all__ = ["ObjectSurface", "find_object_surfaces", "render_canonical_image", "sort_by_depth"]

NUM_VIEWS = 9
"""Number of frames of a volume in which an object is sampled."""

NUM_POINTS = 400
"""Number of pixels sampled from an object in one frame."""

OBJECT_MARGIN = 0.25
"""How far other frames may extend an object beyond its reference frame, relative to its size."""

BACKGROUND_MARGIN = 1.0
"""The same for the background."""

FEATHER_FRACTION = 0.08
"""Width of the border over which a frame fades into the next, relative to its short side."""

MIN_OUTLINE_IOU = 0.9
"""Overlap with the canonical image that a view of an object needs in order to extend it."""

MAX_CANONICAL_SIDE_PX = 4096
"""Limit on the long side of a canonical image."""

GRID_SPACING_PX = 8
"""Spacing at which the mapping from a canonical image to a frame is evaluated."""


@dataclass(frozen=True)
class ObjectSurface:
    """The surface in one canonical volume that shows most of an object.

    Attributes:
        label: Label of the object.
        time: Time by which `MotionField.select_volume` selects the volume.
        span: Frames of the volume.
        frames: Indices of the sampled frames: the reference frame, then the others by distance.
        depth: Most common depth of the object's pixels.
        relative_depth: Their mean depth, from 0 (front) to 1 (back of the volume).
        bounds: (2, 2) top-left and bottom-right corner (x, y) of the canonical image in the key
            frame, which it may extend beyond.
    """

    label: int
    time: float
    span: range
    frames: list[int]
    depth: int
    relative_depth: float
    bounds: np.ndarray


def find_object_surfaces(
    field: MotionField, region: Region, labels: Mapping[int, np.ndarray]
) -> list[ObjectSurface]:
    """Locate the background and each object of (H, W) uint8 labels in every canonical volume."""
    surfaces = []
    empty = np.zeros(region.video, np.uint8)
    for time in field.list_volumes():
        volume = field.select_volume(time)
        span = volume.frames
        back = volume.list_bands(time)[-1].far
        crops = {t: region.crop(labels.get(t, empty)) for t in span}
        areas = np.array([np.bincount(crop.ravel(), minlength=256) for crop in crops.values()])
        for label in np.flatnonzero(areas.any(0)).tolist():
            visible = span.start + np.flatnonzero(areas[:, label])
            key = span[areas[:, label].argmax()] if label else int(visible[len(visible) // 2])
            views = visible[np.linspace(0, len(visible) - 1, NUM_VIEWS).astype(int)].tolist()
            frames = sorted({key, *views}, key=lambda t: (abs(t - key), t))
            xy = np.array([_sample_pixels(crops[t] == label) for t in frames]) + region.corner
            depths = volume.find_depth(xy, np.array(frames)[:, None]).cpu().numpy().ravel()
            # The mean depth may lie between two bands, where the volume is empty.
            depth = int(np.bincount(depths.round().astype(int)).argmax())
            bounds = _find_bounds(crops[key] == label, label) + region.corner
            relative = float(depths.mean()) / back
            surfaces.append(ObjectSurface(label, time, span, frames, depth, relative, bounds))
    return surfaces


def _sample_pixels(mask: np.ndarray) -> np.ndarray:
    """Return the centers (N, 2) of random pixels of a mask (H, W)."""
    return np.random.default_rng(0).choice(np.argwhere(mask)[:, ::-1], NUM_POINTS) + 0.5


def _find_bounds(mask: np.ndarray, label: int) -> np.ndarray:
    """Return the corners (2, 2) of a mask's box and margin. Whole pixels keep the image sharp."""
    rows, columns = find_bounding_box(mask)
    low, high = np.array([(columns.start, rows.start), (columns.stop, rows.stop)])
    margin = np.ceil((OBJECT_MARGIN if label else BACKGROUND_MARGIN) * (high - low))
    return np.array([low - margin - GRID_SPACING_PX, high + margin + GRID_SPACING_PX])


def sort_by_depth(labels: Mapping[int, np.ndarray], surfaces: list[ObjectSurface]) -> list[int]:
    """Guess the order of the objects of (H, W) labels from back to front.

    Without surfaces, an object that reaches lower in the frame is nearer, as on level ground.
    """
    depths = defaultdict(list)
    bottoms = defaultdict(list)
    for surface in surfaces:
        depths[surface.label].append(surface.relative_depth)
    for image in labels.values():
        for label in list_labels(image):
            bottoms[label].append(find_bounding_box(image == label)[0].stop)
    return sorted(bottoms, key=lambda k: (-np.mean(depths[k] or 0), np.mean(bottoms[k])))


@torch.no_grad()
def render_canonical_image(
    field: MotionField,
    surface: ObjectSurface,
    labels: Mapping[int, np.ndarray],
    read_frame: Callable[[int], np.ndarray],
) -> np.ndarray:
    """Assemble an object or the background as its reference frame would show all of it.

    That frame supplies all that it shows. The others add what is outside it or behind another
    object, unless the object has another pose in them. Unlike a slice of the volume, the result
    has the resolution of the video and no unobserved voxels.

    `labels` are (H, W) uint8 and cover all objects. `read_frame` returns the object's (H, W, 4)
    float32 image in one of `surface.frames`.

    Returns:
        (H', W', 4) float32 image. Like the frames, it has straight alpha.
    """
    volume = field.select_volume(surface.time)
    low, high = surface.bounds
    zoom = min(1, MAX_CANONICAL_SIDE_PX / (high - low).max())
    width, height = np.ceil(zoom * (high - low)).astype(int).tolist()
    grid, upsample = make_coarse_grid((height, width), GRID_SPACING_PX)
    canvas = np.zeros((height, width, 4), np.float32)
    total = np.zeros((height, width), np.float32)
    rows, columns = next(iter(labels.values())).shape
    x, y = (np.minimum(np.arange(side), np.arange(side)[::-1]) + 1 for side in (columns, rows))
    feather = np.minimum.outer(y, x) / (FEATHER_FRACTION * min(rows, columns))
    for t in surface.frames:
        moved = volume(low + grid / zoom, surface.frames[0], t, surface.depth)
        xy = upsample(moved.cpu().numpy()).clip(-1, max(rows, columns) + 1)
        # Objects change their pose, so fading between frames would show them twice.
        shown = np.isin(labels[t], (0, surface.label)) if surface.label else feather.clip(0, 1)
        shown = remap_image(shown.astype(np.float32), xy, 0)
        if not shown.any():
            continue
        box = find_bounding_box(shown > 0)
        colors, alpha = np.dsplit(read_frame(t), [3])
        view = remap_image(np.dstack([colors * alpha, alpha]), xy[box])
        compared = total[box] * shown[box] > 0.5
        if surface.label and not _outlines_agree(canvas[box][..., 3], view[..., 3], compared):
            continue
        weight = (1 - total[box]) * shown[box]
        canvas[box] += weight[..., None] * view
        total[box] += weight
    box = find_bounding_box(canvas[..., 3] > 0, 1)
    canvas = canvas[box] / np.maximum(total[box], 1e-6)[..., None]
    canvas[..., :3] /= np.maximum(canvas[..., 3:], 1e-6)
    return canvas


def _outlines_agree(first: np.ndarray, second: np.ndarray, compared: np.ndarray) -> bool:
    """Test whether two mattes (H, W) have the same shape inside the mask `compared`."""
    first, second = first[compared] > 0.5, second[compared] > 0.5
    return bool((first & second).sum() >= MIN_OUTLINE_IOU * (first | second).sum())
