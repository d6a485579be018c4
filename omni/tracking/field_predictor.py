"""Evaluate a fitted field: map points between times, and render color and depth.

Shapes: N points, T times.
"""

from collections.abc import Iterator
from dataclasses import replace

import numpy as np
import torch

from omni.field.model.field import Field, Rays
from omni.geometry.coords import (
    REFERENCE_SIDE_PX,
    denormalize,
    inside,
    normalize,
    pixel_centers,
    processing_size,
)
from omni.runtime.progress import Progress, no_progress
from omni.storage.store import Store
from omni.tracking.chunking import AdaptiveChunker
from omni.tracking.fusion import FieldEstimate

__all__ = ["FieldPredictor"]


CYCLE_THRESHOLD_PX = 6.0
"""Cycle error above which a point counts as occluded by another surface, at a 256 px short side."""


class FieldPredictor:
    """Maps points and renders images with a fitted field.

    Args:
        store: Preprocessed video that the field was fitted to.
        field: Fitted field, on the device to compute on.
        chunk: Number of rays to process at once.
    """

    def __init__(self, store: Store, field: Field, chunk: int):
        self.field = field
        self.region, self.timeline = store.region, store.timeline
        self.size, self.num_frames = store.size, store.num_frames
        self.device = next(field.parameters()).device
        self.chunker = AdaptiveChunker(chunk, self.device)

    @torch.no_grad()
    def predict(
        self, query_points: np.ndarray, times: np.ndarray, progress: Progress = no_progress
    ) -> FieldEstimate:
        """Map queries to other times through the canonical volume.

        Visibility is the transmittance in front of the mapped point (OmniMotion, supplement). With
        one sample per ray there is no transmittance, and a cycle test is used instead.

        Args:
            query_points: (N, 3) t, y, x in original pixels.
            times: (T,) times in frames.
            progress: Called with the number of finished queries.
        """
        values = np.empty((len(query_points), len(times), 4), np.float32)
        for index in _group_by_time(query_points[:, 0], max(1, self.chunker.size // 4)):
            values[index] = self._map_queries(query_points[index], times)
            progress(len(index))
        return FieldEstimate(
            xy=values[..., :2].copy(), visibility=values[..., 2], cycle_error=values[..., 3]
        )

    @torch.no_grad()
    def render(self, time: float, short_side: int = 0) -> tuple[np.ndarray, np.ndarray]:
        """Render the field at one time.

        Args:
            time: Time in frames, which may be fractional.
            short_side: Maximum short side of the images in pixels; 0 uses the processing
                resolution.

        Returns:
            (h, w, 3) color in [0, 1] and (h, w) depth.
        """
        size = processing_size(self.size, min(short_side, *self.size))
        xy = normalize(torch.from_numpy(pixel_centers(size)), size).reshape(-1, 2).to(self.device)
        times = torch.tensor([float(time)], device=self.device)
        color, depth = torch.empty(len(xy), 3), torch.empty(len(xy))

        def render_rays(rows: slice) -> None:
            rays = self.field.cast(times, xy[None, rows])
            color[rows] = rays.composite_color()[0].cpu()
            depth[rows] = rays.composite_depth()[0].cpu()

        self.chunker.run(len(xy), render_rays)
        return color.view(*size, 3).numpy(), depth.view(size).numpy()

    def _map_queries(self, points: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Return x, y, visibility and cycle error (n, T, 4) of queries that share their time."""
        start = torch.from_numpy(self.region.query_positions(points)).to(self.device)
        query_time = torch.tensor([float(points[0, 0])], device=self.device)
        rays = self.field.cast(query_time, normalize(start, self.size)[None])
        target_times = torch.as_tensor(times, dtype=torch.float32, device=self.device)
        threshold = CYCLE_THRESHOLD_PX * min(self.size) / REFERENCE_SIDE_PX
        parts = []
        for batch in target_times.split(max(1, self.chunker.size // len(start))):
            mapped, _ = self.field.map_rays(_expand_rays(rays, len(batch)), batch)
            target_rays = self.field.cast(batch, mapped[..., :2])
            returned, _ = self.field.map_rays(target_rays, query_time.expand_as(batch))
            cycle_error = (denormalize(returned[..., :2], self.size) - start).norm(dim=-1)
            pixels = denormalize(mapped[..., :2], self.size)
            if self.field.surface is None:
                margin = self.field.render.occlusion_margin + target_rays.step
                visibility = target_rays.transmittance_at(mapped[..., 2] - margin)
            else:
                visibility = torch.sigmoid(4 * (1 - cycle_error / threshold))
            visibility = visibility * inside(pixels, self.size)
            parts.append(
                torch.dstack([pixels, visibility, cycle_error]).transpose(0, 1).cpu().numpy()
            )
        return np.concatenate(parts, axis=1)


def _expand_rays(rays: Rays, count: int) -> Rays:
    """Broadcast one group of rays to `count` groups without copying."""
    arrays = {name: getattr(rays, name) for name in ("canonical", "depth", "weight", "color")}
    repeated = {name: value.expand(count, *value.shape[1:]) for name, value in arrays.items()}
    return replace(rays, **repeated)


def _group_by_time(times: np.ndarray, limit: int) -> Iterator[np.ndarray]:
    """Yield the indices of queries that share a time, at most `limit` at once."""
    for time in np.unique(times):
        index = np.flatnonzero(times == time)
        yield from np.split(index, range(limit, len(index), limit))
