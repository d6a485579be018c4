"""Relate masked objects to the layers of the volume: their depth order and canonical images.

Objects are matched to layers by rendering weight, so the masks need not be those of the fit. Label
0 stands for the background.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass

import numpy as np
import torch

from omni.editing.matting import find_bounding_box
from omni.geometry.coords import length, make_coarse_grid, normalize, remap_image
from omni.tracking.layer_predictor import LayerPredictor

__all__ = ["ObjectPlane", "find_object_planes", "render_canonical_image", "sort_by_depth"]

NUM_VIEWS = 9
"""Number of frames of a window in which an object is sampled."""

NUM_POINTS = 400
"""Number of pixels sampled from an object in one frame."""

OBJECT_MARGIN = 0.25
"""How far other frames may extend an object beyond its key frame, relative to its size."""

BACKGROUND_MARGIN = 1.0
"""The same for the background."""

FEATHER_FRACTION = 0.08
"""Width of the border over which a frame fades into the next, relative to its short side."""

MIN_OUTLINE_IOU = 0.9
"""Overlap with the canonical image that a view of an object needs in order to extend it."""

MAX_CANONICAL_SIDE_PX = 4096
GRID_SPACING_PX = 8
"""Spacing at which the mapping from a canonical image to a frame is evaluated."""


@dataclass(frozen=True)
class ObjectPlane:
    """The layer of one window's field that renders most of an object.

    Attributes:
        label: Label of the object.
        window: Index of the window.
        layer: Index of the layer.
        frames: Indices of the sampled frames: the key frame, then the others by distance from it.
        depth: Mean depth rank of the object's pixels, from 0 (front) to 1.
        bounds: (2, 2) smallest and largest canonical position (u, v) of the canonical image.
        scale: Processing pixels of the key frame per canonical unit.
    """

    label: int
    window: int
    layer: int
    frames: list[int]
    depth: float
    bounds: np.ndarray
    scale: float


def find_object_planes(
    layers: LayerPredictor, labels: Mapping[int, np.ndarray]
) -> list[ObjectPlane]:
    """Locate the background and each object of (H, W) uint8 labels in every window."""
    planes, region = [], layers.region
    empty = np.zeros(region.video, np.uint8)
    for window, span in enumerate(layers.windows.spans):
        crops = {t: region.crop(labels.get(t, empty)) for t in span}
        areas = np.array([np.bincount(crop.ravel(), minlength=256) for crop in crops.values()])
        for label in np.flatnonzero(areas.any(0)).tolist():
            visible = span.start + np.flatnonzero(areas[:, label])
            key = span[areas[:, label].argmax()] if label else int(visible[len(visible) // 2])
            views = visible[np.linspace(0, len(visible) - 1, NUM_VIEWS).astype(int)].tolist()
            points = {}
            for _, t in sorted({(abs(t - key), t) for t in (key, *views)}):
                pixels = np.argwhere(crops[t] == label)[:, ::-1]
                pixels = pixels[np.random.default_rng(0).integers(len(pixels), size=NUM_POINTS)]
                points[t] = region.to_processing(pixels + 0.5 + region.corner)
            planes.append(_match_layer(layers, window, label, points))
    return planes


@torch.no_grad()
def _match_layer(
    layers: LayerPredictor, window: int, label: int, points: dict[int, np.ndarray]
) -> ObjectPlane:
    """Find the plane of an object from its processing pixels (N, 2) by frame, key frame first."""
    field, start = layers.get_field(window), layers.windows.spans[window].start
    times = torch.tensor(list(points), device=field.gain.device) - start
    xy = torch.from_numpy(np.array(list(points.values()), np.float32)).to(times.device)
    rays = field.cast(times, normalize(xy, field.size))
    sampled = rays.canonical[..., 2].long().flatten(1)
    ranks = field.depths[times].argsort(1).argsort(1).gather(1, sampled).cpu().numpy()
    weights = rays.weight.flatten(1).cpu().numpy()
    layer = int(np.bincount(sampled.cpu().numpy().ravel(), weights.ravel()).argmax())
    index = torch.full(xy.shape[:2], layer, device=times.device)
    uv = field.bijection().at(times[:1]).to_canonical(index[:1], xy[:1])[0].cpu().numpy()
    # Percentiles ignore the points near the horizon of a plane.
    low, high = np.percentile(uv, (2, 98), axis=0)
    margin = (OBJECT_MARGIN if label else BACKGROUND_MARGIN) * (high - low) + GRID_SPACING_PX
    depth = float(np.average(ranks, weights=weights)) / field.num_layers
    bounds = np.array([low - margin, high + margin])
    # A plane has the scale of some other frame, in which the object may be much smaller.
    extent = np.ptp(np.percentile(next(iter(points.values())), (2, 98), axis=0), axis=0)
    scale = float(((extent + 1) / (high - low + 1)).max())
    return ObjectPlane(label, window, layer, list(points), depth, bounds, scale)


def sort_by_depth(labels: Mapping[int, np.ndarray], planes: list[ObjectPlane]) -> list[int]:
    """List the objects of (H, W) labels from back to front.

    Without planes, an object that reaches lower in the frame counts as nearer, as on level ground.
    """
    depths, bottoms = defaultdict(list), defaultdict(list)
    for plane in planes:
        depths[plane.label].append(plane.depth)
    for image in labels.values():
        for label in np.unique(image[image > 0]).tolist():
            bottoms[label].append(find_bounding_box(image == label)[0].stop)
    return sorted(bottoms, key=lambda k: (-np.mean(depths[k] or 0), np.mean(bottoms[k])))


def render_canonical_image(
    layers: LayerPredictor,
    plane: ObjectPlane,
    labels: Mapping[int, np.ndarray],
    read_frame: Callable[[int], np.ndarray],
) -> np.ndarray:
    """Assemble an object or the background in its canonical plane, at the key frame's resolution.

    The key frame supplies all that it shows. The others add what is outside it or behind another
    object, unless the object has another pose in them. Unlike the volume's own textures, the result
    has no unobserved texels.

    Args:
        layers: The fitted volume.
        plane: Plane of the object.
        labels: (H, W) uint8 labels of all objects by frame index.
        read_frame: Returns the object's (H, W, 4) float32 image in one of `plane.frames`.

    Returns:
        (H', W', 4) float32 image. Like the frames, it has straight alpha.
    """
    low, high = plane.bounds
    zoom = min(plane.scale / layers.region.scale, MAX_CANONICAL_SIDE_PX / (high - low).max())
    width, height = np.ceil(zoom * (high - low)).astype(int).tolist()
    grid, upsample = make_coarse_grid((height, width), GRID_SPACING_PX)
    canvas, total = np.zeros((height, width, 4), np.float32), np.zeros((height, width), np.float32)
    rows, columns = layers.region.video
    x, y = (np.minimum(np.arange(side), np.arange(side)[::-1]) + 1 for side in (columns, rows))
    feather = np.minimum.outer(y, x) / (FEATHER_FRACTION * min(rows, columns))
    for t in plane.frames:
        xy = upsample(_project_plane(layers, plane, t, low + grid / zoom))
        xy = np.nan_to_num(xy, nan=-1).clip(-1, max(rows, columns) + 1)
        # Objects change their pose, so fading between frames would show them twice.
        shown = np.isin(labels[t], (0, plane.label)) if plane.label else feather.clip(0, 1)
        shown = remap_image(shown.astype(np.float32), xy, 0)
        colors, alpha = np.dsplit(read_frame(t), [3])
        view = remap_image(np.dstack([colors * alpha, alpha]), xy)
        if plane.label and not _outlines_agree(canvas[..., 3], view[..., 3], total * shown > 0.5):
            continue
        weight = (1 - total) * shown
        canvas += weight[..., None] * view
        total += weight
    canvas /= np.maximum(total, 1e-6)[..., None]
    canvas = canvas[find_bounding_box(canvas[..., 3] > 0, 1)]
    canvas[..., :3] /= np.maximum(canvas[..., 3:], 1e-6)
    return canvas


def _outlines_agree(first: np.ndarray, second: np.ndarray, compared: np.ndarray) -> bool:
    """Test whether two mattes (H, W) have the same shape inside the mask `compared`."""
    first, second = first[compared] > 0.5, second[compared] > 0.5
    return bool((first & second).sum() >= MIN_OUTLINE_IOU * (first | second).sum())


@torch.no_grad()
def _project_plane(
    layers: LayerPredictor, plane: ObjectPlane, t: int, uv: np.ndarray
) -> np.ndarray:
    """Map canonical positions (R, C, 2) to original pixels of frame `t`; NaN beyond the horizon."""
    field, start = layers.get_field(plane.window), layers.windows.spans[plane.window].start
    points = torch.from_numpy(uv.astype(np.float32).reshape(1, -1, 2)).to(field.gain.device)
    layer = torch.full(points.shape[:2], plane.layer, device=points.device)
    bijection = field.bijection().at(torch.tensor([t - start], device=points.device))
    xy = bijection.from_canonical(layer, points)
    drift = length((bijection.to_canonical(layer, xy) - points).cpu().numpy())
    pixels = layers.region.to_original(xy.cpu().numpy())
    pixels[drift > 1] = np.nan
    return pixels.reshape(uv.shape)
