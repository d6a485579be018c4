"""The field of OmniMotion: a neural canonical volume with Real NVP bijections in 3D.

Everything here is in normalized coordinates: x, y in [-1, 1] per axis, depth in [0, 2] along
orthographic rays. Shapes: K groups sharing one time, N points per group, S samples per ray.
"""

import torch
from torch import Tensor, nn
from torch.nn.functional import pad

from omni.config import ModelConfig, RenderConfig
from omni.field.model import rendering
from omni.field.model.bijection import GlobalMotion, RealNVP, SplineCode
from omni.field.model.canonical import CanonicalVolume
from omni.field.model.field import Field, Rays

__all__ = ["NeuralField"]


class NeuralField(Field):
    """A field whose rays take stratified samples of a hash grid over the whole depth range.

    Args:
        num_frames: Number of frames in the video.
        model: Network sizes.
        render: Ray sampling settings.
        device: Target device, which selects the grid implementation. The field is not moved to it.
    """

    bijection: RealNVP
    volume: CanonicalVolume

    def __init__(
        self,
        num_frames: int,
        model: ModelConfig,
        render: RenderConfig,
        device: torch.device | str = "cpu",
    ):
        super().__init__(num_frames, render)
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
        return self.bijection(local, self.bijection.embed(times))[0]

    def from_canonical(self, times: Tensor, points: Tensor, stabilized: bool = False) -> Tensor:
        """Map (K, N, 3) canonical points to local (x, y, depth) at (K,) times.

        The exact inverse of `to_canonical`. With `stabilized`, x and y stay in the stabilized
        plane, where a static scene does not move.
        """
        local = self.bijection.inverse(
            self._promote_precision(points), self.bijection.embed(times)
        )[0]
        if not stabilized:
            local = GlobalMotion.restore(local, self.motion.at(times))
        return _uncenter_depth(local)

    def cast(self, times: Tensor, xy: Tensor, jitter: Tensor | None = None) -> Rays:  # noqa: D102
        samples, xy = self.render.samples, xy.to(self.volume.network_dtype)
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

    def group_parameters(self) -> dict[str, list[nn.Parameter]]:  # noqa: D102
        return {
            "mapping": list(self.bijection.couplings.parameters()),
            "code": list(self.bijection.code.parameters()),
            "canonical": list(self.volume.parameters()),
            "motion": list(self.motion.parameters()),
        }


def _center_depth(points: Tensor) -> Tensor:
    return torch.cat([points[..., :2], points[..., 2:] - 1], dim=-1)


def _uncenter_depth(points: Tensor) -> Tensor:
    return torch.cat([points[..., :2], points[..., 2:] + 1], dim=-1)
