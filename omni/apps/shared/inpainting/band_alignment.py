"""Align frames through the depth bands of the fitted field.

The field was fitted with the object in it, and the object need not have a band of its own. The
opacity of a band behind the mask is therefore not read from the volume, but observed in the frames
in which the same canonical point is unmasked. Bands are numbered from front to back.

Shapes: B bands, K source frames, R x C cells around a hole.
"""

from collections.abc import Iterator, Sequence

import cv2
import numpy as np
import torch

from omni.apps.shared.inpainting.footage import CACHED_FRAMES, Footage, Hole, HoleAlignment
from omni.apps.shared.inpainting.spatial import spread
from omni.field import MotionField
from omni.geometry.coords import length, make_coarse_grid, remap_image
from omni.geometry.labels import resize_nearest
from omni.runtime.threads import locked_cache

__all__ = ["BandViews", "HoleBands"]

MOTION_SPACING_CELLS = 8
"""Spacing of the points at which the motion is evaluated."""

VIEW_SPACING_CELLS = 1.5
"""Spacing of the rays that find the visible bands."""

RAYS_PER_BATCH = 2**14
"""Number of those rays that are cast at once, which bounds the memory."""

MAX_MASKED_FRACTION = 0.6
"""A band belongs to the removed object if more of its visible area is masked."""

SAME_MOTION_CELLS = 2.0
"""Distance within which two bands move a point alike, so that neither hides the other."""

SAME_SPEED_CELLS = 0.3
"""Growth of that distance per frame."""

NUM_WHOLE_BANDS = 2
"""Number of large bands that are also tried for the whole hole, in case an opacity is wrong."""

MIN_WHOLE_BAND_SHARE = 0.1
"""Fraction of the hole that such a band must cover. The motion of an unrelated band would fetch
arbitrary pixels for the cells that no frame reveals."""

NEIGHBOR_WEIGHT = 0.01
"""Weight of the opacity around a point, relative to its observation in an adjacent frame."""

HIDDEN_NODE_WEIGHT = 0.1
"""Weight of a band's motion where another band is visible instead."""


class BandViews:
    """The field as the frames of a masked video see it.

    Attributes:
        get_view: Function of a volume and a frame; see `_render_view`.
    """

    def __init__(self, footage: Footage, field: MotionField):
        self.footage = footage
        self.field = field
        self.get_view = locked_cache(self._render_view, CACHED_FRAMES)
        self._volumes: dict[range, int] = {}

    def find_volume(self, t: int) -> int | None:
        """Identify the canonical volume of frame `t`, or return None if the field lacks the frame.

        The identifier is a time that selects the volume. Unlike the volume itself, it can be a key
        of the cached views without keeping the volume in memory.
        """
        if not self.field.covers(t):
            return None
        return self._volumes.setdefault(self.field.select_volume(t).frames, t)

    @torch.no_grad()
    def _render_view(self, volume: int, t: int) -> tuple[np.ndarray, np.ndarray]:
        """Find the visible bands of a frame.

        Returns:
            The uint8 band of each cell (h, w), which is B in the mask, and the masked and the total
            area (2, B) of each band.
        """
        field = self.field.select_volume(volume)
        footage = self.footage
        far = torch.tensor([float(band.far) for band in field.list_bands(t)], device=field.device)
        grid = cv2.resize(footage.grid, None, None, 1 / VIEW_SPACING_CELLS, 1 / VIEW_SPACING_CELLS)
        count = len(far)
        parts = []
        for xy in torch.from_numpy(footage.cell_px * grid).flatten(0, 1).split(RAYS_PER_BATCH):
            rays = field.cast(xy, t)
            bands = torch.bucketize(rays.depth.contiguous(), far)
            weights = far.new_zeros(len(xy), count).scatter_add_(1, bands, rays.weight)
            parts.append(weights.argmax(1))
        labels = torch.cat(parts).cpu().numpy().reshape(grid.shape[:2])
        labels = resize_nearest(labels, footage.size)
        masked = footage.get_masked(t)
        areas = [np.bincount(part, minlength=count) for part in (labels[masked], labels.ravel())]
        labels[masked] = count
        return labels, np.array(areas)


class HoleBands:
    """The depth bands that remain in a hole, as seen from the frames `sources`.

    Attributes:
        proposals: Assignments (R, C) of bands to the cells. The first is the frontmost opaque one.
    """

    def __init__(self, views: BandViews, volume: int, hole: Hole, sources: Sequence[int]):
        self.views = views
        self.volume = volume
        self.hole = hole
        self._field = views.field.select_volume(volume)
        nodes, self._upsample = make_coarse_grid(hole.grid.shape[:2], MOTION_SPACING_CELLS)
        self._nodes = nodes + (hole.grid[0, 0] - 0.5)
        self._depths = self._find_depths()
        sources = [s for s in sources if s in self._field.frames]
        self._moved = dict(zip(sources, self._move_nodes(sources), strict=True))
        order, weights = self._composite_bands()
        areas = weights[hole.cells].sum(0)
        ranked = np.argsort(-areas)[:NUM_WHOLE_BANDS]
        largest = order[ranked[areas[ranked] >= MIN_WHOLE_BAND_SHARE * areas.sum()]]
        frontmost = order[weights.argmax(-1)]
        self.proposals = [frontmost, *(np.full_like(frontmost, band) for band in largest)]

    def align(
        self, sources: Sequence[int], labels: np.ndarray, filled: np.ndarray | None = None
    ) -> Iterator[HoleAlignment]:
        """Move each cell with its band in `labels` (R, C) to the `sources` in the volume.

        For an inpainted source, `filled` (h, w) gives the bands that have replaced its mask.
        """
        for s in (s for s in sources if s in self._field.frames):
            if s not in self._moved:
                self._moved[s] = self._move_nodes([s])[0]
            view = self.views.get_view(self.volume, s)[0]
            count = len(self._depths)
            if filled is not None:
                view = np.where(view == count, filled, view)
            xy = self._move_cells(s, labels)
            seen = remap_image(view, xy, None, cv2.INTER_NEAREST)
            seen = np.where(seen == count, labels, seen)
            tolerance = SAME_MOTION_CELLS + SAME_SPEED_CELLS * abs(s - self.hole.t)
            visible = length(self._move_cells(s, seen) - xy) < tolerance
            yield HoleAlignment(s, xy, visible | (seen > labels), False)

    def _find_depths(self) -> np.ndarray:
        """Return the depth (B, rows, columns) of each band's surface at the coarse grid.

        Where the surface is hidden, it continues the visible part, or lies in the band's middle.
        """
        t = self.hole.t
        nodes = self._nodes
        depth = self._field.find_depth(self.hole.footage.cell_px * nodes, t).cpu().numpy()
        unmasked = self.hole.footage.is_unmasked(t, nodes)
        depths = []
        for near, far, _ in self._field.list_bands(t):
            middle = (near + far) / 2
            seen = unmasked & (depth >= near) & (depth <= far)
            depths.append(np.where(seen, depth, middle + spread(depth - middle, seen)))
        return np.array(depths)

    @torch.no_grad()
    def _move_nodes(self, sources: Sequence[int]) -> np.ndarray:
        """Move the coarse grid with every band, giving (K, B, rows, columns, 2) positions.

        Nothing constrains the deformation of a band behind the object, so it would bend straight
        lines there. An affine fit to the motion around the mask replaces it.
        """
        t = self.hole.t
        nodes = self._nodes
        cell = self.hole.footage.cell_px
        targets = np.reshape(sources, (-1, 1, 1, 1))
        moved = self._field(cell * nodes, t, targets, self._depths).cpu().numpy() / cell
        seen = remap_image(self.views.get_view(self.volume, t)[0], nodes, None, cv2.INTER_NEAREST)
        masked = seen == moved.shape[1]
        basis = np.dstack([nodes - nodes.mean((0, 1)), np.ones_like(masked)])
        if masked.all() or np.linalg.matrix_rank(basis[~masked]) < basis.shape[-1]:
            return moved
        for band, positions in enumerate(moved.swapaxes(0, 1)):
            weight = np.where(seen[~masked] == band, 1, HIDDEN_NODE_WEIGHT)
            solution = np.linalg.pinv(basis[~masked] * weight[:, None]) * weight
            positions[:, masked] = basis[masked] @ (solution @ positions[:, ~masked])
        return moved

    def _move_cells(self, s: int, labels: np.ndarray) -> np.ndarray:
        """Move each cell to frame `s` with its band in `labels` (R, C)."""
        xy = np.empty_like(self.hole.grid)
        for band in np.flatnonzero(np.bincount(labels.ravel())).tolist():
            cv2.copyTo(self._upsample(self._moved[s][band]), (labels == band).view(np.uint8), xy)
        return xy

    def _composite_bands(self) -> tuple[np.ndarray, np.ndarray]:
        """Return the N remaining bands from front to back, and their weights (R, C, N)."""
        t = self.hole.t
        views = {s: self.views.get_view(self.volume, s) for s in (t, *self._moved)}
        masked, total = np.sum([areas for _, areas in views.values()], 0)
        count = len(total)
        order = np.flatnonzero(masked < MAX_MASKED_FRACTION * total).tolist() or [count - 1]
        weights = []
        transmittance = np.ones(self.hole.cells.shape, np.float32)
        for band in order:
            opaque = np.zeros_like(transmittance)
            observed = np.zeros_like(transmittance)
            for s, moved in self._moved.items():
                xy = self._upsample(moved[band])
                weight = np.float32(1 / abs(s - t) ** 2)
                seen = remap_image(views[s][0], xy, count, cv2.INTER_NEAREST)
                opaque += weight * (seen == band)
                observed += weight * ((seen >= band) & (seen < count))
            opaque += NEIGHBOR_WEIGHT * spread(opaque / (observed + 1e-9), observed, 1)
            weights.append(transmittance * opaque / (observed + NEIGHBOR_WEIGHT))
            transmittance = transmittance - weights[-1]
        # Cells in which all bands are transparent continue their neighbors.
        smooth = np.atleast_3d(spread(cv2.merge(weights), 1 - transmittance, 1))
        return np.array(order, np.uint8), smooth
