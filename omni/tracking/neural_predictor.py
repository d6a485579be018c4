"""Track points through a neural field, as in OmniMotion.

Shapes: N points, T times.
"""

from dataclasses import replace

import numpy as np
import torch

from omni.field.model.field import Rays
from omni.geometry.coords import (
    REFERENCE_SIDE_PX,
    denormalize,
    inside,
    normalize,
)
from omni.runtime.progress import Progress, no_progress
from omni.tracking.field_predictor import FieldPredictor, group_by_time
from omni.tracking.fusion import FieldEstimate

__all__ = ["NeuralPredictor"]


SIGMA_PER_ROOT_FRAME_PX = 0.25
"""Drift of a track per square root of the frames since its query, at a 256 px short side."""

SIGMA_PER_CYCLE_ERROR = 0.5
"""Increase of the standard deviation per pixel of cycle error."""


class NeuralPredictor(FieldPredictor):
    """A `FieldPredictor` for a neural field, which always covers the whole video.

    Visibility is the transmittance in front of the mapped point (OmniMotion, supplement). The paper
    has no uncertainty; sigma is a rough estimate from the time since the query and the cycle error.
    """

    @torch.no_grad()
    def predict(  # noqa: D102
        self, query_points: np.ndarray, times: np.ndarray, progress: Progress = no_progress
    ) -> FieldEstimate:
        values = np.empty((len(query_points), len(times), 4), np.float32)
        for index in group_by_time(query_points[:, 0], max(1, self.chunker.size // 4)):
            values[index] = self._map_queries(query_points[index], times)
            progress(len(index))
        drift = SIGMA_PER_ROOT_FRAME_PX * np.sqrt(np.abs(times - query_points[:, :1]))
        sigma = drift * min(self.size) / REFERENCE_SIDE_PX + SIGMA_PER_CYCLE_ERROR * values[..., 3]
        return FieldEstimate(values[..., :2].copy(), values[..., 2], sigma.astype(np.float32))

    def _map_queries(self, points: np.ndarray, times: np.ndarray) -> np.ndarray:
        """Return x, y, visibility and cycle error (n, T, 4) of queries that share their time."""
        field = self.windows[0]
        start = torch.from_numpy(self.region.query_positions(points)).to(self.device)
        query_time = torch.tensor([float(points[0, 0])], device=self.device)
        rays = field.cast(query_time, normalize(start, self.size)[None])
        target_times = torch.as_tensor(times, dtype=torch.float32, device=self.device)
        parts = []
        for batch in target_times.split(max(1, self.chunker.size // len(start))):
            mapped, _ = field.map_rays(_expand_rays(rays, len(batch)), batch)
            target_rays = field.cast(batch, mapped[..., :2])
            returned, _ = field.map_rays(target_rays, query_time.expand_as(batch))
            cycle_error = (denormalize(returned[..., :2], self.size) - start).norm(dim=-1)
            pixels = denormalize(mapped[..., :2], self.size)
            margin = field.render.occlusion_margin + target_rays.step
            visibility = target_rays.transmittance_at(mapped[..., 2] - margin)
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
