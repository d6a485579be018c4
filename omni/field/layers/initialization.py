"""Build the initial layered field of a video from its long tracks.

Shapes: T frames, N tracks, L layers. Positions are in processing pixels.
"""

from dataclasses import replace

import numpy as np
import torch
from scipy.spatial import cKDTree

from omni.config import Config
from omni.field import losses
from omni.field.layers.clustering import UNASSIGNED, cluster_tracks
from omni.field.layers.homography import fit_homographies, project
from omni.field.layers.labeling import LayerTracks, estimate_depth_order, label_pixels
from omni.field.layers.textures import initialize_textures
from omni.field.model.atlas import pack_boxes
from omni.field.model.layer_motion import GRID_NODES, LayerMotion
from omni.field.model.layered import LayeredField
from omni.field.model.rendering import stratified_depths
from omni.field.sampling import LongTracks
from omni.geometry.coords import inside, pixel_centers, tolerance_scale
from omni.runtime.progress import progress_bar, with_progress
from omni.runtime.threads import map_in_order

__all__ = ["initialize_layers"]

HALF_WEIGHT_SIGMA_PX = 0.7
"""Standard deviation at which a position has half its weight, at a 256 px short side."""

MAX_CLUSTERED_FRAMES = 50
"""Longer windows are subsampled in time for clustering."""

MAX_FITTED_TRACKS = 500
"""Number of tracks to which the homographies of a layer are fitted at most."""

TEXTURE_MARGIN_PX = 20
"""Margin of a layer's texture around its tracks, at a 256 px short side."""

MAX_TEXTURE_RADIUS = 1.5
"""Largest distance of a texel from the layer's center, relative to the frame's long side."""

MIN_CELL_PX = 10.0
"""Smallest cell of a conditioner grid, at a 256 px short side."""

DEFORMATION_STEPS = 60
"""Adam steps in which the couplings are fitted to the tracks."""

DEFORMATION_RATE_PX = 0.3
"""Initial learning rate of those steps."""

BENDING_WEIGHT = 0.1
"""Weight of a knot's squared spatial second differences, relative to a track's squared residual."""

ACCELERATION_WEIGHT = 0.5
"""Weight of a knot's squared temporal second difference, on the same scale."""


def initialize_layers(
    frames: np.ndarray,
    objects: np.ndarray | None,
    tracks: LongTracks,
    config: Config,
    device: torch.device,
) -> LayeredField:
    """Estimate the layers of a video: their motion, depth order, color and opacity.

    Args:
        frames: (T, h, w, 3) uint8 frames of one shot.
        objects: (T, h, w) labels of the segmented objects, which layers avoid straddling, or None.
        tracks: At least one track through these frames.
        config: Settings of the run.
        device: Device on which the couplings are fitted.

    Returns:
        The field, on the CPU.
    """
    size = frames.shape[1], frames.shape[2]
    if objects is None:
        objects = np.broadcast_to(np.uint8(0), frames.shape[:3])
    with progress_bar("initializing layers", len(frames), unit="frames") as bar:
        members, object_labels = _group_tracks(tracks, objects, config)
        field = _fit_planes(members, size, config)
        field.object_labels.copy_(torch.from_numpy(object_labels))
        fitted = _fit_couplings(field.bijection.to(device), members, tolerance_scale(size))
        with torch.no_grad():
            bijections = field.cpu().bijection()

        def label_frame(t: int) -> np.ndarray:
            other_object = objects[t] != object_labels[:, None, None]
            return label_pixels(t, frames, bijections, members, other_object)

        labeled = map_in_order(label_frame, range(len(frames)))
        labels = np.stack(list(with_progress(labeled, bar.update)))
        ranks = estimate_depth_order(frames, labels, fitted, field.num_layers)
        field.depths.copy_(stratified_depths(torch.zeros(field.num_layers))[ranks])
        initialize_textures(field, frames, labels)
    return field


def _group_tracks(
    tracks: LongTracks, objects: np.ndarray, config: Config
) -> tuple[LayerTracks, np.ndarray]:
    """Cluster the tracks, and return them with the object label (L,) of each layer.

    The largest layer that is not on an object comes last, and so becomes the backdrop.
    """
    size = height, width = objects.shape[1], objects.shape[2]
    scale, step = tolerance_scale(size), -(-len(objects) // MAX_CLUSTERED_FRAMES)
    xy, sigma, visible = (value.numpy().swapaxes(0, 1) for value in vars(tracks).values())
    weight = visible * inside(xy, size) / (1 + (sigma / (HALF_WEIGHT_SIGMA_PX * scale)) ** 2)
    start = weight.argmax(0)
    x, y = xy[start, np.arange(len(start))].clip(0, (width - 1, height - 1)).astype(int).T
    on_object = objects[start, y, x]
    layer = cluster_tracks(
        np.ascontiguousarray(xy[::step].mT / scale),
        np.ascontiguousarray(weight[::step]),
        on_object,
        config.model.max_layers,
        config.seed % 2**32,
    )
    kept = np.flatnonzero(layer != UNASSIGNED)
    members = LayerTracks(xy.take(kept, 1), weight.take(kept, 1), layer[kept])
    labels = np.array([np.bincount(on_object[layer == k]).argmax() for k in range(layer.max() + 1)])
    order = np.lexsort([_estimate_areas(members, size), labels == 0])
    return replace(members, layer=np.argsort(order)[members.layer]), labels[order].astype(np.uint8)


def _estimate_areas(tracks: LayerTracks, size: tuple[int, int]) -> np.ndarray:
    """Estimate the relative area (L,) of the layers from the nearest track of each grid point."""
    areas, grid = np.zeros(tracks.layer.max() + 1), pixel_centers(size, max(1, min(size) // 16))
    for xy, visible in zip(tracks.xy, tracks.weight > 0, strict=True):
        if visible.any():
            np.add.at(areas, tracks.layer[visible][cKDTree(xy[visible]).query(grid)[1]], 1)
    return areas


def _fit_planes(tracks: LayerTracks, size: tuple[int, int], config: Config) -> LayeredField:
    """Create a field with the homographies of each layer and empty textures that cover it."""
    scale, radius = tolerance_scale(size), MAX_TEXTURE_RADIUS * max(size)
    homographies, extents, zoom = [], [], np.diag([scale, scale, 1])
    inner_corners = (np.array([(1, 1), (31, 1), (1, 31), (31, 31)]) / 32 * size[::-1]).T
    for layer in range(tracks.layer.max() + 1):
        own = tracks.layer == layer
        xy, weight = tracks.xy[:, own].mT, tracks.weight[:, own]
        step = -(-own.sum() // MAX_FITTED_TRACKS)
        motion = fit_homographies(xy[..., ::step] / scale, weight[:, ::step], iterations=8)
        motion = zoom @ motion @ np.linalg.inv(zoom)
        to_canonical = np.linalg.inv(motion)
        best_seen = project(to_canonical, xy)[weight.argmax(0), :, np.arange(own.sum())]
        points = np.percentile(best_seen, [0.5, 99.5], axis=0)
        if layer == tracks.layer.max():  # every ray ends on the backdrop
            points = np.vstack([points, *project(to_canonical, inner_corners).mT])
        low, high = np.clip([points.min(0), points.max(0)], -radius, radius)
        left, top = low - TEXTURE_MARGIN_PX * scale
        homographies.append(motion @ [[1, 0, left], [0, 1, top], [0, 0, 1]])
        extents.append(np.ceil(high - low + 2 * TEXTURE_MARGIN_PX * scale).astype(int))
    boxes, atlas_size = pack_boxes(np.array(extents))
    field = LayeredField(len(tracks.xy), size, len(boxes), atlas_size, config.render)
    cell_size = np.maximum(boxes[:, 2:] / (GRID_NODES - 1), MIN_CELL_PX * scale)
    field.volume.boxes.copy_(torch.from_numpy(boxes))
    field.bijection.cell_size.copy_(torch.from_numpy(cell_size))
    field.bijection.homographies.copy_(torch.from_numpy(np.stack(homographies, 1)))
    return field


@torch.enable_grad()
def _fit_couplings(motion: LayerMotion, tracks: LayerTracks, scale: float) -> LayerTracks:
    """Train the couplings to map each track to one canonical point; return those points' tracks."""
    xy, weight, layer = (torch.from_numpy(v).to(motion.fine.device) for v in vars(tracks).values())
    layer, robust = layer.expand_as(weight), weight + 1e-9
    optimizer = torch.optim.Adam(motion.parameters(), fused=True)
    for step in range(DEFORMATION_STEPS):
        optimizer.param_groups[0]["lr"] = (
            DEFORMATION_RATE_PX * scale * (1 - step / DEFORMATION_STEPS)
        )
        bijections = motion()
        uv = bijections.to_canonical(layer, xy).movedim(-1, 0)
        center = (uv.detach() * robust).sum(1, keepdim=True) / robust.sum(0)
        squared = (uv - center).square().sum(0)
        robust = weight / (1 + squared.detach() / (HALF_WEIGHT_SIGMA_PX * scale) ** 2) + 1e-9
        shifts = bijections.shifts
        loss = (robust * squared).sum() + BENDING_WEIGHT * losses.bending(shifts) * shifts.numel()
        loss = loss + ACCELERATION_WEIGHT * shifts.diff(n=2, dim=0).square().sum()
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
        for grid in motion.parameters():  # shrinking a plane in all frames would reduce the loss
            grid.detach().sub_(grid.detach().mean(0))
    paths = motion().from_canonical(layer, center.movedim(0, -1))
    return replace(tracks, xy=paths.detach().cpu().numpy())
