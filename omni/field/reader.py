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

from omni.correspondences.colors import estimate_noise
from omni.field.model.field import Field, Rays
from omni.field.model.rendering import composite
from omni.geometry.bilinear import sample_video
from omni.geometry.coords import inside, tolerance_scale
from omni.geometry.records import ArrayRecord

__all__ = ["Comparison", "FieldReader", "Seeds", "WindowTracks"]

MIN_COLOR_LIKELIHOOD = 1e-3
"""Likelihood of a sample with the wrong color. If all are wrong, the density alone decides."""

MIN_POSTERIOR = 0.01
"""Probability of being the visible sample below which a sample is not tested as an occluder."""

SAME_POINT_PX = 3.0
"""Distance within which a sample maps back to the query, at a 256 px short side. Such a sample
lies on the same surface, so it does not occlude the query."""

PATCH_OFFSETS = (0.0, 0), (1, 0), (0, 1), (-1, 0), (0, -1), (1, 1), (-1, 1), (-1, -1), (1, -1)
"""Points (x, y) of a 3 x 3 patch, starting with its center and the two axes."""

PATCH_SPACING_PX = 2.0
"""Spacing of the 3 x 3 patch whose appearance is compared, at a 256 px short side."""

VOTE_SPACING_PX = 1.0
"""Spacing of the 3 x 3 rays that vote on the depth of a point, at a 256 px short side."""

PATCH_TOLERANCE = 3.0
"""Unit of the color change of a uniform patch, in noise levels. A patch's contrast is added."""

APPEARANCE_WEIGHT = 0.5
"""Weight of a patch's color change as evidence of occlusion, relative to the coverage of the point,
which is the probability that its pixel shows another surface."""

OCCLUSION_THRESHOLD = 0.9
"""Sum of coverage and weighted color change at which a point is as likely occluded as visible."""

MIN_OCCLUDER_COVERAGE = 0.5
"""Coverage of a point from which the depth of its occluder is reported."""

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

    def select(self, rows: Tensor | np.ndarray) -> Seeds:
        """Return the points with the given indices."""
        return Seeds(self.xy[rows], self.time[rows], self.depth[rows])

    def add_time_axis(self) -> Seeds:
        """Reshape points (...) to (..., 1), so that they broadcast against times (M,)."""
        return Seeds(self.xy[..., None, :], self.time[..., None], self.depth[..., None])


class Comparison(NamedTuple):
    """Rays through the field, compared with the colors that the video has at their pixels.

    Attributes:
        rays: Samples along the rays.
        posterior: (S, ...) probability that a sample is the visible one, given the observed color.
        residual: (...) rendering error, in noise levels.
    """

    rays: Rays
    posterior: Tensor
    residual: Tensor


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

    def compare(self, xy: Tensor, times: Tensor) -> Comparison:
        """Cast rays at positions (..., 2) and times (...); compare them with the nearest frames."""
        rays = self.field.cast(xy, times)
        observed = self.observe(xy, times)
        noise = self._look_up_noise(times)

        red, green, blue = (rays.color - observed.contiguous()).abs().unbind(-1)
        likelihood = ((red + green + blue) / (-3 * noise)).exp()
        posterior = rays.weight * (likelihood + MIN_COLOR_LIKELIHOOD)

        residual = (composite(rays.weight, rays.color) - observed).abs().mean(-1) / noise
        return Comparison(rays, posterior / posterior.sum(0), residual)

    def observe(self, xy: Tensor, times: Tensor) -> Tensor:
        """Interpolate the colors (..., 3) in [0, 1] of the nearest frames at positions (..., 2)."""
        return sample_video(self.frames, xy, self.field.find_frames(times)) / 255

    def observe_patch(self, xy: Tensor, times: Tensor) -> Tensor:
        """Return the colors (N, P, 3) around points (N, 2), by which `track` recognizes them."""
        return self.observe(self._surround(xy, PATCH_SPACING_PX), times).transpose(0, 1)

    def locate(self, xy: Tensor, times: Tensor) -> Tensor:
        """Find the depth (N,) of the surface that is visible at points (N, 2) at times (N,)."""
        depth, _ = self.inspect(xy, times)
        return depth

    @torch.no_grad()
    def inspect(self, xy: Tensor, times: Tensor) -> tuple[Tensor, Tensor]:
        """Return the visible depth (N,) and the rendering error (N,) at points (N, 2).

        The neighboring pixels vote too, because the color of one pixel is ambiguous. Depths are
        averaged only around the strongest knot, because there is nothing between two bands.
        """
        bands = self.field.bijection.bands
        rays, posterior, residual = self.compare(self._surround(xy, VOTE_SPACING_PX), times)
        votes = posterior.new_zeros(len(bands), *posterior.shape[1:])
        votes = votes.scatter_add_(0, rays.depth.long(), posterior).sum(1)  # (K, N)

        # A surface between two knots splits its votes, so a knot also counts its whole band's.
        band = bands.limits[:, :1]  # (K, 1); a band is identified by its first knot
        band_votes = (band == band.T).float() @ votes
        best_knot = (band_votes + votes / 2).argmax(0)

        offsets = torch.arange(len(bands), device=xy.device)[:, None] - best_knot
        votes *= (band == band[best_knot].T) & (offsets.abs() <= 1)
        mean_offset = (votes * offsets).sum(0) / votes.sum(0).clamp(min=1e-9)
        return best_knot + mean_offset, residual.mean(0)

    @torch.no_grad()
    def track(self, seeds: Seeds, patch: Tensor, times: Tensor) -> WindowTracks:
        """Track points to times (M,), given their appearance `patch` from `observe_patch`."""
        # The patch is small enough to move affinely, so its center and two neighbors give it.
        triangle = self._surround(seeds.xy, PATCH_SPACING_PX)[:3]
        canonical = self.to_canonical(Seeds(triangle, seeds.time, seeds.depth))
        centers = canonical[0]
        neighbors = canonical[1:]
        moved = self.field.bijection.inverse(centers[:, None], times)

        # Rays are the main cost, and there is nothing to see outside the frame. From here on, the
        # positions inside the frame form a flat list.
        rows, columns = inside(moved[..., :2], self.field.size).nonzero(as_tuple=True)
        xy = moved[rows, columns, :2]
        times = times[columns]

        rays, posterior, residual = self.compare(xy, times)
        occluding = posterior * self._find_occluders(rays, posterior, seeds.select(rows))
        coverage = occluding.sum(0)
        strongest = occluding.max(0, keepdim=True).indices
        occluder = rays.depth.gather(0, strongest)[0]
        occluder = occluder.masked_fill(coverage < MIN_OCCLUDER_COVERAGE, torch.nan)

        axes = self.field.bijection.inverse(neighbors[:, rows], times)[..., :2] - xy
        change = self._measure_patch_change(patch, rows, xy, axes, times)
        evidence = coverage + APPEARANCE_WEIGHT * change
        visibility = ((OCCLUSION_THRESHOLD - evidence) / VISIBILITY_SOFTNESS).sigmoid()

        def scatter(values: Tensor, fill: float) -> Tensor:
            """Arrange the flat list as (N, M), with `fill` outside the frame."""
            return values.new_full(moved.shape[:2], fill).index_put_((rows, columns), values)

        return WindowTracks(
            xy=moved[..., :2].contiguous(),
            depth=moved[..., 2],
            visibility=scatter(visibility, fill=0),
            occluder=scatter(occluder, fill=torch.nan),
            residual=scatter(residual, fill=0),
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
        path = self.move(seeds.add_time_axis(), probes)[..., :2]

        in_frame = inside(path, self.field.size)
        rows, columns = in_frame.nonzero(as_tuple=True)
        residual = self.compare(path[rows, columns], probes[columns]).residual
        total = residual.new_zeros(in_frame.shape).index_put_((rows, columns), residual).sum(1)

        # The query counts as a probe, so the mean exists even if no other probe is in the frame.
        mean = (total + at_query) / (in_frame.sum(1) + 1)
        return torch.maximum(mean, QUERY_ERROR_WEIGHT * at_query)

    def _find_occluders(self, rays: Rays, posterior: Tensor, seeds: Seeds) -> Tensor:
        """Return a mask (S, N) of the visible samples that do not map back to their points (N,)."""
        visible = posterior > MIN_POSTERIOR
        samples, rows = visible.nonzero(as_tuple=True)
        returned = self.field.bijection.inverse(rays.canonical[samples, rows], seeds.time[rows])
        distance = (returned[:, :2] - seeds.xy.index_select(0, rows)).norm(dim=-1)
        return visible.index_put_((samples, rows), distance > SAME_POINT_PX * self._scale)

    def _measure_patch_change(
        self, patch: Tensor, rows: Tensor, xy: Tensor, axes: Tensor, times: Tensor
    ) -> Tensor:
        """Return the median color change (L,) of patches at L positions; see `PATCH_TOLERANCE`.

        Args:
            patch: (N, P, 3) colors around the queries.
            rows: (L,) index of the query of each position.
            xy: (L, 2) positions.
            axes: (2, L, 2) steps from each position to the next point of its patch in x and in y.
            times: (L,) times of the positions.
        """
        right, down = axes
        x, y = self.offsets.T[..., None, None]
        colors = self.observe(xy.addcmul(x, right).addcmul_(y, down), times)
        difference = colors - patch.transpose(0, 1).index_select(1, rows)
        red, green, blue = difference.abs_().unbind(-1)

        contrast = patch.std(1).mean(-1)
        tolerance = PATCH_TOLERANCE * self._look_up_noise(times) + contrast[rows]
        return (red + green + blue).median(0).values / (3 * tolerance)

    def _look_up_noise(self, times: Tensor) -> Tensor:
        """Return the noise level at each time. Indexing with a scalar would wait for a GPU."""
        return self.noise.take(self.field.find_frames(times))

    def _surround(self, xy: Tensor, spacing: float) -> Tensor:
        """Return the points (P, ..., 2) of 3 x 3 patches around positions (..., 2)."""
        batch_axes = [1] * (xy.dim() - 1)
        return xy + spacing * self._scale * self.offsets.view(-1, *batch_axes, 2)
