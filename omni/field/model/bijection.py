"""The bijection between each frame's local volume and the canonical volume.

It is a stack of coupling layers (Dinh et al., Real NVP). Each transforms some coordinates of a
point depending on the others and on time, so it can be inverted exactly.

Local points are (x, y, depth) with x and y in processing pixels. Canonical points have x and y in
the unit square. Depth is in knots in both; see `omni.field.model.bands`.
"""

import numpy as np
import torch
from torch import Tensor, nn

from omni.config import ModelConfig
from omni.field.model.axes import DEPTH_AXIS, X_AXIS, Y_AXIS
from omni.field.model.bands import DepthBands
from omni.field.model.grid_coupling import GridCoupling, apply_grids
from omni.field.model.mlp_coupling import MlpCoupling
from omni.field.model.plane_coupling import PlaneCoupling

__all__ = ["COARSE_FACTOR", "Bijection"]

COARSE_FACTOR = 4
"""Ratio of the cell sizes of the coarse and the fine grids."""


class Bijection(nn.Module):
    """An invertible 3D map for every time of a video.

    Times are in frames and broadcast against the points. Whole frames are faster as integers.

    Args:
        num_frames: Number of frames, at least 2.
        num_knots: Number of depth knots, at least 2.
        model: Type and size of the conditioners.

    Attributes:
        bands: Division of depth into bands, which the map preserves.
        planes: First layer, which removes the dominant motion of each band.
        couplings: Trained layers over x, y and depth.
        num_coarse: Number of leading `couplings` that move x or y with a coarse grid.
    """

    def __init__(self, num_frames: int, num_knots: int, model: ModelConfig):
        super().__init__()
        self.bands = DepthBands(num_knots)
        self.planes = PlaneCoupling(num_frames, num_knots)

        if model.conditioner == "grid":
            fine = model.grid_nodes
            coarse = max(2, model.grid_nodes // COARSE_FACTOR)
            grids = [
                (X_AXIS, coarse),
                (Y_AXIS, coarse),
                (X_AXIS, fine),
                (Y_AXIS, fine),
                (DEPTH_AXIS, coarse),
            ]
            self.num_coarse = 2
            self.couplings = nn.ModuleList(
                GridCoupling(axis, num_frames, num_knots, nodes) for axis, nodes in grids
            )
        else:
            self.num_coarse = 0
            self.couplings = nn.ModuleList(
                MlpCoupling(k % 3, num_frames, model) for k in range(model.couplings)
            )

    @property
    def device(self) -> torch.device:
        """Device of the parameters."""
        return self.bands.limits.device

    def forward(self, points: Tensor, times: Tensor) -> Tensor:
        """Map local points (..., 3) at times (...) to canonical points (..., 3)."""
        points = points.expand(*np.broadcast_shapes(points.shape[:-1], times.shape), 3)
        return self._couple(self.planes(points, times, self.bands, inverse=False), times, False)

    def inverse(self, points: Tensor, times: Tensor) -> Tensor:
        """Map canonical points (..., 3) to local points (..., 3) at times (...)."""
        return self.planes(self.deform(points, times), times, self.bands, inverse=True)

    def deform(self, points: Tensor, times: Tensor) -> Tensor:
        """Apply the inverse of the trained layers only, leaving points (..., 3) in the square."""
        points = points.expand(*np.broadcast_shapes(points.shape[:-1], times.shape), 3)
        return self._couple(points, times, inverse=True)

    def _couple(self, points: Tensor, times: Tensor, inverse: bool) -> Tensor:
        order = -1 if inverse else 1
        if grids := self._list_grids():  # one call has enough work to share among the cores
            return apply_grids(grids[::order], points, times, inverse)
        for layer in list(self.couplings)[::order]:
            points = layer(points, times, self.bands, inverse=inverse)
        return points

    def project(self) -> None:
        """Restore the invertibility of the grids after an update of their parameters."""
        for layer in self._list_grids():
            layer.project(self.bands)

    def measure_roughness(self) -> Tensor:
        """Return the membrane energy of the grids. It is zero for MLPs, which are smooth."""
        energies = (layer.measure_roughness(self.bands) for layer in self._list_grids())
        return sum(energies, self.bands.limits.new_zeros(()))

    def _list_grids(self) -> list[GridCoupling]:
        return [layer for layer in self.couplings if isinstance(layer, GridCoupling)]
