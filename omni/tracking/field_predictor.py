"""Evaluate a fitted field: map points between times, and render color and depth.

Shapes: N points, T times.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator

import numpy as np
import torch

from omni.field.windows import FieldWindows
from omni.geometry.coords import (
    normalize,
    pixel_centers,
    processing_size,
)
from omni.runtime.progress import Progress, no_progress
from omni.storage.store import Store
from omni.tracking.chunking import AdaptiveChunker
from omni.tracking.fusion import FieldEstimate

__all__ = ["FieldPredictor", "group_by_time"]


class FieldPredictor(ABC):
    """Maps points and renders images with a fitted field.

    Args:
        store: Preprocessed video that the field was fitted to.
        windows: Fitted fields, on the device to compute on.
        chunk: Number of rays to process at once.
    """

    def __init__(self, store: Store, windows: FieldWindows, chunk: int):
        self.windows, self.frames = windows, store.frames
        self.region, self.timeline = store.region, store.timeline
        self.size, self.num_frames = store.size, store.num_frames
        self.device = next(windows[-1].parameters()).device
        self.chunker = AdaptiveChunker(chunk, self.device)

    @abstractmethod
    def predict(
        self, query_points: np.ndarray, times: np.ndarray, progress: Progress = no_progress
    ) -> FieldEstimate:
        """Map queries to other times through the canonical volume.

        Args:
            query_points: (N, 3) t, y, x in original pixels.
            times: (T,) times in frames.
            progress: Called with the number of finished queries.
        """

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
        window = int(self.windows.find(time))
        field, start = self.windows[window], self.windows.spans[window].start
        times = torch.tensor([float(time - start)], device=self.device)
        color, depth = torch.empty(len(xy), 3), torch.empty(len(xy))

        def render_rays(rows: slice) -> None:
            rays = field.cast(times, xy[None, rows])
            color[rows] = rays.composite_color()[0].clamp(0, 1).cpu()
            depth[rows] = rays.composite_depth()[0].cpu()

        self.chunker.run(len(xy), render_rays)
        return color.view(*size, 3).numpy(), depth.view(size).numpy()


def group_by_time(times: np.ndarray, limit: int) -> Iterator[np.ndarray]:
    """Yield the indices of queries that share a time, at most `limit` at once."""
    for time in np.unique(times):
        index = np.flatnonzero(times == time)
        yield from np.split(index, range(limit, len(index), limit))
