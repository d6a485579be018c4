"""Find the surfaces under the paint of a painted frame, and track a mesh on each.

Paint is assigned to surfaces once, so it cannot tear later. Only the nodes near it are tracked.
Their tracks come from the field wherever it is reliable, and from the long tracks elsewhere.

Shapes: T frames, R x C nodes, N tracked nodes, h x w processing pixels.
"""

from collections.abc import Iterator
from dataclasses import dataclass

import cv2
import numpy as np
from scipy import ndimage
from scipy.sparse import coo_array
from scipy.sparse.csgraph import connected_components

from omni.apps.paint.mesh import fit_global_motion, fit_planar_motion, refine_mesh, steady_shape
from omni.apps.shared.regions import extend_values
from omni.geometry.coords import inside, length, pixel_centers, remap_image, tolerance_scale
from omni.geometry.labels import dilate_square
from omni.pipeline import Run
from omni.runtime.progress import progress_bar
from omni.tracking import TrackResult

__all__ = ["MAX_TRACKS", "Surface", "track_surfaces"]

CELLS_PER_SIDE = 64
"""Number of cells along the short side of the frame."""

MIN_CELL_PX = 2.0
"""Smallest side of a cell."""

MAX_TRACKS = 6000
"""Number of painted cells above which the mesh is made coarser."""

MARGIN_CELLS = 2
"""Distance by which a mesh extends beyond its paint."""

MARGIN_WEIGHT = 0.1
"""Relative weight of the tracks next to the paint, which may lie on another surface."""

MAX_STRAIN = 0.6
"""Mean relative motion of two adjacent nodes, in cells, above which they are not connected."""

MIN_SURFACE_CELLS = 12
"""Size below which a group of nodes joins a neighboring surface."""

MIN_SURFACE_FRACTION = 0.25
"""Size, relative to the largest surface under a patch of paint, that another one needs."""

LARGE_SURFACE_FRACTION = 0.01
"""Fraction of the frame above which a surface is kept regardless of the others."""

TOLERANCE_PX = 2.0
"""Distance within which a track agrees with its mesh, at a 256 px short side."""

ACCURATE_SIGMA_PX = 1.0
"""Standard deviation at which the weight of a track is halved, at a 256 px short side."""

OCCLUDED_WEIGHT = 0.01
"""Relative weight of an occluded track, whose position is interpolated."""


@dataclass(frozen=True)
class Surface:
    """A painted surface and its motion. Positions are in processing pixels.

    Attributes:
        frame: Index of the painted frame.
        label: Label of the segmented object that the surface belongs to, or 0.
        mask: (h, w) pixels of the painted frame whose paint moves with this surface.
        nodes: (R, C, 2) positions of the mesh in the painted frame.
        active: (R, C) nodes that are part of the mesh.
        xy: (T, R, C, 2) positions of the mesh in every frame.
        visibility: (T, R, C) visibility of the nearest track.
        support: (T, R, C) confidence of that track, if it agrees with the mesh.
        by_field: (T, R, C) whether that track comes from the field.
        confidence: (T, R, C) confidence of that track.
        jumps: (T,) whether the tracks change the shape abruptly; see `steady_shape`.
    """

    frame: int
    label: int
    mask: np.ndarray
    nodes: np.ndarray
    active: np.ndarray
    xy: np.ndarray
    visibility: np.ndarray
    support: np.ndarray
    by_field: np.ndarray
    confidence: np.ndarray
    jumps: np.ndarray


def track_surfaces(
    run: Run, frame: int, painted: np.ndarray, rigid: bool, max_tracks: int
) -> Iterator[Surface]:
    """Yield the surfaces under the paint of a painted frame, ignoring manual corrections.

    `painted` is the (H, W) bool mask of the paint, at the size of the video. See `Painter` for
    `rigid` and `max_tracks`.
    """
    store = run.store
    size = store.size
    region = store.region
    area = region.crop(painted).astype(np.float32)
    pixels = pixel_centers(size)[cv2.resize(area, size[::-1], interpolation=cv2.INTER_AREA) > 0]
    if not len(pixels):
        return
    spacing = max(MIN_CELL_PX, min(size) / CELLS_PER_SIDE, (len(pixels) / max_tracks) ** 0.5)
    rows, columns = (int(np.ceil(side / spacing)) + 2 * MARGIN_CELLS for side in size)
    nodes = (pixel_centers((rows, columns)) - MARGIN_CELLS) * spacing
    covered = np.zeros((rows, columns), bool)
    covered[_locate_cells(pixels, spacing)] = True
    tracked = covered | dilate_square(covered, 1) & inside(nodes, size)
    queries = nodes[tracked].clip(0.5, np.subtract(size[::-1], 0.5, dtype=np.float32))
    with progress_bar("tracking the paint", len(queries), unit="tracks") as bar:
        tracks = run.predictor.select(region.make_queries(frame, queries), bar.update)
    tracks.confidence *= inside(tracks.xy, size) & (store.shots == store.shots[frame])
    tracks.xy += (nodes[tracked] - queries)[:, None]
    index = np.full(covered.shape, -1)
    index[tracked] = np.arange(len(queries))

    run.find_objects()
    objects = np.zeros(size, np.uint8) if store.objects is None else store.objects[frame]
    labels = remap_image(objects, nodes, interpolation=cv2.INTER_NEAREST)
    groups = _group_nodes(tracks, index, labels, frame, spacing)
    owner = _assign_surfaces(groups, covered, rigid)
    cells = _locate_cells(pixel_centers(size), spacing)
    for group in np.unique(owner[covered]):
        own = owner == group
        label = int(labels[groups == group][0])
        active = dilate_square(own & covered, MARGIN_CELLS)
        (box,) = ndimage.find_objects(active.astype(np.uint8))
        prior = (own & tracked & (labels == label)) * np.where(covered, 1, MARGIN_WEIGHT)
        motion = _fit_surface(nodes[box], tracks, index[box], prior[box], frame, rigid, size)
        yield Surface(frame, label, own[cells], nodes[box], active[box], *motion)


def _fit_surface(
    nodes: np.ndarray,
    tracks: TrackResult[np.ndarray],
    index: np.ndarray,
    prior: np.ndarray,
    frame: int,
    rigid: bool,
    size: tuple[int, int],
) -> tuple[np.ndarray, ...]:
    """Return the per-frame arrays of `Surface`, given each node's track and weight (R, C)."""

    def gather_nodes(values: np.ndarray) -> np.ndarray:
        """Rearrange the values of tracks (N, T, ...) by frame and node, as (T, R, C, ...)."""
        return np.ascontiguousarray(np.moveaxis(values[index], 2, 0))

    xy = gather_nodes(tracks.xy)
    confidence = gather_nodes(tracks.confidence)
    sigma = gather_nodes(tracks.sigma)
    scale = tolerance_scale(size)
    weight = (confidence**2 + OCCLUDED_WEIGHT) / (1 + (sigma / (ACCURATE_SIGMA_PX * scale)) ** 2)
    weight *= prior
    if rigid:
        mesh = fit_planar_motion(nodes, xy, weight)
    else:
        mesh = refine_mesh(fit_global_motion(nodes, xy, weight), xy, weight, TOLERANCE_PX * scale)
    steady, jumps = steady_shape(mesh, nodes, xy, weight, frame)
    support = confidence * (length(mesh - xy) < TOLERANCE_PX * scale)
    visibility = gather_nodes(tracks.visibility)
    by_field = gather_nodes(tracks.by_field)
    nearest = extend_values(np.arange(prior.size).reshape(prior.shape), prior == 1)
    y, x = np.unravel_index(nearest, prior.shape)
    cues = (values[:, y, x] for values in (visibility, support, by_field, confidence))
    return steady, *cues, jumps


def _group_nodes(
    tracks: TrackResult[np.ndarray],
    index: np.ndarray,
    labels: np.ndarray,
    frame: int,
    spacing: float,
) -> np.ndarray:
    """Label the groups (R, C) of adjacent nodes that share an object or else move alike."""
    cells = np.arange(index.size).reshape(index.shape)
    track = index.ravel()
    label = labels.ravel()
    links = []
    for pair in ((cells[:-1], cells[1:]), (cells[:, :-1], cells[:, 1:])):
        edges = np.reshape(pair, (2, -1))
        edges = edges[:, (track[edges] >= 0).all(0) & (label[edges[0]] == label[edges[1]])]
        if edges.size:
            first, second = track[edges]
            offset = tracks.xy[first] - tracks.xy[second]
            # The median edge accounts for rotation and zoom.
            deviation = length(offset - np.median(offset, 0))
            strain = np.minimum(deviation, np.abs(length(offset) - spacing))
            weight = tracks.confidence[first] * tracks.confidence[second] + OCCLUDED_WEIGHT
            weight[:, frame] = OCCLUDED_WEIGHT
            alike = np.average(strain, 1, weight) < MAX_STRAIN * spacing
            edges = edges[:, alike | (label[edges[0]] > 0)]
        links.append(edges)
    start, end = np.hstack(links)
    graph = coo_array((np.ones(len(start)), (start, end)), (index.size, index.size))
    return connected_components(graph, directed=False)[1].reshape(index.shape)


def _assign_surfaces(groups: np.ndarray, covered: np.ndarray, rigid: bool) -> np.ndarray:
    """Give each node (R, C) the nearest of the major groups under its patch of paint."""
    patches, count = ndimage.label(dilate_square(covered, MARGIN_CELLS if rigid else 1))
    owner = np.zeros_like(groups)
    for patch in range(1, count + 1):
        members = covered & (patches == patch)
        areas = np.bincount(groups[members])
        needed = min(MIN_SURFACE_FRACTION * areas.max(), LARGE_SURFACE_FRACTION * covered.size)
        major = (areas >= max(needed, MIN_SURFACE_CELLS)) & (not rigid)
        major[areas.argmax()] = True
        seeds = members & np.isin(groups, np.flatnonzero(major))
        owner[members] = extend_values(groups, seeds)[members]
    return extend_values(owner, covered)


def _locate_cells(xy: np.ndarray, spacing: float) -> tuple[np.ndarray, np.ndarray]:
    """Return the rows and columns of the nodes nearest to positions (..., 2)."""
    cells = (xy / spacing).astype(int) + MARGIN_CELLS
    return cells[..., 1], cells[..., 0]
