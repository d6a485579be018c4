"""Read tracks from the field of one window: which surface a pixel shows, and when it is visible.

A query lies on the surface along its ray that has the most rendering weight and the observed color.
It moves with that single 3D point, so its track is cycle consistent. It is occluded where the ray
through its position is stopped by other points, or where the frame has another appearance.

Shapes: T frames, K depth knots, N points, M times, S samples per ray, P points of a patch.
Positions are in processing pixels, and times count from the start of the window.
"""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from omni.correspondences.appearance import estimate_noise
from omni.field.model.field import Field, Rays
from omni.field.model.rendering import composite
from omni.geometry.bilinear import sample_video
from omni.geometry.coords import inside, tolerance_scale
from omni.geometry.records import ArrayRecord

__all__ = ["FieldReader", "Seeds", "WindowTracks"]

MIN_COLOR_LIKELIHOOD = 1e-3
"""Likelihood of a sample with the wrong color. If all are wrong, the density alone decides."""

MIN_POSTERIOR = 0.01
"""Probability of being the visible sample below which one is not tested as an occluder."""

SAME_POINT_PX = 3.0
"""Distance within which a sample maps back to the query, at a 256 px short side. Such a sample
lies on the same surface, so it does not occlude the query."""

PATCH_OFFSETS = (0.0, 0), (1, 0), (0, 1), (-1, 0), (0, -1), (1, 1), (-1, 1), (-1, -1), (1, -1)
"""Points (x, y) of a 3 x 3 patch, starting with its center and the two axes."""

PATCH_SPACING_PX = 2.0
"""Spacing of the 3 x 3 patch whose appearance is compared, at a 256 px short side."""

PATCH_TOLERANCE = 3.0
"""Unit of the color change of a uniform patch, in noise levels. Its contrast is added."""

APPEARANCE_WEIGHT = 0.5
"""Weight of that change as evidence of occlusion, relative to the weight of other surfaces."""

OCCLUSION_THRESHOLD = 0.9
"""Sum of both at which a point is as likely occluded as visible."""

VISIBILITY_SOFTNESS = 0.15
"""Scale of the logistic function that turns the evidence of occlusion into a probability."""

NUM_PROBE_FRAMES = 12
"""Number of frames in which the rendering error of a track is measured."""

QUERY_ERROR_WEIGHT = 0.6
"""Fraction of the rendering error at the query that bounds the error of a track from below. A query
on a surface that is missing from the volume would otherwise follow the well-rendered background."""


class Seeds(NamedTuple):
    """Points at which tracks enter a window.

    Attributes:
        xy: (N, 2) positions.
        time: (N,) times.
        depth: (N,) depths.
    """

    xy: Tensor
    time: Tensor
    depth: Tensor


@dataclass
class WindowTracks(ArrayRecord):
    """Tracks at M times of one window.

    Attributes:
        xy: (N, M, 2) positions.
        depth: (N, M) depths.
        visibility: (N, M) probability that the point is visible.
        occluder: (N, M) depth of the surface that covers most of the point, or NaN if none does.
        residual: (N, M) rendering error at the position, in noise levels; 0 outside the frame.
    """

    xy: Tensor
    depth: Tensor
    visibility: Tensor
    occluder: Tensor
    residual: Tensor


class FieldReader(nn.Module):
    """A field together with the frames (T, h, w, 3) uint8 that it was fitted to.

    Attributes:
        noise: (T,) unit of color errors in each frame. It grows with noise, texture and contrast,
            so errors in this unit are comparable between dark, noisy and clean videos.
    """

    frames: Tensor
    noise: Tensor
    offsets: Tensor

    def __init__(self, field: Field, frames: np.ndarray):
        super().__init__()
        self.field = field
        self._scale = tolerance_scale(field.size)
        buffers = {
            "frames": torch.from_numpy(frames),
            "noise": torch.tensor([estimate_noise(frame) for frame in frames]),
            "offsets": torch.tensor(PATCH_OFFSETS),
        }
        for name, values in buffers.items():
            self.register_buffer(name, values.to(field.gain.device), persistent=False)

    def move(self, seeds: Seeds, times: Tensor) -> Tensor:
        """Map points to times that broadcast against them, giving (..., 3) x, y and depth."""
        return self.field.bijection.inverse(self.to_canonical(seeds), times)

    def to_canonical(self, seeds: Seeds) -> Tensor:
        """Map points to their positions (..., 3) in the canonical volume."""
        depth = seeds.depth.expand(seeds.xy.shape[:-1])[..., None]
        return self.field.bijection(torch.cat([seeds.xy, depth], -1), seeds.time)

    def compare(self, xy: Tensor, times: Tensor) -> tuple[Rays, Tensor, Tensor]:
        """Cast rays at positions (..., 2), and compare them with the nearest frames.

        Returns:
            The rays, the probability (S, ...) that each sample is the visible one given the
            observed color, and the rendering error (...) in noise levels.
        """
        rays = self.field.cast(xy, times)
        observed = self.observe(xy, times)
        noise = self._look_up_noise(times)
        red, green, blue = (rays.color - observed.contiguous()).abs().unbind(-1)
        likelihood = ((red + green + blue) / (-3 * noise)).exp()
        posterior = rays.weight * (likelihood + MIN_COLOR_LIKELIHOOD)
        residual = (composite(rays.weight, rays.color) - observed).abs().mean(-1) / noise
        return rays, posterior / posterior.sum(0), residual

    def observe(self, xy: Tensor, times: Tensor) -> Tensor:
        """Interpolate the colors (..., 3) in [0, 1] of the nearest frames at positions (..., 2)."""
        return sample_video(self.frames, xy, self.field.find_frames(times)) / 255

    def observe_patch(self, xy: Tensor, times: Tensor) -> Tensor:
        """Return the colors (N, P, 3) around points (N, 2), by which `track` recognizes them."""
        return self.observe(self._surround(xy, PATCH_SPACING_PX), times).transpose(0, 1)

    def locate(self, xy: Tensor, times: Tensor) -> Tensor:
        """Find the depth (N,) of the surface that is visible at points (N, 2) at times (N,)."""
        return self.inspect(xy, times)[0]

    @torch.no_grad()
    def inspect(self, xy: Tensor, times: Tensor) -> tuple[Tensor, Tensor]:
        """Return the visible depth (N,) and the rendering error (N,) at points (N, 2).

        The neighboring pixels vote too, because the color of one pixel is ambiguous. Depths are
        averaged only around the strongest knot, because there is nothing between two bands.
        """
        bands = self.field.bijection.bands
        rays, posterior, residual = self.compare(self._surround(xy, 1.0), times)
        votes = posterior.new_zeros(len(bands), *posterior.shape[1:])
        votes = votes.scatter_add_(0, rays.depth.long(), posterior).sum(1)
        knots = torch.arange(len(bands), device=xy.device)[:, None]
        band = bands.limits[:, :1]
        best = ((band == band.T).float() @ votes + votes / 2).argmax(0)
        votes *= (band == band[best].T) & ((knots - best).abs() <= 1)
        depth = best + (votes * (knots - best)).sum(0) / votes.sum(0).clamp(min=1e-9)
        return depth, residual.mean(0)

    @torch.no_grad()
    def track(self, seeds: Seeds, patch: Tensor, times: Tensor) -> WindowTracks:
        """Track points to times (M,), given their appearance `patch` from `observe_patch`."""
        around = self._surround(seeds.xy, PATCH_SPACING_PX)[:3]
        canonical = self.to_canonical(Seeds(around, seeds.time, seeds.depth))
        moved = self.field.bijection.inverse(canonical[0, :, None], times)
        # Rays are the main cost, and there is nothing to see outside the frame.
        rows, columns = cells = inside(moved[..., :2], self.field.size).nonzero(as_tuple=True)
        path = moved[rows, columns, :2]
        times = times[columns]
        rays, posterior, residual = self.compare(path, times)
        foreign = posterior * self._find_foreign(rays, posterior, Seeds(*(v[rows] for v in seeds)))
        covered = foreign.sum(0)
        # The patch is small enough to move affinely, so its center and two neighbors give it.
        right, down = self.field.bijection.inverse(canonical[1:, rows], times)[..., :2] - path
        x, y = self.offsets.T[..., None, None]
        colors = self.observe(path.addcmul(x, right).addcmul_(y, down), times)
        red, green, blue = (colors - patch.transpose(0, 1).index_select(1, rows)).abs_().unbind(-1)
        tolerance = PATCH_TOLERANCE * self._look_up_noise(times) + patch.std(1).mean(-1)[rows]
        change = (red + green + blue).median(0).values / (3 * tolerance)
        evidence = covered + APPEARANCE_WEIGHT * change
        occluder = rays.depth.gather(0, foreign.max(0, keepdim=True).indices)[0]

        def scatter(values: Tensor, fill: float) -> Tensor:
            return values.new_full(moved.shape[:2], fill).index_put_(cells, values)

        return WindowTracks(
            xy=moved[..., :2].contiguous(),
            depth=moved[..., 2],
            visibility=scatter(
                ((OCCLUSION_THRESHOLD - evidence) / VISIBILITY_SOFTNESS).sigmoid(), 0
            ),
            occluder=scatter(occluder.masked_fill(covered < 0.5, torch.nan), torch.nan),
            residual=scatter(residual, 0),
        )

    @torch.no_grad()
    def measure_error(self, seeds: Seeds, at_query: Tensor) -> Tensor:
        """Return the mean rendering error (N,) along the tracks of points, in noise levels.

        It is measured in fixed frames, so it does not depend on the times that are requested.
        `at_query` (N,) is the error that `inspect` finds at the points.
        """
        count = min(NUM_PROBE_FRAMES, self.field.num_frames)
        last = self.field.num_frames - 1
        probes = torch.arange(count, device=seeds.xy.device) * last // (count - 1)
        xy, time, depth = (values[:, None] for values in seeds)
        path = self.move(Seeds(xy, time, depth), probes)[..., :2]
        in_frame = inside(path, self.field.size)
        cells = in_frame.nonzero(as_tuple=True)
        residual = self.compare(path[cells], probes[cells[1]])[2]
        total = residual.new_zeros(in_frame.shape).index_put_(cells, residual).sum(1)
        along = (total + at_query) / (in_frame.sum(1) + 1)
        return torch.maximum(along, QUERY_ERROR_WEIGHT * at_query)

    def _find_foreign(self, rays: Rays, posterior: Tensor, seeds: Seeds) -> Tensor:
        """Return a mask (S, N) of the visible samples that do not map back to their points (N,)."""
        foreign = posterior > MIN_POSTERIOR
        _, rows = cells = foreign.nonzero(as_tuple=True)
        returned = self.field.bijection.inverse(rays.canonical[cells], seeds.time[rows])[:, :2]
        miss = (returned - seeds.xy.index_select(0, rows)).norm(dim=-1)
        return foreign.index_put_(cells, miss > SAME_POINT_PX * self._scale)

    def _look_up_noise(self, times: Tensor) -> Tensor:
        """Return the noise level at each time. Indexing with a scalar would wait for a GPU."""
        return self.noise.take(self.field.find_frames(times))

    def _surround(self, xy: Tensor, spacing: float) -> Tensor:
        """Return 3 x 3 patches (P, ..., 2) around positions (..., 2), which come first."""
        return xy + spacing * self._scale * self.offsets.view(-1, *[1] * (xy.dim() - 1), 2)
