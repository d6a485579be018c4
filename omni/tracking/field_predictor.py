"""The fitted field alone: where points are at other times, and pictures of it.

Letters: N points, T times, M of them.
"""

import logging
from collections.abc import Callable, Iterator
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
from omni.runtime.memory import is_out_of_memory
from omni.runtime.progress import Progress, no_progress
from omni.storage.store import Store
from omni.tracking.fusion import FieldEstimate

__all__ = ["FieldPredictor"]

log = logging.getLogger(__name__)

SMALLEST_CHUNK = 16

SAME_POINT = 6.0
"""Pixels at a short side of 256 from the query, to which the surface seen where the field takes a
point must lead back: else another surface hides the point there."""


class FieldPredictor:
    """Positions and pictures of a field.

    Args:
        store: finished preprocessing, for the sizes of the video.
        field: fitted, on its device; without one neither `follow` nor `render` can be called.
        chunk: points or rays processed at once.
    """

    def __init__(self, store: Store, field: Field | None, chunk: int):
        self.field, self.chunk = field, chunk
        self.region, self.timeline = store.region, store.timeline
        self.size, self.video_size = store.size, store.video_size
        self.num_frames, self.frames = store.num_frames, store.frames
        self.device = torch.device("cpu") if field is None else next(field.parameters()).device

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
        for index in _same_time(query_points[:, 0], max(1, self.chunk // 4)):
            values[index] = self._follow(query_points[index], times)
            progress(len(index))
        return FieldEstimate(values[..., :2].copy(), values[..., 2], values[..., 3])

    @torch.no_grad()
    def render(self, time: float, short_side: int = 0) -> tuple[np.ndarray, np.ndarray]:
        """Colour `(h', w', 3)` in [0, 1] and depth `(h', w')` of the field at one time in frames.

        Args:
            time: in frames, any real value.
            short_side: bound of the image's size; 0 renders at the processing resolution.
        """
        assert self.field is not None
        field = self.field
        size = processing_size(self.size, min(short_side, *self.size))
        xy = normalize(torch.from_numpy(pixel_centers(size)), size).reshape(-1, 2).to(self.device)
        moment = torch.tensor([float(time)], device=self.device)
        color, depth = torch.empty(len(xy), 3), torch.empty(len(xy))

        def render_rays(rows: slice) -> None:
            rays = field.cast(moment, xy[None, rows])
            color[rows] = rays.composite_color()[0].cpu()
            depth[rows] = rays.composite_depth()[0].cpu()

        self._in_chunks(len(xy), render_rays)
        return color.view(*size, 3).numpy(), depth.view(size).numpy()

    def _follow(self, points: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Return x, y, visibility and cycle error (n, T, 4) of queries that share their time."""
        assert self.field is not None
        start = torch.from_numpy(self.region.query_positions(points)).to(self.device)
        moment = torch.tensor([float(points[0, 0])], device=self.device)
        rays = self.field.cast(moment, normalize(start, self.size)[None])
        moments = torch.as_tensor(times, dtype=torch.float32, device=self.device)
        near = SAME_POINT * min(self.size) / REFERENCE_SIDE_PX
        parts = []
        for part in moments.split(max(1, self.chunk // len(start))):
            arrived, _ = self.field.map_rays(_repeated(rays, len(part)), part)
            seen = self.field.cast(part, arrived[..., :2])
            back, _ = self.field.map_rays(seen, moment.expand_as(part))
            away = (denormalize(back[..., :2], self.size) - start).norm(dim=-1)
            pixels = denormalize(arrived[..., :2], self.size)
            if self.field.surface is None:
                margin = self.field.render.occlusion_margin + seen.step
                visibility = seen.transmittance_at(arrived[..., 2] - margin)
            else:
                visibility = torch.sigmoid(4 * (1 - away / near))
            visibility = visibility * inside(pixels, self.size)
            parts.append(torch.dstack([pixels, visibility, away]).transpose(0, 1).cpu().numpy())
        return np.concatenate(parts, axis=1)

    def _in_chunks(self, total: int, work: Callable[[slice], None]) -> None:
        """Call `work(rows)` for all rows; when out of memory, halve the chunk and continue."""
        start = 0
        while start < total:
            try:
                work(slice(start, min(start + self.chunk, total)))
                start += self.chunk
                continue
            except Exception as error:
                if not is_out_of_memory(error) or self.chunk <= SMALLEST_CHUNK:
                    raise
            self.chunk //= 2
            if self.device.type == "cuda":
                torch.cuda.empty_cache()
            log.warning("out of memory: going on in chunks of %d points", self.chunk)


def _repeated(rays: Rays, count: int) -> Rays:
    """One group of rays as `count` groups, which share memory."""
    arrays = {name: getattr(rays, name) for name in ("canonical", "depth", "weight", "color")}
    repeated = {name: value.expand(count, *value.shape[1:]) for name, value in arrays.items()}
    return replace(rays, **repeated)


def _same_time(times: np.ndarray, limit: int) -> Iterator[np.ndarray]:
    """Indices of queries that share a time, at most `limit` at once."""
    for time in np.unique(times):
        index = np.flatnonzero(times == time)
        yield from np.split(index, range(limit, len(index), limit))
