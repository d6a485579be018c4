"""Align frames through the layers of the fitted volume.

The volume was fitted with the object in it, and the object need not have a layer of its own. The
opacity of a layer behind the mask is therefore not read from its texture, but observed in the
frames in which the same canonical point is unmasked.

Shapes: L layers, K source frames, R x C cells around a hole.
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache

import cv2
import numpy as np
import torch

from omni.editing.inpainting.footage import CACHED_FRAMES, Alignment, Footage, Hole
from omni.editing.inpainting.spatial import spread
from omni.field.windows import CACHED_WINDOWS
from omni.geometry.coords import length, make_coarse_grid, normalize, remap_image
from omni.tracking.layer_predictor import LayerPredictor

__all__ = ["HoleLayers", "LayerViews"]

MOTION_SPACING_CELLS = 8
"""Spacing of the points at which the bijections are evaluated."""

VIEW_SPACING_CELLS = 1.5
"""Spacing of the rays that find the visible layers."""

MAX_MASKED_FRACTION = 0.6
"""A layer belongs to the removed object if more of its visible area is masked."""

SAME_MOTION_CELLS = 2.0
"""Distance within which two layers move a point alike, so that neither hides the other."""

SAME_SPEED_CELLS = 0.3
"""Growth of that distance per frame."""

NUM_WHOLE_LAYERS = 2
"""Number of large layers that are also tried for the whole hole, in case an opacity is wrong."""

MIN_WHOLE_LAYER_SHARE = 0.1
"""Fraction of the hole that such a layer must cover. The motion of an unrelated layer would fetch
arbitrary pixels for the cells that no frame reveals."""

NEIGHBOR_WEIGHT = 0.01
"""Weight of the opacity around a point, relative to its observation in an adjacent frame."""

HIDDEN_NODE_WEIGHT = 0.1
"""Weight of a layer's motion where another layer is visible instead."""


class LayerViews:
    """The volume as the frames of a masked video see it.

    Attributes:
        get_bijections: Function that returns the bijections of a window.
        get_view: Function of a window and a frame; see `_render_view`.
    """

    def __init__(self, footage: Footage, layers: LayerPredictor):
        self.footage, self.layers = footage, layers
        self.get_bijections = lru_cache(CACHED_WINDOWS)(
            lambda window: layers.get_field(window).bijection()
        )
        self.get_view = lru_cache(CACHED_FRAMES)(self._render_view)

    def find_window(self, t: int) -> int | None:
        """Return the best window for frame `t`, or None if the fit does not cover the frame."""
        window = int(self.layers.windows.find(t))
        return window if t in self.layers.windows.spans[window] else None

    @torch.no_grad()
    def move(self, window: int, t: int, sources: Sequence[int], xy: np.ndarray) -> np.ndarray:
        """Move positions (..., 2) in frame `t` with every layer, giving (K, L, ..., 2) cells."""
        field, bijections = self.layers.get_field(window), self.get_bijections(window)
        device, count = field.gain.device, field.num_layers
        times = torch.tensor([t, *sources], device=device) - self.layers.windows.spans[window].start
        points = torch.from_numpy(self.footage.to_processing(xy).reshape(1, -1, 2)).to(device)
        layer = torch.arange(count, device=device).repeat_interleave(points.shape[1])[None]
        uv = bijections.at(times[:1]).to_canonical(layer, points.repeat(1, count, 1))
        moved = bijections.at(times[1:]).from_canonical(layer, uv).cpu().numpy()
        return self.footage.from_processing(moved).reshape(len(sources), count, *xy.shape)

    @torch.no_grad()
    def _render_view(self, window: int, t: int) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Find the visible layers of a frame.

        Returns:
            The uint8 layer of each cell (h, w), which is L in the mask; the depths (L,); and the
            masked and the total area (2, L) of each layer.
        """
        field, footage = self.layers.get_field(window), self.footage
        device, time = field.gain.device, t - self.layers.windows.spans[window].start
        grid = cv2.resize(footage.grid, None, None, 1 / VIEW_SPACING_CELLS, 1 / VIEW_SPACING_CELLS)
        xy = normalize(footage.to_processing(grid), field.size).reshape(1, -1, 2)
        times, points = torch.tensor([time], device=device), torch.from_numpy(xy).to(device)
        rays = field.cast(times, points, None, self.get_bijections(window))
        layer = rays.canonical[..., 2].gather(2, rays.weight.max(2, keepdim=True).indices)
        labels = layer.cpu().numpy().astype(np.uint8).reshape(grid.shape[:2])
        labels = cv2.resize(labels, footage.size[::-1], interpolation=cv2.INTER_NEAREST_EXACT)
        masked, count = footage.get_masked(t), field.num_layers
        areas = [np.bincount(part, minlength=count) for part in (labels[masked], labels.ravel())]
        labels[masked] = count
        depths = field.depths[time].cpu().numpy().copy()
        depths[field.backdrop] = np.inf
        return labels, depths, np.array(areas)


class HoleLayers:
    """The layers that remain in a hole, as seen from the frames `sources`.

    Attributes:
        proposals: Assignments (R, C) of layers to the cells. The first is the frontmost opaque one.
    """

    def __init__(self, views: LayerViews, window: int, hole: Hole, sources: Sequence[int]):
        self.views, self.window, self.hole = views, window, hole
        self._span = views.layers.windows.spans[window]
        nodes, self._upsample = make_coarse_grid(hole.grid.shape[:2], MOTION_SPACING_CELLS)
        self._nodes = nodes + (hole.grid[0, 0] - 0.5)
        sources = [s for s in sources if s in self._span]
        self._moved = dict(zip(sources, self._move_nodes(sources), strict=True))
        order, weights = self._composite_layers()
        areas = weights[hole.cells].sum(0)
        ranked = np.argsort(-areas)[:NUM_WHOLE_LAYERS]
        largest = order[ranked[areas[ranked] >= MIN_WHOLE_LAYER_SHARE * areas.sum()]]
        frontmost = order[weights.argmax(-1)]
        self.proposals = [frontmost, *(np.full_like(frontmost, layer) for layer in largest)]

    def align(
        self, sources: Sequence[int], labels: np.ndarray, filled: np.ndarray | None = None
    ) -> Iterator[Alignment]:
        """Move each cell with its layer in `labels` (R, C) to the `sources` in the window.

        For an inpainted source, `filled` (h, w) gives the layers that have replaced its mask.
        """
        for s in (s for s in sources if s in self._span):
            if s not in self._moved:
                self._moved[s] = self._move_nodes([s])[0]
            view, depths, _ = self.views.get_view(self.window, s)
            if filled is not None:
                view = np.where(view == len(depths), filled, view)
            xy = self._move_cells(s, labels)
            seen = remap_image(view, xy, None, cv2.INTER_NEAREST)
            seen = np.where(seen == len(depths), labels, seen)
            tolerance = SAME_MOTION_CELLS + SAME_SPEED_CELLS * abs(s - self.hole.t)
            visible = length(self._move_cells(s, seen) - xy) < tolerance
            visible |= depths.take(seen) > depths.take(labels)
            yield Alignment(s, xy, visible, False)

    def _move_nodes(self, sources: Sequence[int]) -> np.ndarray:
        """Move the coarse grid with every layer, giving (K, L, rows, columns, 2) positions.

        Nothing constrains the deformation of a layer behind the object, so it would bend straight
        lines there. An affine fit to the motion around the mask replaces it.
        """
        t, nodes = self.hole.t, self._nodes
        moved = self.views.move(self.window, t, sources, nodes)
        seen = remap_image(self.views.get_view(self.window, t)[0], nodes, None, cv2.INTER_NEAREST)
        masked = seen == moved.shape[1]
        basis = np.dstack([nodes - nodes.mean((0, 1)), np.ones_like(masked)])
        if masked.all() or np.linalg.matrix_rank(basis[~masked]) < basis.shape[-1]:
            return moved
        for layer, positions in enumerate(moved.swapaxes(0, 1)):
            weight = np.where(seen[~masked] == layer, 1, HIDDEN_NODE_WEIGHT)
            solution = np.linalg.pinv(basis[~masked] * weight[:, None]) * weight
            positions[:, masked] = basis[masked] @ (solution @ positions[:, ~masked])
        return moved

    def _move_cells(self, s: int, labels: np.ndarray) -> np.ndarray:
        """Move each cell to frame `s` with its layer in `labels` (R, C)."""
        xy = np.empty_like(self.hole.grid)
        for layer in np.flatnonzero(np.bincount(labels.ravel())).tolist():
            cv2.copyTo(self._upsample(self._moved[s][layer]), (labels == layer).view(np.uint8), xy)
        return xy

    def _composite_layers(self) -> tuple[np.ndarray, np.ndarray]:
        """Return the N remaining layers from front to back, and their weights (R, C, N)."""
        t = self.hole.t
        views = {s: self.views.get_view(self.window, s) for s in (t, *self._moved)}
        masked, total = np.sum([areas for *_, areas in views.values()], 0)
        order = np.argsort(views[t][1], kind="stable").tolist()
        order = [k for k in order if masked[k] < MAX_MASKED_FRACTION * total[k]] or order[-1:]
        weights, transmittance = [], np.ones(self.hole.cells.shape, np.float32)
        for layer in order:
            opaque, observed = np.zeros_like(transmittance), np.zeros_like(transmittance)
            for s, moved in self._moved.items():
                view, depths, _ = views[s]
                xy, weight = self._upsample(moved[layer]), np.float32(1 / abs(s - t) ** 2)
                seen = remap_image(view, xy, len(depths), cv2.INTER_NEAREST)
                opaque += weight * (seen == layer)
                observed += (weight * np.append(depths >= depths[layer], False)).take(seen)
            opaque += NEIGHBOR_WEIGHT * spread(opaque / (observed + 1e-9), observed, 1)
            weights.append(transmittance * opaque / (observed + NEIGHBOR_WEIGHT))
            transmittance = transmittance - weights[-1]
        # Cells in which all layers are transparent continue their neighbors.
        smooth = np.atleast_3d(spread(cv2.merge(weights), 1 - transmittance, 1))
        return np.array(order, np.uint8), smooth
