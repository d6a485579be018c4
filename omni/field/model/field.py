"""The quasi-3D field, which combines the bijections, the canonical volume and rendering.

Everything here is in normalized coordinates: x, y in [-1, 1] per axis, depth in [0, 2] along
orthographic rays. Shapes: K groups sharing one time, N points per group, S samples per ray.
"""

from dataclasses import dataclass

import torch
from torch import Tensor, nn
from torch.nn.functional import pad

from omni.config import ModelConfig, RenderConfig
from omni.field.model import rendering
from omni.field.model.bijection import GlobalMotion, PlaneMotion, RealNVP, SplineCode
from omni.field.model.canonical import CanonicalVolume

__all__ = ["Field", "LayerMap", "Rays"]


@dataclass
class Rays:
    """Samples along pixel rays, mapped to canonical space.

    Attributes:
        canonical: (K, N, S, 3) canonical positions.
        depth: (K, N, S) depths in the local volume.
        weight: (K, N, S) rendering weights.
        color: (K, N, S, 3) colors in [0, 1].
        step: Distance between samples along a ray.
    """

    canonical: Tensor
    depth: Tensor
    weight: Tensor
    color: Tensor
    step: float

    def composite_color(self) -> Tensor:
        """Render the color (K, N, 3) of each ray."""
        return rendering.composite(self.weight, self.color)

    def composite_depth(self) -> Tensor:
        """Render the expected depth (K, N) of each ray."""
        return rendering.composite(self.weight, self.depth[..., None])[..., 0]

    def transmittance_at(self, depth: Tensor) -> Tensor:
        """Compute the fraction of light (K, N) that reaches a depth (K, N) on each ray."""
        return rendering.transmittance_at(self.weight, self.depth, self.step, depth)


class LayerMap(nn.Module):
    """Depth of the motion layer that is visible in each cell of each frame. It is not trained.

    There is no surface between two layers, so the map is not interpolated.
    """

    def __init__(self, num_frames: int, cells: int):
        super().__init__()
        self.depth = nn.Parameter(torch.ones(num_frames, cells, cells), requires_grad=False)

    def at(self, times: Tensor, xy: Tensor) -> Tensor:
        """Look up the depth (K, N) nearest to times (K,) and normalized positions (K, N, 2)."""
        num_frames, cells, _ = self.depth.shape
        frame = times.round().long().clamp(0, num_frames - 1)[:, None]
        position = (xy.detach().nan_to_num() + 1) * (cells / 2)
        column, row = position.clamp(0, cells - 1).long().unbind(-1)
        index = (frame * cells + row) * cells + column
        return self.depth.flatten().index_select(0, index.flatten()).view_as(index)


class Field(nn.Module):
    """A canonical volume of density and color, with a bijection to the local volume at any time.

    Args:
        num_frames: Number of frames in the video.
        model: Network sizes.
        render: Ray sampling settings.
        device: Target device, which selects the grid implementation. The field is not moved to it.
    """

    def __init__(
        self,
        num_frames: int,
        model: ModelConfig,
        render: RenderConfig,
        device: torch.device | str = "cpu",
    ):
        super().__init__()
        self.num_frames, self.render = num_frames, render
        self.bijection = RealNVP(
            SplineCode(num_frames, model.code_dim),
            model.code_dim,
            couplings=model.couplings,
            octaves=model.octaves,
            hidden=model.hidden,
            layers=model.layers,
            bound=model.scale_bound,
        )
        self.motion = GlobalMotion(num_frames)
        self.planes = PlaneMotion(num_frames, model.planes) if model.planes else None
        if self.planes is not None:
            self.motion.requires_grad_(False)  # the planes absorb any remaining motion
        self.surface = LayerMap(num_frames, model.surface) if render.samples == 1 else None
        self.volume = CanonicalVolume(
            model.canonical_hidden, model.grid_levels, model.grid_log2_size, device
        )

    def stabilize(self, times: Tensor, points: Tensor) -> Tensor:
        """Remove the global motion at times (K,) from local points (K, N, 3)."""
        return GlobalMotion.stabilize(points, self.motion.at(times))

    def to_canonical(self, times: Tensor, points: Tensor) -> Tensor:
        """Map (K, N, 3) local points (x, y, depth) at (K,) times into canonical space.

        In `eval` mode points are in double precision, here and in `from_canonical`.
        """
        local = self.stabilize(times, _center_depth(self._promote_precision(points)))
        if self.planes is not None:
            local = PlaneMotion.stabilize(local, self.planes.at(times))
        return self.bijection(local, self.bijection.embed(times))[0]

    def from_canonical(self, times: Tensor, points: Tensor, stabilized: bool = False) -> Tensor:
        """Map (K, N, 3) canonical points to local (x, y, depth) at (K,) times.

        The exact inverse of `to_canonical`. With `stabilized`, x and y stay in the stabilized
        plane, where a static scene does not move.
        """
        local = self.bijection.inverse(
            self._promote_precision(points), self.bijection.embed(times)
        )[0]
        if self.planes is not None:
            local = PlaneMotion.restore(local, self.planes.at(times))
        if not stabilized:
            local = GlobalMotion.restore(local, self.motion.at(times))
        return _uncenter_depth(local)

    def cast(self, times: Tensor, xy: Tensor, jitter: Tensor | None = None) -> Rays:
        """Sample pixel rays over the whole depth range, or at the layer map if there is one.

        Args:
            times: (K,) times in frames, which may be fractional.
            xy: (K, N, 2) normalized pixel positions.
            jitter: (K, N, S) sample offsets in [-0.5, 0.5] for training, or None for bin centers.

        Returns:
            Rays with (K, N, S) samples.
        """
        samples, xy = self.render.samples, xy.to(self.volume.network_dtype)
        if self.surface is not None:
            depth = self.surface.at(times, xy)[..., None]
        else:
            offset = xy.new_zeros(*xy.shape[:2], samples) if jitter is None else jitter
            depth = rendering.stratified_depths(offset)
        step = (rendering.FAR - rendering.NEAR) / samples
        points = torch.cat([xy[..., None, :].expand(*depth.shape, 2), depth[..., None]], dim=-1)
        canonical = self.to_canonical(times, points.flatten(1, 2)).view(points.shape)
        density, color = self.volume(canonical.to(depth.dtype))
        # Every pixel shows a surface, so the last sample is opaque and the weights sum to one.
        # Otherwise the distortion loss would be minimized by an empty volume.
        opacity = pad(rendering.alpha(density[..., :-1], step), (0, 1), value=1.0)
        weight = rendering.weights(opacity)
        return Rays(canonical, depth, weight, color, step)

    def map_rays(self, rays: Rays, times: Tensor) -> tuple[Tensor, Tensor]:
        """Map ray samples to other times and composite their positions.

        Args:
            rays: Output of `cast`.
            times: (K,) target times in frames.

        Returns:
            Composited x, y and depth (K, N, 3), and the positions of all samples (K, N, S, 3).
        """
        flat = rays.canonical.flatten(1, 2)
        mapped = self.from_canonical(times, flat).view(rays.canonical.shape)
        return rendering.composite(rays.weight, mapped), mapped

    def _promote_precision(self, points: Tensor) -> Tensor:
        """Convert points to double precision, except during training."""
        return points if self.training else points.double()

    def surface_depth(self, times: Tensor, xy: Tensor) -> Tensor:
        """Render the depth (K, N) of the visible surface at normalized positions (K, N, 2)."""
        return self.cast(times, xy).composite_depth()


def _center_depth(points: Tensor) -> Tensor:
    return torch.cat([points[..., :2], points[..., 2:] - 1], dim=-1)


def _uncenter_depth(points: Tensor) -> Tensor:
    return torch.cat([points[..., :2], points[..., 2:] + 1], dim=-1)
