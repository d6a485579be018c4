"""The interface of a quasi-3D field: bijections, a canonical volume and rays through it.

Everything here is in normalized coordinates: x, y in [-1, 1] per axis, depth in [0, 2] along
orthographic rays. Shapes: K groups sharing one time, N points per group, S samples per ray.
"""

from abc import ABC, abstractmethod
from dataclasses import dataclass

from torch import Tensor, nn

from omni.config import RenderConfig
from omni.field.model import rendering

__all__ = ["Field", "Rays"]


@dataclass
class Rays:
    """Samples along pixel rays, mapped to canonical space.

    Attributes:
        canonical: (K, N, S, 3) canonical positions.
        depth: (K, N, S) depths in the local volume.
        weight: (K, N, S) rendering weights.
        color: (K, N, S, 3) colors in [0, 1].
        step: Length of the ray segment that a sample stands for; 0 for thin layers.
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


class Field(nn.Module, ABC):
    """A canonical volume of density and color, with a bijection to the local volume at any time.

    In `eval` mode, points are mapped in double precision.

    Attributes:
        num_frames: Number of frames.
        render: Ray sampling settings.
        bijection: Trained part of the mapping between local and canonical space.
        volume: Density and color in canonical space.
    """

    bijection: nn.Module
    volume: nn.Module

    def __init__(self, num_frames: int, render: RenderConfig):
        super().__init__()
        self.num_frames, self.render = num_frames, render

    @abstractmethod
    def cast(self, times: Tensor, xy: Tensor, jitter: Tensor | None = None) -> Rays:
        """Sample pixel rays, and evaluate the canonical volume along them.

        Args:
            times: (K,) times in frames, which may be fractional.
            xy: (K, N, 2) normalized pixel positions.
            jitter: (K, N, S) sample offsets in [-0.5, 0.5] for training, or None for bin centers.

        Returns:
            Rays with (K, N, S) samples.
        """

    @abstractmethod
    def from_canonical(self, times: Tensor, points: Tensor) -> Tensor:
        """Map (K, N, 3) canonical points to local (x, y, depth) at (K,) times."""

    @abstractmethod
    def group_parameters(self) -> dict[str, list[nn.Parameter]]:
        """Group the parameters by their learning rate, which is the setting `optim.lr_NAME`."""

    def validate(self) -> None:
        """Raise `ValueError` if a state that was loaded from an untrusted file is unusable."""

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
